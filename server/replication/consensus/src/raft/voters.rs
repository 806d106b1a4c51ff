//! The voters of a group, from openraft's membership.

use std::sync::Arc;

use holdfast_detector::Voters;
use openraft::{RaftState, async_runtime::WatchReceiver};

use super::{
    NodeId, RaftGroup,
    type_config::{Membership, StoredMembership, TypeConfig},
};

pub(super) fn voters_of(membership: &Membership) -> Voters {
    match membership.get_joint_config().as_slice() {
        [only] => Voters::new(only.iter().copied()),
        sets => Voters::joint(sets),
    }
}

/// Returns the last membership in the log, if it is committed and not joint.
pub(super) fn settled_membership(state: &RaftState<TypeConfig>) -> Option<Arc<StoredMembership>> {
    let (last, committed) = (
        state.membership_state.effective(),
        state.membership_state.committed(),
    );
    holdfast_planted::planted!(UnsettledVotersCount => return Some(last.clone()));
    let is_settled =
        last.log_id() == committed.log_id() && last.membership().get_joint_config().len() == 1;
    is_settled.then(|| last.clone())
}

impl RaftGroup {
    /// Returns the voters of the current membership.
    pub fn voters(&self) -> Voters {
        let metrics = self.raft.metrics();
        voters_of(metrics.borrow_watched().membership_config.membership())
    }

    /// Returns whether `node` is a voter or a learner in the current membership.
    pub(crate) fn has_member(&self, node: NodeId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        membership.get_node(&node).is_some()
    }

    /// Returns whether this node is a voter, or its demotion is not committed yet. Until then it may be the only node with
    /// the last entries, so the others may need it as their leader (Raft thesis, section 4.2.2).
    pub(crate) fn may_campaign(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        [
            &metrics.membership_config,
            &metrics.committed_membership_config,
        ]
        .iter()
        .any(|it| it.voter_ids().any(|voter| voter == self.node_id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_quorum(old: [NodeId; 3], new: [NodeId; 3], nodes: &[NodeId]) -> bool {
        let membership = Membership::new_with_defaults(vec![old.into(), new.into()], []);
        voters_of(&membership).is_quorum(|node| nodes.contains(&node))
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
        assert!(!voters_of(&Membership::default()).is_quorum(|_| true));
    }
}
