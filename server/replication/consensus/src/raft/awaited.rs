//! Gives a node the answers to its forwarded commands when its own replica applies them.
//!
//! The node puts a ticket into the command, and the state machine hands the answer to the holder of that ticket. Every
//! replica computes the same answer, so it equals the one that the leader sends later.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use holdfast_proto::command::{Answer, Ticket};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Receives the answer to a command, and the term of its entry.
pub(super) type Waiter = oneshot::Sender<(Answer, u64)>;

/// The commands whose answers this replica awaits. Admission control bounds their number.
pub struct Awaited {
    /// Random for each start of the replica, so that no command of another node or of an earlier start matches.
    issuer: u64,
    issued: AtomicU64,
    waiters: Mutex<BTreeMap<u64, Waiter>>,
}

/// The wait for one answer. Dropping it ends the wait.
pub struct Wait<'a> {
    awaited: &'a Awaited,
    /// The ticket that the command must carry.
    pub ticket: Ticket,
    /// Resolves with the answer and the term of its entry. It stays pending if a snapshot skips that entry.
    pub answer: oneshot::Receiver<(Answer, u64)>,
}

impl Awaited {
    pub(super) fn new() -> Self {
        Self {
            issuer: rand::random(),
            issued: AtomicU64::new(0),
            waiters: Mutex::default(),
        }
    }

    /// Issues a ticket, and starts to wait for the first command that carries it.
    pub fn wait(&self) -> Wait<'_> {
        let (issuer, number) = (self.issuer, self.issued.fetch_add(1, Ordering::Relaxed));
        let (waiter, answer) = oneshot::channel();
        self.waiters.lock().insert(number, waiter);
        Wait {
            awaited: self,
            ticket: Ticket { issuer, number },
            answer,
        }
    }

    /// Removes and returns the waiter for a ticket, if this replica has issued it.
    pub(super) fn take(&self, ticket: Option<Ticket>) -> Option<Waiter> {
        let ticket = ticket.filter(|ticket| ticket.issuer == self.issuer)?;
        self.waiters.lock().remove(&ticket.number)
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.awaited.take(Some(self.ticket));
    }
}
