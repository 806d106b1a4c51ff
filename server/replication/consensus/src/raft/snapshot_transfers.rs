//! Tracks the snapshots that are being sent to followers: their progress, and the entries that each needs afterwards.
//!
//! Without those entries, a follower would need one snapshot after another for as long as clients write. It needs them
//! until it has caught up.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use holdfast_proto::{peer, v1::ReplicaCopy};
use parking_lot::Mutex;

use super::type_config::NodeId;
use crate::limits;

/// How long the log keeps the entries for a follower that has not stored a single chunk. Its disk may hang for hours.
const STARTS_WITHIN: Duration = Duration::from_secs(10);
/// How long a transfer counts as moving after its last chunk. After an outage, TCP can pause for as long again.
const MOVES_WITHIN: Duration = Duration::from_secs(30);

/// Tracks which log entries must be kept for followers that receive a snapshot, and which must go despite slow
/// followers.
#[derive(Default)]
pub(super) struct Sending {
    /// The followers that receive a snapshot, or catch up after one.
    snapshots: Mutex<BTreeMap<NodeId, Sent>>,
    /// The number of transfers that have begun.
    begun: AtomicU64,
    /// The index up to which the log must be purged, even if a follower still needs the entries.
    leaves_behind: AtomicU64,
    /// The index up to which openraft was asked to purge. It sends a snapshot only to a follower that is below it.
    purges_to: AtomicU64,
    /// The number of chunks that followers have stored.
    chunks_stored: AtomicU64,
}

struct Sent {
    /// Tells this transfer from an earlier one to the same follower, which may end later.
    number: u64,
    /// The follower needs the entries after this index.
    after: u64,
    began: Instant,
    stage: Stage,
    /// The last report. `None` until the follower has answered, and the first chunk is read.
    copy: Option<ReplicaCopy>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The follower has stored no chunk.
    Offered,
    /// It has last stored one at this time.
    Moving(Instant),
    /// It has installed the snapshot, and has caught up once it has the entry `goal`.
    CatchingUp { goal: u64, moved_at: Instant },
}

/// The entries that a follower needs after its snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Need {
    pub(super) after: u64,
    /// The size of the snapshot. If the entries are larger, another snapshot is cheaper.
    pub(super) snapshot_bytes: u64,
}

/// Reports the course of one transfer. The transfer ends when this is dropped.
pub(super) struct Tracker {
    sending: Arc<Sending>,
    pub(super) to: NodeId,
    number: u64,
    index: u64,
}

impl Sending {
    /// Records that `to` gets a snapshot that ends at `index`.
    pub(super) fn begin(self: &Arc<Self>, to: NodeId, index: u64) -> Tracker {
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        let sent = Sent {
            number,
            after: index,
            began: Instant::now(),
            stage: Stage::Offered,
            copy: None,
        };
        self.snapshots.lock().insert(to, sent);
        Tracker {
            sending: self.clone(),
            to,
            number,
            index,
        }
    }

    /// Returns whether a follower receives a snapshot, or may still catch up after one.
    pub(super) fn is_active(&self) -> bool {
        !self.snapshots.lock().is_empty()
    }

    /// Returns whether a follower has lately stored a chunk, and needs more.
    pub(super) fn is_moving(&self) -> bool {
        let moves =
            |sent: &Sent| matches!(sent.stage, Stage::Moving(at) if at.elapsed() < MOVES_WITHIN);
        self.snapshots.lock().values().any(moves)
    }

    /// Returns what the followers need, and forgets those that have caught up or have stopped. `matched` has the last
    /// index of each follower, and `last` that of this leader.
    pub(super) fn needs(
        &self,
        matched: &BTreeMap<NodeId, Option<u64>>,
        last: u64,
        now: Instant,
    ) -> Vec<Need> {
        let purged = self.purges_to.load(Ordering::Relaxed);
        let mut snapshots = self.snapshots.lock();
        snapshots.retain(|node, sent| {
            let Stage::CatchingUp { goal, moved_at } = &mut sent.stage else {
                return true;
            };
            let Some(has) = matched.get(node).map(|it| it.unwrap_or(0)) else {
                return false;
            };
            if has > sent.after {
                (sent.after, *moved_at) = (has, now);
            }
            // Under steady writes, a follower is never at the very end of the log.
            let has_caught_up = has >= std::mem::replace(goal, last).min(last);
            !has_caught_up && now < *moved_at + limits::SNAPSHOT_KEPT_MAX
        });
        let is_hopeful = |sent: &&Sent| {
            sent.after >= purged
                && (sent.stage != Stage::Offered || now < sent.began + STARTS_WITHIN)
        };
        let needs = snapshots.values().filter(is_hopeful).map(|sent| Need {
            after: sent.after,
            snapshot_bytes: sent.copy.map_or(0, |it| it.total_bytes),
        });
        needs.collect()
    }

    /// Returns the progress of the transfers that their followers have answered.
    pub(super) fn copies(&self, now: Instant) -> Vec<ReplicaCopy> {
        let snapshots = self.snapshots.lock();
        let copies = snapshots.values().filter_map(|sent| {
            let is_running = matches!(sent.stage, Stage::Offered | Stage::Moving(_));
            let copy = sent.copy.filter(|_| is_running)?;
            let seconds = now.duration_since(sent.began).as_secs_f64().max(1.0);
            Some(ReplicaCopy {
                bytes_per_second: (copy.done_bytes as f64 / seconds) as u64,
                ..copy
            })
        });
        copies.collect()
    }

    /// Returns the number of chunks that followers have stored since the group started.
    pub(super) fn chunks_stored(&self) -> u64 {
        self.chunks_stored.load(Ordering::Relaxed)
    }

    /// Makes followers that still need entries up to `index` get a snapshot instead.
    pub(super) fn leave_behind(&self, index: u64) {
        self.leaves_behind.fetch_max(index, Ordering::Relaxed);
    }

    /// Records that openraft purges the log up to `index` as soon as no stream holds those entries.
    pub(super) fn purge_is_requested(&self, index: u64) {
        self.purges_to.fetch_max(index, Ordering::Relaxed);
    }

    /// Returns whether a follower whose log ends at `index` must get a snapshot instead of entries. Before the purge is
    /// requested, it would get neither.
    pub(super) fn is_left_behind(&self, index: u64) -> bool {
        index < self.leaves_behind.load(Ordering::Relaxed)
            && index < self.purges_to.load(Ordering::Relaxed)
    }
}

impl Tracker {
    /// Records the snapshot's size from a chunk that is about to be sent. The log is kept up to that size.
    pub(super) fn announced(&self, chunk: &peer::SnapshotChunk) {
        self.update(|sent| sent.copy = sent.copy.or(Some(self.at(chunk))));
    }

    /// Records that the follower has stored `chunk`.
    pub(super) fn delivered(&self, chunk: &peer::SnapshotChunk) {
        self.sending.chunks_stored.fetch_add(1, Ordering::Relaxed);
        let (stage, copy) = (Stage::Moving(Instant::now()), Some(self.at(chunk)));
        self.update(|sent| (sent.stage, sent.copy) = (stage, copy));
    }

    /// Records that the follower has no space for `chunk` and those after it.
    pub(super) fn does_not_fit(&self, chunk: &peer::SnapshotChunk) {
        let copy = ReplicaCopy {
            lacks_space: true,
            ..self.at(chunk)
        };
        self.update(|sent| sent.copy = Some(copy));
    }

    /// Records that the follower has installed the snapshot.
    pub(super) fn installed(&self) {
        self.sending.chunks_stored.fetch_add(1, Ordering::Relaxed);
        let (goal, moved_at) = (u64::MAX, Instant::now());
        self.update(|sent| sent.stage = Stage::CatchingUp { goal, moved_at });
    }

    /// Returns whether the log no longer has the entries after the snapshot.
    pub(super) fn is_outdated(&self) -> bool {
        self.index < self.sending.purges_to.load(Ordering::Relaxed)
    }

    fn at(&self, chunk: &peer::SnapshotChunk) -> ReplicaCopy {
        ReplicaCopy {
            node_id: self.to,
            done_bytes: chunk.done_bytes,
            total_bytes: chunk.total_bytes,
            ..ReplicaCopy::default()
        }
    }

    fn update(&self, change: impl FnOnce(&mut Sent)) {
        let mut snapshots = self.sending.snapshots.lock();
        if let Some(sent) = snapshots
            .get_mut(&self.to)
            .filter(|it| it.number == self.number)
        {
            change(sent);
        }
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.sending.snapshots.lock().retain(|_, sent| {
            sent.number != self.number || matches!(sent.stage, Stage::CatchingUp { .. })
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the indexes after which entries are needed, while node 2 has `matched` and the log ends at `last`.
    fn needed(sending: &Sending, matched: u64, last: u64, later: Duration) -> Vec<u64> {
        let matched = BTreeMap::from([(2, Some(matched)), (3, None)]);
        let needs = sending.needs(&matched, last, Instant::now() + later);
        needs.iter().map(|need| need.after).collect()
    }

    #[test]
    fn the_log_is_needed_until_the_follower_has_caught_up() {
        let sending = Arc::new(Sending::default());
        let at = |matched, last| needed(&sending, matched, last, Duration::ZERO);
        let tracker = sending.begin(2, 50);
        assert_eq!(at(7, 900), [50]);
        tracker.installed();
        drop(tracker);
        assert_eq!(at(7, 1_000), [50], "Raft has not heard of the end yet");
        assert_eq!(at(600, 1_100), [600]);
        assert_eq!(at(1_100, 1_200), [0; 0]);
        assert!(!sending.is_active());
    }

    #[test]
    fn the_log_is_not_kept_for_a_follower_that_stores_nothing() {
        let sending = Arc::new(Sending::default());
        let (_hung, slow) = (sending.begin(3, 50), sending.begin(2, 70));
        slow.delivered(&peer::SnapshotChunk::default());
        assert_eq!(needed(&sending, 0, 100, STARTS_WITHIN), [70]);
        slow.installed();
        assert_eq!(needed(&sending, 70, 100, limits::SNAPSHOT_KEPT_MAX), [0; 0]);
    }

    #[test]
    fn the_late_end_of_a_transfer_does_not_end_the_next_one() {
        let sending = Arc::new(Sending::default());
        let (earlier, later) = (sending.begin(2, 50), sending.begin(2, 70));
        drop(earlier);
        assert_eq!(needed(&sending, 0, 100, Duration::ZERO), [70]);
        sending.purge_is_requested(71);
        assert!(later.is_outdated());
        assert_eq!(needed(&sending, 0, 100, Duration::ZERO), [0; 0]);
    }
}
