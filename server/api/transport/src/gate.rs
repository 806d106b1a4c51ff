//! Decides to which peers this node may give votes and acknowledgements.
//!
//! The gate starts closed. The introduction in `hello.rs` opens it when enough members have confirmed the node's data.
//! An open gate admits only the members that have confirmed it.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use holdfast_consensus::raft::NodeId;
use parking_lot::RwLock;
use tokio::sync::watch;

/// What a peer is told while this node asks whether its memory is whole.
pub(super) const UNSURE: &str = "this node is not sure of its memory yet and takes no part";

/// Whether this node may promise anything, and to whom. Closed until it is sure of its memory.
#[derive(Debug)]
pub struct Gate {
    open: watch::Sender<bool>,
    is_closed: AtomicBool,
    /// Members that know the memory of this session.
    pub(super) vouching: RwLock<BTreeSet<NodeId>>,
}

impl Default for Gate {
    fn default() -> Self {
        Self {
            open: watch::Sender::new(false),
            is_closed: AtomicBool::new(false),
            vouching: RwLock::default(),
        }
    }
}

impl Gate {
    /// A gate that is open to these.
    #[cfg(test)]
    pub(super) fn open_to(peers: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            open: watch::Sender::new(true),
            is_closed: AtomicBool::new(false),
            vouching: RwLock::new(peers.into_iter().collect()),
        }
    }

    /// Opens the gate, unless it was closed.
    pub(super) fn open(&self) {
        self.open
            .send_modify(|open| *open = !self.is_closed.load(Ordering::SeqCst));
    }

    /// The node takes part no longer. This is final.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.open.send_replace(false);
    }

    /// Whether the node takes part.
    pub fn is_open(&self) -> bool {
        *self.open.borrow()
    }

    /// Whether the node takes no part until it restarts.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Waits until the node takes part.
    pub async fn opened(&self) {
        // The sender lives in `self`.
        let _ = self.open.subscribe().wait_for(|open| *open).await;
    }

    /// Whether this node may promise something to `peer`.
    pub fn lets(&self, peer: NodeId) -> bool {
        self.is_open() && self.vouching.read().contains(&peer)
    }
}
