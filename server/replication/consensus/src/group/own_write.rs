//! Writes that a node makes for a client, and whose outcome the node itself must learn, even after a deadline.
//!
//! Each has a retry id of this node, so it can be proposed again until it has an answer.

use std::time::Instant;

use bytes::Bytes;
use holdfast_mvcc::REGISTRATION;
use holdfast_proto::command::{
    Command, Register, answer::Result as Outcome, command::Op, error::Kind,
};

use super::{Group, GroupError, Proposed, retry_ids::RetryId};

/// A write with a retry id of this node.
pub struct OwnWrite {
    command: Command,
    /// `None` before the first attempt.
    id: Option<RetryId>,
}

impl OwnWrite {
    /// Returns whether an attempt has ended without an answer, so that the write may take effect or have taken it.
    pub fn may_be_applied(&self) -> bool {
        self.command.retried
    }
}

impl Group {
    /// Prepares a write for [`Self::propose_own`].
    pub fn own_write(&self, op: Op) -> OwnWrite {
        OwnWrite {
            command: Command {
                op: Some(op),
                ..Default::default()
            },
            id: None,
        }
    }

    /// Proposes a write. After an error, another call with the same write tells its outcome, or carries it out.
    pub async fn propose_own(
        &self,
        write: &mut OwnWrite,
        deadline: Instant,
    ) -> Result<Proposed, GroupError> {
        let command = &mut write.command;
        loop {
            if write.id.is_none() {
                let register = self.register(deadline);
                let id = self.own_retry_ids.take(deadline, register).await?;
                (command.client_id, command.request_seq) = (id.client_id.clone(), id.seq);
                write.id = Some(id);
            }
            let proposed = self.propose(command.clone(), deadline).await;
            let proposed =
                proposed.inspect_err(|error| command.retried |= error.effect_unknown())?;
            let is_evicted = matches!(
                &proposed.answer.result,
                Some(Outcome::Error(error)) if error.kind() == Kind::ClientUnknown
            );
            match write.id.take_if(|_| is_evicted && !command.retried) {
                Some(id) => id.evicted(),
                None => return Ok(proposed),
            }
        }
    }

    /// Registers this node as a client of the retry table, and returns its client id.
    async fn register(&self, deadline: Instant) -> Result<Bytes, GroupError> {
        if self.version() < REGISTRATION {
            // The state's version seems too old for registration, but this replica may only be lagging.
            self.linearizable(deadline).await?;
            let raised = self.raised_to(REGISTRATION, deadline).await;
            raised.map_err(GroupError::Unsupported)?;
        }
        let nonce = rand::random();
        let register = Command {
            op: Some(Op::Register(Register { nonce })),
            ..Default::default()
        };
        loop {
            // A registration is safe to repeat, because an unused client id is eventually evicted.
            match self.propose(register.clone(), deadline).await {
                Err(GroupError::LeaderLost) if Instant::now() < deadline => {}
                proposed => {
                    return match proposed?.answer.result {
                        Some(Outcome::Register(registered)) => Ok(registered.client_id),
                        other => Err(GroupError::Unsupported(format!(
                            "a registration was answered with {other:?}"
                        ))),
                    };
                }
            }
        }
    }
}
