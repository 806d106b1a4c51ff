//! Planted bugs in the log: it forgets votes, or keeps entries that it should truncate.

use holdfast_planted::{Bug, is};
use holdfast_wal::{Entry, GroupLog};

use crate::raft::type_config::{LeaderId, Vote};

/// Derives a vote from the last log entry, for the bug that never stores votes. The node then votes again in every
/// later term.
pub(crate) fn vote_of_the_last_entry(log: &GroupLog) -> Option<Vote> {
    log.state().last.map(|last| Vote {
        // The next campaign raises this term to the term of the last entry.
        leader_id: LeaderId {
            term: last.term.saturating_sub(1),
            voted_for: 0,
        },
        committed: false,
    })
}

/// Drops the entries whose indexes the log already has, for the bug that ignores truncation. The old entries stay, even
/// if they differ.
pub(crate) fn without_known_indexes(log: &GroupLog, mut entries: Vec<Entry>) -> Vec<Entry> {
    if is(Bug::TruncateIgnored) {
        let last = log.state().last.map(|last| last.index);
        entries.retain(|entry| last.is_none_or(|last| entry.index > last));
    }
    entries
}
