//! Aligns the log of a group with its state, before openraft sees either.
//!
//! A state that was fetched from a peer may end at an entry that the local log lacks, or has with another term. The
//! log then holds uncommitted entries of a former leader. Let the state end at the committed position *S* of term
//! *T*:
//!
//! ```text
//!   log ends before S                 ─▶ the log goes on after S, what it held is covered by the state
//!   the entry at S is not of term T   ─▶ it and all after it are cut off, then as above
//!   the entry at S is of term T       ─▶ everything after it stays: this node may have acknowledged it
//! ```
//!
//! No committed entry is lost. An entry up to *S* is in the state, or was not committed. If the entry at *S* has
//! another term, no entry after it was committed either. In every log, a committed entry follows the committed entry
//! at *S* (log matching, Raft paper, section 5.3). A crash during these steps leaves one of the cases above.

use std::io;

use holdfast_store::state::StateStore;
use holdfast_wal::{GroupLog, LogPos};
use openraft::storage::RaftLogStorage;

use super::{
    codec::log_id, log_store::LogStore, state_machine::decode_applied, type_config::LogId,
};

/// Brings the log in line with the state. Returns when that is durable.
pub(super) async fn reconcile(log: &GroupLog, store: &StateStore) -> io::Result<()> {
    let Some(record) = store.applied_record() else {
        return Ok(());
    };
    match decode_applied(&record)?.applied {
        Some(applied) => align(log, applied).await,
        None => Ok(()),
    }
}

/// Brings the log in line with a state that has applied this entry.
pub(super) async fn align(log: &GroupLog, applied: LogId) -> io::Result<()> {
    let applied = LogPos {
        term: applied.leader_id.term,
        index: applied.index,
    };
    let state = log.state();
    let Some(last) = state.last else {
        // openraft lets an empty log go on behind the state.
        return Ok(());
    };
    if state
        .purged
        .is_some_and(|purged| purged.index > applied.index)
    {
        // The state lacks what the log no longer has: it must be restored first.
        return Ok(());
    }
    if last.index >= applied.index && log.term_of(applied.index) == Some(applied.term) {
        return Ok(());
    }
    if state
        .purged
        .is_some_and(|purged| purged.index == applied.index)
    {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "the log was purged up to {}, and the state has applied {applied}: they are of different \
                 histories",
                state.purged.unwrap_or(applied)
            ),
        ));
    }
    tracing::warn!(
        group = log.id(),
        log_ends_at = %last,
        state_is_at = %applied,
        "the log ends with entries that were not committed; it goes on behind the state"
    );
    let mut log_store = LogStore::new(log.clone());
    if last.index >= applied.index {
        let keep = applied.index.checked_sub(1);
        // Only the index counts for what stays.
        let keep = keep.map(|index| log_id(log.term_of(index).unwrap_or(0), index));
        log_store.truncate_after(keep).await?;
    }
    log_store.purge(log_id(applied.term, applied.index)).await
}

/// Removes from the log what its state holds, before that goes: the node leaves the group. What stays is its vote,
/// the end of its log, and entries of which it does not know whether they were committed. So it votes for nobody
/// who lacks what it had acknowledged, if it is ever asked again; and its state can be had from any peer by then.
pub async fn purge_applied(log: &GroupLog, store: &StateStore) -> io::Result<()> {
    let Some(record) = store.applied_record() else {
        return Ok(());
    };
    match decode_applied(&record)?.applied {
        Some(applied) => LogStore::new(log.clone()).purge(applied).await,
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
