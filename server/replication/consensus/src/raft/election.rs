//! This node's election state in a group, and campaigns that do not wait for the election timeout.
//!
//! A voter that suspects the leader need not wait for the leader's lease. openraft ignores leases when it grants
//! votes for a leadership transfer, and [`RaftGroup::campaign`] asks for such votes.
//!
//! **No read depends on a lease**: [`RaftGroup::read_index`] asks a quorum each time. Votes still compare logs. So a
//! campaign against a live leader costs only an election. `group/failover.rs` decides which voter campaigns.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use holdfast_proto::peer;
use holdfast_wal::GroupLog;
use openraft::{Instant as _, async_runtime::WatchReceiver, raft::TransferLeaderRequest};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    DecodeError, Leadership, ProposeError, Raft, RaftGroup, Voters, codec,
    type_config::{GroupId, Membership, NodeId, Vote},
};
use crate::limits;

/// A node's Raft vote: the highest term that it has seen, and the node that it voted for in that term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ballot {
    /// The highest term that the voter has seen.
    pub term: u64,
    /// The candidate or leader that got the vote.
    pub node: NodeId,
    /// A quorum has voted for `node`, so it is or was the leader of the term.
    pub committed: bool,
}

/// The position of the last log entry. A voter grants its vote only to a candidate whose log ends at least as late.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// Term of the last entry.
    pub term: u64,
    /// Index of the last entry.
    pub index: u64,
}

/// A node's vote, log position and role in a group. Voters exchange it when they suspect their leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionState {
    /// The node's latest vote.
    pub ballot: Ballot,
    /// The position of the node's last log entry.
    pub log_end: LogEnd,
    /// The node is the leader in the term of its vote, and a quorum has followed it within the leader lease.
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
}

/// Returns the time that a successful election is expected to take. The votes take one round trip, and the leader's
/// first message takes half of one.
pub fn settles_within(round_trip: Duration) -> Duration {
    limits::ELECTION_SETTLES_WITHIN + 2 * round_trip
}

/// Records when a group last voted, heard its leader, campaigned and began a leadership transfer.
///
/// - Times are nanoseconds since `epoch`.
pub(super) struct Timing {
    epoch: Instant,
    log: GroupLog,
    lease: Duration,
    heard_age_max: Duration,
    /// The longest measured round-trip time to a voter.
    round_trip: AtomicU64,
    /// The highest term of a leader that has sent a message, plus one. 0 before the first message.
    heard_term: AtomicU64,
    heard_at: AtomicU64,
    /// This node's latest vote, and when it was first observed.
    cast: Mutex<Option<Cast>>,
    /// The term in which this leader began a leadership transfer, and when.
    handing_over: Mutex<Option<(u64, Instant)>>,
    /// The last campaign of this node.
    campaign: Mutex<Option<Campaign>>,
}

/// A vote, and when it was first observed. The time is 0 for a vote that was read from disk.
#[derive(Clone, Copy)]
struct Cast {
    term: u64,
    committed: bool,
    at: u64,
}

/// A campaign of this node that has been decided, but whose vote for itself is not visible yet.
#[derive(Clone, Copy)]
struct Campaign {
    /// The node's term before the campaign.
    out_of: u64,
    /// True while the campaign waits for other campaigns on this node. False while its vote is being written to disk.
    queued: bool,
    since: Instant,
}

impl Timing {
    pub(super) fn new(log: GroupLog, heartbeat_interval: Duration, lease: Duration) -> Arc<Self> {
        Arc::new(Self {
            epoch: Instant::now(),
            log,
            lease,
            heard_age_max: heartbeat_interval * limits::HEARTBEATS_MISSED_MAX
                + limits::HEARTBEAT_DELAY_MAX,
            round_trip: AtomicU64::new(0),
            heard_term: AtomicU64::new(0),
            heard_at: AtomicU64::new(0),
            cast: Mutex::new(None),
            handing_over: Mutex::new(None),
            campaign: Mutex::new(None),
        })
    }

    fn time(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn age(&self, at: u64) -> Duration {
        Duration::from_nanos(self.time().saturating_sub(at))
    }

    fn round_trip(&self) -> Duration {
        Duration::from_nanos(self.round_trip.load(Ordering::Relaxed))
    }

    /// Returns the age of the current vote. The first call that sees a new vote records its time, because a caller may
    /// see it before the task that follows the votes does.
    fn ballot_age(&self, ballot: Ballot) -> Duration {
        let mut cast = self.cast.lock();
        let known = Cast::seen(*cast, ballot, self.time());
        *cast = Some(known);
        self.age(known.at)
    }

    /// Records that a message from a leader has arrived.
    pub(super) fn heard(&self, vote: Option<&peer::Vote>) {
        let Some(vote) = vote.filter(|vote| vote.committed) else {
            return;
        };
        let term = vote.term.saturating_add(1);
        // Ignore a leader of an earlier term, whose messages Raft rejects.
        if self.heard_term.fetch_max(term, Ordering::Relaxed) <= term {
            self.heard_at.store(self.time(), Ordering::Relaxed);
        }
    }

    fn heard_age(&self, term: u64) -> Option<Duration> {
        let heard = self.heard_term.load(Ordering::Relaxed) == term.saturating_add(1);
        heard.then(|| self.age(self.heard_at.load(Ordering::Relaxed)))
    }

    pub(super) fn hands_over(&self, term: u64) {
        let mut handing_over = self.handing_over.lock();
        if handing_over.is_none_or(|(began_in, _)| began_in != term) {
            *handing_over = Some((term, Instant::now()));
        }
    }

    fn campaign(&self, out_of: u64, queued: bool) {
        *self.campaign.lock() = Some(Campaign {
            out_of,
            queued,
            since: Instant::now(),
        });
    }

    fn ends_campaign(&self) {
        *self.campaign.lock() = None;
    }

    /// Returns whether this node is about to vote for itself.
    fn campaigns(&self, term: u64) -> bool {
        let campaign = *self.campaign.lock();
        campaign.is_some_and(|campaign| {
            let age_max = if campaign.queued {
                limits::CAMPAIGN_QUEUED_MAX
            } else {
                limits::CAMPAIGN_SYNC_MAX
            };
            campaign.out_of == term && campaign.since.elapsed() < age_max
        })
    }

    /// Returns whether a leadership transfer in this term has taken too long. The old leader accepts no writes until
    /// another node is elected.
    fn is_stuck(&self, term: u64) -> bool {
        let handing_over = *self.handing_over.lock();
        handing_over.is_some_and(|(began_in, at)| {
            began_in == term && at.elapsed() > limits::HAND_OVER_STUCK_AFTER
        })
    }
}

impl Cast {
    fn seen(known: Option<Self>, ballot: Ballot, now: u64) -> Self {
        let Ballot {
            term, committed, ..
        } = ballot;
        match known {
            // Keep the known vote. An older one comes from outdated metrics.
            Some(known) if (known.term, known.committed) >= (term, committed) => known,
            Some(_) => Self {
                term,
                committed,
                at: now,
            },
            None => Self {
                term,
                committed,
                at: 0,
            },
        }
    }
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

    /// Decodes the election state that a peer has sent.
    pub fn from_wire(wire: &peer::Standing) -> Result<Self, DecodeError> {
        let vote = codec::vote_from_wire(wire.vote)?;
        let end = wire.last_log_id.unwrap_or_default();
        Ok(Self {
            ballot: ballot(&vote),
            log_end: LogEnd {
                term: end.term,
                index: end.index,
            },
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
        let log = timing.log.state();
        let end = log.last.max(log.purged);
        let membership = metrics.membership_config.membership();
        let voters = super::voters::voters_of(membership);
        let ballot = ballot(&metrics.vote);
        let ballot_age = timing.ballot_age(ballot);
        let settles_within = settles_within(timing.round_trip());
        let quorum_age = metrics.state.is_leader().then(|| {
            let acked = metrics.last_quorum_acked.as_ref();
            let acked = acked.map(|at| at.into_inner().elapsed());
            match voters.len() {
                0 | 1 => Duration::ZERO,
                _ => acked.unwrap_or(Duration::MAX).min(ballot_age),
            }
        });
        let election = ElectionState {
            ballot,
            log_end: LogEnd {
                term: end.map_or(0, |end| end.term),
                index: end.map_or(0, |end| end.index),
            },
            leads: quorum_age.is_some_and(|age| age < timing.lease)
                && !timing.is_stuck(ballot.term),
            settling: timing.campaigns(ballot.term)
                || (!ballot.committed && ballot.term > 0 && ballot_age < settles_within),
        };
        let surroundings = Surroundings {
            voters,
            ballot_age,
            heard_age: timing.heard_age(ballot.term),
            quorum_age,
            heard_age_max: timing.heard_age_max,
            settles_within,
        };
        (election, surroundings)
    }

    /// Sets the longest round-trip time to a voter. The time allowed for an election grows with it.
    pub fn set_round_trip(&self, round_trip: Duration) {
        let nanos = u64::try_from(round_trip.as_nanos()).unwrap_or(u64::MAX);
        self.timing.round_trip.store(nanos, Ordering::Relaxed);
    }

    /// Returns the longest round-trip time to a voter, as last measured.
    pub fn round_trip(&self) -> Duration {
        self.timing.round_trip()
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

    /// Campaigns at once. Voters grant their votes even while the leader's lease is valid.
    ///
    /// The caller must be sure that the group has no working leader. Does nothing if this node's vote has changed since
    /// `election` was read.
    pub async fn campaign(&self, election: &ElectionState) -> Result<(), ProposeError> {
        let stopped = |why: &dyn std::fmt::Display| ProposeError::Stopped(why.to_string());
        let vote = self.raft.with_raft_state(|state| *state.vote_ref());
        let vote = vote.await.map_err(|e| stopped(&e))?;
        let seen = election.ballot;
        if (vote.leader_id.term, vote.leader_id.voted_for) != (seen.term, seen.node) {
            self.abandon_campaign();
            return Ok(());
        }
        if vote.committed != seen.committed {
            // A restarted leader has its committed vote only on disk, where it stays until the next vote. An ordinary
            // election replaces it. That election respects leader leases, but the next campaign does not.
            self.abandon_campaign();
            let elected = self.raft.trigger().elect(false).await;
            return elected.map_err(|e| stopped(&e));
        }
        self.timing.campaign(seen.term, false);
        let request = TransferLeaderRequest::new(vote, self.node_id, None);
        let transfer = self.raft.handle_transfer_leader(request);
        let begun = tokio::time::timeout(limits::CAMPAIGN_BEGINS_WITHIN, transfer).await;
        if !matches!(begun, Ok(Ok(Ok(())))) {
            self.abandon_campaign();
        }
        match begun {
            Ok(Ok(Ok(()))) => Ok(()),
            // The vote has changed, or is still being written to disk.
            Ok(Ok(Err(_))) | Err(_) => Ok(()),
            Ok(Err(e)) => Err(stopped(&e)),
        }
    }

    /// Starts an ordinary election, with a pre-vote first.
    #[cfg(test)]
    pub(super) async fn elect(&self) -> Result<(), ProposeError> {
        let done = self.raft.trigger().elect(true).await;
        done.map_err(|e| ProposeError::Stopped(e.to_string()))
    }

    /// Sends a heartbeat at once, if this node leads.
    pub async fn beat(&self) {
        // Ignore the error: a stopped group needs no heartbeat.
        let _ = self.raft.trigger().heartbeat().await;
    }
}

/// Publishes changes of the leader and the term on a tokio watch channel, which `group/` and the API wait on.
///
/// It follows openraft's server metrics, which change only with the vote and the leadership. The full metrics change at
/// every timer tick, and would wake hundreds of groups needlessly.
pub(super) fn follow_leadership(raft: &Raft, timing: Arc<Timing>) -> watch::Receiver<Leadership> {
    let (tx, rx) = watch::channel(Leadership::default());
    let (mut server, whole) = (raft.server_metrics(), raft.metrics());
    holdfast_host::task::spawn(async move {
        loop {
            let now = {
                let m = server.borrow_and_update();
                timing.ballot_age(ballot(&m.vote));
                Leadership {
                    leader: m.current_leader,
                    term: m.vote.leader_id.term,
                    stopped: None,
                }
            };
            tx.send_if_modified(|seen| {
                let changed = *seen != now;
                if changed {
                    *seen = now;
                }
                changed
            });
            tokio::select! {
                changed = server.changed() => if changed.is_err() {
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
    rx
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_a_vote_counts_from_its_first_observation() {
        let ballot = |term, committed| Ballot {
            term,
            node: 1,
            committed,
        };
        let found = Cast::seen(None, ballot(4, true), 100);
        assert_eq!(found.at, 0, "it was on the disk");
        let cast = Cast::seen(Some(found), ballot(5, false), 200);
        assert_eq!(cast.at, 200);
        let again = Cast::seen(Some(cast), ballot(5, false), 300);
        assert_eq!(again.at, 200);
        let stale = Cast::seen(Some(again), ballot(4, true), 400);
        assert_eq!((stale.term, stale.at), (5, 200));
        let led = Cast::seen(Some(stale), ballot(5, true), 500);
        assert_eq!((led.committed, led.at), (true, 500));
    }
}
