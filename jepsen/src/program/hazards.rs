//! Finds unsafe behaviour of a program in the facts that the relay has seen. It is pure.
//!
//! | hazard | rule |
//! | --- | --- |
//! | `repeated-write` | A write without a comparison or a retry id loses its answer, and is applied again |
//! | `watch-gap` | A broken watch resumes after a change that neither a watch nor a read has shown to the program |
//! | `unfenced-write` | The lease of a lock's holder has ended, and its client writes on without a comparison |
//!
//! The relay cannot tell the threads of a program apart. So each rule gives up where another thread could explain the facts.

mod fences;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::{
    facts::{Change, Fact, Seen, Watch, Write},
    keys::Keys,
};
use crate::evidence::program::{Hazard, Line};

/// A request that comes later than this after a failure is no reaction to it.
const REACTION_NS_MAX: u64 = 10_000_000_000;
/// Only the newest changes of a gap are checked, because each takes a search.
const SKIPPED_CHECKED_MAX: usize = 20;

/// Returns all hazards, in the order of their time. `facts` are in that order too.
pub(crate) fn find(facts: &[Seen]) -> Vec<Hazard> {
    debug_assert!(facts.is_sorted_by_key(|seen| seen.at_ns));
    let mut hazards = [
        repeated_writes(facts),
        watch_gaps(facts),
        fences::unfenced_writes(facts),
    ]
    .concat();
    hazards.sort_by_key(Hazard::at_ns);
    hazards
}

fn writes(facts: &[Seen]) -> impl Iterator<Item = (&Seen, &Write)> {
    facts.iter().filter_map(|seen| match &seen.fact {
        Fact::Write(write) => Some((seen, write)),
        _ => None,
    })
}

/// Returns the facts from `from_ns` through `to_ns`.
fn between(facts: &[Seen], from_ns: u64, to_ns: u64) -> &[Seen] {
    let start = facts.partition_point(|seen| seen.at_ns < from_ns);
    let end = facts.partition_point(|seen| seen.at_ns <= to_ns);
    &facts[start..end.max(start)]
}

fn line(seen: &Seen, text: String) -> Line {
    Line {
        at_ns: seen.at_ns,
        text,
    }
}

fn applied(change: &Change, revision: i64) -> String {
    let verb = if change.is_delete { "delete" } else { "put" };
    format!(
        "a {verb} of {} is applied at revision {revision}",
        change.keys
    )
}

/// Returns the keys with which the program has contended for a lock. Each belongs to one lease.
fn lock_keys(facts: &[Seen]) -> BTreeSet<&Keys> {
    let keys = facts.iter().filter_map(|seen| match &seen.fact {
        Fact::Contends { key, .. } => Some(key),
        _ => None,
    });
    keys.collect()
}

/// Returns the requests that were answered more than once. The program sends them anyway, as it does a heartbeat.
fn routine_requests(facts: &[Seen]) -> HashSet<u64> {
    let answered = writes(facts).filter(|(_, write)| !write.is_answer_lost);
    let mut once = HashSet::new();
    answered
        .filter_map(|(_, write)| write.request)
        .filter(|request| !once.insert(*request))
        .collect()
}

fn repeated_writes(facts: &[Seen]) -> Vec<Hazard> {
    let (lock_keys, routine) = (lock_keys(facts), routine_requests(facts));
    let (mut lost, mut hazards) = (HashMap::new(), Vec::new());
    for (seen, write) in writes(facts) {
        let Some(request) = write.request.filter(|_| write.compared.is_empty()) else {
            continue;
        };
        let change = &write.changes[0];
        // Each release of a lock is the same request.
        if lock_keys.contains(&change.keys) || routine.contains(&request) {
            continue;
        }
        if let Some((first, revision)) = lost.remove(&request) {
            let first: &Seen = first;
            if seen.at_ns - first.at_ns <= REACTION_NS_MAX {
                hazards.push(Hazard {
                    name: "repeated-write".to_owned(),
                    explanation: format!(
                        "The program repeated a write of {} without a comparison, after its answer was lost. It took effect \
                         twice, and can undo what another client wrote in between. Compare the key's revision in a transaction.",
                        change.keys
                    ),
                    evidence: vec![
                        line(first, format!("{}, and its answer is lost", applied(change, revision))),
                        line(seen, format!("the same request arrives again: {}", applied(change, write.revision))),
                    ],
                });
            }
        }
        if write.is_answer_lost {
            lost.insert(request, (seen, write.revision));
        }
    }
    hazards
}

fn watch_gaps(facts: &[Seen]) -> Vec<Hazard> {
    let by_revision: BTreeMap<i64, (&Seen, &Write)> = writes(facts)
        .map(|(seen, write)| (write.revision, (seen, write)))
        .collect();
    let gap = |broken: &Seen| match &broken.fact {
        Fact::WatchBroken(watch) => gap_after(facts, &by_revision, broken, watch),
        _ => None,
    };
    facts.iter().filter_map(gap).collect()
}

fn gap_after(
    facts: &[Seen],
    by_revision: &BTreeMap<i64, (&Seen, &Write)>,
    broken: &Seen,
    watch: &Watch,
) -> Option<Hazard> {
    let to_ns = broken.at_ns + REACTION_NS_MAX;
    // Any new watch of these keys may be the resumed one, so the earliest start counts.
    let created = between(facts, broken.at_ns, to_ns)
        .iter()
        .filter_map(|seen| match &seen.fact {
            Fact::WatchCreated { keys, start } if *keys == watch.keys => Some((*start, seen)),
            _ => None,
        });
    let (start, resumed) = created.min_by_key(|(start, _)| *start)?;
    if start <= watch.position + 1 {
        return None;
    }
    let was_shown = |written: &Seen, key: &[u8], at_revision: i64| {
        // The relay can note a write later than its event. The program may read before it resumes, or soon after.
        let around = between(
            facts,
            written.at_ns.saturating_sub(REACTION_NS_MAX),
            resumed.at_ns + REACTION_NS_MAX,
        );
        around.iter().any(|seen| {
            matches!(&seen.fact, Fact::Read { keys, revision } if *revision >= at_revision && keys.contains(key))
        })
    };
    let is_wanted = |change: &&Change| {
        // A deleted range does not say which of its keys existed.
        let is_watched = change.keys.is_one() && watch.keys.contains(&change.keys.start);
        is_watched
            && if change.is_delete {
                watch.wants_deletes
            } else {
                watch.wants_puts
            }
    };
    let skipped = by_revision.range(watch.position + 1..start).rev();
    let skipped = skipped.filter_map(|(_, (seen, write))| {
        Some((*seen, *write, write.changes.iter().find(is_wanted)?))
    });
    let (written, write, change) = skipped
        .take(SKIPPED_CHECKED_MAX)
        .find(|(seen, write, change)| !was_shown(seen, &change.keys.start, write.revision))?;
    let mut evidence = vec![
        line(written, applied(change, write.revision)),
        line(
            broken,
            format!(
                "the watch of {} ends, with the events up to revision {}",
                watch.keys, watch.position
            ),
        ),
        line(
            resumed,
            format!("a new watch of these keys starts at revision {start}"),
        ),
    ];
    evidence.sort_by_key(|line| line.at_ns);
    Some(Hazard {
        name: "watch-gap".to_owned(),
        explanation: format!(
            "The program resumed its watch of {} with a gap, and never saw the change of {}. Resume after the last revision \
             that you got. After a compaction, read the keys again, and watch from the revision of that read.",
            watch.keys, change.keys
        ),
        evidence,
    })
}

#[cfg(test)]
mod tests;
