//! Tracks the backup of a keyspace: the revisions that are not archived yet, their timestamps, and any errors.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use holdfast_backup::{archive::Verified, time};
use holdfast_proto::v1::backup_times::Mark;
use parking_lot::Mutex;

use super::Archived;
use crate::limits;

pub(super) struct Progress {
    pub keyspace: String,
    lag_max: Duration,
    verify_every: Duration,
    is_continuous: bool,
    state: Mutex<State>,
}

/// The backup progress of a keyspace. Its timestamped revisions ascend, and all are above the last archived revision.
#[derive(Default)]
struct State {
    /// Timestamps of unarchived revisions. The lag uses the `Instant`, so a wall clock change cannot hide it.
    marks: VecDeque<(Mark, Instant)>,
    archived: i64,
    written_at_ms: u64,
    /// Why the last attempt failed. A successful attempt clears it.
    error: Option<String>,
    /// What is wrong with the archive. A successful verification clears it.
    fault: Option<String>,
    history: String,
    verified: Verified,
    overdue_at: Option<Instant>,
    warned: Option<Instant>,
}

impl Progress {
    pub fn new(
        keyspace: &str,
        lag_max: Duration,
        verify_every: Duration,
        is_continuous: bool,
    ) -> Self {
        Self {
            lag_max,
            verify_every,
            is_continuous,
            keyspace: keyspace.to_owned(),
            state: Mutex::default(),
        }
    }

    /// Records that `revision` was applied no later than `time_ms`.
    pub fn applied(&self, revision: i64, time_ms: u64) {
        let mut state = self.state.lock();
        if revision
            <= state
                .marks
                .back()
                .map_or(state.archived, |it| it.0.revision)
        {
            return;
        }
        if state.marks.len() >= limits::BACKUP_MARKS_MAX {
            state.marks = state.marks.iter().copied().step_by(2).collect();
        }
        state
            .marks
            .push_back((Mark { revision, time_ms }, Instant::now()));
    }

    /// Returns the revision timestamps for the next upload of changes. The last timestamp is that of the upload's last
    /// revision, which is at most `through_max`.
    pub fn next_marks(&self, through_max: i64) -> Vec<Mark> {
        let mut marks = Vec::new();
        for (mark, _) in &self.state.lock().marks {
            let revision = mark.revision.min(through_max);
            marks.push(Mark { revision, ..*mark });
            if revision == through_max {
                break;
            }
        }
        marks
    }

    pub fn archived(&self, revision: i64) {
        let mut state = self.state.lock();
        state.archived = revision;
        state.marks.retain(|(mark, _)| mark.revision > revision);
    }

    /// Records a successful attempt. Returns whether the previous attempt had failed.
    pub fn succeeded(&self) -> bool {
        self.state.lock().error.take().is_some()
    }

    /// Records the time of the latest object in the archive.
    pub fn written(&self, time_ms: u64) {
        self.state.lock().written_at_ms = time_ms;
    }

    /// Records the backup history that is being written, its last verification and the time of its base.
    ///
    /// The due time of the next verification comes from the archive's timestamps, so leader changes do not postpone it.
    pub fn started(&self, history: &str, verified: Verified, base_time_ms: u64) {
        let (since_ms, period) = if verified.time_ms == 0 {
            (base_time_ms, Duration::ZERO)
        } else {
            (verified.time_ms, self.verify_every)
        };
        let age = Duration::from_millis(time::now_ms().saturating_sub(since_ms));
        let left = (period + limits::BACKUP_VERIFY_DELAY_MAX).saturating_sub(age);
        let mut state = self.state.lock();
        (state.history, state.verified) = (history.to_owned(), verified);
        state.overdue_at = Some(Instant::now() + left);
    }

    /// Records a successful verification. Returns whether it cleared a fault.
    pub fn verified(&self, verified: Verified) -> bool {
        let mut state = self.state.lock();
        state.verified = verified;
        state.overdue_at =
            Some(Instant::now() + self.verify_every + limits::BACKUP_VERIFY_DELAY_MAX);
        state.fault.take().is_some()
    }

    /// Records a fault of the archive. Returns whether no fault was recorded before.
    pub fn fault(&self, text: String) -> bool {
        self.state.lock().fault.replace(text).is_none()
    }

    /// Records a failed attempt. Returns whether it is the first in a row.
    pub fn failed(&self, error: String) -> bool {
        self.state.lock().error.replace(error).is_none()
    }

    pub fn report(&self) -> Archived {
        let state = self.state.lock();
        let lag = state.marks.front().map(|(_, at)| holdfast_clock::age(*at));
        let lag = lag.unwrap_or_default();
        Archived {
            keyspace: self.keyspace.clone(),
            revision: state.archived,
            lag,
            is_behind: lag > self.lag_max,
            written_at_ms: state.written_at_ms,
            error: state.error.clone().or_else(|| state.fault.clone()),
            history: state.history.clone(),
            verified_at_ms: state.verified.time_ms,
            verified_revision: state.verified.revision,
            is_unverified: state.overdue_at.is_some_and(|at| at <= Instant::now()),
            is_scheduled: !self.is_continuous,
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
    fn only_a_verification_ends_a_fault_or_an_overdue_check() {
        let progress = Progress::new("orders", Duration::MAX, Duration::from_secs(60), true);
        let now = Verified {
            time_ms: time::now_ms(),
            ..Default::default()
        };
        progress.started("first", Verified::default(), now.time_ms);
        assert!(progress.report().is_healthy());
        progress.started("first", Verified { time_ms: 1, ..now }, now.time_ms);
        assert!(progress.report().is_unverified && !progress.report().is_healthy());
        assert!(!progress.verified(now) && progress.report().is_healthy());
        progress.fault("the base is damaged".into());
        progress.succeeded();
        assert!(!progress.report().is_healthy());
        assert!(progress.verified(now) && progress.report().is_healthy());
    }

    #[test]
    fn marks_stay_few_and_never_date_a_revision_too_early() {
        let progress = Progress::new("orders", Duration::ZERO, Duration::ZERO, true);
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
