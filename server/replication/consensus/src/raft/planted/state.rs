//! Planted bugs in the state machine: it counts entries as applied that it has skipped.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_planted::{Bug, is};
use holdfast_proto::command::Command;
use holdfast_wal::GroupLog;

use crate::raft::{NodeId, codec::log_id, state_machine::GroupStateMachine};

/// Whether this node imitates an older version that skips unknown commands.
static IS_OLDER: AtomicBool = AtomicBool::new(false);

/// Moves the applied position of a starting state machine without applying entries, if such a bug is enabled. It skips
/// one entry, or all entries up to the start of the log.
pub(crate) fn opened(
    mut machine: GroupStateMachine,
    log: &GroupLog,
    node: NodeId,
) -> GroupStateMachine {
    let is_older = is(Bug::UnknownOperationSkipped) && node.is_multiple_of(3);
    IS_OLDER.store(is_older, Ordering::Relaxed);
    let Some(applied) = machine.applied() else {
        return machine;
    };
    if is(Bug::ApplySkippedOnRestart)
        && let Some(term) = log.term_of(applied.index + 1)
    {
        machine.stand_at(log_id(term, applied.index + 1));
    }
    if is(Bug::LogPurgedPastDurable)
        && let Some(purged) = log.state().purged
        && purged.index > applied.index
    {
        machine.stand_at(log_id(purged.term, purged.index));
    }
    machine
}

/// Returns whether this node pretends not to know the command, and skips it.
pub(crate) fn is_skipped(command: &Command) -> bool {
    IS_OLDER.load(Ordering::Relaxed) && command.min_version > 1
}
