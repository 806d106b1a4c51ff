//! Finds the followers that no longer answer their leader.
//!
//! The replicated index cannot show this: in an idle group, an unreachable follower is not behind.

use std::time::Duration;

use openraft::{Instant as _, async_runtime::WatchReceiver};

use super::{NodeId, RaftGroup};

impl RaftGroup {
    /// Returns the followers that have acknowledged nothing within `timeout`. Empty if this node is not the leader.
    pub fn silent_followers(&self, timeout: Duration) -> Vec<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.heartbeat.iter().flatten();
        members
            .filter(|(node, _)| **node != metrics.id)
            .filter(|(_, acked)| acked.is_none_or(|at| at.into_inner().elapsed() > timeout))
            .map(|(node, _)| *node)
            .collect()
    }
}
