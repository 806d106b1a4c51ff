//! Stops a replica that differs, and has it rebuilt from a peer.
//!
//! The group is stopped and started again. Every start of a quarantined group, also after a restart of the node, copies
//! the state for inspection and then replaces it. The log and the vote stay. Until then the group does not run, so it
//! neither serves, nor votes, nor leads, nor sends snapshots.

use std::sync::Arc;

use holdfast_consensus::raft::GroupId;
use holdfast_integrity::{Checker, limits::COPY_BYTES_MAX};
use holdfast_store::state::StateStore;

use super::Inner;

impl Inner {
    /// Checks the groups that this node leads, and restarts those that are quarantined here.
    pub(super) async fn keep_replicas_equal(self: Arc<Self>) {
        let integrity = self.context.integrity.clone();
        let checker = Checker::new(integrity, self.transport.clone(), self.views.clone());
        tokio::join!(checker.run(), self.restart_quarantined());
    }

    async fn restart_quarantined(self: &Arc<Self>) {
        let (keyspaces, quarantined) =
            (&self.context.keyspaces, &self.context.integrity.quarantined);
        let (mut orders, mut running) = (quarantined.changes(), keyspaces.changes());
        loop {
            let groups = quarantined.groups().into_iter();
            for group in groups.filter(|id| keyspaces.by_id(*id).is_some()) {
                // A task of its own, because a stop or a start must not be aborted.
                let inner = self.clone();
                tokio::spawn(async move {
                    if let Err(error) = inner.restart_if_quarantined(group).await {
                        tracing::warn!(group, %error, "a quarantined replica is not rebuilt before the next start");
                    }
                });
            }
            // The senders live in `self`.
            tokio::select! {
                _ = orders.changed() => {}
                _ = running.changed() => {}
            }
        }
    }

    /// Returns whether the state of a starting group is quarantined, and so must be replaced.
    pub(super) fn prepare_rebuild(
        &self,
        group: GroupId,
        keyspace: &str,
        store: &StateStore,
    ) -> bool {
        let quarantined = &self.context.integrity.quarantined;
        if !quarantined.contains(group) {
            return false;
        }
        if self.room.fits(COPY_BYTES_MAX as u64) {
            tokio::task::block_in_place(|| quarantined.keep_copy(group, keyspace, store));
        } else {
            tracing::warn!(
                keyspace,
                "the disk has no room for a copy of the quarantined replica"
            );
        }
        true
    }

    /// Ends the quarantine of a replica whose state was replaced.
    pub(super) fn finish_rebuild(&self, group: GroupId, keyspace: &str) {
        tokio::task::block_in_place(|| self.context.integrity.quarantined.release(group));
        self.context.registry.forget_cached();
        tracing::info!(group, keyspace, "the quarantined replica was rebuilt");
    }
}
