//! What a leader still has to replicate and commit.

use openraft::async_runtime::WatchReceiver;

use super::{NodeId, RaftGroup};

impl RaftGroup {
    /// Returns each member that lacks entries of this leader, with a number that changes when it gets some. For the
    /// leader itself, that is the commit index. Empty on other nodes, and in an idle group.
    pub(crate) fn backlog(&self) -> Vec<(NodeId, u64)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.replication.iter().flatten();
        let positions = members.map(|(node, matched)| {
            let reached = if *node == self.node_id {
                metrics.local_committed
            } else {
                *matched
            };
            (*node, reached.map(|id| id.index))
        });
        positions
            .filter(|(_, index)| *index < metrics.last_log_index)
            .map(|(node, index)| (node, index.unwrap_or(0)))
            .collect()
    }

    /// Returns the number of snapshot chunks that followers have stored.
    pub(crate) fn snapshot_chunks_stored(&self) -> u64 {
        self.sending.chunks_stored()
    }

    /// Waits until `follower` has the entry at `index`, or this node no longer leads.
    pub(crate) async fn until_replicated(&self, follower: NodeId, index: u64) {
        let mut metrics = self.raft.metrics();
        loop {
            let lacks = {
                let metrics = metrics.borrow_and_update();
                let matched = metrics
                    .replication
                    .as_ref()
                    .and_then(|it| it.get(&follower));
                matched.is_some_and(|matched| matched.is_none_or(|id| id.index < index))
            };
            if !lacks || metrics.changed().await.is_err() {
                return;
            }
        }
    }
}
