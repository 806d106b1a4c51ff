//! Keeps long answers out of the state machine, which cannot wait for memory.
//!
//! ```text
//!   a marked ticket ─▶ apply builds only a short answer ─┬─ it is whole ─▶ the proposer gets it
//!                                                        └─ it is cut ───▶ the proposer gets a `LongAnswer`,
//!                                                                          and reads it from its own replica
//! ```
//!
//! So a leader builds and sends no long answer for a follower. Older versions neither set nor know the mark: they ask
//! for whole answers, and give them.

use std::{fmt, sync::Arc};

use holdfast_mvcc::{Asker, Revisions};
use holdfast_proto::command::{Ticket, command::Op};
use holdfast_store::state::View;

use super::shared::{Pin, SharedState};

/// The bit in a ticket's number which says that the proposer takes a [`LongAnswer`]. No replica counts that far.
pub(crate) const TAKES_LONG_ANSWER: u64 = 1 << 48;

/// Returns how much of a command's answer this replica builds while it applies the command.
pub(super) fn asker(ticket: Option<Ticket>, answers_it: bool) -> Asker {
    if !answers_it {
        Asker::Absent
    } else if ticket.is_some_and(|ticket| ticket.number & TAKES_LONG_ANSWER != 0) {
        Asker::Short
    } else {
        Asker::Waiting
    }
}

/// A write that has taken effect, and whose answer is still to be read with [`holdfast_mvcc::answer_at`].
pub struct LongAnswer {
    /// The write.
    pub op: Op,
    /// The revisions at which the write was applied.
    pub before: Revisions,
    shared: Arc<SharedState>,
    snapshots_installed: u64,
    _pin: Pin,
}

impl LongAnswer {
    /// Must be called before the next command is applied, which could be a compaction.
    pub(super) fn new(shared: &Arc<SharedState>, op: Op, before: Revisions) -> Self {
        Self {
            op,
            before,
            shared: shared.clone(),
            snapshots_installed: shared.snapshots_installed(),
            _pin: shared.pin(before.compact),
        }
    }

    /// Returns a view that has the state before the write, unless a snapshot has replaced it.
    pub fn view(&self) -> Option<View> {
        let (published, view) = self.shared.read();
        let is_same_state = self.shared.snapshots_installed() == self.snapshots_installed;
        (is_same_state || published.revisions.compact == self.before.compact).then_some(view)
    }
}

impl fmt::Debug for LongAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LongAnswer({:?})", self.before)
    }
}
