//! Waits for the entries that the state machine is applying.

use super::RaftGroup;

impl RaftGroup {
    /// An index after which no entry had any effect on the store when this was called. The published index is not
    /// enough, because entries are written before they are published. `None` if the group has stopped.
    pub async fn index_written(&self) -> Option<u64> {
        let between_entries = self.raft.with_state_machine(|_| Box::pin(async {}));
        between_entries.await.ok()?;
        self.shared.applied_index()
    }
}
