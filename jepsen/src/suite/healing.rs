//! The scenarios of the suite `healing`: one for each incident.

use super::Entry;
use crate::{nemesis::Incident, run::scenario::Scenario, workload::Workload};

/// Operations per second. It is low because up to five nodes share one machine while they copy replicas.
const RATE: f64 = 300.0;

const SCENARIOS: [(Incident, Workload); 12] = [
    (Incident::MinorityRemoves, Workload::Register),
    (Incident::RollingReboot, Workload::Append),
    (Incident::BrokenDisk, Workload::Register),
    (Incident::ZoneReturns, Workload::Set),
    (Incident::MovingLeaders, Workload::Register),
    (Incident::FewerReplicas, Workload::Bank),
    (Incident::HalfDoneReplacement, Workload::Register),
    (Incident::TwoOfFiveLost, Workload::Set),
    (Incident::BusyCopy, Workload::Register),
    (Incident::HungNode, Workload::Append),
    (Incident::SickUpgrade, Workload::Bank),
    (Incident::FaultySwitch, Workload::Register),
];

pub(super) fn scenarios() -> Vec<Entry> {
    let entries = SCENARIOS.map(|(incident, workload)| entry(incident, workload));
    entries.into()
}

pub(super) fn entry(incident: Incident, workload: Workload) -> Entry {
    let usual = Scenario::default();
    let scenario = Scenario {
        incident: Some(incident),
        workload,
        rate: RATE,
        // Enough clients to use each of three keyspaces through every node.
        concurrency: 18,
        timeout: usual.timeout * if workload.retries() { 5 } else { 1 },
        ..usual
    };
    let name = incident.to_string();
    Entry { name, scenario }
}
