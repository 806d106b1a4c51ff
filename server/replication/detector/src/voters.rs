//! The voters of a group, and which of them form a quorum.
//!
//! While the voters change, a quorum needs a majority of the old set and a majority of the new set (Raft thesis,
//! section 4.3). A majority of their union is neither enough nor necessary.

use std::{collections::BTreeSet, ops::Deref};

/// The member id of a node in its cluster.
pub type NodeId = u64;

/// The voters of a group. As a slice, it lists each voter once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voters {
    all: Vec<NodeId>,
    /// The old and the new set during a change; empty otherwise.
    joint: Vec<BTreeSet<NodeId>>,
}

impl Voters {
    /// Creates a single set of voters. The ids must be distinct.
    pub fn new(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            all: voters.into_iter().collect(),
            joint: Vec::new(),
        }
    }

    /// Creates a joint configuration, in which a quorum needs a majority of each set.
    pub fn joint(sets: &[BTreeSet<NodeId>]) -> Self {
        let all: BTreeSet<NodeId> = sets.iter().flatten().copied().collect();
        Self {
            joint: sets.to_vec(),
            ..Self::new(all)
        }
    }

    /// Returns whether the voters for which `counts` is true form a quorum.
    pub fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let counts = |node: &&NodeId| counts(**node);
        if self.joint.is_empty() {
            return 2 * self.all.iter().filter(counts).count() > self.all.len();
        }
        let mut sets = self.joint.iter();
        sets.all(|set| 2 * set.iter().filter(counts).count() > set.len())
    }
}

impl Deref for Voters {
    type Target = [NodeId];

    fn deref(&self) -> &[NodeId] {
        &self.all
    }
}
