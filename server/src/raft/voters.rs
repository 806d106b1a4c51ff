//! The voters of a group, and which of them form a quorum.
//!
//! While the voters change, a quorum needs a majority of the old set and a majority of the new set (Raft thesis,
//! section 4.3). A majority of their union is neither enough nor necessary.

use std::{collections::BTreeSet, ops::Deref};

use openraft::async_runtime::WatchReceiver;

use super::{NodeId, RaftGroup, type_config::Membership};

/// The voters of a group. As a slice, it lists each voter once.
#[derive(Clone, Debug)]
pub struct Voters {
    all: Vec<NodeId>,
    /// The old and the new set during a change; empty otherwise.
    joint: Vec<BTreeSet<NodeId>>,
}

impl Voters {
    /// One set of distinct voters.
    pub fn new(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            all: voters.into_iter().collect(),
            joint: Vec::new(),
        }
    }

    /// Sets of voters that must all agree.
    pub fn joint(sets: &[BTreeSet<NodeId>]) -> Self {
        let all: BTreeSet<NodeId> = sets.iter().flatten().copied().collect();
        Self {
            joint: sets.to_vec(),
            ..Self::new(all)
        }
    }

    pub(super) fn of(membership: &Membership) -> Self {
        match membership.get_joint_config().as_slice() {
            [only] => Self::new(only.iter().copied()),
            sets => Self::joint(sets),
        }
    }

    /// Whether the voters for which `counts` is true form a quorum.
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

impl RaftGroup {
    /// The voters of the present membership.
    pub fn voters(&self) -> Voters {
        let metrics = self.raft.metrics();
        Voters::of(metrics.borrow_watched().membership_config.membership())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_quorum(old: [NodeId; 3], new: [NodeId; 3], nodes: &[NodeId]) -> bool {
        let membership = Membership::new_with_defaults(vec![old.into(), new.into()], []);
        Voters::of(&membership).is_quorum(|node| nodes.contains(&node))
    }

    #[test]
    fn a_quorum_during_a_change_is_a_majority_of_each_set() {
        assert!(is_quorum([1, 2, 3], [1, 2, 4], &[1, 2]));
        assert!(!is_quorum([1, 2, 3], [1, 2, 4], &[1, 3]));
        assert!(!is_quorum([1, 2, 3], [1, 4, 5], &[1, 2, 3]));
        assert!(is_quorum([1, 2, 3], [1, 4, 5], &[1, 2, 4]));
    }

    #[test]
    fn a_group_without_voters_has_no_quorum() {
        assert!(!Voters::of(&Membership::default()).is_quorum(|_| true));
    }
}
