//! Keeps one revision of a replica, and the changes after it, readable for a long time.
//!
//! It holds no view of the store, because a view keeps memory tables and files alive.

use std::sync::{Arc, Weak};

use holdfast_consensus::{group::Group, raft::Pin};
use holdfast_store::state::View;

use super::BackupError;

/// A pin that stops garbage collection at one revision.
pub(super) struct Pinned {
    group: Weak<Group>,
    revision: i64,
    /// Detects a Raft snapshot that was installed after the pin. It replaces the state and ignores pins.
    snapshots_installed: u64,
    _pin: Pin,
}

pub(super) fn running(group: &Weak<Group>) -> Result<Arc<Group>, BackupError> {
    let stopped = BackupError::Interrupted("the keyspace has stopped on this node");
    group.upgrade().ok_or(stopped)
}

impl Pinned {
    pub fn now(group: &Arc<Group>) -> Self {
        Self::at(group, None).expect("the present revision is never compacted")
    }

    /// Pins `revision`, by default the current one. Returns `None` if it is compacted or not applied yet.
    pub fn at(group: &Arc<Group>, revision: Option<i64>) -> Option<Self> {
        let shared = group.raft().shared();
        let snapshots_installed = shared.snapshots_installed();
        let (published, _, _lower) = group.read_pinned();
        let readable = published.revisions.compact..=published.revisions.current;
        let revision = revision.unwrap_or(published.revisions.current);
        readable.contains(&revision).then(|| Self {
            group: Arc::downgrade(group),
            revision,
            snapshots_installed,
            _pin: shared.pin(revision),
        })
    }

    /// Returns a second pin at `revision`, which must be applied and not before this pin.
    pub fn later(&self, revision: i64) -> Result<Self, BackupError> {
        debug_assert!(revision >= self.revision, "{revision} < {}", self.revision);
        Ok(Self {
            group: self.group.clone(),
            revision,
            snapshots_installed: self.snapshots_installed,
            _pin: running(&self.group)?.raft().shared().pin(revision),
        })
    }

    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns a view of the store. The caller should hold it for only one chunk of work.
    pub fn view(&self) -> Result<View, BackupError> {
        let group = running(&self.group)?;
        let (published, view) = group.read();
        let is_replaced = group.raft().shared().snapshots_installed() != self.snapshots_installed;
        if is_replaced && published.revisions.compact > self.revision {
            return Err(BackupError::Interrupted(
                "this replica fell behind and was replaced during the backup",
            ));
        }
        Ok(view)
    }
}
