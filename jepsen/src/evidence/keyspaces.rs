//! Keyspaces that a run has made, and what each of them went through.
//!
//! A run may spread its load over several keyspaces with homes in different zones. Each is judged by itself, since
//! nothing is atomic across them; what is told of the whole run is the worst of them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::availability::{Availability, quantile};
use crate::{
    checker::{
        Finding,
        convergence::NodeState,
        loss::{self, Certainty, Loss},
    },
    cluster::{Node, zones},
    history::{History, KeyspaceId, Kind, NodeId, keyspace_name},
};

/// A keyspace of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyspace {
    /// Its number in the history.
    pub id: KeyspaceId,
    /// Its name in the cluster.
    pub name: String,
    /// Zone that leads it while nothing is broken.
    pub home: String,
    /// Nodes that voted in it when it was asked last; empty before the load.
    #[serde(default)]
    pub voters: Vec<NodeId>,
    /// Nodes that voted in it when the load began; empty if it was not asked then and in the end.
    #[serde(default)]
    pub voters_before: Vec<NodeId>,
}

impl Keyspace {
    /// So many keyspaces, at home in the zones of these nodes in turn.
    pub fn planned(count: u64, nodes: &[Node]) -> Vec<Self> {
        let zones = zones(nodes);
        let homes = zones.iter().cycle().take(count as usize);
        let numbered = (1..).zip(homes);
        let planned = numbered.map(|(id, home)| Self {
            id,
            name: keyspace_name(id),
            home: (*home).to_owned(),
            voters: Vec::new(),
            voters_before: Vec::new(),
        });
        planned.collect()
    }

    /// Nodes that voted in it at the beginning of the load and in the end.
    pub fn lasting_voters(&self) -> Vec<NodeId> {
        let voters = self.voters.iter().copied();
        voters
            .filter(|node| self.voters_before.contains(node))
            .collect()
    }
}

/// What clients saw of one keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceReport {
    /// Its number in the history.
    pub id: KeyspaceId,
    /// Requests of the load.
    pub invoked: u64,
    /// Of those, how many were answered, with what a correct store refuses.
    pub answered: u64,
    /// Median of the requests that were *ok*.
    pub p50_ns: Option<u64>,
    /// 99 % of them were no slower.
    pub p99_ns: Option<u64>,
    /// The slowest of them.
    pub max_ns: Option<u64>,
    /// The longest time without writes while a quorum existed.
    pub rto_max_ns: Option<u64>,
    /// Time without writes by fault, of those that were made.
    pub rto_ns: BTreeMap<u64, u64>,
    /// Acknowledged writes that are gone.
    pub lost: u64,
    /// What that number is worth.
    pub lost_certainty: Certainty,
}

impl KeyspaceReport {
    /// Of a keyspace, from the history of it alone.
    pub(super) fn of(
        id: KeyspaceId,
        history: &History,
        availability: &Availability,
        loss: &Loss,
    ) -> Self {
        let spans = super::span::spans(history);
        let load = spans.iter().filter(|span| span.is_load());
        let ok = load.clone().filter(|span| span.kind() == Kind::Ok);
        let mut latencies: Vec<u64> = ok.filter_map(|span| span.latency()).collect();
        latencies.sort_unstable();
        let answered = load
            .clone()
            .filter(|span| span.kind() == Kind::Ok || span.is_refused());
        let rtos = availability.faults.iter();
        let rtos = rtos.filter_map(|fault| Some((fault.fault, fault.rto_ns?)));
        Self {
            id,
            answered: answered.count() as u64,
            invoked: load.count() as u64,
            p50_ns: quantile(&latencies, 0.5),
            p99_ns: quantile(&latencies, 0.99),
            max_ns: latencies.last().copied(),
            rto_max_ns: availability.rto_max_ns,
            rto_ns: rtos.collect(),
            lost: loss.count,
            lost_certainty: loss.certainty,
        }
    }
}

/// What a run cost its clients.
pub(super) struct Measured {
    /// All in all: of each fault what the keyspace saw that it hurt most.
    pub(super) availability: Availability,
    /// All in all.
    pub(super) loss: Loss,
    /// Of each keyspace; empty if the run has made none.
    pub(super) keyspaces: Vec<KeyspaceReport>,
}

impl Measured {
    /// Of a cluster of so many nodes, with what they held in the end and what the checkers found.
    pub(super) fn of(
        history: &History,
        nodes: usize,
        states: &[NodeState],
        findings: &[Finding],
    ) -> Self {
        let mut all = Self {
            availability: Availability::of(history, nodes),
            loss: Loss::default(),
            keyspaces: Vec::new(),
        };
        let asked = history.keyspaces();
        if asked.iter().all(|keyspace| *keyspace == 0) {
            all.loss = settled(loss::measure(history, states), findings.iter());
            return all;
        }
        let (mut parts, mut losses) = (Vec::new(), Vec::new());
        for id in asked {
            let part = history.of_keyspace(id);
            let states = states.iter().filter(|state| state.keyspace == id);
            let states: Vec<NodeState> = states.cloned().collect();
            let findings = findings.iter().filter(|finding| finding.keyspace == id);
            let loss = settled(loss::measure(&part, &states), findings);
            let availability = Availability::of(&part, nodes);
            let report = KeyspaceReport::of(id, &part, &availability, &loss);
            all.keyspaces.push(report);
            parts.push(availability);
            losses.push((keyspace_name(id), loss));
        }
        all.availability.take_the_worst_of(&parts);
        all.loss = Loss::of_all(losses);
        all
    }
}

/// Names of the anomalies that are a loss of acknowledged data.
const LOSSES: [&str; 6] = [
    "lost",
    "lost-write",
    "lost-append",
    "lost-increment",
    "lost-element",
    "lost-transfer",
];

/// What was counted, seen together with what the checkers found: none is gone where nothing is wrong
/// and everything was read in the end, and where something is wrong that could not be counted, none
/// is not the answer.
fn settled<'a>(mut loss: Loss, findings: impl Iterator<Item = &'a Finding> + Clone) -> Loss {
    let mut anomalies = findings.flat_map(|finding| &finding.anomalies);
    if loss.count > 0 || loss.certainty == Certainty::Exact {
        return loss;
    }
    if anomalies.clone().next().is_none() {
        if loss.read_finally {
            loss.certainty = Certainty::Exact;
            loss.open.clear();
        }
    } else if anomalies.any(|anomaly| LOSSES.contains(&anomaly.name.as_str())) {
        loss.count = 1;
        loss.certainty = Certainty::AtLeast;
        loss.open = "a checker found a loss that could not be counted".to_owned();
    } else {
        loss.certainty = Certainty::Unknown;
    }
    loss
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn homes_are_spread_over_the_zones() {
        let nodes = ["zone-b", "zone-a", "zone-b", "zone-c"];
        let nodes: Vec<Node> = (1..)
            .zip(nodes)
            .map(|(id, zone)| Node {
                id,
                zone: zone.to_owned(),
                endpoint: String::new(),
                direct: String::new(),
            })
            .collect();
        let homes = |count| -> Vec<String> {
            let planned = Keyspace::planned(count, &nodes).into_iter();
            planned.map(|keyspace| keyspace.home).collect()
        };
        assert_eq!(homes(2), ["zone-a", "zone-b"]);
        assert_eq!(homes(4), ["zone-a", "zone-b", "zone-c", "zone-a"]);
        assert!(homes(0).is_empty());
    }
}
