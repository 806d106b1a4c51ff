//! Proposes one command and awaits its answer: locally if this node leads, otherwise through the leader.
//!
//! A distant follower applies its command before the leader's answer can arrive, and then takes its own answer.

use std::time::Instant;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either};
use holdfast_mvcc as mvcc;
use holdfast_planted::planted;
use holdfast_proto::{
    command::{Answer, Command, answer, command::Op, error},
    peer::{self, forward, forward_error::Kind, forward_reply},
};
use prost::Message;

use super::{Group, GroupError, Proposed, leader_retry::Asked};
use crate::raft::{NodeId, ProposeError, TransportError};

/// The outcome of one attempt to propose a command.
pub(super) enum Attempt {
    Done(Proposed),
    /// The command was not appended to the log. Holds the current leader, if one is known.
    NotAppended(Option<NodeId>),
    /// The command may have been appended to the log.
    Unknown,
    Failed(GroupError),
}

/// Returns whether a command has a retry id. Only such a command may be proposed again after an unknown outcome.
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

impl Group {
    /// Proposes a command and waits for its answer, until `deadline`.
    ///
    /// A command that was not appended is retried with every new leader. After an unknown outcome, it is retried only
    /// if it carries a retry id. The retry table then ensures that it takes effect at most once.
    pub fn propose(
        &self,
        mut command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Proposed, GroupError>> + Send + '_ {
        // Every request in flight has this future. As an `async fn`, it would hold the command twice.
        let rare: BoxFuture<'_, _> = match self.require_version(&mut command) {
            Err(error) => Box::pin(std::future::ready(Err(error))),
            Ok(()) if self.raft.is_distant() => {
                Box::pin(self.propose_with_ticket(command, deadline))
            }
            Ok(()) => return Either::Left(self.propose_to_leader(command, deadline)),
        };
        Either::Right(rare)
    }

    /// Marks a command with the version of the state machine that it needs. Fails if the keyspace is at a lower one.
    fn require_version(&self, command: &mut Command) -> Result<(), GroupError> {
        let needs = command.op.as_ref().map_or(1, mvcc::needed);
        if needs > 1 {
            command.min_version = needs;
            let raises = matches!(command.op, Some(Op::SetSettings(_)));
            let version = self.version();
            if !raises && version < needs {
                return Err(GroupError::Unsupported(format!(
                    "it needs version {needs} and the keyspace is at version {version}"
                )));
            }
        }
        Ok(())
    }

    /// Proposes a command, and returns the answer of the local replica or of the leader, whichever comes first.
    async fn propose_with_ticket(
        &self,
        mut command: Command,
        deadline: Instant,
    ) -> Result<Proposed, GroupError> {
        let mut wait = self.raft.shared().awaited.wait();
        command.ticket = Some(wait.ticket);
        // The meaning of a refusal by the retry table depends on earlier attempts, so ignore it here and wait for the
        // leader's answer.
        let local = async {
            (&mut wait.answer)
                .await
                .ok()
                .filter(|(it, _)| !is_forgotten(it))
        };
        tokio::select! {
            biased;
            Some((answer, term)) = local => Ok(Proposed { answer, term }),
            proposed = self.propose_to_leader(command, deadline) => proposed,
        }
    }

    async fn propose_to_leader(
        &self,
        mut command: Command,
        deadline: Instant,
    ) -> Result<Proposed, GroupError> {
        let may_share = command.op.as_ref().is_some_and(mvcc::should_share);
        let mut encoded = Bytes::from(command.encode_to_vec());
        let Some(_place) = self.admission.enter(encoded.len()) else {
            return Err(GroupError::Overloaded);
        };
        let mut retry = self
            .leader_retry(deadline)
            .asking_once(!takes_effect_once(&command));
        let mut may_be_applied = false;
        loop {
            let offer = |leader| self.offer(leader, encoded.clone(), may_share);
            let attempt = match retry.ask(offer).await {
                Asked::Answered(attempt) => attempt,
                Asked::Deposed => Attempt::Unknown,
                Asked::NoLeader => Attempt::NotAppended(None),
                Asked::OutOfTime => return Err(GroupError::TimedOut),
                Asked::Stopped(_) if may_be_applied => return Err(GroupError::LeaderLost),
                Asked::Stopped(why) => return Err(GroupError::Stopped(why)),
            };
            match attempt {
                // This attempt was refused, but an earlier one may have taken effect. The caller sent the request only
                // once, so it must see an unknown outcome instead of a refusal.
                Attempt::Done(proposed) if may_be_applied && is_forgotten(&proposed.answer) => {
                    return Err(GroupError::LeaderLost);
                }
                Attempt::Done(proposed) => return Ok(proposed),
                // This attempt failed, but an earlier one may still take effect.
                Attempt::Failed(_) if may_be_applied => return Err(GroupError::LeaderLost),
                Attempt::Failed(error) => return Err(error),
                Attempt::NotAppended(other) => retry.hint(other),
                Attempt::Unknown if !takes_effect_once(&command) => {
                    return Err(GroupError::LeaderLost);
                }
                Attempt::Unknown => {
                    may_be_applied = true;
                    if !command.retried {
                        command.retried = true;
                        encoded = command.encode_to_vec().into();
                    }
                }
            }
            if !retry.again().await {
                return Err(if may_be_applied {
                    GroupError::TimedOut
                } else {
                    GroupError::NoLeader
                });
            }
        }
    }

    async fn offer(&self, leader: NodeId, command: Bytes, may_share: bool) -> Attempt {
        if self.leads(leader) {
            self.offer_here(command, may_share).await
        } else {
            self.offer_there(leader, command).await
        }
    }

    /// Proposes a command to the local Raft instance. If `may_share`, the command may be batched with others in one
    /// entry.
    pub(super) async fn offer_here(&self, command: Bytes, may_share: bool) -> Attempt {
        if self.is_powerless() {
            return Attempt::NotAppended(None);
        }
        if let Err(error) = self.admit_growth(&command) {
            return Attempt::Failed(error);
        }
        let proposed = if may_share {
            self.raft.propose_shared(command).await
        } else {
            // Boxed, so that this rare and large future does not enlarge the future of every proposal.
            Box::pin(self.raft.propose(command)).await
        };
        match proposed {
            Ok(done) => Attempt::Done(Proposed {
                answer: done.answer,
                term: done.term,
            }),
            Err(ProposeError::NotLeader(other)) => {
                Attempt::NotAppended(other.filter(|node| !self.leads(*node)))
            }
            Err(ProposeError::Unknown | ProposeError::Stopped(_)) => Attempt::Unknown,
        }
    }

    async fn offer_there(&self, leader: NodeId, command: Bytes) -> Attempt {
        if self.is_dead(leader) {
            return Attempt::NotAppended(None);
        }
        let reply = self
            .transport
            .forward(
                leader,
                peer::Forward {
                    // The transport numbers the requests of a connection.
                    id: 0,
                    group_id: self.id(),
                    request: Some(forward::Request::Command(command)),
                    ..Default::default()
                },
            )
            .await;
        match reply {
            Ok(peer::ForwardReply {
                reply: Some(forward_reply::Reply::Applied(applied)),
                ..
            }) => match Answer::decode(applied.answer) {
                Ok(answer) => Attempt::Done(Proposed {
                    answer,
                    term: applied.term,
                }),
                Err(e) => {
                    tracing::error!(leader, error = %e, "cannot decode an answer of the leader");
                    Attempt::Unknown
                }
            },
            Ok(peer::ForwardReply {
                reply: Some(forward_reply::Reply::Error(error)),
                ..
            }) => match error.kind() {
                Kind::NotLeader => {
                    let other = Some(error.leader).filter(|node| *node != 0 && *node != leader);
                    Attempt::NotAppended(other)
                }
                Kind::Overloaded => Attempt::Failed(GroupError::Overloaded),
                Kind::NoSpace => Attempt::Failed(GroupError::NoSpace),
                Kind::KeyspaceFull => Attempt::Failed(GroupError::Full(error.message)),
                Kind::Corrupt => Attempt::Failed(GroupError::Corrupt),
                Kind::Stopped => Attempt::NotAppended(None),
                Kind::Unsupported => Attempt::Failed(GroupError::Unsupported(error.message)),
                Kind::UnknownOutcome | Kind::Unspecified => Attempt::Unknown,
            },
            Ok(_) => Attempt::Unknown,
            Err(TransportError::Unreachable { .. } | TransportError::Refused { .. }) => {
                Attempt::NotAppended(None)
            }
            Err(TransportError::Overloaded { .. }) => Attempt::Failed(GroupError::Overloaded),
            Err(TransportError::Lost { .. }) => Attempt::Unknown,
        }
    }
}
