//! Proposes one command until its outcome is known, through any change of the leader.
//!
//! ```text
//!   command, ticket ─▶ the leader of term T ─┬─ applied ───▶ wait until this replica has it too ─▶ answer
//!        ▲                                   ├─ refused ───▶ again, with the next leader
//!        │                                   └─ no answer ─▶ this replica's log decides:
//!        │                                                     the ticket ─────▶ answer
//!        └──────────────────────────────────────────────────── a term after T
//! ```
//!
//! - The leader appends the command in term T or not at all. So the log proves that an attempt is lost
//!   (`raft/awaited.rs`), and a command takes effect at most once without a retry id.
//! - The log does not wait for the leader's answer. So a leader that hangs delays a write only until its successor has
//!   committed, and a distant follower answers before the leader could.
//! - While the term goes on, an attempt without an answer is sent again as a copy (`copies.rs`).
//! - The outcome stays unknown at the deadline, and after a snapshot.
//! - A command with a retry id needs no proof. It is sent again as soon as an attempt has no answer.

mod at_revision;
pub(super) mod copies;
pub(super) mod offer;
mod own_retry_id;
pub(super) mod retry_ids;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use futures_util::{FutureExt, future::Either};
use holdfast_mvcc as mvcc;
use holdfast_planted::planted;
use holdfast_proto::command::{Answer, Command, answer, command::Op, error};
use prost::Message;
use tokio::time::{sleep_until, timeout_at};

use self::{
    copies::Copies,
    offer::{Attempt, Offer},
    retry_ids::RetryIds,
};
use super::{
    GroupError, Proposed,
    admission::Admission,
    leader_retry::{Asked, LeaderRetry, Presumed},
    members::Members,
    quota::Quota,
    reads::Reads,
    replica::Replica,
};
use crate::raft::{Committed, Fate, KnownLeader, TAKES_LONG_ANSWER, Wait};

/// A command on its way to the log.
struct Write<'a> {
    offer: Offer,
    has_retry_id: bool,
    /// The index of the entry in which the command took effect with a long answer, if that is known.
    long_at: Option<u64>,
    wait: Wait<'a>,
    retry: LeaderRetry<'a>,
    deadline: Instant,
}

/// Returns whether a command has a retry id. Only such a command may be proposed again while its outcome is unknown.
fn takes_effect_once(command: &Command) -> bool {
    planted!(DuplicateOnForwardTimeout => return true);
    !command.client_id.is_empty()
}

/// Returns whether the retry table has forgotten the client or the request. An earlier attempt may then have taken
/// effect.
fn is_forgotten(answer: &Answer) -> bool {
    let Some(answer::Result::Error(error)) = &answer.result else {
        return false;
    };
    matches!(
        error.kind(),
        error::Kind::ClientUnknown | error::Kind::RetryForgotten
    )
}

/// Takes commands to the leader, and learns their outcomes.
///
/// - Each command in flight counts against the limits of `admission`, except the commands of the lease expiry task.
/// - Each attempt is bound to a term. It commits in that term, or not at all.
pub struct Proposals {
    pub(super) replica: Arc<Replica>,
    pub(super) quota: Arc<Quota>,
    pub(super) reads: Arc<Reads>,
    members: Arc<Members>,
    pub(super) admission: Arc<Admission>,
    pub(super) copies: Copies,
    own_retry_ids: RetryIds,
    /// The number of writes that clients have sent to this node.
    writes: AtomicU64,
}

impl Proposals {
    pub(super) fn new(quota: Arc<Quota>, members: Arc<Members>, admission: Arc<Admission>) -> Self {
        Self {
            replica: members.replica.clone(),
            reads: members.reads.clone(),
            quota,
            members,
            admission,
            copies: Copies::new(),
            own_retry_ids: RetryIds::default(),
            writes: AtomicU64::new(0),
        }
    }

    /// Counts a write that a client has sent to this node.
    pub fn count_write(&self) {
        self.writes.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of writes that clients have sent to this node since the group started on it.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// Returns the number of proposals from this node that have no answer yet.
    pub fn in_flight(&self) -> usize {
        self.admission.in_flight()
    }

    /// Proposes a command and waits for its answer, until `deadline`. If `takes_long` is set, no replica builds a large
    /// answer in memory. The caller gets [`Proposed::long`] instead.
    pub fn propose(
        &self,
        mut command: Command,
        takes_long: bool,
        deadline: Instant,
    ) -> impl Future<Output = Result<Proposed, GroupError>> + Send + '_ {
        // Every request in flight holds this future. An `async fn` would store the command in it twice.
        let admitted = self.require_writable(&command);
        match admitted.and_then(|()| self.require_version(&mut command)) {
            Ok(()) => Either::Left(self.propose_to_leader(command, takes_long, deadline)),
            Err(error) => Either::Right(std::future::ready(Err(error))),
        }
    }

    fn require_writable(&self, command: &Command) -> Result<(), GroupError> {
        if self.replica.shared().is_kept() && command.op.as_ref().is_some_and(mvcc::changes_data) {
            return Err(GroupError::ReadOnly);
        }
        Ok(())
    }

    /// Marks a command with the version of the state machine that it needs. Fails if the keyspace is at a lower one.
    fn require_version(&self, command: &mut Command) -> Result<(), GroupError> {
        let needs = mvcc::needed_by(command);
        if needs > 1 {
            command.min_version = needs;
            let raises = matches!(command.op, Some(Op::SetSettings(_)));
            let version = self.replica.version();
            if !raises && version < needs {
                return Err(GroupError::Unsupported(format!(
                    "it needs version {needs} and the keyspace is at version {version}"
                )));
            }
        }
        Ok(())
    }

    async fn propose_to_leader(
        &self,
        mut command: Command,
        takes_long: bool,
        deadline: Instant,
    ) -> Result<Proposed, GroupError> {
        self.replica.raft.stall_monitor().needs_peers();
        let mut wait = self.replica.shared().awaited.wait();
        if takes_long {
            wait.ticket.number |= TAKES_LONG_ANSWER;
        }
        command.ticket = Some(wait.ticket);
        let has_retry_id = takes_effect_once(&command);
        let mut write = Write {
            offer: Offer::of(&command),
            has_retry_id,
            long_at: None,
            wait,
            retry: self
                .replica
                .leader_retry(deadline)
                .asking_once(!has_retry_id),
            deadline,
        };
        let Some(_place) = self.admission.enter(write.offer.command.len()) else {
            return Err(GroupError::Overloaded);
        };
        let mut may_be_applied = false;
        loop {
            let attempt = match write.retry.presumed() {
                // Boxed to keep this future small: reads and writes of a service share one future type.
                Ok(Some(leader)) => Box::pin(self.attempt(&mut write, leader)).await?,
                Ok(None) => Attempt::NotAppended(None),
                Err(why) => Attempt::Failed(GroupError::Stopped(why)),
            };
            let (attempt, long) = match attempt {
                Attempt::Done(done) if takes_long && done.answer.result.is_none() => {
                    match write.wait.attachment() {
                        Some(long) => (Attempt::Done(done), Some(long)),
                        // This replica has not applied the command itself. Only the retry table can have the answer.
                        None => {
                            write.long_at = Some(done.index);
                            (Attempt::Unknown, None)
                        }
                    }
                }
                attempt => (attempt, None),
            };
            match attempt {
                // This attempt was refused, but an earlier one may have taken effect. The caller sent the request only
                // once, so it must see that answer or an unknown outcome instead of a refusal.
                Attempt::Done(done) if may_be_applied && is_forgotten(&done.answer) => {
                    return Box::pin(self.earlier_answer(&mut write, done.term)).await;
                }
                Attempt::Done(Committed { answer, term, .. }) => {
                    return Ok(Proposed { answer, long, term });
                }
                // This attempt failed, but an earlier one may still take effect.
                Attempt::Failed(_) if may_be_applied => return Err(GroupError::LeaderLost),
                Attempt::Failed(error) => return Err(error),
                Attempt::NotAppended(other) => write.retry.hint_with_term(other),
                Attempt::Unknown if !has_retry_id => return Err(GroupError::LeaderLost),
                Attempt::Unknown => {
                    may_be_applied = true;
                    if !command.retried {
                        command.retried = true;
                        write.offer.command = command.encode_to_vec().into();
                    }
                }
            }
            if !write.retry.again().await {
                return Err(if may_be_applied {
                    GroupError::TimedOut
                } else {
                    GroupError::NoLeader
                });
            }
        }
    }

    /// Sends a write to `leader` once. Returns what that node or the local log tells about it. Fails at the deadline.
    async fn attempt(
        &self,
        write: &mut Write<'_>,
        leader: Presumed,
    ) -> Result<Attempt, GroupError> {
        let binding = self.copies.bind(leader.term);
        let proof = |fate: Option<Fate>| match fate? {
            Fate::Applied(done) => Some(Attempt::Done(done)),
            Fate::Lost => Some(Attempt::NotAppended(None)),
        };
        write.wait.attempt(leader.term);
        let asked = tokio::select! {
            biased;
            Some(proven) = write.wait.fate().map(proof) => return Ok(proven),
            asked = write.retry.answer_of(leader.node, |_| self.offer(leader, &write.offer, binding)) => asked,
        };
        let attempt = match asked {
            Asked::Answered(attempt) => attempt,
            Asked::Deposed => Attempt::Unknown,
            Asked::NoLeader | Asked::Stopped(_) => Attempt::NotAppended(None),
            Asked::OutOfTime => return Err(GroupError::TimedOut),
        };
        match attempt {
            Attempt::Done(done)
                if !self.replica.leads(leader.node) && !is_forgotten(&done.answer) =>
            {
                let raft = &self.replica.raft;
                raft.commit_answered(leader.node, done.term, done.index);
                let needs_replica = done.answer.result.is_none() && !write.has_retry_id;
                self.until_visible(write, done.index, needs_replica).await?;
                Ok(Attempt::Done(done))
            }
            Attempt::Unknown if !write.has_retry_id => {
                planted!(WriteRepeatedTooEarly => return Ok(tokio::select! {
                    Some(proven) = write.wait.fate().map(proof) => proven,
                    () = self.until_leadership(|now| now.term > leader.term) => Attempt::NotAppended(None),
                    () = sleep_until(write.deadline.into()) => Attempt::Unknown,
                }));
                let out_of_time = async {
                    let copies = self.send_copies(leader, &write.offer, binding);
                    let _ = timeout_at(write.deadline.into(), Box::pin(copies)).await;
                    sleep_until(write.deadline.into()).await;
                };
                Ok(tokio::select! {
                    biased;
                    proven = write.wait.fate().map(proof) => proven.unwrap_or(Attempt::Unknown),
                    () = self.until_leadership(|now| now.stopped.is_some()) => Attempt::Unknown,
                    () = out_of_time => Attempt::Unknown,
                })
            }
            attempt => Ok(attempt),
        }
    }

    /// Waits for an answer that was too long for the retry table, so that only this replica can give it.
    async fn earlier_answer(
        &self,
        write: &mut Write<'_>,
        term: u64,
    ) -> Result<Proposed, GroupError> {
        let index = write.long_at.ok_or(GroupError::LeaderLost)?;
        self.until_visible(write, index, true).await?;
        let long = write.wait.attachment().ok_or(GroupError::LeaderLost)?;
        Ok(Proposed {
            answer: Answer::default(),
            long: Some(long),
            term,
        })
    }

    /// Waits until readers on this node can see a write that the leader has applied. A replica that is degraded or has
    /// stopped may never apply the write. The wait then ends early, unless `needs_replica` is set.
    async fn until_visible(
        &self,
        write: &mut Write<'_>,
        index: u64,
        needs_replica: bool,
    ) -> Result<(), GroupError> {
        let applied = async {
            if !matches!(write.wait.fate().await, Some(Fate::Applied(_))) {
                let mut published = self.replica.shared().watch();
                // The wait cannot fail, because the channel's sender lives as long as the group's state.
                let _ = published.until(|now| now.index >= Some(index)).await;
            }
        };
        tokio::select! {
            biased;
            () = applied => Ok(()),
            () = self.replica.degraded.until_degraded(), if !needs_replica => Ok(()),
            () = self.until_leadership(|now| now.stopped.is_some()) => Ok(()),
            () = sleep_until(write.deadline.into()) => Err(GroupError::TimedOut),
        }
    }

    /// Waits until the leadership satisfies `wanted`, or the group is gone.
    async fn until_leadership(&self, wanted: impl FnMut(&KnownLeader) -> bool) {
        let _ = self.replica.leadership().wait_for(wanted).await;
    }
}
