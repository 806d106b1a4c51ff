//! The interface through which the owner of a node's groups starts, stops and drops them while the node runs.

use holdfast_consensus::raft::{GroupId, NodeId, transport::BoxFuture};
use serde::{Deserialize, Serialize};

/// A group that a node is to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// Its id, never used before and never again.
    pub id: GroupId,
    /// The keyspace that it replicates.
    pub keyspace: String,
    /// The nodes that vote in it from the first. This one need not be among them.
    pub voters: Vec<NodeId>,
    /// As in the registry. It is kept here because the node's copy of the registry can be behind after a restart.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub restored_revision: i64,
}

fn is_zero(revision: &i64) -> bool {
    *revision == 0
}

/// Why a group did not start, or was not dropped.
#[derive(Debug, thiserror::Error)]
pub enum LifecycleError {
    /// Nothing was done. It may work later.
    #[error("this node does not run its groups: {0}")]
    NotRunning(String),
    /// Nothing was done: the id or the name cannot be had.
    #[error("group {id} ({keyspace:?}) cannot be: {why}")]
    Refused {
        /// Id that was asked for.
        id: GroupId,
        /// Name that was asked for.
        keyspace: String,
        /// What stands in the way.
        why: String,
    },
    /// Nothing was done: there is no such group.
    #[error("there is no group {0} that can be dropped, stopped or started")]
    Unknown(GroupId),
    /// A group has not stopped in time. It goes on stopping; whatever was asked can be asked again.
    #[error("group {id} has not stopped yet: it waits for {waits_for}")]
    Stopping {
        /// The group.
        id: GroupId,
        /// What has not come about.
        waits_for: String,
    },
    /// Some of it may have been done; the rest is done at the next start of the node.
    #[error("{0}")]
    Failed(String),
}

/// Creates, stops, starts and drops groups on one node. Each node is asked by itself; what the cluster is to look
/// like is the caller's to know.
pub trait Lifecycle: Send + Sync {
    /// Starts groups: written down before they start, so that they are there after a restart.
    /// A group that is there already, with the same name and voters, is left as it is: one that was stopped
    /// stays so.
    fn create(&self, groups: Vec<Assignment>) -> BoxFuture<Result<(), LifecycleError>>;

    /// Gives a group that a restore has staged its final name and revision. It keeps running.
    fn rename(&self, group: Assignment) -> BoxFuture<Result<(), LifecycleError>>;

    /// Drops groups with all that the node has of them. Their ids are refused from then on.
    fn drop_groups(&self, groups: Vec<GroupId>) -> BoxFuture<Result<(), LifecycleError>>;

    /// Stops groups, which lose nothing and start again with the node, if not before. One that does not run is
    /// left as it is.
    fn stop(&self, groups: Vec<GroupId>) -> BoxFuture<Result<(), LifecycleError>>;

    /// Starts groups that were stopped. One that runs is left as it is.
    fn start(&self, groups: Vec<GroupId>) -> BoxFuture<Result<(), LifecycleError>>;

    /// Has the node leave groups that were stopped: their data goes, their votes stay. They go on without this
    /// node, and may be created here again.
    fn leave(&self, groups: Vec<GroupId>) -> BoxFuture<Result<(), LifecycleError>>;

    /// The groups that were created here and not dropped, whether they run or not.
    fn assigned(&self) -> BoxFuture<Result<Vec<Assignment>, LifecycleError>>;

    /// The groups that the node has left, and which were not dropped here since. They can be.
    fn left(&self) -> BoxFuture<Result<Vec<GroupId>, LifecycleError>>;

    /// The smallest id above those of all groups that this node has or had.
    fn next_id(&self) -> GroupId;
}
