//! Decides when a read index is valid, and keeps recent ones.
//!
//! A leader that gives a read index must know that no later leader was elected before the read arrived (Raft thesis,
//! section 6.4). So after the read arrives, it asks each voter for the term of its last vote. A voter that requests a
//! read index includes that term in its request:
//!
//! ```text
//!   follower  ── read index? my last vote was in term 7 ──▶ leader of term 7, itself one of three voters
//!             ◀────────────── index 42 ─────────────────── two of three: no other voter is asked
//! ```
//!
//! - A later leader needs a vote from that quorum, and gets it only after the read arrived. So it had acknowledged no
//!   write by then, and the index covers all writes that earlier leaders acknowledged.
//! - No clock is involved: neither a lease nor a timeout.
//!
//! Heartbeats would prove the same. But only one heartbeat per voter is in flight, so a read that arrives just after
//! one would wait for two round trips.

mod claim;

use std::time::Duration;

use holdfast_planted::planted;
use holdfast_proto::peer;
use openraft::{
    ReadPolicy,
    async_runtime::WatchReceiver,
    errors::{LinearizableReadError, RaftError},
};

pub use self::claim::{ReadClaim, ReadIndexAck};
use super::{RaftGroup, ReadIndexError, Voters, codec::log_id_to_wire};
use crate::limits;

/// A read index from the recent past. It covers every write that any leader had acknowledged `age` ago.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastReadIndex {
    /// The log index that a replica must apply to have all writes that were acknowledged `age` ago.
    pub index: u64,
    /// The time since the read index was valid.
    pub age: Duration,
}

impl RaftGroup {
    /// Returns how long a read-index round may take. It can wait for a commit, and then for the local log.
    pub(crate) fn read_round_max(&self) -> Duration {
        limits::READ_ROUND_MAX + 2 * self.pace().two_steps()
    }

    /// Returns the index that a linearizable read must wait for (Raft thesis, section 6.4). A quorum confirms it after
    /// this call began. Fails if this node is not the leader.
    pub async fn read_index(&self) -> Result<u64, ReadIndexError> {
        planted!(DeposedLeaderReads => {
            let metrics = self.raft.metrics().borrow_watched().clone();
            if metrics.state.is_leader() {
                return Ok(metrics.last_applied.map_or(0, |id| id.index));
            }
        });
        if let Some(why) = self.stopped() {
            return Err(ReadIndexError::Stopped(why));
        }
        let mut confirmed = std::pin::pin!(self.confirmed_read_index());
        let deadline = tokio::time::Instant::now() + limits::READ_INDEX_MAX + 4 * self.round_trip();
        // openraft asks the voters once per read, and retries only with the next heartbeat, so retry sooner. But not
        // too soon: openraft has only one request in flight per voter, and a needless one would delay the next read by
        // a round trip.
        let ask_every = limits::READ_BEAT_EVERY + 2 * self.round_trip();
        loop {
            tokio::select! {
                confirmed = &mut confirmed => return confirmed,
                () = tokio::time::sleep(ask_every) => self.beat().await,
                () = tokio::time::sleep_until(deadline) => return Err(ReadIndexError::NoQuorum),
            }
        }
    }

    /// Returns openraft's read index, once a quorum has acknowledged requests that were sent after this call.
    async fn confirmed_read_index(&self) -> Result<u64, ReadIndexError> {
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(ReadIndexError::NotLeader(to.leader_id))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ReadIndexError::NoQuorum)
            }
            Err(RaftError::Fatal(e)) => Err(ReadIndexError::Stopped(e.to_string())),
        }
    }

    /// Returns this node's acknowledgement for a read index: the term of its last vote. Returns `None` if the group has
    /// stopped.
    pub async fn read_index_ack(&self) -> Option<ReadIndexAck> {
        let term = self
            .raft
            .with_raft_state(|state| state.vote_ref().leader_id.term);
        Some(ReadIndexAck {
            voter: self.node_id,
            term: term.await.ok()?,
        })
    }

    /// Returns this node's term, log end and membership, for a voter that confirms a read. Also returns the voters,
    /// unless they are changing. Returns `None` if the group has stopped.
    pub(crate) async fn log_report(&self) -> Option<(peer::Vouched, Option<Voters>)> {
        let report = self.raft.with_raft_state(|state| {
            let log_end = || {
                planted!(QuorumReadOfCommits => return state.local_committed());
                state.log_ids.last()
            };
            let membership = state.membership_state.effective().log_id();
            let report = peer::Vouched {
                term: state.vote_ref().leader_id.term,
                log_end: log_end().map(log_id_to_wire),
                membership: membership.as_ref().map(log_id_to_wire),
            };
            let settled = super::voters::settled_membership(state);
            (
                report,
                settled.map(|it| super::voters::voters_of(it.membership())),
            )
        });
        report.await.ok()
    }

    /// Returns the leader's commit index as an unconfirmed read index. Returns `None` if this node is not the leader,
    /// or has committed nothing in its term.
    pub async fn claim_read_index(&self) -> Option<ReadClaim> {
        let me = self.node_id;
        let claim = self.raft.with_raft_state(move |state| {
            let vote = state.vote_ref();
            let term = vote.leader_id.term;
            let committed = state.local_committed()?;
            let leads = vote.committed && vote.leader_id.voted_for == me;
            let membership = state.membership_state.effective().membership();
            let voters = super::voters::voters_of(membership);
            ReadClaim::new(me, term, *committed, voters).filter(|_| leads)
        });
        claim.await.ok()?
    }

    /// Returns a read index that was valid when this leader sent the last request that a quorum acknowledged. Returns
    /// `None` if this node is not the leader, or no quorum has answered yet.
    ///
    /// That quorum had voted for no later leader at that time, so no later leader had acknowledged a write. The commit
    /// index covers the writes of earlier leaders once an entry of this term is committed. Followers may have answered
    /// clients for later entries, but only for those that this leader has reported to them as synced.
    pub fn past_read_index(&self) -> Option<PastReadIndex> {
        // Release the metrics before taking any other lock, because openraft blocks while they are borrowed.
        let (committed, term, age) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let committed = metrics.local_committed.as_ref()?;
            if !metrics.state.is_leader() || committed.leader_id.term != metrics.current_term {
                return None;
            }
            let voters = super::voters::voters_of(metrics.membership_config.membership());
            let age = if voters.is_quorum(|node| node == self.node_id) {
                Duration::ZERO
            } else {
                super::runtime::age(metrics.last_quorum_acked?.into_inner())
            };
            (committed.index, metrics.current_term, age)
        };
        // The metrics can lag behind the writes that this node has acknowledged. The applied index cannot.
        let applied = self.shared.applied_index().unwrap_or(0);
        let announced = self.announced().filter(|it| it.term() >= term);
        Some(PastReadIndex {
            index: committed
                .max(applied)
                .max(announced.map_or(0, |it| it.bound())),
            age,
        })
    }
}

#[cfg(test)]
mod tests;
