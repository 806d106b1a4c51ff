//! Compares a changed node with its own behaviour before the restart, and with the unchanged nodes. No I/O.
//!
//! The verdict `Good` needs evidence. A check that did not run, or saw too little, is `Unknown`.

use std::{collections::BTreeMap, fmt, time::Duration};

use super::calls::{Calls, HANDSHAKE, LEFT, OK};
use crate::commands::{naming::some_of, operate::waiting::whole_time};

/// The fewest answered client calls that are needed to judge whether a canary serves its clients.
const CALLS_MIN: u64 = 20;
/// The fewest failures of one kind that count against a canary. Fewer can be one client's mistake.
const FAILURES_MIN: u64 = 3;

/// The result of checking a canary. The variants are ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Good,
    Unknown,
    Bad,
}

#[derive(Debug)]
pub struct Finding {
    pub check: String,
    pub verdict: Verdict,
    pub evidence: String,
}

/// What was observed of a changed node. An error says why something could not be observed.
pub struct Evidence {
    pub process: Process,
    /// Whether the node serves clients. False for an arbiter.
    pub serves_clients: bool,
    pub clients: Result<Clients, String>,
    /// How often a replica on the node was quarantined since the node started, even if it has been rebuilt.
    pub quarantines: Result<u64, String>,
    /// For each keyspace, whether the canary's replica equals a replica on a node without the change.
    pub replicas: BTreeMap<String, Result<bool, String>>,
    pub leading: Leading,
}

pub enum Process {
    /// The process answers requests. Holds how long it was observed, and its uptime at the end.
    Answers {
        watched: Duration,
        uptime: Duration,
    },
    Lost(String),
}

#[derive(Default)]
pub struct Clients {
    /// The client calls to the node before its restart.
    pub before: Calls,
    /// The client calls to the nodes without the change, in the first half of the observation.
    pub elsewhere: Calls,
    /// The client calls to the node in each half of the observation.
    pub halves: [Calls; 2],
}

pub enum Leading {
    Led {
        keyspace: String,
        time: Duration,
        /// The client calls to the nodes without the change, while the canary was the leader.
        followers: Clients,
    },
    Failed(String),
    NotTried(String),
    /// The node cannot lead: it is an arbiter, or is a voter in no keyspace.
    NotItsTask,
}

/// Returns the result of each check. The worst of them is the verdict.
pub fn judge(evidence: &Evidence) -> Vec<Finding> {
    let unknown = |why: &String| (Verdict::Unknown, why.clone());
    let checks = [
        ("process", process(&evidence.process)),
        (
            "clients",
            evidence.clients.as_ref().map_or_else(unknown, clients),
        ),
        (
            "quarantines",
            evidence
                .quarantines
                .as_ref()
                .copied()
                .map_or_else(unknown, quarantines),
        ),
        ("data", data(&evidence.replicas)),
        ("leading", leading(&evidence.leading)),
    ];
    let findings = checks.map(|(check, (verdict, evidence))| Finding {
        check: check.to_owned(),
        verdict,
        evidence,
    });
    let applies = |finding: &Finding| match finding.check.as_str() {
        "clients" => evidence.serves_clients,
        "leading" => !matches!(evidence.leading, Leading::NotItsTask),
        _ => true,
    };
    findings.into_iter().filter(applies).collect()
}

/// Judges only the comparison of the canary's replicas with those of other nodes.
pub fn judge_data(replicas: &BTreeMap<String, Result<bool, String>>) -> Finding {
    let (verdict, evidence) = data(replicas);
    Finding {
        check: "data".to_owned(),
        verdict,
        evidence,
    }
}

/// Changes `Unknown` to `Bad` for each check that the node failed in an earlier rolling restart.
pub fn uphold(findings: &mut [Finding], failed_checks: &[String]) {
    for finding in findings {
        if finding.verdict == Verdict::Unknown && failed_checks.contains(&finding.check) {
            finding.verdict = Verdict::Bad;
            finding.evidence +=
                "; so the verdict of the earlier roll stands, which --no-canary would clear";
        }
    }
}

pub fn worst(findings: &[Finding]) -> Verdict {
    let verdicts = findings.iter().map(|finding| finding.verdict);
    verdicts.max().unwrap_or(Verdict::Unknown)
}

/// Returns whether the canary has answered enough calls of clients to show that the change does not harm them.
pub fn has_served_clients(findings: &[Finding]) -> bool {
    let mut findings = findings.iter();
    findings.any(|finding| finding.check == "clients" && finding.verdict == Verdict::Good)
}

fn process(process: &Process) -> (Verdict, String) {
    match process {
        Process::Lost(why) => (Verdict::Bad, why.clone()),
        Process::Answers { watched, uptime } if uptime < watched => (
            Verdict::Bad,
            format!("it has started again, {} ago", whole_time(*uptime)),
        ),
        Process::Answers { watched, .. } => (
            Verdict::Good,
            format!("no crash in {}", whole_time(*watched)),
        ),
    }
}

/// Returns the worst verdict among the kinds of failed client calls that are more frequent than usual.
fn new_failures(clients: &Clients) -> Option<(Verdict, String)> {
    let calls = Calls::sum(&clients.halves);
    let kinds = calls.0.iter().filter(|((_, outcome), count)| {
        outcome != OK && outcome != LEFT && **count >= FAILURES_MIN
    });
    let judged = kinds.filter_map(|((method, outcome), count)| {
        let (verdict, why) = failures(clients, method, outcome)?;
        let all = calls.total(|of, _| of == method);
        Some((
            verdict,
            format!("{method}: {count} of {all} ended with {outcome}, {why}"),
        ))
    });
    judged.max()
}

fn clients(clients: &Clients) -> (Verdict, String) {
    if let Some(worst) = new_failures(clients) {
        return worst;
    }
    let calls = Calls::sum(&clients.halves);
    let answered = calls.total(|method, outcome| method != HANDSHAKE && outcome == OK);
    if answered < CALLS_MIN {
        return (
            Verdict::Unknown,
            format!("it has answered {answered} calls; {CALLS_MIN} are needed"),
        );
    }
    (
        Verdict::Good,
        format!("it has answered {answered} calls, with no new kind of failure"),
    )
}

/// Judges one kind of failure. Returns `None` if it is as frequent as usual.
fn failures(clients: &Clients, method: &str, outcome: &str) -> Option<(Verdict, String)> {
    let unknown = |why: &str| Some((Verdict::Unknown, why.to_owned()));
    let share = Calls::sum(&clients.halves).share(method, outcome)?;
    // Applications cause errors too. Blame the canary only if its failure rate is ten times the usual rate, or 50
    // percentage points higher.
    let leaps_from = |usual: f64| share > (10.0 * usual).min(usual + 0.5);
    let elsewhere = clients.elsewhere.share(method, outcome);
    // Use the calls from before the restart only if some succeeded. If an earlier rolling restart was stopped, the old
    // process had the change too.
    let has_worked = clients.before.count(method, OK) + clients.before.count(method, LEFT) > 0;
    let before = clients.before.share(method, outcome).filter(|_| has_worked);

    let Some(usual) = before.into_iter().chain(elsewhere).reduce(f64::max) else {
        return unknown("and there is nothing to compare that with");
    };
    if !leaps_from(usual) {
        if elsewhere.is_some_and(leaps_from) {
            return unknown(
                "as before its restart, but far more often than on the unchanged nodes",
            );
        }
        return None;
    }
    // Require lasting failures, because a single burst may be unrelated to the change.
    let failed_in_a_half = |half: &Calls| half.count(method, outcome) > 0;
    let [_, while_leading] = &clients.halves;
    let has_stopped_working = while_leading.share(method, outcome) == Some(1.0);
    if !clients.halves.iter().all(failed_in_a_half) && !has_stopped_working {
        return unknown("but only for a while");
    }
    let percent = 100.0 * usual;
    Some((
        Verdict::Bad,
        format!("against {percent:.1}% without the change"),
    ))
}

fn quarantines(count: u64) -> (Verdict, String) {
    match count {
        0 => (Verdict::Good, "none".to_owned()),
        _ => (Verdict::Bad, format!("{count} since its start")),
    }
}

fn data(replicas: &BTreeMap<String, Result<bool, String>>) -> (Verdict, String) {
    let differing = replicas
        .iter()
        .filter(|(_, is_equal)| **is_equal == Ok(false));
    let differing: Vec<String> = differing.map(|(name, _)| name.clone()).collect();
    if !differing.is_empty() {
        let names = some_of(&differing);
        return (
            Verdict::Bad,
            format!("it differs from the unchanged replicas in {names}"),
        );
    }
    for (name, is_equal) in replicas {
        if let Err(why) = is_equal {
            return (Verdict::Unknown, format!("{name} was not compared: {why}"));
        }
    }
    match replicas.len() {
        0 => (Verdict::Unknown, "no keyspace was compared".to_owned()),
        count => (
            Verdict::Good,
            format!("keyspaces that equal an unchanged replica: {count} of {count}"),
        ),
    }
}

fn leading(leading: &Leading) -> (Verdict, String) {
    match leading {
        Leading::Led {
            keyspace,
            time,
            followers,
        } => {
            let led = format!("it has led {keyspace} for {}", whole_time(*time));
            match new_failures(followers) {
                None => (Verdict::Good, led),
                Some((verdict, why)) => (verdict, format!("{led}; on the other nodes, {why}")),
            }
        }
        Leading::NotItsTask => (Verdict::Unknown, "it may lead no keyspace".to_owned()),
        Leading::Failed(why) => (Verdict::Bad, why.clone()),
        Leading::NotTried(why) => (Verdict::Unknown, why.clone()),
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Good => "good",
            Self::Unknown => "unknown",
            Self::Bad => "bad",
        })
    }
}

#[cfg(test)]
mod tests;
