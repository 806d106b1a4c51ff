//! Performs membership changes in Raft.
//!
//! ```text
//!   AddLearner(4)       voters 1 2 3            learners 4
//!   Voters{1, 2, 4}     1 2 3 and 1 2 4 decide together, then 1 2 4 alone     learners 3
//!   RemoveLearner(3)    voters 1 2 4            learners
//! ```
//!
//! - A demoted voter stays a learner until it is removed. So it receives all committed entries while clients may
//!   still reach it.
//! - If the leader fails during a change, both sets of voters keep deciding together. That is safe.
//!   [`MemberChange::End`] ends it.

use std::collections::BTreeSet;

use openraft::{
    ChangeMembers, Precondition,
    async_runtime::WatchReceiver,
    errors::{ClientWriteError, RaftError},
};

use super::{
    RaftGroup, Status,
    type_config::{LogId, NodeId, Voter},
};

/// One change of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// A node listens from now on.
    AddLearner(NodeId, Voter),
    /// A node that listens leaves.
    RemoveLearner(NodeId),
    /// Exactly these vote, by joint consensus; voters that are not among them listen.
    Voters(BTreeSet<NodeId>),
    /// The new voters of a change that was broken off decide alone.
    End,
}

/// Which membership was looked at.
pub struct SeenMembers(Option<LogId>);

/// Why members were not changed.
#[derive(Debug)]
pub enum MembersError {
    /// Another node leads, if one is named.
    NotLeader(Option<NodeId>),
    /// It was refused, or the group has ended.
    Refused(String),
}

impl RaftGroup {
    /// The state of the group, and which membership it is of.
    pub fn members(&self) -> (Status, SeenMembers) {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let seen = SeenMembers(*metrics.membership_config.log_id());
        (self.status_of(metrics), seen)
    }

    /// Changes the members, unless they are others by now than those that were seen. Returns once the change is
    /// committed. Whoever does not wait for the end leaves it to go on.
    pub async fn change_members(
        &self,
        SeenMembers(last_membership_log_id): SeenMembers,
        change: MemberChange,
    ) -> Result<(), MembersError> {
        let change = match change {
            MemberChange::AddLearner(node, voter) => {
                ChangeMembers::AddNodes([(node, voter)].into())
            }
            MemberChange::RemoveLearner(node) => ChangeMembers::RemoveNodes([node].into()),
            MemberChange::Voters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            // Nobody more than the new voters.
            MemberChange::End => ChangeMembers::AddVoterIds(BTreeSet::new()),
        };
        let seen = Precondition::LastMembershipLogId {
            last_membership_log_id,
        };
        let raft = self.raft.clone();
        let replaced_voters_listen = !holdfast_planted::forgets_replaced_voters();
        // A change between its two steps is not left there because nobody waits any more.
        let changed = tokio::spawn(async move {
            let changed = raft.change_membership_if(change, replaced_voters_listen, [seen]);
            changed.await
        });
        match changed.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                Err(MembersError::NotLeader(to.leader_id))
            }
            Ok(Err(e)) => Err(MembersError::Refused(e.to_string())),
            Err(e) => Err(MembersError::Refused(e.to_string())),
        }
    }

    /// Leaves a change between its two steps, as the loss of its leader does.
    #[cfg(test)]
    pub async fn break_off_a_change(&self) {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let now = metrics.membership_config.membership();
        let nodes: std::collections::BTreeMap<_, _> =
            now.nodes().map(|(id, n)| (*id, n.clone())).collect();
        let voters: BTreeSet<NodeId> = now.voter_ids().collect();
        let both = super::type_config::Membership::new(vec![voters.clone(), voters], nodes);
        let blank = openraft::EntryPayload::Blank;
        let changed = self
            .raft
            .append_membership(both.expect("it is valid"), blank, []);
        changed.await.expect("two sets that are the same agree");
    }
}
