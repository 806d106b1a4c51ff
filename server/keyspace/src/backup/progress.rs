//! Tracks which revisions of a keyspace are not in the archive yet, and when they were written.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use holdfast_backup::time;
use holdfast_proto::v1::backup_times::Mark;
use parking_lot::Mutex;

use super::Archived;
use crate::limits;

/// The progress of one keyspace.
pub(super) struct Progress {
    pub keyspace: String,
    lag_max: Duration,
    state: Mutex<State>,
}

/// - The revisions of `marks` ascend, and all are above `archived`.
#[derive(Default)]
struct State {
    marks: VecDeque<Mark>,
    archived: i64,
    written_at_ms: u64,
    /// Why the last attempt failed, until one succeeds.
    error: Option<String>,
    warned: Option<Instant>,
}

impl Progress {
    pub fn new(keyspace: &str, lag_max: Duration) -> Self {
        Self {
            lag_max,
            keyspace: keyspace.to_owned(),
            state: Mutex::default(),
        }
    }

    /// Notes that a revision was applied by `time_ms`.
    pub fn applied(&self, revision: i64, time_ms: u64) {
        let mut state = self.state.lock();
        if revision <= state.marks.back().map_or(state.archived, |it| it.revision) {
            return;
        }
        if state.marks.len() >= limits::BACKUP_MARKS_MAX {
            state.marks = state.marks.iter().copied().step_by(2).collect();
        }
        state.marks.push_back(Mark { revision, time_ms });
    }

    /// The marks for the next set of changes. The last one is its end, which is not after `through_max`.
    pub fn next_marks(&self, through_max: i64) -> Vec<Mark> {
        let mut marks = Vec::new();
        for mark in &self.state.lock().marks {
            let revision = mark.revision.min(through_max);
            marks.push(Mark { revision, ..*mark });
            if revision == through_max {
                break;
            }
        }
        marks
    }

    /// Notes that the archive ends at this revision.
    pub fn archived(&self, revision: i64) {
        let mut state = self.state.lock();
        state.archived = revision;
        state.marks.retain(|mark| mark.revision > revision);
    }

    /// Notes a successful write. Returns whether the attempt before had failed.
    pub fn succeeded(&self) -> bool {
        let mut state = self.state.lock();
        state.written_at_ms = time::now_ms();
        state.error.take().is_some()
    }

    /// Notes the time of the newest object that was found in the archive.
    pub fn found(&self, time_ms: u64) {
        self.state.lock().written_at_ms = time_ms;
    }

    /// Notes a failure. Returns whether it is the first in a row.
    pub fn failed(&self, error: String) -> bool {
        self.state.lock().error.replace(error).is_none()
    }

    pub fn report(&self) -> Archived {
        let state = self.state.lock();
        let oldest = state.marks.front();
        let lag_ms = oldest.map_or(0, |mark| time::now_ms().saturating_sub(mark.time_ms));
        let lag = Duration::from_millis(lag_ms);
        Archived {
            keyspace: self.keyspace.clone(),
            revision: state.archived,
            lag,
            is_behind: lag > self.lag_max,
            written_at_ms: state.written_at_ms,
            error: state.error.clone(),
        }
    }

    pub fn warn_if_behind(&self) {
        let Archived { lag, is_behind, .. } = self.report();
        let mut state = self.state.lock();
        let is_recent = |warned: Instant| warned.elapsed() < limits::BACKUP_LAG_MAX;
        if is_behind && !state.warned.is_some_and(is_recent) {
            state.warned = Some(Instant::now());
            tracing::warn!(
                keyspace = self.keyspace,
                seconds = lag.as_secs(),
                error = state.error,
                "the backup is behind"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_stay_few_and_never_date_a_revision_too_early() {
        let progress = Progress::new("orders", Duration::ZERO);
        for step in 1..=100_000 {
            progress.applied(10 * step, step as u64);
        }
        let marks = progress.next_marks(i64::MAX);
        assert!(marks.len() <= limits::BACKUP_MARKS_MAX);
        assert_eq!((marks[0].revision, marks[0].time_ms), (10, 1));
        progress.archived(999_980);
        let marks = progress.next_marks(999_995).into_iter();
        let marks: Vec<_> = marks.map(|mark| (mark.revision, mark.time_ms)).collect();
        assert_eq!(marks, [(999_990, 99_999), (999_995, 100_000)]);
        progress.archived(1_000_000);
        assert_eq!(progress.report().lag, Duration::ZERO);
    }
}
