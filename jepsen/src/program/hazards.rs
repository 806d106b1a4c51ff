//! Finds unsafe behaviour of a program in the facts that the relay has seen. It is pure.
//!
//! | hazard | rule |
//! | --- | --- |
//! | `repeated-write` | A write without a comparison or a retry id loses its answer, and is applied again |
//! | `watch-gap` | A broken watch resumes after a change that neither a watch nor a read has shown to the program |
//! | `unfenced-write` | The lease of a lock's holder has ended, and its client writes on without a comparison |
//!
//! The relay cannot tell the threads of a program apart. So each rule gives up where another thread could explain the facts.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::{
    facts::{Change, Fact, Seen, Watch, Write},
    keys::Keys,
};
use crate::evidence::program::{Hazard, Line};

/// A request that comes later than this after a failure is no reaction to it.
const REACTION_NS_MAX: u64 = 10_000_000_000;

/// Returns all hazards, in the order of their time. `facts` are in that order too.
pub(crate) fn find(facts: &[Seen]) -> Vec<Hazard> {
    debug_assert!(facts.is_sorted_by_key(|seen| seen.at_ns));
    let mut hazards = [
        repeated_writes(facts),
        watch_gaps(facts),
        unfenced_writes(facts),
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

fn repeated_writes(facts: &[Seen]) -> Vec<Hazard> {
    let lock_keys = lock_keys(facts);
    let (mut answered, mut lost, mut hazards) = (HashSet::new(), HashMap::new(), Vec::new());
    for (seen, write) in writes(facts) {
        let Some(request) = write.request.filter(|_| !write.has_comparison) else {
            continue;
        };
        let change = &write.changes[0];
        // Each release of a lock is the same request. So is each heartbeat, which the program sends anyway.
        if lock_keys.contains(&change.keys) || answered.contains(&request) {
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
        } else {
            answered.insert(request);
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
    let (from_ns, to_ns) = (
        broken.at_ns.saturating_sub(REACTION_NS_MAX),
        broken.at_ns + REACTION_NS_MAX,
    );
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
    // The program may read before it resumes, or soon after.
    let around = between(facts, from_ns, resumed.at_ns + REACTION_NS_MAX);
    let was_read = |key: &[u8], written: i64| {
        around.iter().any(|seen| {
            matches!(&seen.fact, Fact::Read { keys, revision } if *revision >= written && keys.contains(key))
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
    // The newest change decides. A read that shows it shows the earlier ones too.
    let mut skipped = by_revision.range(watch.position + 1..start).rev();
    let (written, write, change) = skipped.find_map(|(_, (seen, write))| {
        Some((*seen, *write, write.changes.iter().find(is_wanted)?))
    })?;
    if was_read(&change.keys.start, write.revision) {
        return None;
    }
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

/// The locks as the program believes them to be.
#[derive(Default)]
struct Locks<'a> {
    /// The lock and the lease of each contender, by its key.
    contenders: BTreeMap<&'a Keys, (&'a Keys, i64)>,
    /// Pairs of a connection and a lease that it has used.
    users: HashSet<(u64, i64)>,
    /// Keys that were written while no one wanted any lock. So no lock guards them.
    unguarded: BTreeSet<&'a Keys>,
}

impl<'a> Locks<'a> {
    fn note(&mut self, seen: &'a Seen) {
        match &seen.fact {
            Fact::UsesLease(lease) => _ = self.users.insert((seen.connection, *lease)),
            Fact::Contends { lock, key, lease } => _ = self.contenders.insert(key, (lock, *lease)),
            Fact::Leaves(key) => _ = self.contenders.remove(key),
            Fact::Revokes(ended) => self.contenders.retain(|_, (_, lease)| lease != ended),
            Fact::Write(write) => {
                for change in &write.changes {
                    let is_release =
                        change.is_delete && self.contenders.remove(&change.keys).is_some();
                    if !is_release && !write.has_comparison && self.contenders.is_empty() {
                        self.unguarded.insert(&change.keys);
                    }
                }
            }
            _ => {}
        }
    }

    /// Returns whether `lock` is the only one that a connection's client wants, and it wants it with `lease`.
    fn is_only_lock(&self, connection: u64, lock: &Keys, lease: i64) -> bool {
        let own = self
            .contenders
            .values()
            .filter(|(_, lease)| self.users.contains(&(connection, *lease)));
        own.clone().any(|(_, own)| *own == lease) && own.clone().all(|(other, _)| *other == lock)
    }
}

fn unfenced_writes(facts: &[Seen]) -> Vec<Hazard> {
    let (mut locks, mut last_loss, mut hazards) = (Locks::default(), None, Vec::new());
    for seen in facts {
        locks.note(seen);
        if matches!(seen.fact, Fact::HolderLost { .. }) {
            last_loss = Some(seen);
        }
        let (Fact::Write(write), Some(loss)) = (&seen.fact, last_loss) else {
            continue;
        };
        let Fact::HolderLost {
            lock,
            lease,
            revision,
            until_ns,
        } = &loss.fact
        else {
            continue;
        };
        // In this time no other contender believes that it holds the lock.
        let is_after_loss = write.revision > *revision && seen.at_ns < *until_ns;
        if !is_after_loss
            || write.has_comparison
            || !locks.is_only_lock(seen.connection, lock, *lease)
        {
            continue;
        }
        let is_guarded = |change: &&Change| {
            !change.keys.overlaps(lock) && !locks.unguarded.contains(&change.keys)
        };
        let Some(change) = write.changes.iter().find(is_guarded) else {
            continue;
        };
        hazards.push(Hazard {
            name: "unfenced-write".to_owned(),
            explanation: format!(
                "The holder of the lock {lock} wrote {} after its lease had ended, without a fence. Another client can hold \
                 the lock by then. Write in a transaction that compares the create revision of the holder's key.",
                change.keys
            ),
            evidence: vec![
                line(loss, format!("the lease {lease:x} of the holder ends at revision {revision}")),
                line(seen, format!("from a connection that has used that lease, {}", applied(change, write.revision))),
            ],
        });
        // One hazard for each loss is enough.
        last_loss = None;
    }
    hazards
}

#[cfg(test)]
mod tests;
