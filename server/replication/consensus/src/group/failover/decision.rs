//! Decides from the answers to a poll whether a group has a leader, and if not, whether this voter campaigns.
//!
//! A vote for a leader gives it a leader lease, during which the voter elects no other node. Failover treats that lease
//! as *void* when the answers show that the leader has failed ([`Answers::lease`]).
//!
//! When every lease in the answers is void, the voter with the longest log campaigns. The others wait for their turn.
//! Voters that have the same answers compute the same order.
//!
//! No voter campaigns during an election. On slow disks that is a long wait, so it ends when the answers show that the
//! candidate cannot win.

#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeMap};

use crate::raft::{Ballot, ElectionState, GroupId, LogEnd, NodeId, Voters};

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

/// What the answers show about the lease of one leader.
enum Lease {
    /// The leader may still lead.
    Held,
    /// The node answered as a candidate, and may have won since.
    Undecided,
    /// Voters may ignore the lease.
    Void,
}

/// A candidate's place in the order of campaigns. The lowest goes first, and the fields are compared from the top.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    is_sick: bool,
    log_end: Reverse<LogEnd>,
    /// No voter rejects the candidate with the highest term for its term.
    term: Reverse<u64>,
    in_placement: usize,
    /// Spreads the leaderships of a failed node over the remaining voters.
    lot: u64,
    node: NodeId,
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

    /// Judges the lease that votes have given to `leader` in `term`.
    fn lease(&self, leader: NodeId, term: u64) -> Lease {
        // A majority suspects the leader, or it has restarted, is unfit or stays out of the cluster.
        if (self.is_dead)(leader, term) {
            return Lease::Void;
        }
        let Some(of_leader) = self.elections.get(&leader) else {
            let is_unreached = |voter| {
                let election = self.elections.get(&voter);
                voter == self.me || election.is_some_and(|it| it.ballot.term < term)
            };
            // The leader does not answer this voter, and the others of a quorum have never heard of its term.
            if self.voters.is_quorum(is_unreached) {
                return Lease::Void;
            }
            // One broken link deposes no leader.
            return Lease::Held;
        };
        if of_leader.settling && of_leader.ballot.term == term {
            return Lease::Undecided;
        }
        // The leader itself reports that it does not lead. An answer from before its term proves nothing.
        if !of_leader.leads && of_leader.ballot.term >= term {
            return Lease::Void;
        }
        Lease::Held
    }

    /// Returns whether this voter has voted for a candidate that can no longer get a quorum.
    pub(super) fn is_vote_lost(&self) -> bool {
        let Some(mine) = self.elections.get(&self.me) else {
            return false;
        };
        let Ballot {
            term,
            node: candidate,
            committed: has_won,
        } = mine.ballot;
        if has_won {
            return false;
        }
        // A candidate that does not answer may still win, unless it has failed.
        let Some(of_candidate) = self.elections.get(&candidate) else {
            return (self.is_dead)(candidate, term);
        };
        let may_grant = |voter| {
            let Some(of_voter) = self.elections.get(&voter) else {
                return !(self.is_dead)(voter, term);
            };
            // A voter refuses a shorter log (Raft paper, section 5.4.1). It may still show the candidate's ballot,
            // because it has copied it from an answer.
            if of_voter.log_end > of_candidate.log_end {
                return false;
            }
            // A voter votes once per term, and never in an earlier term.
            if of_voter.ballot.term >= term {
                return of_voter.ballot.term == term && of_voter.ballot.node == candidate;
            }
            !(self.is_dead)(voter, term)
        };
        !self.voters.is_quorum(may_grant)
    }

    pub(super) fn decision(&self) -> Decision {
        let Some(mine) = self.elections.get(&self.me) else {
            return Decision::NoQuorum;
        };
        // A minority can elect no leader, and its campaign would only disturb the others.
        if !self.is_quorum(|_| true) {
            return Decision::NoQuorum;
        }
        // A leader that answers stays, unless it has failed in another way, as by a stalled disk.
        for (node, election) in self.of_voters() {
            if election.leads && !(self.is_dead)(node, election.ballot.term) {
                return Decision::Led(node);
            }
        }
        // Every lease in the answers must be void.
        let ballots = self.of_voters().map(|(_, election)| election.ballot);
        for ballot in ballots.filter(|ballot| ballot.committed) {
            match self.lease(ballot.node, ballot.term) {
                Lease::Held => return Decision::Held(ballot.node),
                Lease::Undecided => return Decision::ElectionUnderWay,
                Lease::Void => {}
            }
        }
        // A second campaign would end the first one before it can win.
        if self.of_voters().any(|(_, election)| election.settling) {
            return Decision::ElectionUnderWay;
        }
        if !self.can_win(mine) {
            return Decision::Behind;
        }
        // A sick leader is better than none, but worse than a healthy one.
        if (self.is_sick)(self.me) && self.has_healthy_candidate() {
            return Decision::Behind;
        }
        Decision::Stand {
            rank: self.rank(mine),
        }
    }

    /// Returns whether a quorum would vote for this log. A voter refuses a shorter log (Raft paper, section 5.4.1).
    fn can_win(&self, candidate: &ElectionState) -> bool {
        self.is_quorum(|voter| voter.log_end <= candidate.log_end)
    }

    fn has_healthy_candidate(&self) -> bool {
        self.of_voters().any(|(node, election)| {
            // openraft does not let a leader campaign.
            let is_old_leader = election.ballot.committed && election.ballot.node == node;
            !is_old_leader && !(self.is_sick)(node) && self.can_win(election)
        })
    }

    /// Returns the number of voters that campaign before this one, which can win.
    fn rank(&self, mine: &ElectionState) -> usize {
        let my_place = self.place(self.me, mine);
        let mut rank = 0;
        for (node, election) in self.of_voters() {
            // A failed node will not use its turn.
            if (self.is_dead)(node, election.ballot.term) {
                continue;
            }
            let place = self.place(node, election);
            if place < my_place {
                debug_assert!(
                    my_place.is_sick || self.can_win(election),
                    "{my_place:?} waits for {place:?}, which cannot win"
                );
                rank += 1;
            }
        }
        rank
    }

    fn place(&self, node: NodeId, election: &ElectionState) -> Place {
        Place {
            is_sick: (self.is_sick)(node),
            log_end: Reverse(election.log_end),
            term: Reverse(election.ballot.term),
            in_placement: place_in(self.order, node),
            lot: lot(self.group, node),
            node,
        }
    }
}

/// Returns the position of `node` in the order of placement. A node that is not listed comes last.
pub(super) fn place_in(order: &[NodeId], node: NodeId) -> usize {
    let position = order.iter().position(|listed| *listed == node);
    position.unwrap_or(usize::MAX)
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
