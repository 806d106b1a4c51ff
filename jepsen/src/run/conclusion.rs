//! Derives the verdict of a run from its recorded data, both at the end of the run and for `check`.
//!
//! The run's directory keeps all inputs of the verdict besides the history:
//!
//! - `run.json`: the description of the run, written at its start.
//! - `states.json`: the final states of the nodes.
//! - `restores.json`: the contents of the restored backups.
//! - `audits.json`: the findings of `--audit` and `--cut-home`.
//! - `results.json`: the nodes that left the cluster, and the steps that the harness could not complete.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
    time::Duration,
};

use super::judge::{Afterwards, judge};
use crate::{
    checker::{Anomaly, Finding, backup, convergence::NodeState, healing::HealingLog},
    cluster::{Description, Node},
    evidence::{Results, Run, coverage, expected::Expected, keyspaces::Keyspace},
    history::{History, KeyspaceId, NodeId, Op, What, backup::Backup},
    nemesis::Nemesis,
    program::fault::Fault,
};

/// File with the states of the nodes after a run.
pub const STATES: &str = "states.json";
/// File with the contents of the backups that a run restored.
pub const RESTORES: &str = "restores.json";
/// File with the findings of `--audit`.
pub const AUDITS: &str = "audits.json";
/// File with the description of a run: its workload, options and cluster.
pub const RUN: &str = "run.json";
/// File with the verdict and the measurements of a run.
pub const RESULTS: &str = "results.json";

/// The inputs of a run's verdict other than its history.
#[derive(Clone, Debug, Default)]
pub struct Aftermath {
    /// The final state of each replica. Empty if the nodes were not queried.
    pub states: Vec<NodeState>,
    /// Nodes that were no longer part of the cluster at the end, each with the reason.
    pub out: BTreeMap<NodeId, String>,
    /// Reasons why the run cannot pass, regardless of the checkers' findings.
    pub shortcomings: Vec<String>,
    /// The observed membership changes, and any rules that they violated.
    pub healing: HealingLog,
    /// Nodes without a replica of the default keyspace. Empty if the load used other keyspaces.
    pub forwarders: Vec<NodeId>,
    /// The restored backups. Empty if the run had no backup or ended early.
    pub backups: Vec<Backup>,
    /// The findings of `--audit`.
    pub audits: Vec<Finding>,
    /// For `--audit`: how many large answers each node began to send to slow readers during the load.
    pub slow_answers: BTreeMap<NodeId, u64>,
}

/// Judges the backup of one keyspace.
fn judge_backup(history: &History, keyspace: KeyspaceId, backups: &[Backup]) -> Finding {
    let restored = backups.iter().find(|it| it.keyspace == keyspace);
    Finding {
        keyspace,
        ..backup::check(&history.of_keyspace(keyspace), restored)
    }
}

/// Turns a finding into *unknown* if another client of a shared keyspace can be its cause.
fn allow_for_other_writers(finding: &mut Finding) {
    let is_foreign = |anomaly: &Anomaly| anomaly.name == "unexplained-revision";
    if finding.anomalies.iter().any(is_foreign) {
        let why = "the store has revisions that this run did not make, probably of another writer; stop it, or test \
                   Holdfast with --keyspaces";
        *finding = Finding::unknown(&finding.checker, finding.checked, why);
    }
}

/// Runs all checkers and returns the results. A checker's search gives up after `limit`.
pub fn draw(run: Run, history: &History, aftermath: Aftermath, limit: Duration) -> Results {
    let Aftermath {
        states,
        out,
        shortcomings,
        healing,
        forwarders,
        backups,
        audits,
        slow_answers: _,
    } = aftermath;
    let nodes = run.nodes.iter().map(|node| node.id);
    let with_replica: Vec<NodeId> = nodes.filter(|node| !forwarders.contains(node)).collect();
    let mut nodes = with_replica.clone();
    nodes.retain(|node| !out.contains_key(node));
    let holding = |keyspace: &Keyspace| {
        let holders = nodes.iter().filter(|node| keyspace.voters.contains(node));
        (keyspace.id, holders.copied().collect())
    };
    let nodes: BTreeMap<_, _> = if run.keyspaces.is_empty() {
        [(0, nodes)].into()
    } else {
        run.keyspaces.iter().map(holding).collect()
    };
    let lasting = |keyspace: &Keyspace| (keyspace.id, keyspace.lasting_voters());
    let mut replicas: BTreeMap<_, _> = run.keyspaces.iter().map(lasting).collect();
    if !forwarders.is_empty() {
        replicas.insert(0, with_replica);
    }
    let afterwards = Afterwards {
        states: &states,
        nodes: &nodes,
        replicas: &replicas,
    };
    let has_load = run.program.is_none();
    let mut findings = match &run.program {
        Some(program) => program.findings(),
        None => judge(history, Some(afterwards), limit),
    };
    if run.cluster.kind == "existing" && run.keyspaces.is_empty() {
        findings.iter_mut().for_each(allow_for_other_writers);
    }
    findings.extend(healing.finding());
    findings.extend(audits);
    if run.backup {
        findings.extend(nodes.keys().map(|id| judge_backup(history, *id, &backups)));
    }
    let mut results = Results::with_states(run, history, &states, findings);
    for shortcoming in &shortcomings {
        results.add_reason(shortcoming);
    }
    for name in results.run.nemeses.clone() {
        // Skip a nemesis name from another version of the harness, because its faults are unknown.
        let faults = Nemesis::parse_list(&name).unwrap_or_default();
        let faults = faults.iter().flat_map(|nemesis| &nemesis.faults);
        let mut names = Vec::from_iter(faults.map(|fault| fault.name()));
        names.extend(Fault::named(&name).into_iter().map(Fault::name));
        let applied: Vec<u64> = names
            .iter()
            .map(|fault| results.faults.by_nemesis.get(*fault))
            .map(|counts| counts.map_or(0, |counts| counts.applied))
            .collect();
        if !applied.is_empty() && applied.iter().all(|applied| *applied == 0) {
            results.add_reason(format!(
                "{name} was requested but none of its faults was applied"
            ));
        } else if !names.is_empty() && results.program_missed(&names) {
            results.add_reason(format!(
                "{name} struck only before the program's first call or after its last"
            ));
        }
    }
    if let Some(reason) =
        coverage::shortfall(history, &results.availability.faults).filter(|_| has_load)
    {
        results.add_reason(reason);
    }
    for (node, why) in &out {
        let key = format!("node {node} was out");
        results.run.options.insert(key, why.clone());
    }
    results.out = out;
    results.shortcomings = shortcomings;
    results.healing = healing;
    results.forwarders = forwarders;
    results
}

/// Judges a finished run again from the files in `dir`. If `cut_off` is true, a truncated history is accepted.
///
/// # Errors
///
/// Fails if an existing file cannot be read, or if the history is truncated and `cut_off` is false.
pub fn draw_again(
    dir: &Path,
    history: &History,
    cut_off: bool,
    limit: Duration,
) -> io::Result<Results> {
    let mut aftermath = Aftermath {
        states: read_json(&dir.join(STATES))?.unwrap_or_default(),
        backups: read_json(&dir.join(RESTORES))?.unwrap_or_default(),
        audits: read_json(&dir.join(AUDITS))?.unwrap_or_default(),
        ..Aftermath::default()
    };
    let file = dir.join(RESULTS);
    if !file.exists() {
        aftermath.shortcomings = vec!["the run broke off before it was judged".to_owned()];
        let run = read_json(&dir.join(RUN))?;
        let run = run.unwrap_or_else(|| described_by(history));
        return Ok(draw(run, history, aftermath, limit));
    }
    let before = Results::read(&file)?;
    aftermath.out = before.out;
    aftermath.shortcomings = before.shortcomings;
    aftermath.healing = before.healing;
    aftermath.forwarders = before.forwarders;
    let events = history.events.len() as u64;
    if events != before.events {
        let short = format!(
            "the history is truncated: it has {events} events, and {RESULTS} says {}",
            before.events
        );
        if !cut_off {
            let short = format!("{short}; use --truncated to check the part that exists");
            return Err(io::Error::new(io::ErrorKind::InvalidData, short));
        }
        aftermath.shortcomings.push(short);
    }
    Ok(draw(before.run, history, aftermath, limit))
}

/// Reconstructs the description of a run from its history, for when `run.json` is missing.
fn described_by(history: &History) -> Run {
    let mut nodes = BTreeSet::new();
    let mut nemeses = BTreeSet::new();
    let mut workload = "unknown";
    for event in &history.events {
        match &event.what {
            What::Fault(fault) => {
                nemeses.insert(fault.nemesis.clone());
                nodes.extend(&fault.nodes);
            }
            What::Client(client) => {
                nodes.extend((client.node != 0).then_some(client.node));
                workload = match client.op {
                    Op::Read { serializable, .. } if serializable => "stale",
                    Op::Delete { .. } | Op::Cas { .. } => "register",
                    Op::Read { .. } | Op::Write { .. } if workload == "stale" => "stale",
                    Op::Read { .. } | Op::Write { .. } => "register",
                    Op::Add { .. } | Op::ReadSet { .. } => "set",
                    Op::Txn { .. } => "append",
                    Op::OpenAccounts { .. } | Op::Transfer { .. } | Op::ReadAccounts => "bank",
                    Op::Increment { .. } | Op::ReadCounter { .. } | Op::ReadChain { .. } => {
                        "counter-retry"
                    }
                    Op::Coordinate(_) => workload,
                };
            }
        }
    }
    let nodes = nodes.into_iter().map(|id| Node {
        id,
        zone: String::new(),
        endpoint: String::new(),
        direct: String::new(),
    });
    Run {
        workload: workload.to_owned(),
        nemeses: nemeses.into_iter().collect(),
        options: BTreeMap::new(),
        seed: 0,
        command: String::new(),
        cluster: Description {
            kind: "unknown".to_owned(),
            target: "unknown".to_owned(),
            version: String::new(),
        },
        nodes: nodes.collect(),
        started_at: String::new(),
        duration_seconds: history.duration() as f64 / 1e9,
        began_unix_ms: 0,
        backup: false,
        program: None,
        keyspaces: Vec::new(),
        leaders: Vec::new(),
        groups: Vec::new(),
        incident_outage_ms: None,
        expected: Expected::default(),
    }
}

/// Writes a file of a run as JSON.
pub(super) fn write_json(path: &Path, content: &impl serde::Serialize) -> io::Result<()> {
    let json = serde_json::to_vec_pretty(content).map_err(io::Error::from)?;
    fs::write(path, json)
}

/// Reads a JSON file of a run. Returns `None` if the file does not exist.
fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let named = |kind, error: &dyn std::fmt::Display| {
        io::Error::new(kind, format!("{}: {error}", path.display()))
    };
    match fs::read(path) {
        Ok(json) => serde_json::from_slice(&json)
            .map(Some)
            .map_err(|error| named(io::ErrorKind::InvalidData, &error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(named(error.kind(), &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;

    #[test]
    fn only_revisions_that_another_writer_can_explain_are_excused() {
        let verdict = |name| {
            let anomalies = vec![Anomaly::new(name, String::new(), Vec::new())];
            let mut finding = Finding::new("revision", 1, "", anomalies);
            allow_for_other_writers(&mut finding);
            finding.verdict
        };
        assert_eq!(verdict("unexplained-revision"), Verdict::Unknown);
        assert_eq!(verdict("lost-write"), Verdict::Invalid);
    }
}
