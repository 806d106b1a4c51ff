//! Groups observations by time, and settles where they contradict each other.
//!
//! A node that is cut off sees all others fail, and all its keyspaces stop. The others see it fail. The side that more
//! nodes accuse is taken as the faulty one.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_consensus::raft::NodeId;
use holdfast_proto::{
    registry::{Fault, Observation, Outage, fault::Cause},
    v1::{Impact, Roster},
};

use crate::limits::INCIDENT_GAP_MS_MAX as GAP_MS;

/// Nodes notice the two sides of one cut within this time.
const NOTICE_SPREAD_MS: u64 = 1_000;

/// What the nodes have seen of one incident, without contradictions.
#[derive(Debug, Default)]
pub(super) struct Witnessed {
    pub began_at_ms: u64,
    /// 0 while it is open.
    pub ended_at_ms: u64,
    /// In the order of their beginning, each with whether its node was running and cut off.
    pub faults: Vec<(Fault, bool)>,
    /// The longest of each keyspace. One that lasts has its duration so far, and the leader 0.
    pub outages: BTreeMap<String, Outage>,
    pub requests: BTreeMap<String, Impact>,
}

impl Witnessed {
    /// Whether a time belongs to this incident. Two incidents never cover the same time.
    pub fn covers(&self, at_ms: u64) -> bool {
        at_ms + GAP_MS / 2 > self.began_at_ms
            && at_ms <= end(self.ended_at_ms).saturating_add(GAP_MS / 2)
    }
}

/// An end that is 0 has not come.
fn end(ended_at_ms: u64) -> u64 {
    if ended_at_ms == 0 {
        u64::MAX
    } else {
        ended_at_ms
    }
}

pub(super) fn overlaps(fault: &Fault, began_at_ms: u64, ended_at_ms: u64) -> bool {
    fault.began_at_ms < end(ended_at_ms) && began_at_ms < end(fault.ended_at_ms)
}

/// Ends an observation whose node will not continue it.
pub(super) fn abandon(observation: &mut Observation) {
    observation.ended_at_ms = observation.written_at_ms;
    for fault in observation
        .faults
        .iter_mut()
        .filter(|it| it.ended_at_ms == 0)
    {
        fault.ended_at_ms = observation.written_at_ms;
    }
    observation.outages.retain(|it| it.duration_ms.is_some());
}

/// The incidents, oldest first.
pub(super) fn group(mut all: Vec<Observation>, roster: &Roster, now_ms: u64) -> Vec<Witnessed> {
    all.sort_by_key(|it| it.began_at_ms);
    let mut groups: Vec<(u64, Vec<Observation>)> = Vec::new();
    for mut observation in all {
        if observation.ended_at_ms == 0 && roster.node(observation.node_id).is_none() {
            abandon(&mut observation);
        }
        let until = end(observation.ended_at_ms);
        match groups.last_mut() {
            Some((last, group)) if observation.began_at_ms <= last.saturating_add(GAP_MS) => {
                *last = until.max(*last);
                group.push(observation);
            }
            _ => groups.push((until, vec![observation])),
        }
    }
    groups.iter().map(|(_, it)| settle(it, now_ms)).collect()
}

/// The faults that were reported of each node, with their observers.
struct Accusations<'a>(BTreeMap<NodeId, Vec<(NodeId, &'a Fault)>>);

impl<'a> Accusations<'a> {
    /// All reports but those that are outvoted.
    fn upheld(observations: &'a [Observation]) -> Self {
        let mut all = Self(BTreeMap::new());
        for observation in observations {
            for fault in &observation.faults {
                let of_node = all.0.entry(fault.node_id).or_default();
                of_node.push((observation.node_id, fault));
            }
        }
        let mut upheld = all.0.clone();
        for reports in upheld.values_mut() {
            reports.retain(|(observer, fault)| !all.is_outvoted(*observer, fault));
        }
        Self(upheld)
    }

    /// The number of nodes that saw a fault of `node`, at least as severe as `cause`, in a period.
    fn count(&self, node: NodeId, cause: Cause, from_ms: u64, to_ms: u64) -> usize {
        let all = self.0.get(&node).into_iter().flatten();
        let matching = all.filter(|(_, it)| it.cause() >= cause && overlaps(it, from_ms, to_ms));
        matching.map(|it| it.0).collect::<BTreeSet<_>>().len()
    }

    /// Whether an observer only saw this fault because it was cut off or paused itself.
    fn is_outvoted(&self, observer: NodeId, fault: &Fault) -> bool {
        let count = |node| self.count(node, Cause::Silent, fault.began_at_ms, fault.ended_at_ms);
        fault.cause() >= Cause::Silent && count(observer) > count(fault.node_id)
    }
}

fn settle(observations: &[Observation], now_ms: u64) -> Witnessed {
    let accusations = Accusations::upheld(observations);
    let ended_at_ms = observations
        .iter()
        .map(|it| it.ended_at_ms)
        .max_by_key(|it| end(*it));
    let mut witnessed = Witnessed {
        began_at_ms: observations[0].began_at_ms,
        ended_at_ms: ended_at_ms.unwrap_or(0),
        faults: faults(observations, &accusations),
        ..Default::default()
    };
    for observation in observations {
        let me = observation.node_id;
        for outage in &observation.outages {
            let began_at_ms = outage.began_at_ms;
            let ms = (outage.duration_ms).unwrap_or(now_ms.saturating_sub(began_at_ms));
            // The keyspace may have worked without a faulty observer, unless that leads it afterwards.
            let cause = if outage.lacked_quorum {
                Cause::Silent
            } else {
                Cause::Stalled
            };
            let by_ms = began_at_ms + ms.min(NOTICE_SPREAD_MS);
            let was_faulty = accusations.count(me, cause, began_at_ms, by_ms) > 0;
            let longest = witnessed.outages.get(&outage.keyspace);
            let rank = |leader, ms| (leader == 0, ms);
            let is_worse = longest
                .is_none_or(|it| rank(it.leader, it.duration_ms) < rank(outage.leader, Some(ms)));
            if is_worse && (!was_faulty || outage.leader == me) {
                let outage = Outage {
                    duration_ms: Some(ms),
                    ..outage.clone()
                };
                witnessed.outages.insert(outage.keyspace.clone(), outage);
            }
        }
        for part in &observation.requests {
            let sum = witnessed.requests.entry(part.keyspace.clone()).or_default();
            sum.requests += part.requests;
            sum.failed_requests += part.failed_requests;
            sum.longest_wait_ms = sum.longest_wait_ms.max(part.longest_wait_ms);
        }
    }
    witnessed
}

/// One fault for all reports of the same node that overlap.
fn faults(observations: &[Observation], accusations: &Accusations<'_>) -> Vec<(Fault, bool)> {
    let mut faults: Vec<Fault> = Vec::new();
    for reports in accusations.0.values() {
        let mut reports: Vec<&Fault> = reports.iter().map(|(_, fault)| *fault).collect();
        reports.sort_by_key(|it| it.began_at_ms);
        for report in reports {
            let same = faults.last_mut().filter(|it| it.node_id == report.node_id);
            let Some(same) = same.filter(|it| overlaps(it, report.began_at_ms, report.ended_at_ms))
            else {
                faults.push(report.clone());
                continue;
            };
            same.cause = same.cause.max(report.cause);
            same.noticed_at_ms = same.noticed_at_ms.min(report.noticed_at_ms);
            // A node that saw the end knows better than one that has stopped looking.
            let rank = |it: &Fault| (it.ending > 0, end(it.ended_at_ms));
            if rank(report) > rank(same) {
                (same.ended_at_ms, same.ending) = (report.ended_at_ms, report.ending);
            }
        }
    }
    faults.sort_by_key(|it| it.began_at_ms);
    let was_running = |fault: &Fault| {
        let by_ms = (fault.noticed_at_ms + NOTICE_SPREAD_MS).min(end(fault.ended_at_ms));
        let own = observations.iter().filter(|it| it.node_id == fault.node_id);
        own.flat_map(|it| &it.faults).any(|seen| {
            seen.cause() == Cause::Silent
                && (fault.began_at_ms..by_ms).contains(&seen.noticed_at_ms)
        })
    };
    let is_cut_off = |fault: &Fault| fault.cause() == Cause::Silent && was_running(fault);
    faults
        .iter()
        .map(|it| (it.clone(), is_cut_off(it)))
        .collect()
}
