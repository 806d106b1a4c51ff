//! The storage and the limits that all groups of a node share.

use std::sync::Arc;

use holdfast_consensus::{
    group::WriteBudget,
    raft::{EntryBudget, SnapshotRate},
};
use holdfast_store::state::Database;
use holdfast_wal::Log;
use tokio::sync::Semaphore;

/// The resources needed to start any group of the node.
pub(super) struct Surroundings {
    pub(super) log: Log,
    pub(super) database: Database,
    pub(super) snapshot_rate: Arc<SnapshotRate>,
    pub(super) entry_budget: EntryBudget,
    pub(super) write_budget: Arc<WriteBudget>,
    /// Limits the groups that start concurrently, because a start uses CPU and disk.
    pub(super) starting: Semaphore,
    /// Limits the groups that fetch a state from a peer concurrently.
    pub(super) restoring: Semaphore,
}
