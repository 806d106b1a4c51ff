//! Tracks the snapshots that are being sent to followers, so that the log keeps the entries after them.
//!
//! Without those entries, a follower would need one snapshot after another for as long as clients write.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::type_config::NodeId;

/// How long the log keeps the entries after a snapshot once its transfer has ended. By then, replication to the
/// follower has resumed and keeps those entries itself.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(10);
/// How long the log keeps them for a follower that has not stored a single chunk. Its disk may hang for hours.
const STARTS_WITHIN: Duration = Duration::from_secs(10);

/// Tracks which log entries must be kept for followers that receive a snapshot, and which must go despite slow
/// followers.
#[derive(Default)]
pub(super) struct Sending {
    /// The running and the recently finished snapshot transfers, by follower.
    snapshots: Mutex<BTreeMap<NodeId, Sent>>,
    /// The index up to which the log must be purged, even if a follower still needs the entries.
    leaves_behind: AtomicU64,
    /// The index up to which openraft was asked to purge. It sends a snapshot only to a follower that is below it.
    purges_to: AtomicU64,
    /// The number of chunks that followers have stored.
    chunks_stored: AtomicU64,
}

struct Sent {
    /// The last log index that the snapshot includes.
    index: u64,
    /// When the transfer began, until the follower has stored a chunk.
    waits_since: Option<Instant>,
    ended: Option<Instant>,
}

/// A guard that marks a snapshot transfer as running until it is dropped.
pub(super) struct Transfer {
    sending: Arc<Sending>,
    to: NodeId,
}

impl Sending {
    pub(super) fn begin(self: &Arc<Self>, to: NodeId, index: u64) -> Transfer {
        let sent = Sent {
            index,
            waits_since: Some(Instant::now()),
            ended: None,
        };
        self.snapshots.lock().insert(to, sent);
        Transfer {
            sending: self.clone(),
            to,
        }
    }

    /// Returns the lowest index of the running and recent snapshots. The log must keep all entries after it.
    pub(super) fn needs_after(&self) -> Option<u64> {
        let mut sent = self.snapshots.lock();
        sent.retain(|_, sent| sent.ended.is_none_or(|at| at.elapsed() < FOLLOWED_WITHIN));
        let is_moving = |sent: &&Sent| {
            sent.waits_since
                .is_none_or(|at| at.elapsed() < STARTS_WITHIN)
        };
        sent.values().filter(is_moving).map(|sent| sent.index).min()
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

impl Transfer {
    /// Records that the follower has stored a chunk.
    pub(super) fn progressed(&self) {
        self.sending.chunks_stored.fetch_add(1, Ordering::Relaxed);
        if let Some(sent) = self.sending.snapshots.lock().get_mut(&self.to) {
            sent.waits_since = None;
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        if let Some(sent) = self.sending.snapshots.lock().get_mut(&self.to) {
            sent.ended = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_needed_from_the_oldest_snapshot_on_and_a_while_longer() {
        let sending = Arc::new(Sending::default());
        assert_eq!(sending.needs_after(), None);
        let (first, second) = (sending.begin(2, 70), sending.begin(3, 50));
        assert_eq!(sending.needs_after(), Some(50));
        drop((first, second));
        assert_eq!(
            sending.needs_after(),
            Some(50),
            "the following entries are not sent yet"
        );
        let long_ago = Instant::now() - FOLLOWED_WITHIN;
        for sent in sending.snapshots.lock().values_mut() {
            sent.ended = Some(long_ago);
        }
        assert_eq!(sending.needs_after(), None);
    }

    #[test]
    fn the_log_is_not_kept_for_a_follower_that_stores_nothing() {
        let sending = Arc::new(Sending::default());
        let (hung, slow) = (sending.begin(2, 50), sending.begin(3, 70));
        for sent in sending.snapshots.lock().values_mut() {
            sent.waits_since = Some(Instant::now() - STARTS_WITHIN);
        }
        slow.progressed();
        assert_eq!(sending.needs_after(), Some(70));
        hung.progressed();
        assert_eq!(sending.needs_after(), Some(50));
    }
}
