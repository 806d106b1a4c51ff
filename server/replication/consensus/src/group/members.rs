//! Changes the members of a group safely.
//!
//! A node joins as a learner and votes once it has caught up. One voter is added or removed in one step.
//! Any other change of the voters uses joint consensus (Raft dissertation, 4.3).
//!
//! Placement chooses the members from observations that may be stale, so the leader checks again. It refuses a change
//! that was decided for other members, or that would leave the old or the new voters without a quorum. A decision
//! that arrives late changes nothing.
//!
//! A node that leaves deletes nothing until it knows that it is no longer a member. It learns that from a leader that
//! a quorum has just confirmed ([`Members::confirmed_members`]).

pub(super) mod versions;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use self::versions::Raising;
use super::{left, reads::Reads, replica::Replica};
use crate::{
    limits,
    raft::{MemberChange, MembersError, NodeId, Status},
};

/// Why a membership change was refused or did not finish.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeMembersError {
    /// This node does not lead the group.
    #[error("this node does not lead the group; node {0:?} does")]
    NotLeader(Option<NodeId>),
    /// The change was planned for a membership that is no longer current.
    #[error(
        "the change was planned for other members: the voters are now {voters:?} and the learners {learners:?}"
    )]
    OtherMembers {
        /// The current voters.
        voters: Vec<NodeId>,
        /// The current learners.
        learners: Vec<NodeId>,
    },
    /// Another membership change is still in progress.
    #[error("another membership change is in progress")]
    Changing,
    /// The request was to finish an interrupted change of the voters, but there is none.
    #[error("there is no interrupted change of the voters to finish")]
    NothingToEnd,
    /// A node cannot become a voter yet.
    #[error("node {node} cannot become a voter yet: {why}")]
    NotReady {
        /// The node that should become a voter.
        node: NodeId,
        /// The reason, for example that the node lacks entries.
        why: String,
    },
    /// A node cannot become a learner, because its version is unknown or older than that of the keyspace.
    #[error("node {node} cannot join: {why}")]
    UnsupportedVersion {
        /// The node that should become a learner.
        node: NodeId,
        /// The reason, with the versions if they are known.
        why: String,
    },
    /// The change would remove the leader from the voters. The leader must transfer its leadership first.
    #[error(
        "node {0} is the leader: it must transfer its leadership before it stops being a voter"
    )]
    LeaderLeaves(NodeId),
    /// The old or the new voters would have no quorum of healthy, up-to-date nodes.
    #[error(
        "{fit} of the voters {voters:?} are healthy and caught up, but a quorum needs {needed}"
    )]
    NoQuorum {
        /// The old or the new set of voters, whichever lacks a quorum.
        voters: BTreeSet<NodeId>,
        /// The number of these voters that are healthy and caught up.
        fit: usize,
        /// The size of a majority of these voters.
        needed: usize,
    },
    /// The change was started, but its outcome is unknown.
    #[error("the membership change timed out; it may still take effect")]
    TimedOut,
    /// Raft refused the change, or the group has stopped.
    #[error("{0}")]
    Refused(String),
}

/// Changes the members of a group, and raises the version of the state machine that they share.
///
/// - No node becomes a member before it has announced the version of the state.
/// - The version only rises, and only to one that all members have announced.
pub struct Members {
    pub(super) replica: Arc<Replica>,
    pub(super) reads: Arc<Reads>,
    pub(super) raising: Raising,
}

impl Members {
    /// Changes the members of this group. `seen` holds the voters and learners for which the change was planned.
    pub async fn change_members(
        &self,
        seen: (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
        change: MemberChange,
        deadline: Instant,
    ) -> Result<(), ChangeMembersError> {
        let (status, members) = self.replica.raft.members();
        let view = self.replica.elector.view();
        check(self.replica.node_id, &status, seen, &change, &|node| {
            node == self.replica.node_id || view.works(node)
        })?;
        if let MemberChange::AddLearner(node, _) = change
            && let Some(why) = self.version_mismatch(node)
        {
            return Err(ChangeMembersError::UnsupportedVersion { node, why });
        }
        if change == MemberChange::End && !status.joining.contains(&self.replica.node_id) {
            let remaining = Vec::from_iter(status.joining);
            let successor = self
                .replica
                .elector
                .hand_over_to_one_of(&remaining, deadline)
                .await
                .ok();
            return Err(ChangeMembersError::NotLeader(successor));
        }
        let changed = self.replica.raft.change_members(members, change);
        match tokio::time::timeout(left(deadline), changed).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(MembersError::NotLeader(other))) => Err(ChangeMembersError::NotLeader(other)),
            Ok(Err(MembersError::Refused(why))) => Err(ChangeMembersError::Refused(why)),
            Err(_) => Err(ChangeMembersError::TimedOut),
        }
    }

    /// Returns the voters and learners, after a quorum has confirmed that this node is the leader. Returns `None`
    /// without that confirmation, or during a membership change.
    pub async fn confirmed_members(&self) -> Option<BTreeSet<NodeId>> {
        self.reads.leader_index().await.ok()?;
        let status = self.replica.raft.status();
        let members = status.voters.into_iter().chain(status.learners);
        (!status.changing).then(|| members.collect())
    }
}

fn check(
    me: NodeId,
    status: &Status,
    (voters, learners): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
    change: &MemberChange,
    is_well: &dyn Fn(NodeId) -> bool,
) -> Result<(), ChangeMembersError> {
    if status.leadership.leader != Some(me) {
        return Err(ChangeMembersError::NotLeader(status.leadership.leader));
    }
    if *change == MemberChange::End {
        return if status.joining.is_empty() {
            Err(ChangeMembersError::NothingToEnd)
        } else {
            Ok(())
        };
    }
    if status.changing {
        return Err(ChangeMembersError::Changing);
    }
    let present: BTreeSet<NodeId> = status.voters.iter().copied().collect();
    if present != *voters || !status.learners.iter().eq(learners.iter()) {
        return Err(ChangeMembersError::OtherMembers {
            voters: status.voters.clone(),
            learners: status.learners.clone(),
        });
    }
    let MemberChange::Voters(new) = change else {
        return Ok(());
    };
    if !new.contains(&me) {
        return Err(ChangeMembersError::LeaderLeaves(me));
    }
    let lags: BTreeMap<NodeId, u64> = status
        .matched
        .iter()
        .filter_map(|(node, matched)| {
            Some((*node, status.last_log_index.saturating_sub((*matched)?)))
        })
        .chain([(me, 0)])
        .collect();
    let has_log = |node: NodeId| {
        let lag = lags.get(&node);
        lag.is_some_and(|lag| *lag <= limits::HAND_OVER_LAG_ENTRIES_MAX)
    };
    for node in new.difference(&present).copied() {
        // A few large entries can hold all the data, so a small lag alone does not show that a learner has it.
        let matched = status.matched.get(&node).copied().flatten();
        let has_earlier_data = matched >= Some(status.membership_index);
        let why = if !status.learners.contains(&node) {
            "it is not a learner yet".to_owned()
        } else if !is_well(node) {
            "it is unreachable or stalled".to_owned()
        } else if !has_log(node) || !has_earlier_data {
            match lags.get(&node) {
                Some(lag) => format!("it lacks {lag} entries"),
                None => "it has not answered yet".to_owned(),
            }
        } else {
            continue;
        };
        return Err(ChangeMembersError::NotReady { node, why });
    }
    for voters in [&present, new] {
        let fit = voters
            .iter()
            .filter(|node| is_well(**node) && has_log(**node));
        let (fit, needed) = (fit.count(), voters.len() / 2 + 1);
        if fit < needed {
            return Err(ChangeMembersError::NoQuorum {
                voters: voters.clone(),
                fit,
                needed,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use holdfast_mvcc::VERSION;

    use super::*;
    use crate::{
        group::tests::alone,
        raft::{KnownLeader, Voter, scripted},
    };

    const ME: NodeId = 1;

    /// Returns the status of a leader with voters 1, 2 and 3, learner 4 and 5,000 entries. `lags` gives the number of
    /// entries that each peer lacks.
    fn leads(lags: &[(NodeId, u64)]) -> Status {
        let matched = lags.iter().map(|(node, lag)| (*node, Some(5_000 - lag)));
        Status {
            leadership: KnownLeader {
                leader: Some(ME),
                term: 1,
                stopped: None,
            },
            voters: vec![1, 2, 3],
            learners: vec![4],
            last_log_index: 5_000,
            // Raft's status also lists a peer that has not answered yet.
            matched: [(4, None)].into_iter().chain(matched).collect(),
            ..Default::default()
        }
    }

    fn checked(status: &Status, new: &[NodeId], sick: &[NodeId]) -> Result<(), ChangeMembersError> {
        let seen = ([1, 2, 3].into(), [4].into());
        let change = MemberChange::Voters(new.iter().copied().collect());
        check(ME, status, (&seen.0, &seen.1), &change, &|node| {
            !sick.contains(&node)
        })
    }

    #[test]
    fn only_a_healthy_learner_that_has_caught_up_may_become_a_voter() {
        let caught_up = leads(&[(2, 0), (3, 0), (4, 10)]);
        assert_eq!(checked(&caught_up, &[1, 2, 4], &[]), Ok(()));
        let not_ready = |refused: Result<(), ChangeMembersError>| match refused {
            Err(ChangeMembersError::NotReady { node, .. }) => node,
            other => panic!("{other:?}"),
        };
        let behind = leads(&[(2, 0), (3, 0), (4, 1_001)]);
        assert_eq!(not_ready(checked(&behind, &[1, 2, 4], &[])), 4);
        let copying = Status {
            membership_index: 4_995,
            ..caught_up.clone()
        };
        assert_eq!(not_ready(checked(&copying, &[1, 2, 4], &[])), 4);
        let unknown = leads(&[(2, 0), (3, 0)]);
        assert_eq!(not_ready(checked(&unknown, &[1, 2, 4], &[])), 4);
        assert_eq!(not_ready(checked(&caught_up, &[1, 2, 4], &[4])), 4);
        assert_eq!(not_ready(checked(&caught_up, &[1, 2, 5], &[])), 5);
    }

    #[test]
    fn a_change_that_leaves_no_quorum_is_refused_before_it_starts() {
        let one_left = leads(&[(3, 0), (4, 0)]);
        // Nodes 1 and 3 are a quorum of the old voters, and of the new voters too.
        assert_eq!(checked(&one_left, &[1, 3, 4], &[2]), Ok(()));
        let refused = checked(&one_left, &[1, 2, 4], &[2, 3]);
        assert!(
            matches!(
                refused,
                Err(ChangeMembersError::NoQuorum {
                    fit: 1,
                    needed: 2,
                    ..
                })
            ),
            "{refused:?}"
        );
        let all = leads(&[(2, 0), (3, 0), (4, 0)]);
        let leaves = checked(&all, &[2, 3, 4], &[]);
        assert_eq!(leaves, Err(ChangeMembersError::LeaderLeaves(ME)));
    }

    #[test]
    fn only_a_change_that_was_broken_off_is_ended() {
        let (voters, learners) = ([1, 2, 3].into(), [4].into());
        let end = |status: &Status| {
            let seen = (&voters, &learners);
            check(ME, status, seen, &MemberChange::End, &|_| true)
        };
        let whole = leads(&[]);
        assert_eq!(end(&whole), Err(ChangeMembersError::NothingToEnd));
        let joint = Status {
            changing: true,
            joining: [1, 2, 4].into(),
            ..whole
        };
        assert_eq!(end(&joint), Ok(()));
    }

    #[test]
    fn a_change_that_was_decided_for_others_changes_nothing() {
        let status = leads(&[(2, 0), (3, 0), (4, 0)]);
        let (voters, learners) = ([1, 2, 3].into(), [4].into());
        let check = |status: &Status, seen| {
            check(ME, status, seen, &MemberChange::RemoveLearner(4), &|_| true)
        };
        assert_eq!(check(&status, (&voters, &learners)), Ok(()));
        let none = BTreeSet::new();
        let others = check(&status, (&voters, &none));
        assert!(matches!(
            others,
            Err(ChangeMembersError::OtherMembers { .. })
        ));
        let changing = Status {
            changing: true,
            ..status.clone()
        };
        let two = check(&changing, (&voters, &learners));
        assert_eq!(two, Err(ChangeMembersError::Changing));
        let follows = Status {
            leadership: KnownLeader {
                leader: Some(2),
                ..Default::default()
            },
            ..status
        };
        let follows = check(&follows, (&voters, &learners));
        assert_eq!(follows, Err(ChangeMembersError::NotLeader(Some(2))));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_voter_goes_on_while_another_node_joins_and_after_a_change_was_broken_off() {
        let dir = tempfile::tempdir().unwrap();
        let log = scripted::open_log(&dir.path().join("log"));
        let group = alone(1, &log, dir.path()).await;
        let late = || Instant::now() + Duration::from_secs(60);
        let settled =
            async || scripted::until("it is committed", || !group.status().changing).await;
        let (me, none, joins) = ([1].into(), BTreeSet::new(), [2].into());
        settled().await;
        group.members.raising.versions.heard(2, VERSION);
        let change = |learners, change| {
            group
                .members
                .change_members((&me, learners), change, late())
        };
        let joined = change(&none, MemberChange::AddLearner(2, Voter::default()));
        joined.await.unwrap();
        settled().await;
        assert_eq!(group.members.confirmed_members().await, Some([1, 2].into()));
        let votes = change(&joins, MemberChange::Voters([1, 2].into())).await;
        assert!(
            matches!(votes, Err(ChangeMembersError::NotReady { node: 2, .. })),
            "{votes:?}"
        );
        group.raft().break_off_a_change().await;
        scripted::until("two sets of voters", || group.status().changing).await;
        assert_eq!(group.members.confirmed_members().await, None);
        let leaves = change(&joins, MemberChange::RemoveLearner(2)).await;
        assert_eq!(leaves, Err(ChangeMembersError::Changing));
        change(&joins, MemberChange::End).await.unwrap();
        settled().await;
        let left = change(&joins, MemberChange::RemoveLearner(2)).await;
        assert_eq!(left, Ok(()));
        settled().await;
        assert_eq!(group.members.confirmed_members().await, Some([1].into()));
    }

    #[tokio::test]
    async fn a_node_with_an_unknown_or_older_version_cannot_join() {
        let dir = tempfile::tempdir().unwrap();
        let log = scripted::open_log(&dir.path().join("log"));
        let group = alone(1, &log, dir.path()).await;
        let deadline = Instant::now() + Duration::from_secs(60);
        group.members.raised_to(VERSION, deadline).await.unwrap();
        let join = async || {
            let change = MemberChange::AddLearner(2, Voter::default());
            let seen = (&BTreeSet::from([1]), &BTreeSet::new());
            let refused = group.members.change_members(seen, change, deadline).await;
            refused.unwrap_err().to_string()
        };
        let silent = join().await;
        assert!(silent.contains("not announced"), "{silent}");
        group.members.raising.versions.heard(2, VERSION - 1);
        let old = join().await;
        assert!(old.contains("only"), "{old}");
    }
}
