//! Bounds the watches and the history reads of a node, over all streams and both ports.

use std::sync::Arc;

use holdfast_consensus::watch::HistoryReads;
use tokio::sync::Semaphore;

use crate::limits::watch as limits;

/// The limits on watches and history reads that all watch streams of a node share.
pub struct WatchBudget {
    /// One permit for each watch that may still be created.
    pub(crate) watches: Arc<Semaphore>,
    pub(crate) history_reads: HistoryReads,
}

impl Default for WatchBudget {
    fn default() -> Self {
        WatchBudget {
            watches: Arc::new(Semaphore::new(limits::WATCHES_PER_NODE_MAX)),
            history_reads: HistoryReads::default(),
        }
    }
}

impl WatchBudget {
    /// Returns the number of permits that this node's watches hold.
    pub(crate) fn in_use(&self) -> usize {
        limits::WATCHES_PER_NODE_MAX - self.watches.available_permits()
    }
}
