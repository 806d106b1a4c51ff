//! Paces merges and batches, so that merges neither delay requests nor fall too far behind.
//!
//! A merge reads and writes some hundred MiB, which occupies a core and a disk for a second or more. With three nodes
//! on two cores, whose tables fill at the same time, unpaced merges halve the throughput. So a merge rests every few
//! thousand records, for a multiple of the time that it has worked. The multiple falls as unmerged runs accumulate.
//! It is zero before a batch would have to wait, and when no batches arrive.
//!
//! If merges still fall behind, batches slow down step by step. To stop them until a merge ends would make writes time
//! out, because a merge can take many seconds.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use crate::limits::{
    LSM_BATCH_DELAY_MAX, LSM_BATCH_DELAY_STEP, LSM_DELAYED_RUNS_MAX, LSM_MERGING_REST_FACTOR_MAX,
    LSM_MERGING_RESTS_WITHIN, LSM_RUNS_MAX, LSM_TABLES_MERGED_AT,
};

/// What a merge checks when it pauses. Shared with the threads that write batches and close the tree.
pub(super) struct Pace {
    /// Set when the tree is closed: ends a merge at its next pause.
    stopped: AtomicBool,
    /// Runs that lay unmerged after the last batch.
    runs: AtomicUsize,
    /// When it came, in milliseconds after `begun`.
    last_batch_ms: AtomicU64,
    begun: Instant,
}

impl Pace {
    pub(super) fn new() -> Self {
        Pace {
            stopped: AtomicBool::new(false),
            runs: AtomicUsize::new(0),
            last_batch_ms: AtomicU64::new(0),
            begun: Instant::now(),
        }
    }

    /// Ends the merge that runs, and every other.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// A batch came in, with which so many runs lie unmerged.
    pub(super) fn batch(&self, runs: usize) {
        let now = self.begun.elapsed().as_millis() as u64;
        self.runs.store(runs, Ordering::Relaxed);
        self.last_batch_ms.store(now, Ordering::Relaxed);
    }

    pub(super) fn rest_after(&self, worked: Duration) -> Duration {
        let last_batch = Duration::from_millis(self.last_batch_ms.load(Ordering::Relaxed));
        let quiet = self.begun.elapsed().saturating_sub(last_batch);
        rest(worked, self.runs.load(Ordering::Relaxed), quiet)
    }
}

/// How long a merge rests that has `worked` so long since its last rest, while `runs` lie unmerged and the last
/// batch came `quiet` ago.
fn rest(worked: Duration, runs: usize, quiet: Duration) -> Duration {
    let merged_at = usize::from(LSM_TABLES_MERGED_AT);
    // One more, and the next batch waits.
    let last = LSM_RUNS_MAX - 1;
    if quiet > LSM_MERGING_RESTS_WITHIN || runs >= last {
        return Duration::ZERO;
    }
    let left = (last - runs.max(merged_at)) as f64 / (last - merged_at) as f64;
    worked.mul_f64(LSM_MERGING_REST_FACTOR_MAX * left)
}

/// How long a batch waits while so many runs are unmerged. `None`: until they are fewer.
pub(super) fn batch_delay(runs: usize) -> Option<Duration> {
    let steps = (runs + 1).saturating_sub(LSM_RUNS_MAX) as u32;
    (runs < LSM_DELAYED_RUNS_MAX).then(|| LSM_BATCH_DELAY_MAX.min(steps * LSM_BATCH_DELAY_STEP))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKED: Duration = Duration::from_millis(4);

    #[test]
    fn a_merge_rests_less_the_more_lies_unmerged_and_not_when_a_batch_would_wait() {
        let at = |runs| rest(WORKED, runs, Duration::ZERO);
        let merged_at = usize::from(LSM_TABLES_MERGED_AT);
        assert_eq!(at(0), WORKED.mul_f64(LSM_MERGING_REST_FACTOR_MAX));
        assert_eq!(at(merged_at), at(0));
        for runs in merged_at..LSM_RUNS_MAX - 1 {
            assert!(at(runs + 1) < at(runs), "{runs}");
        }
        assert_eq!(at(LSM_RUNS_MAX - 1), Duration::ZERO);
        assert_eq!(at(LSM_RUNS_MAX + 5), Duration::ZERO);
    }

    #[test]
    fn batches_slow_down_before_they_stop() {
        assert_eq!(batch_delay(LSM_RUNS_MAX - 1), Some(Duration::ZERO));
        assert_eq!(batch_delay(LSM_RUNS_MAX), Some(LSM_BATCH_DELAY_STEP));
        let last = batch_delay(LSM_DELAYED_RUNS_MAX - 1);
        assert_eq!(last, Some(LSM_BATCH_DELAY_MAX));
        assert_eq!(batch_delay(LSM_DELAYED_RUNS_MAX), None);
    }

    #[test]
    fn a_merge_does_not_rest_when_nobody_writes() {
        let quiet = LSM_MERGING_RESTS_WITHIN + Duration::from_millis(1);
        assert_eq!(rest(WORKED, 0, quiet), Duration::ZERO);
        let pace = Pace::new();
        pace.batch(1);
        assert!(!pace.rest_after(WORKED).is_zero());
    }
}
