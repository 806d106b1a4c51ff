//! Waits for the entries that the state machine is applying.

use super::RaftGroup;

impl RaftGroup {
    /// Returns an index that covers every entry that had written to the store before this call. The published index is
    /// not enough, because entries are written before they are published. Returns `None` if the group has stopped.
    pub async fn index_written(&self) -> Option<u64> {
        let between_entries = self.raft.with_state_machine(|_| Box::pin(async {}));
        between_entries.await.ok()?;
        self.shared.applied_index()
    }
}
