//! Finds where a follower's log agrees with that of a new leader, in one round trip.
//!
//! openraft searches by bisection, with a message for each step. Here the first message asks for the end of the
//! follower's log. The leader then answers the further steps itself, until the search has reached that point.
//!
//! ```text
//!   openraft ── step 1 ──▶ sent without its entries ──▶ follower: "my log ends at (term, index)"
//!            ── steps 2 … n ──▶ answered here
//!            ── the entries after the last common one, in a pipeline ──▶ follower
//! ```
//!
//! - An answer from here covers only entries on the follower's disk, and only those of earlier terms. Such entries
//!   never count for a commit (Raft paper, figure 8).
//! - openraft takes such an answer as a sign of life. Reads do not, because it bypasses `acks.rs`.
//! - The search ends before entries or a snapshot are sent, because they outdate what the follower has said.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use holdfast_proto::peer;
use holdfast_wal::{GroupLog, LogPos};
use openraft::raft::StreamAppendError;
use parking_lot::Mutex;

use super::{
    codec::{AppendEntriesRequest, StreamAppendResult, log_id},
    snapshot_transfers::Sending,
    type_config::LogId,
};

/// What to do with the first request of an append stream.
#[derive(Debug)]
pub(super) enum Step {
    /// Send it alone and without its entries, and pass the answer to [`Search::answered`].
    Ask,
    /// Send nothing. The follower's answer is known.
    Answer(StreamAppendResult),
    /// Send it as it is.
    Send,
}

/// One leader's search in the log of one follower.
pub(super) struct Search {
    log: GroupLog,
    sending: Arc<Sending>,
    /// The number of snapshot transfers that had begun before the search.
    snapshots: u64,
    state: Mutex<State>,
    /// openraft has been told that the follower lacks the entry after the last common one.
    is_end_told: AtomicBool,
}

#[derive(Clone, Copy)]
enum State {
    NotAsked,
    Found {
        /// The last entry that both logs have.
        common: LogId,
    },
    Ended,
}

impl Search {
    pub(super) fn new(log: GroupLog, sending: Arc<Sending>) -> Self {
        Self {
            log,
            snapshots: sending.begun(),
            sending,
            state: Mutex::new(State::NotAsked),
            is_end_told: AtomicBool::new(false),
        }
    }

    /// Decides about a request. `is_confirmed` means that the follower has acknowledged the entry before it.
    pub(super) fn step(&self, request: &AppendEntriesRequest, is_confirmed: bool) -> Step {
        let last = request.entries.last().map(|entry| entry.log_id);
        let has_no_snapshot = self.sending.begun() == self.snapshots;
        let continues_log = match *self.state.lock() {
            State::NotAsked if has_no_snapshot && (!is_confirmed || last.is_none()) => {
                return Step::Ask;
            }
            State::Found { common } if has_no_snapshot => {
                if let Some(answer) = known_answer(common, request.prev_log_id, last) {
                    return Step::Answer(answer);
                }
                true
            }
            _ => is_confirmed,
        };
        // While openraft thinks that the follower may have further entries, it awaits the sync of each message.
        match request.entries.first() {
            Some(first) if continues_log && !self.is_end_told.swap(true, Ordering::Relaxed) => {
                Step::Answer(Err(StreamAppendError::Conflict(first.log_id)))
            }
            _ => Step::Send,
        }
    }

    /// Records the end of the follower's log, from its answer to the leader of `term`.
    pub(super) fn answered(&self, term: u64, end: Option<peer::LogId>) {
        let earlier = end.filter(|end| end.term < term);
        let common = earlier.and_then(|end| last_common(&self.log.term_starts(), end));
        let found = common.map(|common| State::Found { common });
        *self.state.lock() = found.unwrap_or(State::Ended);
    }

    /// Records that a request is sent to the follower.
    pub(super) fn sends(&self, request: &AppendEntriesRequest) {
        if !request.entries.is_empty() {
            *self.state.lock() = State::Ended;
        }
    }
}

/// Returns the last entry of `log` that is on disk.
pub(super) fn synced_end(log: &GroupLog, flushed: u64) -> Option<peer::LogId> {
    let index = log.state().last?.index.min(flushed);
    let term = log.term_of(index)?;
    Some(peer::LogId { term, index })
}

/// Returns the last entry that a leader shares with a follower whose log ends at `end`. `term_starts` has the leader's
/// first entry of each term. Returns `None` if they show no entry of the follower's last term.
fn last_common(term_starts: &[LogPos], end: peer::LogId) -> Option<LogId> {
    // One leader has written all entries of a term. So of two logs with that term, the shorter part is in both.
    let first = term_starts.iter().find(|start| start.term == end.term)?;
    let next = term_starts.iter().find(|start| start.term > end.term)?;
    let index = end.index.min(next.index - 1);
    (index >= first.index).then(|| log_id(end.term, index))
}

/// Returns a follower's answer to the entries after `prev` up to `last`, unless they continue its log.
fn known_answer(
    common: LogId,
    prev: Option<LogId>,
    last: Option<LogId>,
) -> Option<StreamAppendResult> {
    match (prev, last) {
        (Some(prev), _) if prev > common => Some(Err(StreamAppendError::Conflict(prev))),
        // Between two steps, openraft sends each new commit index alone. The first entries will carry it too.
        (_, None) => Some(Ok(prev)),
        (Some(prev), _) if prev == common => None,
        (_, Some(last)) => Some(Ok(Some(last.min(common)))),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the ids of a log that has the given number of entries in each term.
    fn log(entries_by_term: &[usize]) -> Vec<LogId> {
        let terms = (1..).zip(entries_by_term);
        let terms = terms.flat_map(|(term, entries)| std::iter::repeat_n(term, *entries));
        let ids = terms.zip(0..).map(|(term, index)| log_id(term, index));
        ids.collect()
    }

    proptest! {
        #[test]
        fn known_answers_are_those_that_the_follower_would_give(
            shared in prop::collection::vec(0_usize..4, 0..4),
            (of_leader, of_follower) in (0_usize..4, 1_usize..6),
            purged in 0_usize..12,
        ) {
            let leader = log(&[&shared[..], &[of_leader, 3]].concat());
            let follower = log(&[&shared[..], &[of_follower]].concat());
            let mut starts = leader[purged.min(leader.len() - 1)..].to_vec();
            starts.dedup_by_key(|id| id.leader_id.term);
            let position = |id: &LogId| LogPos { term: id.leader_id.term, index: id.index };
            let starts: Vec<_> = starts.iter().map(position).collect();
            let LogPos { term, index } = position(follower.last().unwrap());

            let found = last_common(&starts, peer::LogId { term, index });
            let common = leader.iter().rfind(|id| follower.contains(id)).copied();
            if purged == 0 && of_leader > 0 {
                prop_assert_eq!(found, common);
            }
            let Some(found) = found else { return Ok(()) };
            prop_assert_eq!(Some(found), common);
            for pair in leader.windows(2) {
                let expected = match [pair[0], pair[1]].map(|id| follower.contains(&id)) {
                    [true, true] => Some(Ok(Some(pair[1]))),
                    [true, false] => None,
                    [false, _] => Some(Err(StreamAppendError::Conflict(pair[0]))),
                };
                prop_assert_eq!(known_answer(found, Some(pair[0]), Some(pair[1])), expected);
                let alone = known_answer(found, Some(pair[0]), None);
                prop_assert_eq!(alone.map(|it| it.is_ok()), Some(follower.contains(&pair[0])));
            }
        }
    }
}
