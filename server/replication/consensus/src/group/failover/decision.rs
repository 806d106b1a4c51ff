//! Decides from the answers to a poll whether a group has a leader, and if not, whether this voter campaigns.
//!
//! A vote for a leader gives it a leader lease, during which the voter elects no other node. Failover treats that lease
//! as *void* in three cases:
//!
//! - A majority of the voters suspects that the leader has failed.
//! - The leader reports that it does not lead in that term, or that it stays out of the cluster.
//! - The leader does not answer this voter, and the others of a quorum have never heard of its term.
//!
//! When every lease in the answers is void, the voter with the longest log campaigns. The others wait for their turn.
//! Voters that have the same answers compute the same order.
//!
//! No voter campaigns during an election. On slow disks that is a long wait, so it ends when the answers show that the
//! candidate cannot win.

use std::collections::BTreeMap;

use crate::raft::{Ballot, ElectionState, GroupId, NodeId, Voters};

/// The conclusion from asking the voters of a group about its suspected leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The given node reports that it is the leader and has a quorum.
    Led(NodeId),
    /// Too few voters answered.
    NoQuorum,
    /// Voters follow the given node, and there is no evidence that it has lost the leadership.
    Held(NodeId),
    /// A voter has just voted for a candidate.
    ElectionUnderWay,
    /// Too many others have longer logs, or this voter is sick and a healthy one can win.
    Behind,
    /// This voter can win an election. It campaigns after the better candidates have had their turns.
    Stand {
        /// The number of voters that are better candidates.
        rank: usize,
    },
}

/// The election states that the voters of one group have reported when asked about its leader, including this voter's
/// own state.
pub(super) struct Answers<'a> {
    pub(super) group: GroupId,
    pub(super) me: NodeId,
    pub(super) voters: &'a Voters,
    /// The voters, in the order in which placement prefers them as leader. Empty if placement has set no order.
    pub(super) order: &'a [NodeId],
    pub(super) elections: &'a BTreeMap<NodeId, ElectionState>,
    /// Returns whether the given leader of the given term has failed, so that its leader lease can be ignored.
    pub(super) is_dead: &'a dyn Fn(NodeId, u64) -> bool,
    /// Returns whether a node is stalled, is suspected or reaches no quorum, so that other nodes should lead.
    pub(super) is_sick: &'a dyn Fn(NodeId) -> bool,
}

impl Answers<'_> {
    fn of_voters(&self) -> impl Iterator<Item = (NodeId, &ElectionState)> {
        let answered = self.elections.iter().map(|(node, s)| (*node, s));
        answered.filter(|(node, _)| self.voters.contains(node))
    }

    /// Returns whether the voters whose answer satisfies `counts` form a quorum.
    fn is_quorum(&self, counts: impl Fn(&ElectionState) -> bool) -> bool {
        let counts = |node| self.elections.get(&node).is_some_and(&counts);
        self.voters.is_quorum(counts)
    }

    /// Returns whether voters may ignore the leader lease of `leader` in `term`.
    fn is_void(&self, leader: NodeId, term: u64) -> Result<bool, Decision> {
        if (self.is_dead)(leader, term) {
            return Ok(true);
        }
        let Some(own) = self.elections.get(&leader) else {
            let is_unreached = |voter| {
                let election = self.elections.get(&voter);
                voter == self.me || election.is_some_and(|it| it.ballot.term < term)
            };
            return Ok(self.voters.is_quorum(is_unreached));
        };
        // The node answered as a candidate, but may have won the election since.
        if own.settling && own.ballot.term == term {
            return Err(Decision::ElectionUnderWay);
        }
        Ok(!own.leads && own.ballot.term >= term)
    }

    /// Returns whether this voter has voted for a candidate that can no longer get a quorum.
    pub(super) fn is_vote_lost(&self) -> bool {
        let Some(mine) = self
            .elections
            .get(&self.me)
            .filter(|it| !it.ballot.committed)
        else {
            return false;
        };
        let Ballot { term, node, .. } = mine.ballot;
        let Some(candidate) = self.elections.get(&node) else {
            return (self.is_dead)(node, term);
        };
        let may_grant = |voter| match self.elections.get(&voter) {
            // Such a voter may show the candidate's ballot, because it has copied it from an answer.
            Some(it) if it.log_end > candidate.log_end => false,
            Some(it) if it.ballot.term >= term => (it.ballot.term, it.ballot.node) == (term, node),
            _ => !(self.is_dead)(voter, term),
        };
        !self.voters.is_quorum(may_grant)
    }

    pub(super) fn decision(&self) -> Decision {
        let Some(mine) = self.elections.get(&self.me) else {
            return Decision::NoQuorum;
        };
        if !self.is_quorum(|_| true) {
            return Decision::NoQuorum;
        }
        for (node, election) in self.of_voters() {
            if election.leads && !(self.is_dead)(node, election.ballot.term) {
                return Decision::Led(node);
            }
        }
        for (_, election) in self.of_voters() {
            let ballot = election.ballot;
            if ballot.committed {
                match self.is_void(ballot.node, ballot.term) {
                    Ok(true) => {}
                    Ok(false) => return Decision::Held(ballot.node),
                    Err(decision) => return decision,
                }
            }
        }
        if self.of_voters().any(|(_, election)| election.settling) {
            return Decision::ElectionUnderWay;
        }
        let can_win = |it: &ElectionState| self.is_quorum(|other| other.log_end <= it.log_end);
        // openraft does not let a leader campaign.
        let is_healthy_rival = |(node, it): (NodeId, &ElectionState)| {
            !(self.is_sick)(node) && can_win(it) && !(it.ballot.committed && it.ballot.node == node)
        };
        if !can_win(mine) || ((self.is_sick)(self.me) && self.of_voters().any(is_healthy_rival)) {
            return Decision::Behind;
        }
        // Candidates are ranked by: health; the longest log; the highest term, because no voter rejects that candidate
        // for its term; the order of placement; a hash of the group. The hash spreads the leaderships of a failed node
        // over the remaining voters.
        let place = |node: NodeId, election: &ElectionState| {
            use std::cmp::Reverse;
            (
                (self.is_sick)(node),
                Reverse(election.log_end),
                Reverse(election.ballot.term),
                self.order
                    .iter()
                    .position(|n| *n == node)
                    .unwrap_or(usize::MAX),
                lot(self.group, node),
                node,
            )
        };
        let mine = place(self.me, mine);
        let better = self.of_voters().filter(|(node, election)| {
            let dead = (self.is_dead)(*node, election.ballot.term);
            *node != self.me && !dead && place(*node, election) < mine
        });
        Decision::Stand {
            rank: better.count(),
        }
    }
}

/// Returns a pseudo-random tie-breaker for a voter of a group. All nodes compute the same value (SplitMix64's mixer).
fn lot(group: GroupId, node: NodeId) -> u64 {
    let mix = |z: u64| {
        let z = z.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    };
    mix(mix(group) ^ node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LogEnd;

    /// A group id for which the tie-breaker prefers lower node ids.
    const GROUP: GroupId = 101;

    const LEADER: NodeId = 3;

    fn stand(rank: usize) -> Decision {
        Decision::Stand { rank }
    }

    /// Returns the state of a follower of [`LEADER`] in term 5, whose log ends at `index`.
    fn follower(index: u64) -> ElectionState {
        ElectionState {
            ballot: Ballot {
                term: 5,
                node: LEADER,
                committed: true,
            },
            log_end: LogEnd { term: 5, index },
            leads: false,
            settling: false,
        }
    }

    fn voted_for(node: NodeId, term: u64, index: u64) -> ElectionState {
        ElectionState {
            ballot: Ballot {
                term,
                node,
                committed: false,
            },
            ..follower(index)
        }
    }

    fn decision_with(
        me: NodeId,
        voters: &[NodeId],
        elections: &[(NodeId, ElectionState)],
        dead: &[NodeId],
        sick: &[NodeId],
    ) -> Decision {
        let answers = Answers {
            group: GROUP,
            me,
            voters: &Voters::new(voters.iter().copied()),
            order: &[],
            elections: &elections.iter().copied().collect(),
            is_dead: &|node, _| dead.contains(&node),
            is_sick: &|node| sick.contains(&node),
        };
        answers.decision()
    }

    fn decision(me: NodeId, elections: &[(NodeId, ElectionState)], dead: &[NodeId]) -> Decision {
        decision_with(me, &[1, 2, 3], elections, dead, &[])
    }

    #[test]
    fn the_longest_log_campaigns_first_and_a_hash_breaks_ties() {
        let answers = [(1, follower(7)), (2, follower(9))];
        assert_eq!(decision(2, &answers, &[LEADER]), stand(0));
        assert_eq!(decision(1, &answers, &[LEADER]), Decision::Behind);
        let answers = [(1, follower(9)), (2, follower(9))];
        assert_eq!(decision(1, &answers, &[LEADER]), stand(0));
        assert_eq!(decision(2, &answers, &[LEADER]), stand(1));
    }

    #[test]
    fn among_equal_logs_the_order_of_placement_decides_and_a_longer_log_goes_before_it() {
        let rank = |me: NodeId, answers: &[(NodeId, ElectionState)]| {
            let answers = Answers {
                group: GROUP,
                me,
                voters: &Voters::new(1..=4),
                order: &[4, 2, 1, 3],
                elections: &answers.iter().copied().collect(),
                is_dead: &|node, _| node == LEADER,
                is_sick: &|_| false,
            };
            answers.decision()
        };
        let equal = [(1, follower(9)), (2, follower(9)), (4, follower(9))];
        for (expected, node) in [4, 2, 1].into_iter().enumerate() {
            assert_eq!(rank(node, &equal), stand(expected));
        }
        let longer = [(1, follower(10)), (2, follower(9)), (4, follower(9))];
        assert_eq!(rank(1, &longer), stand(0));
    }

    #[test]
    fn groups_whose_logs_are_equal_are_shared_by_the_voters() {
        let answers: Vec<_> = (1..=5).map(|node| (node, follower(9))).collect();
        let voters = Voters::new(1..=5);
        let mut firsts = [0_u32; 6];
        for group in 1..=1_000 {
            let rank = |me: NodeId| {
                let answers = Answers {
                    group,
                    me,
                    voters: &voters,
                    order: &[],
                    elections: &answers.iter().copied().collect(),
                    is_dead: &|node, _| node == LEADER,
                    is_sick: &|_| false,
                };
                answers.decision()
            };
            let first = voters.iter().filter(|node| **node != LEADER);
            let first = first.filter(|node| rank(**node) == stand(0));
            let first: Vec<_> = first.collect();
            assert_eq!(first.len(), 1, "group {group}");
            firsts[usize::try_from(*first[0]).unwrap()] += 1;
        }
        for node in [1, 2, 4, 5] {
            assert!((200..300).contains(&firsts[node]), "{firsts:?}");
        }
    }

    #[test]
    fn in_five_a_log_that_a_majority_reaches_can_win_after_the_longer_ones() {
        let answers = [
            (1, follower(7)),
            (2, follower(8)),
            (4, follower(9)),
            (5, follower(7)),
        ];
        let of = |me| decision_with(me, &[1, 2, 3, 4, 5], &answers, &[LEADER], &[]);
        assert_eq!(of(4), stand(0));
        assert_eq!(of(2), stand(1));
        assert_eq!(of(1), Decision::Behind, "two votes of five");
    }

    #[test]
    fn a_leader_that_no_majority_suspects_is_not_challenged() {
        let answers = [(1, follower(7)), (2, follower(7))];
        assert_eq!(decision(1, &answers, &[]), Decision::Held(LEADER));
        let leads = ElectionState {
            leads: true,
            ..follower(7)
        };
        let answers = [(1, follower(7)), (LEADER, leads)];
        assert_eq!(decision(1, &answers, &[]), Decision::Led(LEADER));
        // The leader is stalled, but still answers the poll.
        let answers = [(1, follower(7)), (2, follower(7)), (LEADER, leads)];
        assert_eq!(decision(1, &answers, &[LEADER]), stand(0));
    }

    #[test]
    fn a_silent_leader_whose_term_no_other_voter_knows_is_replaced() {
        let answers = [(1, follower(7)), (2, voted_for(2, 4, 6))];
        assert_eq!(decision(1, &answers, &[]), stand(0));
    }

    #[test]
    fn a_leader_that_reports_that_it_does_not_lead_is_replaced() {
        let answers = [(1, follower(7)), (LEADER, follower(7))];
        assert_eq!(decision(1, &answers, &[]), stand(0));
        assert_eq!(decision(LEADER, &answers, &[]), stand(1));
        // The leader's answer is from an earlier term than the one in which it was elected.
        let before = [(1, follower(7)), (LEADER, voted_for(1, 4, 7))];
        assert_eq!(decision(1, &before, &[]), Decision::Held(LEADER));
        // The candidate may have won since it answered.
        let candidate = ElectionState {
            settling: true,
            ..voted_for(LEADER, 5, 7)
        };
        let answers = [(1, follower(7)), (LEADER, candidate)];
        assert_eq!(decision(1, &answers, &[]), Decision::ElectionUnderWay);
    }

    #[test]
    fn no_voter_campaigns_without_a_quorum_of_answers_or_during_an_election() {
        assert_eq!(
            decision(1, &[(1, follower(7))], &[LEADER]),
            Decision::NoQuorum
        );
        let learner = [(1, follower(7)), (8, follower(7))];
        assert_eq!(decision(1, &learner, &[LEADER]), Decision::NoQuorum);
        let voting = ElectionState {
            settling: true,
            ..voted_for(2, 6, 7)
        };
        let answers = [(1, follower(7)), (2, voting)];
        assert_eq!(decision(1, &answers, &[LEADER]), Decision::ElectionUnderWay);
        let settled = [(1, follower(7)), (2, voted_for(2, 6, 7))];
        assert_eq!(
            decision(1, &settled, &[LEADER]),
            stand(1),
            "node 2 has the later term"
        );
        assert_eq!(decision(2, &settled, &[LEADER]), stand(0));
    }

    #[test]
    fn a_vote_is_lost_once_too_few_voters_can_still_grant_it() {
        let is_lost = |others: &[(NodeId, ElectionState)], dead: &[NodeId]| {
            let mine = [(1, voted_for(1, 6, 7))];
            let answers = Answers {
                group: GROUP,
                me: 1,
                voters: &Voters::new(1..=3),
                order: &[],
                elections: &mine.iter().chain(others).copied().collect(),
                is_dead: &|node, _| dead.contains(&node),
                is_sick: &|_| false,
            };
            answers.is_vote_lost()
        };
        let has_copied = voted_for(1, 6, 8);
        for refuses in [
            follower(8),
            has_copied,
            voted_for(2, 6, 7),
            voted_for(1, 7, 7),
        ] {
            assert!(is_lost(&[(2, refuses)], &[LEADER]));
            assert!(!is_lost(&[(2, refuses)], &[]), "node 3 may still grant it");
            let granted = (LEADER, voted_for(1, 6, 7));
            assert!(!is_lost(&[(2, refuses), granted], &[LEADER]));
        }
        assert!(!is_lost(&[(2, follower(7))], &[LEADER]));
    }

    #[test]
    fn a_single_voter_campaigns_at_once() {
        let answers = [(1, voted_for(1, 0, 0))];
        assert_eq!(decision_with(1, &[1], &answers, &[], &[]), stand(0));
    }

    #[test]
    fn a_stalled_voter_campaigns_only_if_no_healthy_one_can_win() {
        let answers = [(1, follower(9)), (2, follower(9))];
        let of = |me, sick: &[NodeId]| decision_with(me, &[1, 2, 3], &answers, &[LEADER], sick);
        assert_eq!(of(1, &[1]), Decision::Behind);
        assert_eq!(of(2, &[1]), stand(0));
        assert_eq!(of(1, &[1, 2]), stand(0), "all are stalled");
        let longer = [(1, follower(10)), (2, follower(9))];
        let decision = decision_with(1, &[1, 2, 3], &longer, &[LEADER], &[1]);
        assert_eq!(decision, stand(1));
    }

    #[test]
    fn during_a_change_a_candidate_needs_a_majority_of_each_set() {
        let decision = |new: [NodeId; 3], logs: &[(NodeId, u64)]| {
            let elections = logs.iter().map(|(node, end)| (*node, follower(*end)));
            let answers = Answers {
                group: GROUP,
                me: 1,
                voters: &Voters::joint(&[[1, 2, 3].into(), new.into()]),
                order: &[1],
                elections: &elections.collect(),
                is_dead: &|node, _| node == LEADER,
                is_sick: &|_| false,
            };
            answers.decision()
        };
        let in_both = [(1, 7), (2, 7)];
        assert_eq!(decision([1, 2, 4], &in_both), stand(0));
        let only_new = [(1, 7), (4, 7), (5, 7)];
        assert_eq!(decision([1, 4, 5], &only_new), Decision::NoQuorum);
        let old_is_ahead = [(1, 7), (2, 9), (4, 7), (5, 7)];
        assert_eq!(decision([1, 4, 5], &old_is_ahead), Decision::Behind);
    }
}
