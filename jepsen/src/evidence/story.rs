//! Summarizes a run in one sentence: what was lost or wrong, after which fault, and which events prove it.

use super::{
    Results,
    availability::FaultReport,
    page::{at, clock, count, duration},
};
use crate::{
    checker::{Anomaly, Finding, Verdict, loss::Certainty},
    history::History,
    span::node_words,
};

/// Maximum number of events that the sentence cites as proof.
const EVENTS_MAX: usize = 4;

/// Returns the one-sentence summary that opens the report.
pub fn tell(history: &History, results: &Results) -> String {
    if let Some(program) = results
        .run
        .program
        .as_ref()
        .filter(|_| results.verdict != Verdict::Unknown)
    {
        let hazards = match program.unsafe_hazards().next() {
            Some(first) => format!(
                "Its first unsafe behaviour was {}, at {}",
                first.name,
                at(first.at_ns())
            ),
            None => "The harness saw no unsafe behaviour".to_owned(),
        };
        return format!("The program {}. {hazards}.", program.ending.words());
    }
    match results.verdict {
        Verdict::Valid => valid(results),
        Verdict::Unknown => {
            let why = results.reasons.first();
            let why = why.map_or("no checker finished", String::as_str);
            format!("Nothing can be concluded: {why}.")
        }
        Verdict::Invalid => invalid(history, results),
    }
}

fn valid(results: &Results) -> String {
    let faults = match results.faults.total.applied {
        0 => "without a fault".to_owned(),
        1 => "under 1 fault".to_owned(),
        faults => format!("under {} faults", count(faults)),
    };
    let outage = results.availability.rto_max_ns;
    let outage = outage.map_or_else(String::new, |ns| {
        format!("; at most {} passed without a write", duration(ns))
    });
    let checked = count(results.checked());
    format!("No anomaly was found: {checked} operations were checked {faults}{outage}.")
}

fn invalid(history: &History, results: &Results) -> String {
    let first = first_anomaly(history, results);
    let loss = &results.loss;
    let (what, proof) = if loss.count > 0 {
        let least = match loss.certainty {
            Certainty::Exact => "",
            Certainty::AtLeast | Certainty::Unknown => "At least ",
        };
        let revisions = match loss.revisions {
            Some((low, high)) if low == high => format!(" (revision {low})"),
            Some((low, high)) => format!(" (revisions {low} to {high})"),
            None => String::new(),
        };
        let (writes, are) = match loss.count {
            1 => ("write", "is"),
            _ => ("writes", "are"),
        };
        let number = count(loss.count);
        let what = format!("{least}{number} acknowledged {writes} {are} lost{revisions}");
        (what, loss.events.clone())
    } else {
        let found: u64 = results.findings.iter().map(|f| f.anomalies_found).sum();
        let what = match first {
            Some((finding, anomaly)) if found == 1 => {
                format!(
                    "One anomaly was found, {} ({})",
                    anomaly.name,
                    finding.name()
                )
            }
            Some((finding, anomaly)) => format!(
                "{} anomalies were found, the first of them {} ({})",
                count(found),
                anomaly.name,
                finding.name()
            ),
            None => "The history is invalid".to_owned(),
        };
        (what, Vec::new())
    };
    let mut proof = match (proof.is_empty(), first) {
        (true, Some((_, anomaly))) => anomaly.events.clone(),
        _ => proof,
    };
    proof.sort_unstable();
    let after = after(history, results, &proof);
    let proved = match proof.as_slice() {
        [] => String::new(),
        [one] => format!(", proved by event {one}"),
        many => {
            let shown = many.iter().take(EVENTS_MAX).map(ToString::to_string);
            let shown: Vec<String> = shown.collect();
            let more = match many.len().saturating_sub(EVENTS_MAX) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            format!(", proved by events {}{more}", shown.join(", "))
        }
    };
    format!("{what}{after}{proved}.")
}

/// Returns the anomaly that became visible earliest, with its finding.
fn first_anomaly<'a>(
    history: &History,
    results: &'a Results,
) -> Option<(&'a Finding, &'a Anomaly)> {
    let all = results.findings.iter().flat_map(|finding| {
        let anomalies = finding.anomalies.iter();
        anomalies.map(move |anomaly| (finding, anomaly))
    });
    all.min_by_key(|(_, anomaly)| shown_at(history, anomaly).unwrap_or(u64::MAX))
}

/// Returns the time at which an anomaly became visible, which is the time of its last event.
pub fn shown_at(history: &History, anomaly: &Anomaly) -> Option<u64> {
    times(history, &anomaly.events).max()
}

fn times<'a>(history: &'a History, events: &'a [u64]) -> impl Iterator<Item = u64> + 'a {
    let event = |index: &u64| history.events.get(usize::try_from(*index).ok()?);
    events.iter().filter_map(event).map(|event| event.time)
}

/// Describes the fault that most likely caused an anomaly. This is the latest fault that began before the last event in
/// `proof`. Faults that were active during those events are preferred.
fn after(history: &History, results: &Results, proof: &[u64]) -> String {
    let applied = results.availability.faults.iter();
    let made: Vec<&FaultReport> = applied.filter(|fault| fault.applied()).collect();
    if made.is_empty() {
        return ", and no fault was applied".to_owned();
    }
    let from = times(history, proof).min().unwrap_or(0);
    let to = times(history, proof).max().unwrap_or(u64::MAX);
    let latest = |healed_from: u64| {
        let begun = made.iter().filter(|fault| fault.begin_ns <= to);
        let candidates = begun.filter(|fault| fault.healed_ns.is_none_or(|at| at >= healed_from));
        candidates.max_by_key(|fault| fault.begin_ns).copied()
    };
    let nearest = latest(from).or_else(|| latest(0));
    let Some(fault) = nearest else {
        return ", before any fault was applied".to_owned();
    };
    let nodes = if fault.nodes.is_empty() {
        String::new()
    } else {
        format!(" of {}", node_words(&fault.nodes))
    };
    let clock = clock(results.run.began_unix_ms, fault.begin_ns);
    let clock = clock.map_or_else(String::new, |clock| format!(", {clock}"));
    format!(
        ", after fault {}, {}{nodes} (started at {}{clock})",
        fault.fault,
        fault.nemesis,
        at(fault.begin_ns)
    )
}
