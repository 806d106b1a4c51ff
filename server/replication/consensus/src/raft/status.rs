//! What a group reports about its leader, its members and its log.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use holdfast_proto::v1::ReplicaCopy;
use openraft::async_runtime::WatchReceiver;

use super::{NodeId, RaftGroup, type_config::TypeConfig};

/// The leader and the term of a group, as this node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownLeader {
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// The current Raft term.
    pub term: u64,
    /// Why the group has stopped on this node. `None` while it runs.
    pub stopped: Option<String>,
}

/// The Raft status of a group on this node.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The leader and the term.
    pub leadership: KnownLeader,
    /// The voters of the current membership.
    pub voters: Vec<NodeId>,
    /// Last index in the log.
    pub last_log_index: u64,
    /// Last index known to be committed.
    pub committed_index: u64,
    /// On the leader: the last index that each peer is known to have replicated.
    pub matched: BTreeMap<NodeId, Option<u64>>,
    /// The learners of the current membership.
    pub learners: Vec<NodeId>,
    /// A membership change is in progress: the group is in joint consensus, or the last change is not committed yet.
    pub changing: bool,
    /// The new voters during joint consensus. Empty otherwise.
    pub joining: BTreeSet<NodeId>,
    /// The index of the entry that holds the current membership.
    pub membership_index: u64,
}

impl RaftGroup {
    /// Returns the Raft status of the group as this node sees it.
    pub fn status(&self) -> Status {
        self.status_of(self.raft.metrics().borrow_watched().clone())
    }

    /// Returns the progress of the snapshots that this leader sends.
    pub fn copies(&self) -> Vec<ReplicaCopy> {
        // Called for its side effect: it removes the transfers of followers that have caught up.
        self.needed_after(false);
        self.sending.copies(Instant::now())
    }

    pub(super) fn status_of(&self, metrics: openraft::RaftMetrics<TypeConfig>) -> Status {
        let membership = metrics.membership_config.membership();
        let committed = metrics.committed_membership_config.log_id();
        let configs = membership.get_joint_config();
        Status {
            leadership: self.leadership.borrow().clone(),
            learners: membership.non_write_voter_ids().collect(),
            changing: configs.len() > 1 || committed != metrics.membership_config.log_id(),
            joining: configs.get(1).into_iter().flatten().copied().collect(),
            voters: membership.voter_ids().collect(),
            membership_index: metrics.membership_config.log_id().map_or(0, |id| id.index),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            committed_index: metrics.local_committed.map_or(0, |id| id.index),
            matched: metrics
                .replication
                .map(|peers| {
                    peers
                        .into_iter()
                        .map(|(node, matched)| (node, matched.map(|id| id.index)))
                        .collect()
                })
                .unwrap_or_default(),
        }
    }
}
