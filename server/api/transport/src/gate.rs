//! Decides to which peers this node may give votes and acknowledgements.
//!
//! The gate starts closed. The introduction in `hello.rs` opens it when enough members have confirmed that this node
//! has lost no data. An open gate admits only the members that gave this confirmation.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use holdfast_consensus::raft::NodeId;
use parking_lot::RwLock;
use tokio::sync::watch;

/// The error that a peer gets while this node is still verifying that it has lost no data.
pub(super) const UNSURE: &str =
    "this node does not participate until peers have confirmed its data";

/// Decides which peers may get votes and acknowledgements from this node. It is closed until the node has verified that
/// it has lost no data.
#[derive(Debug, Default)]
pub struct Gate {
    open: watch::Sender<bool>,
    is_closed: AtomicBool,
    /// The members that have confirmed this node's data since the process started.
    pub(super) confirmed_by: RwLock<BTreeSet<NodeId>>,
}

impl Gate {
    /// Creates a gate that is open to the given peers.
    #[cfg(test)]
    pub(super) fn open_to(peers: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            open: watch::Sender::new(true),
            is_closed: AtomicBool::new(false),
            confirmed_by: RwLock::new(peers.into_iter().collect()),
        }
    }

    /// Opens the gate, unless [`Self::close`] was called.
    pub(super) fn open(&self) {
        self.open
            .send_modify(|open| *open = !self.is_closed.load(Ordering::SeqCst));
    }

    /// Stops all votes and acknowledgements of this node until it restarts.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.open.send_replace(false);
    }

    /// Returns whether the node participates in Raft.
    pub fn is_open(&self) -> bool {
        *self.open.borrow()
    }

    /// Returns whether the gate was closed for the rest of this process's life.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Waits until the node participates in Raft.
    pub async fn opened(&self) {
        // This cannot fail, because `self` owns the channel's sender.
        let _ = self.open.subscribe().wait_for(|open| *open).await;
    }

    /// Returns whether this node may give votes and acknowledgements to `peer`, and exchange read indexes with it.
    pub fn lets(&self, peer: NodeId) -> bool {
        self.is_open() && self.confirmed_by.read().contains(&peer)
    }
}
