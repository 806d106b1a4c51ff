//! The outcome of a run for programs: `results.json`.
//!
//! A run passes only if every checker says *valid* and the run was worth judging: something was
//! done, the faults that were asked for were made and healed, and the history is whole. Each reason
//! against a pass is given in words.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufReader},
    path::Path,
};

use serde::{Deserialize, Serialize};

pub use super::run::Run;
use super::{
    availability::{Availability, FaultReport},
    keyspaces::{KeyspaceReport, Measured},
    page::count,
    span::{asked, is_write},
};
use crate::{
    checker::{
        Finding, Verdict,
        convergence::NodeState,
        healing::HealingLog,
        loss::{Certainty, Loss},
    },
    history::{History, KeyspaceId, Kind, NodeId, What, keyspace_name},
};

/// Version of the format of `results.json`.
pub const FORMAT: u32 = 1;

/// How many faults came to what.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCounts {
    /// Were made.
    pub applied: u64,
    /// Faults whose effect was seen from outside.
    #[serde(default)]
    pub seen: u64,
    /// Had no effect, as seen from outside; they do not count as made.
    #[serde(default)]
    pub disproved: u64,
    /// Could not be made; nothing was done.
    pub skipped: u64,
    /// Went wrong.
    pub failed: u64,
}

/// Faults of a run in numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultSummary {
    /// All of them.
    pub total: FaultCounts,
    /// By name of the nemesis.
    pub by_nemesis: BTreeMap<String, FaultCounts>,
}

/// The outcome of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Results {
    /// [`FORMAT`].
    pub format: u32,
    /// Version of the harness.
    pub harness: String,
    /// All in all.
    pub verdict: Verdict,
    /// What the process exits with: 0 valid, 1 invalid, 2 unknown.
    pub exit_code: i32,
    /// Why it is not a pass; empty if it is one.
    pub reasons: Vec<String>,
    /// What was run.
    #[serde(flatten)]
    pub run: Run,
    /// Nodes that could not take part any more, and why.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub out: BTreeMap<NodeId, String>,
    /// What the harness could not do, which is among the reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shortcomings: Vec<String>,
    /// How long each healing took, and which rules about members were broken.
    #[serde(default, skip_serializing_if = "HealingLog::is_empty")]
    pub healing: HealingLog,
    /// Nodes that ended without a replica of the default keyspace, if the load went there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forwarders: Vec<NodeId>,
    /// Events in the history. A `history.jsonl` with fewer was cut off.
    pub events: u64,
    /// One for each checker.
    pub findings: Vec<Finding>,
    /// Acknowledged writes that are gone: the measured RPO. What the number is worth stands in
    /// `loss`.
    pub lost: u64,
    /// The lost writes, with the certainty of their number and its proof.
    #[serde(default)]
    pub loss: Loss,
    /// Faults in numbers.
    pub faults: FaultSummary,
    /// What clients saw.
    pub availability: Availability,
    /// What they saw of each keyspace that was made for the load.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keyspaces_seen: Vec<KeyspaceReport>,
}

impl Results {
    /// Judges a run by its history and the findings of its checkers.
    pub fn new(run: Run, history: &History, findings: Vec<Finding>) -> Self {
        Self::with_states(run, history, &[], findings)
    }

    /// Results of a run whose nodes were asked afterwards what they hold.
    pub fn with_states(
        run: Run,
        history: &History,
        states: &[NodeState],
        mut findings: Vec<Finding>,
    ) -> Self {
        let Measured {
            availability,
            loss,
            keyspaces,
        } = Measured::of(history, run.nodes.len(), states, &findings);
        let faults = FaultSummary::of(&availability.faults);
        findings.extend(run.expected.judge(&run, history, &availability));
        let mut results = Self {
            format: FORMAT,
            harness: env!("CARGO_PKG_VERSION").to_owned(),
            verdict: Verdict::Unknown,
            exit_code: 2,
            reasons: Vec::new(),
            run,
            out: BTreeMap::new(),
            shortcomings: Vec::new(),
            healing: HealingLog::default(),
            forwarders: Vec::new(),
            events: history.events.len() as u64,
            lost: loss.count,
            loss,
            findings,
            faults,
            availability,
            keyspaces_seen: keyspaces,
        };
        let mut doubts = results.doubts();
        doubts.extend(silent_in_the_end(history));
        if let Err(malformed) = history.operations() {
            doubts.push(format!("the history is malformed: {malformed}"));
        }
        results.judge(doubts);
        results
    }

    /// Adds a reason why nothing can be concluded, such as an error of the harness: *valid* becomes
    /// *unknown*, *invalid* stays.
    pub fn doubt(&mut self, reason: impl Into<String>) {
        self.judge(vec![reason.into()]);
    }

    /// All in all: *invalid* if a checker says so; else *unknown* if a checker says so or there is
    /// a reason against a pass; else *valid*.
    pub fn verdict(&self) -> Verdict {
        self.verdict
    }

    fn judge(&mut self, doubts: Vec<String>) {
        let worst = self.findings.iter().map(|finding| finding.verdict).max();
        self.reasons.extend(doubts);
        self.verdict = match worst {
            Some(Verdict::Invalid) => Verdict::Invalid,
            Some(Verdict::Valid) if self.reasons.is_empty() => Verdict::Valid,
            _ => Verdict::Unknown,
        };
        self.exit_code = exit_code(self.verdict);
    }

    fn doubts(&self) -> Vec<String> {
        let mut doubts = Vec::new();
        if self.findings.is_empty() {
            doubts.push("no checker looked at the history".to_owned());
        }
        for finding in &self.findings {
            match finding.verdict {
                Verdict::Valid => {}
                Verdict::Unknown => doubts.push(format!("{}: {}", finding.name(), finding.summary)),
                Verdict::Invalid => doubts.push(format!(
                    "{}: {} found",
                    finding.name(),
                    anomalies_words(finding.anomalies_found)
                )),
            }
        }
        if self.availability.operations.values().all(|op| op.ok == 0) {
            doubts.push("no operation of the load succeeded".to_owned());
        }
        let faults = &self.availability.faults;
        let first_skip = |wanted: Option<&str>| {
            faults
                .iter()
                .filter(|fault| wanted.is_none_or(|name| fault.nemesis == name))
                .find_map(|fault| fault.disproved.as_deref().or(fault.skipped.as_deref()))
                .map(|why| format!(" ({why})"))
                .unwrap_or_default()
        };
        if !self.run.nemeses.is_empty() && self.faults.total.applied == 0 {
            doubts.push(format!(
                "faults were asked for ({}) and none was made{}",
                self.run.nemeses.join(", "),
                first_skip(None)
            ));
        } else {
            for name in &self.run.nemeses {
                if let Some(counts) = self.faults.by_nemesis.get(name)
                    && counts.applied == 0
                {
                    doubts.push(format!(
                        "{name} was asked for and never made{}",
                        first_skip(Some(name))
                    ));
                }
            }
        }
        for fault in faults {
            if let Some(error) = &fault.error {
                doubts.push(format!(
                    "fault {} ({}) went wrong: {error}",
                    fault.fault, fault.nemesis
                ));
            } else if fault.applied() && fault.healed_ns.is_none() {
                doubts.push(format!(
                    "fault {} ({}) was never healed",
                    fault.fault, fault.nemesis
                ));
            }
        }
        doubts
    }

    /// How many acknowledged writes are gone, in words that tell a bound from a number.
    pub fn lost_words(&self) -> String {
        lost_words(self.lost, self.loss.certainty)
    }

    /// Operations that were checked: those of the checker that looked at most.
    pub fn checked(&self) -> u64 {
        self.findings
            .iter()
            .map(|finding| finding.checked)
            .max()
            .unwrap_or(0)
    }

    /// Writes `results.json`.
    ///
    /// # Errors
    ///
    /// The file cannot be written.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let mut json = serde_json::to_string_pretty(self).map_err(io::Error::from)?;
        json.push('\n');
        fs::write(path, json)
    }

    /// Reads `results.json`.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or is not a `results.json` of this format
    /// ([`io::ErrorKind::InvalidData`]).
    pub fn read(path: &Path) -> io::Result<Self> {
        let invalid = |problem: String| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{}: {problem}", path.display()),
            )
        };
        let json: serde_json::Value = serde_json::from_reader(BufReader::new(File::open(path)?))
            .map_err(|error| invalid(error.to_string()))?;
        let format = json.get("format").and_then(serde_json::Value::as_u64);
        if format != Some(u64::from(FORMAT)) {
            return Err(invalid(format!(
                "its format is {format:?}, and this program reads {FORMAT}"
            )));
        }
        serde_json::from_value(json).map_err(|error| invalid(error.to_string()))
    }
}

impl FaultSummary {
    fn of(faults: &[FaultReport]) -> Self {
        let mut summary = Self::default();
        for fault in faults {
            let counts = summary.by_nemesis.entry(fault.nemesis.clone()).or_default();
            for counts in [counts, &mut summary.total] {
                if fault.applied() {
                    counts.applied += 1;
                    counts.seen += u64::from(fault.seen.is_some());
                }
                counts.disproved += u64::from(fault.disproved.is_some());
                if fault.skipped.is_some() {
                    counts.skipped += 1;
                }
                if fault.error.is_some() {
                    counts.failed += 1;
                }
            }
        }
        summary
    }
}

/// Nodes, keyspaces and reads of which no final read succeeded, in words: what is there in the end was not seen.
fn silent_in_the_end(history: &History) -> Vec<String> {
    let mut nodes: BTreeMap<NodeId, bool> = BTreeMap::new();
    let mut keyspaces: BTreeMap<KeyspaceId, bool> = BTreeMap::new();
    let mut reads: BTreeMap<(KeyspaceId, String), bool> = BTreeMap::new();
    for event in &history.events {
        if let What::Client(client) = &event.what
            && client.last
            && !is_write(&client.op)
        {
            let succeeded = client.kind == Kind::Ok;
            *nodes.entry(client.node).or_default() |= succeeded;
            *keyspaces.entry(client.keyspace).or_default() |= succeeded;
            let read = (client.keyspace, asked(&client.op));
            *reads.entry(read).or_default() |= succeeded;
        }
    }
    // Where a keyspace or all nodes are silent, each single read would say the same once more.
    reads.retain(|(keyspace, _), succeeded| !*succeeded && keyspaces[keyspace]);
    let unanswered = unanswered(&reads.into_keys().collect::<Vec<_>>());
    // Where there is one keyspace only, it is silent if all nodes are.
    keyspaces.remove(&0);
    let nodes = nodes.into_iter().filter(|(_, succeeded)| !succeeded);
    let nodes = nodes.map(|(node, _)| format!("no final read through node {node} succeeded"));
    let keyspaces = keyspaces.into_iter().filter(|(_, succeeded)| !succeeded);
    let keyspaces = keyspaces
        .map(|(id, _)| format!("no final read of keyspace {} succeeded", keyspace_name(id)));
    nodes.chain(keyspaces).chain(unanswered).collect()
}

/// Final reads that a doubt names one by one.
const READS_NAMED_MAX: usize = 5;

/// The doubt that some final reads were answered by no node.
fn unanswered(reads: &[(KeyspaceId, String)]) -> Option<String> {
    let named = reads.iter().take(READS_NAMED_MAX);
    let named = named.map(|(keyspace, read)| match keyspace {
        0 => read.clone(),
        id => format!("{read} of keyspace {}", keyspace_name(*id)),
    });
    let named: Vec<String> = named.collect();
    let more = match reads.len().saturating_sub(READS_NAMED_MAX) {
        0 => String::new(),
        more => format!(", and {more} more"),
    };
    let named = named.join(", ");
    (!reads.is_empty()).then(|| format!("no node answered these final reads: {named}{more}"))
}

/// A number of lost writes, in words that tell a bound from a number.
pub(super) fn lost_words(lost: u64, certainty: Certainty) -> String {
    match (certainty, lost) {
        (Certainty::Exact, _) => count(lost),
        (Certainty::AtLeast, 0) => "none seen".to_owned(),
        (Certainty::AtLeast, _) => format!("at least {}", count(lost)),
        (Certainty::Unknown, _) => "not known".to_owned(),
    }
}

/// What the process exits with.
pub fn exit_code(verdict: Verdict) -> i32 {
    match verdict {
        Verdict::Valid => 0,
        Verdict::Invalid => 1,
        Verdict::Unknown => 2,
    }
}

fn anomalies_words(count: u64) -> String {
    if count == 1 {
        "1 anomaly".to_owned()
    } else {
        format!("{count} anomalies")
    }
}

#[cfg(test)]
mod tests;
