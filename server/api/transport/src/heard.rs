//! Records which peers reach this node at its address, and when they last did.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use holdfast_consensus::raft::NodeId;
use parking_lot::Mutex;

/// The time of the last call from each peer.
#[derive(Default)]
pub(super) struct Heard(Mutex<BTreeMap<NodeId, Instant>>);

impl Heard {
    /// Records a call from `peer`.
    pub(super) fn from(&self, peer: NodeId) {
        self.0.lock().insert(peer, Instant::now());
    }

    /// Returns whether `peer` has called since this process started.
    pub(super) fn ever(&self, peer: NodeId) -> bool {
        self.0.lock().contains_key(&peer)
    }

    /// Returns when `peer` last called.
    pub(super) fn last(&self, peer: NodeId) -> Option<Instant> {
        self.0.lock().get(&peer).copied()
    }

    /// Returns whether `peer` has called in the last `time`.
    pub(super) fn within(&self, peer: NodeId, time: Duration) -> bool {
        self.last(peer).is_some_and(|at| at.elapsed() <= time)
    }
}
