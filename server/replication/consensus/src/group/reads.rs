//! Serves linearizable reads by ReadIndex (Raft thesis, section 6.4), on the node where they arrive.
//!
//! ```text
//!   linearizable ─▶ read batcher ─┬─ leader here ─▶ index batcher ─▶ a quorum confirms (`confirmation`)
//!                                 ├─ far voters ──▶ the nearest quorum names an index (`quorum`)
//!                                 └─ elsewhere ───▶ the index batcher of the leader
//!                   then wait until that index is applied
//!   no_staler_than ─▶ at once if the state is known to be fresh enough (`staleness`), or else as above
//! ```
//!
//! There are no lease reads. A lease would save one round trip, in the leader's zone only. In exchange, every failover
//! would wait for the lease to end, and a restarted voter could not vote for as long. A suspended leader, whose clock
//! stands still, could give stale answers. Clients that accept old data set a staleness limit instead.

mod batcher;
mod confirmation;
mod evidence;
#[cfg(feature = "planted-bugs")]
mod planted;
mod quorum;
pub(super) mod staleness;

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use holdfast_planted::planted;
use holdfast_proto::peer::{self, forward, forward_error::Kind, forward_reply};
use parking_lot::Mutex;

use self::{
    batcher::{JoinError, ReadBatcher},
    confirmation::ReadConfirmation,
    evidence::Confirmation,
    staleness::Freshness,
};
use super::{Group, GroupError, GroupLimits, leader_retry::Asked, left, replica::Replica};
use crate::{
    limits,
    raft::{NodeId, ReadIndexAck, ReadIndexError, TransportError},
};

/// Why a leader gave no read index.
pub(super) enum NoIndex {
    /// Retry, on the given node if the answer named a leader.
    Ask(Option<NodeId>),
    /// A queue on this node or on the leader is full.
    Overloaded,
}

/// Knows how fresh the local state is, and whether a quorum follows the leader.
///
/// - A read that arrives during a round shares the next round, never the running one.
/// - A round succeeds only after its read index is applied on this node.
pub struct Reads {
    replica: Arc<Replica>,
    read_confirmation: ReadConfirmation,
    /// On the leader: confirms the leadership with a quorum, once for all waiting reads.
    index_batcher: ReadBatcher<Result<u64, ReadIndexError>>,
    /// On any replica: gets a read index from the leader, and waits until it is applied locally.
    read_batcher: ReadBatcher<Result<(), GroupError>>,
    confirmation: Mutex<Confirmation>,
    freshness: Mutex<Freshness>,
    /// How long reads may fail to find a leader before the leader counts as lost.
    leader_silence_max: Duration,
    proof_age_max: Duration,
}

/// Runs one read-index round. Fails as soon as the replica is degraded, so that the reads can go to another node.
async fn round_unless_degraded(group: Weak<Group>) -> Result<(), GroupError> {
    let Some(group) = group.upgrade() else {
        // The group was dropped, so no reader is waiting.
        return std::future::pending().await;
    };
    if !group.is_degraded() {
        let running = group.clone();
        let mut round = Box::pin(async move { running.reads.read_round().await });
        tokio::select! {
            biased;
            done = &mut round => return done,
            // Let the round finish in the background, because openraft logs an error for every abandoned request.
            () = group.until_degraded() => drop(holdfast_host::task::spawn(round)),
        }
    }
    Err(GroupError::Stopped("its replica is degraded".into()))
}

impl Reads {
    pub(super) fn new(replica: Arc<Replica>, limits: &GroupLimits, group: Weak<Group>) -> Self {
        // Suspensions are measured from the first call on.
        holdfast_clock::suspended();
        let (raft, transport) = (replica.raft.clone(), replica.transport.clone());
        let read_confirmation = ReadConfirmation::new(replica.node_id, raft, transport);
        let index_batcher = {
            let read_confirmation = read_confirmation.clone();
            ReadBatcher::new(limits.reads_waiting_max, move || {
                let read_confirmation = read_confirmation.clone();
                async move { read_confirmation.read_index(None).await }
            })
        };
        let round = move || round_unless_degraded(group.clone());
        Self {
            replica,
            read_confirmation,
            index_batcher,
            read_batcher: ReadBatcher::new(limits.reads_waiting_max, round),
            confirmation: Mutex::default(),
            freshness: Mutex::default(),
            leader_silence_max: limits.leader_silence_max,
            proof_age_max: limits.proof_age_max,
        }
    }

    /// Waits until the local state has every write that was acknowledged before this call.
    ///
    /// If a queue is full because no leader answers, the error is `NoLeader` instead of `Overloaded`. A retry later or
    /// on another node may then succeed.
    pub async fn linearizable(&self, deadline: Instant) -> Result<(), GroupError> {
        if let Some(why) = self.replica.leadership().borrow().stopped.clone() {
            return Err(GroupError::Stopped(why));
        }
        self.replica.raft.stall_monitor().needs_peers();
        let done = match tokio::time::timeout(left(deadline), self.read_batcher.join()).await {
            Ok(Ok(done)) => done,
            Ok(Err(JoinError::Full)) => Err(GroupError::Overloaded),
            Ok(Err(JoinError::Ended)) => {
                Err(GroupError::Stopped("it no longer serves reads".into()))
            }
            Err(_) => Err(GroupError::TimedOut),
        };
        match done {
            Err(GroupError::Overloaded) if self.leader_is_lost() => Err(GroupError::NoLeader),
            // A restore has given the keyspace's name to another group, which may have acknowledged later writes.
            Ok(()) if self.replica.shared().has_lost_its_name() => {
                Err(GroupError::Stopped("a restore has replaced it".into()))
            }
            done => done,
        }
    }

    /// Tries to confirm a batch of reads with the nearest quorum. Returns whether the local state may now be read.
    async fn read_nearby(&self) -> bool {
        // Health checks use reads to test the leader. So if the leader may have failed, the read must go to the leader.
        let follows = self
            .serving_leader()
            .is_some_and(|it| !self.replica.leads(it));
        let asked = Instant::now();
        let is_paused = self.confirmation.lock().quorum_reads_resume > Some(asked);
        if !follows || is_paused || self.seems_leaderless() {
            return false;
        }
        let Some(index) = self.read_from_nearest_quorum().await else {
            // For a while, confirm reads only through the leader. The cause of a failed quorum read tends to last.
            let resume = Instant::now() + limits::QUORUM_READ_RETRY_AFTER;
            self.confirmation.lock().quorum_reads_resume = Some(resume);
            return false;
        };
        self.learn_read_index(index, asked);
        let mut confirmation = self.confirmation.lock();
        confirmation.quorum_read = confirmation.quorum_read.max(Some(asked));
        true
    }

    /// Runs one read-index round: gets a read index from the leader, and waits until it is applied locally. Retries
    /// until it succeeds, finds a queue full, or has taken longer than any caller waits.
    async fn read_round(&self) -> Result<(), GroupError> {
        let deadline = Instant::now() + self.replica.raft.read_round_max();
        let reads_nearby =
            self.replica.raft.is_distant() && !self.replica.raft.is_follower_commit_off();
        if reads_nearby && Box::pin(self.read_nearby()).await {
            return Ok(());
        }
        let mut retry = self.replica.leader_retry(deadline);
        loop {
            let asked = Instant::now();
            self.confirmation.lock().asked(asked);
            let ask = |leader| {
                let answer = self.ask_index(leader);
                #[cfg(feature = "planted-bugs")]
                let answer = planted::index_or_the_last(self.replica.id(), answer);
                answer
            };
            match retry.ask(ask).await {
                Asked::Answered(Ok(index)) => {
                    planted!(ReadIndexNotAwaited => return Ok(()));
                    self.confirmation.lock().given(asked);
                    let mut published = self.replica.shared().watch();
                    let applied = published.until(|p| p.index >= Some(index));
                    return match tokio::time::timeout(left(deadline), applied).await {
                        // The wait cannot fail, because the channel's sender lives as long as the group's state.
                        Ok(reached) => {
                            debug_assert!(
                                matches!(reached, Ok(now) if now.index >= Some(index)),
                                "a read is served before index {index} is applied: {reached:?}"
                            );
                            self.learn_read_index(index, asked);
                            Ok(())
                        }
                        Err(_) => Err(GroupError::NoLeader),
                    };
                }
                Asked::Answered(Err(NoIndex::Overloaded)) => return Err(GroupError::Overloaded),
                Asked::Answered(Err(NoIndex::Ask(other))) => retry.hint(other),
                Asked::Deposed | Asked::NoLeader => {}
                Asked::OutOfTime => return Err(GroupError::NoLeader),
                Asked::Stopped(why) => return Err(GroupError::Stopped(why)),
            }
            if !retry.again().await {
                return Err(GroupError::NoLeader);
            }
        }
    }

    /// Asks `leader` for a read index once.
    async fn ask_index(&self, leader: NodeId) -> Result<u64, NoIndex> {
        if self.replica.leads(leader) {
            return match self.leader_index().await {
                Ok(index) => Ok(index),
                Err(ReadIndexError::NotLeader(other)) => {
                    Err(NoIndex::Ask(other.filter(|n| !self.replica.leads(*n))))
                }
                Err(ReadIndexError::Overloaded) => Err(NoIndex::Overloaded),
                Err(ReadIndexError::NoQuorum | ReadIndexError::Stopped(_)) => {
                    Err(NoIndex::Ask(None))
                }
            };
        }
        if self.replica.is_dead(leader) {
            return Err(NoIndex::Ask(None));
        }
        let question = self
            .replica
            .raft
            .read_index_ack()
            .await
            .map_or_else(peer::ReadIndex::default, |ReadIndexAck { voter, term }| {
                peer::ReadIndex { voter, term }
            });
        let question = peer::Forward {
            id: 0,
            group_id: self.replica.id(),
            request: Some(forward::Request::ReadIndex(question)),
            ..Default::default()
        };
        match self.replica.transport.forward(leader, question).await {
            Ok(peer::ForwardReply {
                reply: Some(forward_reply::Reply::ReadIndex(reply)),
                ..
            }) => Ok(reply.index),
            Ok(peer::ForwardReply {
                reply: Some(forward_reply::Reply::Error(error)),
                ..
            }) => Err(match error.kind() {
                Kind::Overloaded => NoIndex::Overloaded,
                _ => {
                    let other = Some(error.leader);
                    NoIndex::Ask(other.filter(|node| *node != 0 && *node != leader))
                }
            }),
            Err(TransportError::Overloaded { .. }) => Err(NoIndex::Overloaded),
            Ok(_) | Err(_) => Err(NoIndex::Ask(None)),
        }
    }
}
