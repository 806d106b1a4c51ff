//! This node's election state in a group, and campaigns that do not wait for the election timeout.
//!
//! A voter that suspects the leader need not wait for the leader's lease. openraft ignores leases when it grants
//! votes for a leadership transfer, and [`RaftGroup::campaign`] asks for such votes.
//!
//! **No read depends on a lease**: [`RaftGroup::read_index`] asks a quorum each time. Votes still compare logs. So a
//! campaign against a live leader costs only an election. `group/failover.rs` decides which voter campaigns.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use holdfast_proto::peer;
use openraft::{Instant as _, async_runtime::WatchReceiver};
use tokio::sync::watch;

use super::{
    DecodeError, Leadership, ProposeError, Raft, RaftGroup, Voters, codec,
    pace::{Pace, SyncTime},
    timing::{Ballot, Timing},
    type_config::{GroupId, Membership, NodeId, Vote},
    workarounds,
};
use crate::limits;

/// The position of the last log entry. A voter grants its vote only to a candidate whose log ends at least as late.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// Term of the last entry.
    pub term: u64,
    /// Index of the last entry.
    pub index: u64,
}

impl LogEnd {
    fn from_wire(wire: Option<peer::LogId>) -> Self {
        let peer::LogId { term, index } = wire.unwrap_or_default();
        Self { term, index }
    }
}

/// A node's vote, log position and role in a group. Voters exchange it when they suspect their leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionState {
    /// The node's latest vote.
    pub ballot: Ballot,
    /// The position of the node's last log entry.
    pub log_end: LogEnd,
    /// The node is the leader in the term of its vote, a quorum has followed it within the leader lease, and it does not
    /// want to be replaced.
    pub leads: bool,
    /// An election may be running: the node has just voted for a candidate, or is about to campaign.
    pub settling: bool,
}

/// The local timing data and the voters that failover needs. Unlike [`ElectionState`], this is not sent to peers.
#[derive(Clone, Debug)]
pub struct Surroundings {
    /// The voters of the current membership.
    pub voters: Voters,
    /// The time since this node cast its vote. For a vote that was read from disk, the time since the group started.
    pub ballot_age: Duration,
    /// The time since the last message from the leader of the current term. `None` if none has arrived since the start.
    pub heard_age: Option<Duration>,
    /// On a leader: the age of the last request that a quorum acknowledged, or the time since its election if that is
    /// shorter.
    pub quorum_age: Option<Duration>,
    /// The longest expected interval between two messages of a healthy leader.
    pub heard_age_max: Duration,
    /// The time that a successful election is expected to take.
    pub settles_within: Duration,
    /// The time since the leader lease ended, or since this node voted for a candidate. `None` while the lease holds.
    pub unled_for: Option<Duration>,
    /// This node is a leader without a quorum, and must send no heartbeats for now.
    pub is_silent: bool,
}

fn ballot(vote: &Vote) -> Ballot {
    Ballot {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

impl ElectionState {
    /// Encodes the election state for a poll or its answer.
    pub fn to_wire(self, group_id: GroupId) -> peer::Standing {
        peer::Standing {
            group_id,
            vote: Some(peer::Vote {
                term: self.ballot.term,
                voted_for: self.ballot.node,
                committed: self.ballot.committed,
            }),
            last_log_id: Some(peer::LogId {
                term: self.log_end.term,
                index: self.log_end.index,
            }),
            leads: self.leads,
            settling: self.settling,
        }
    }

    /// Returns the Pre-Vote request for a campaign of `me` in the next term.
    pub fn pre_vote(self, group_id: GroupId, me: NodeId) -> peer::VoteRequest {
        peer::VoteRequest {
            group_id,
            vote: Some(peer::Vote {
                term: self.ballot.term + 1,
                voted_for: me,
                committed: false,
            }),
            last_log_id: self.to_wire(group_id).last_log_id,
            pre_vote: true,
            leadership_transfer: false,
        }
    }

    /// Returns the request for a vote for `me` in the next term. Voters grant it despite the leader's lease.
    pub fn vote_request(self, group_id: GroupId, me: NodeId) -> peer::VoteRequest {
        peer::VoteRequest {
            pre_vote: false,
            leadership_transfer: true,
            ..self.pre_vote(group_id, me)
        }
    }

    /// Answers a Pre-Vote request, for a voter that has no leader. Only the logs count: a candidate whose term is too
    /// low learns that from its campaign.
    pub(super) fn answer_pre_vote(self, their_end: Option<peer::LogId>) -> peer::VoteResponse {
        let mine = self.to_wire(GroupId::default());
        peer::VoteResponse {
            vote: mine.vote,
            granted: LogEnd::from_wire(their_end) >= self.log_end,
            last_log_id: mine.last_log_id,
        }
    }

    /// Decodes the election state that a peer has sent.
    pub fn from_wire(wire: &peer::Standing) -> Result<Self, DecodeError> {
        let vote = codec::vote_from_wire(wire.vote)?;
        Ok(Self {
            ballot: ballot(&vote),
            log_end: LogEnd::from_wire(wire.last_log_id),
            leads: wire.leads,
            settling: wire.settling,
        })
    }
}

/// Returns whether `node` is the only voter. It does not allocate, because it is called often for all groups.
fn is_alone(membership: &Membership, node: NodeId) -> bool {
    let mut configs = membership.get_joint_config().iter();
    configs.all(|voters| voters.len() == 1 && voters.contains(&node))
}

impl RaftGroup {
    /// Returns this node's election state, and the local timing data that failover needs.
    pub fn election_state(&self) -> (ElectionState, Surroundings) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let timing = &self.timing;
        let log = self.log.state();
        let end = log.last.max(log.purged);
        let membership = metrics.membership_config.membership();
        let voters = super::voters::voters_of(membership);
        let ballot = ballot(&metrics.vote);
        let ballot_age = timing.ballot_age(ballot);
        let settles_within = timing.pace().settles_within();
        let quorum_age = metrics.state.is_leader().then(|| {
            let acked = metrics.last_quorum_acked.as_ref();
            let acked = acked.map(|at| at.into_inner().elapsed());
            match voters.len() {
                0 | 1 => Duration::ZERO,
                _ => acked.unwrap_or(Duration::MAX).min(ballot_age),
            }
        });
        let heard_age = timing.heard_age(ballot.term);
        let lease = if ballot.committed {
            timing.lease()
        } else {
            Duration::ZERO
        };
        let contact_age = quorum_age.or(heard_age).unwrap_or(ballot_age);
        let unled_for = contact_age.checked_sub(lease);
        let wants_to_lead =
            !timing.is_stuck(ballot.term) && !timing.gives_way.load(Ordering::Relaxed);
        let election = ElectionState {
            ballot,
            log_end: LogEnd {
                term: end.map_or(0, |end| end.term),
                index: end.map_or(0, |end| end.index),
            },
            leads: quorum_age.is_some() && unled_for.is_none() && wants_to_lead,
            settling: timing.campaigns(ballot.term)
                || (!ballot.committed
                    && timing.is_open(ballot.term)
                    && ballot_age < settles_within),
        };
        let surroundings = Surroundings {
            voters,
            ballot_age,
            heard_age,
            quorum_age,
            heard_age_max: timing.heard_age_max(),
            settles_within,
            unled_for,
            is_silent: quorum_age.is_some_and(|age| timing.is_silent(age)),
        };
        (election, surroundings)
    }

    /// Returns whether the leader that this node follows has gone silent. It may have a successor that this node cannot hear.
    pub(crate) fn misses_leader(&self) -> bool {
        let age = self.timing.heard_age(self.term());
        age.is_some_and(|age| age > self.timing.heard_age_max())
    }

    /// Sets the measured speed of the voters. The times of elections and transfers grow with it.
    pub(crate) fn set_pace(&self, pace: Pace) {
        self.timing.set_pace(pace);
    }

    /// Returns the speed of the voters, as last measured.
    pub fn pace(&self) -> Pace {
        self.timing.pace()
    }

    /// Returns the longest round-trip time to a voter, as last measured.
    pub fn round_trip(&self) -> Duration {
        self.pace().round_trip
    }

    /// Returns how long this group's writes wait for the disk of this node.
    pub(crate) fn sync_time(&self) -> SyncTime {
        self.sync_timer.read()
    }

    /// Returns a random time that a voter lets pass after the end of the lease, before it campaigns.
    pub(crate) fn election_timeout(&self) -> Duration {
        self.timing.election_timeout()
    }

    /// Sets whether this leader reports that it does not lead, so that the other voters replace it.
    pub(crate) fn set_gives_way(&self, gives_way: bool) {
        self.timing.gives_way.store(gives_way, Ordering::Relaxed);
    }

    /// Stops or resumes the regular heartbeats.
    pub(crate) fn set_silent(&self, is_silent: bool) {
        let config = self.raft.runtime_config();
        // Each call of the setter wakes openraft.
        if config.is_heartbeat_enabled() == is_silent {
            config.heartbeat(!is_silent);
        }
    }

    /// Returns the age of the last request of this leader that a quorum acknowledged. Returns `None` if this node is
    /// not the leader, or no quorum has answered yet.
    pub fn quorum_age(&self) -> Option<Duration> {
        let leads = {
            let server = self.raft.server_metrics();
            let server = server.borrow_watched();
            let alone = || is_alone(server.membership_config.membership(), server.id);
            server.state.is_leader().then(alone)
        };
        match leads {
            None => None,
            Some(true) => Some(Duration::ZERO),
            Some(false) => {
                let data = self.raft.data_metrics();
                let acked = data.borrow_watched().last_quorum_acked?;
                Some(acked.into_inner().elapsed())
            }
        }
    }

    /// Returns the last index that this node knows to be committed.
    pub fn committed_index(&self) -> u64 {
        let data = self.raft.data_metrics();
        let committed = data.borrow_watched().local_committed;
        committed.map_or(0, |id| id.index)
    }

    /// Records that a campaign waits for other campaigns on this node. Until it starts or is abandoned, polls report a
    /// running election.
    pub fn queue_campaign(&self, election: &ElectionState) {
        self.timing.campaign(election.ballot.term, true);
    }

    /// Abandons a queued campaign.
    pub fn abandon_campaign(&self) {
        self.timing.ends_campaign();
    }

    /// Records that the candidate of this node's vote in `term` cannot win. Polls no longer report that election.
    pub(crate) fn close_election(&self, term: u64) {
        self.timing.close_election(term);
    }

    /// Campaigns at once. Voters grant their votes even while the leader's lease is valid.
    ///
    /// The caller must be sure that the group has no working leader. Does nothing if this node's vote has changed since
    /// `election` was read.
    pub async fn campaign(&self, election: &ElectionState) -> Result<(), ProposeError> {
        self.timing.campaign(election.ballot.term, false);
        let wait = limits::CAMPAIGN_BEGINS_WITHIN + self.pace().two_steps();
        let begun = workarounds::campaign(&self.raft, election.ballot, wait).await;
        if !begun.map_err(|e| ProposeError::Stopped(e.to_string()))? {
            self.abandon_campaign();
        }
        Ok(())
    }

    /// Waits until openraft is a candidate in `term`, and has begun to write its vote.
    pub(crate) async fn until_voting_for_itself(&self, term: u64) {
        if self
            .own_vote
            .clone()
            .wait_for(|it| *it == term)
            .await
            .is_err()
        {
            // The group has stopped.
            std::future::pending().await
        }
    }

    /// Sends a heartbeat at once, if this node leads and is not silent.
    pub async fn beat(&self) {
        if self.election_state().1.is_silent {
            return;
        }
        // Ignore the error: a stopped group needs no heartbeat.
        let _ = self.raft.trigger().heartbeat().await;
    }
}

/// Publishes changes of the leader and the term on a tokio watch channel, which `group/` and the API wait on.
///
/// It follows the vote on disk. All metrics change with every message of a leader, and would wake hundreds of groups
/// needlessly.
pub(super) fn follow_leadership(raft: &Raft, timing: Arc<Timing>, tx: watch::Sender<Leadership>) {
    let (mut votes, mut whole) = (raft.watch_vote_progress(), raft.metrics());
    holdfast_host::task::spawn(async move {
        loop {
            let (vote, leader) = {
                let whole = whole.borrow_and_update();
                (whole.vote, whole.current_leader)
            };
            // openraft updates the metrics a moment later. Wait for them, so that the status is as new as the leadership.
            let is_behind = votes.get() != Some(vote);
            if is_behind && whole.changed().await.is_ok() {
                continue;
            }
            timing.ballot_age(ballot(&vote));
            let now = Leadership {
                leader,
                term: vote.leader_id.term,
                stopped: None,
            };
            tx.send_if_modified(|seen| {
                let changed = *seen != now;
                if changed {
                    *seen = now;
                }
                changed
            });
            tokio::select! {
                changed = votes.changed() => if changed.is_err() {
                    // openraft has stopped. It has written the reason to the full metrics before.
                    let why = whole.borrow_watched().running_state.as_ref().err().map(ToString::to_string);
                    tx.send_modify(|seen| {
                        seen.leader = None;
                        seen.stopped = Some(why.unwrap_or_else(|| "shut down".to_string()));
                    });
                    return;
                },
                () = tx.closed() => return,
            }
        }
    });
}
