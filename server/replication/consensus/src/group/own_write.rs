//! Writes that a node makes for a client, and whose outcome the node itself must learn.
//!
//! The node registers as a client of the retry table. Each write in flight has one slot of such a client to itself, so
//! it can be proposed again until it has an answer, and takes effect at most once.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use holdfast_mvcc::{REGISTRATION, SLOTS_PER_CLIENT};
use holdfast_proto::command::{
    Command, Register, answer::Result as Outcome, command::Op, error::Kind,
};
use parking_lot::Mutex;

use super::{Group, GroupError, Proposed};

/// Pairs of a client id and the next sequence number of one of its slots.
type FreeSlots = Arc<Mutex<Vec<(Bytes, u64)>>>;

/// The retry ids that this node has registered in a group.
#[derive(Default)]
pub(super) struct RetryIds {
    /// The retry ids that no write uses, one for each idle slot in the retry table. There are never many more than
    /// writes were in flight at once.
    free: FreeSlots,
    /// Lets one registration serve all writes that wait for a retry id. Lock it before the list of free ids.
    registering: tokio::sync::Mutex<()>,
}

/// A write with a retry id of this node. Dropping it frees its slot.
pub struct OwnWrite {
    command: Command,
    free: FreeSlots,
}

impl OwnWrite {
    /// Returns whether an attempt has ended without an answer, so that the write may take effect or have taken it.
    pub fn may_be_applied(&self) -> bool {
        self.command.retried
    }
}

impl Drop for OwnWrite {
    fn drop(&mut self) {
        let client_id = std::mem::take(&mut self.command.client_id);
        if !client_id.is_empty() {
            let next = self.command.request_seq + SLOTS_PER_CLIENT;
            self.free.lock().push((client_id, next));
        }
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
            free: self.own_retry_ids.free.clone(),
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
            if command.client_id.is_empty() {
                (command.client_id, command.request_seq) = self.free_slot(deadline).await?;
            }
            let proposed = self.propose(command.clone(), deadline).await;
            let proposed =
                proposed.inspect_err(|error| command.retried |= error.effect_unknown())?;
            let is_evicted = matches!(
                &proposed.answer.result,
                Some(Outcome::Error(error)) if error.kind() == Kind::ClientUnknown
            );
            if !is_evicted || command.retried {
                return Ok(proposed);
            }
            let evicted = std::mem::take(&mut command.client_id);
            write.free.lock().retain(|(id, _)| *id != evicted);
        }
    }

    async fn free_slot(&self, deadline: Instant) -> Result<(Bytes, u64), GroupError> {
        let RetryIds { free, registering } = &self.own_retry_ids;
        let turn = tokio::time::timeout_at(deadline.into(), registering.lock()).await;
        let _turn = turn.map_err(|_| GroupError::NoLeader)?;
        if let Some(slot) = free.lock().pop() {
            return Ok(slot);
        }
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
        let id = loop {
            // A registration is safe to repeat, because an unused client id is eventually evicted.
            match self.propose(register.clone(), deadline).await {
                Err(GroupError::LeaderLost) if Instant::now() < deadline => {}
                proposed => match proposed?.answer.result {
                    Some(Outcome::Register(registered)) => break registered.client_id,
                    other => {
                        return Err(GroupError::Unsupported(format!(
                            "a registration was answered with {other:?}"
                        )));
                    }
                },
            }
        };
        let others = (2..=SLOTS_PER_CLIENT).map(|seq| (id.clone(), seq));
        free.lock().extend(others);
        Ok((id, 1))
    }
}
