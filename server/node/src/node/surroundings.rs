//! The storage and the limits that all groups of a node share.

use std::{path::PathBuf, sync::Arc};

use holdfast_consensus::raft::SnapshotRate;
use holdfast_store::state::Database;
use holdfast_wal::Log;
use tokio::sync::Semaphore;

/// What all groups of the node are made with.
pub(super) struct Surroundings {
    pub(super) log: Log,
    pub(super) database: Database,
    pub(super) incoming_dir: PathBuf,
    pub(super) snapshot_rate: Arc<SnapshotRate>,
    /// Groups that start now; it is work for the processor and the disk.
    pub(super) starting: Semaphore,
    /// Groups that fetch a state now.
    pub(super) restoring: Semaphore,
}
