//! Detects stalls of this node's own parts. A node knows better than its peers that its disk hangs.
//!
//! A part reports when it starts and ends work that may hang. The failure detector reads from its own thread how long
//! that work has lasted. No call blocks or allocates.
//!
//! A disk that is slow but makes progress counts too. Several slow syncs in a row are one stall, until a sync is fast.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};

use crate::limits;

/// A part of a node that may hang.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The writer of the log: its disk.
    LogSync,
    /// The state machine of a group.
    Apply,
    /// The event loop that serves requests.
    EventLoop,
}

impl Part {
    /// All parts.
    pub const ALL: [Self; 3] = [Self::LogSync, Self::Apply, Self::EventLoop];
}

/// Records since when each part of a node has been working.
///
/// - A time is in nanoseconds since `epoch`, plus one. 0 means no time.
#[derive(Debug)]
pub struct StallMonitor {
    epoch: Instant,
    /// When the write or the sync under way began. A node has one log, and that one writer.
    syncs: Places<1>,
    /// Slow syncs in a row.
    slow_syncs: AtomicU64,
    /// When there were enough of them to count as a stall, and when the last one ended.
    slow_since: AtomicU64,
    slow_until: AtomicU64,
    /// When the state machines at work began. One that finds no place is not watched.
    applies: Places<{ limits::APPLIES_WATCHED_MAX }>,
    /// When the event loop ran last.
    beat: AtomicU64,
    /// The node takes no part in its cluster any more, though it runs.
    stays_out: AtomicBool,
}

impl Default for StallMonitor {
    fn default() -> Self {
        Self {
            epoch: Instant::now(),
            syncs: Places::default(),
            slow_syncs: AtomicU64::new(0),
            slow_since: AtomicU64::new(0),
            slow_until: AtomicU64::new(0),
            applies: Places::default(),
            beat: AtomicU64::new(0),
            stays_out: AtomicBool::new(false),
        }
    }
}

impl StallMonitor {
    /// Runs `work`, and counts its duration as a write or sync of the log.
    pub fn while_the_log_works<T>(&self, work: impl FnOnce() -> T) -> T {
        let _working = self.syncs.take(self.time(Instant::now()));
        work()
    }

    /// Like [`Self::while_the_log_works`], and notes whether the sync was slow. Only the writer of the log calls this.
    pub fn while_the_log_syncs<T>(&self, sync: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = self.while_the_log_works(sync);
        self.synced(began, Instant::now());
        result
    }

    fn synced(&self, began: Instant, ended: Instant) {
        if ended.saturating_duration_since(began) < limits::SLOW_SYNC_MIN {
            self.slow_syncs.store(0, Ordering::Relaxed);
            self.slow_since.store(0, Ordering::Relaxed);
            return;
        }
        let in_a_row = self.slow_syncs.fetch_add(1, Ordering::Relaxed) + 1;
        if in_a_row >= limits::SLOW_SYNCS_MIN && self.slow(began).is_none() {
            self.slow_since.store(self.time(ended), Ordering::Relaxed);
        }
        self.slow_until.store(self.time(ended), Ordering::Relaxed);
    }

    /// Since when the disk counts as slow. An idle disk cannot show that it has recovered, so that is forgotten.
    fn slow(&self, now: Instant) -> Option<u64> {
        let idle = self
            .time(now)
            .saturating_sub(self.slow_until.load(Ordering::Relaxed));
        let since = self.slow_since.load(Ordering::Relaxed);
        (since != 0 && Duration::from_nanos(idle) < limits::SLOW_IDLE_MAX).then_some(since)
    }

    /// Reports that a state machine starts to apply. Dropping the result reports the end.
    pub fn applies(&self) -> Working<'_> {
        self.applies.take(self.time(Instant::now()))
    }

    /// Reports that the event loop runs. The first call starts the monitoring of the loop.
    pub fn beats(&self) {
        let now = self.time(Instant::now());
        self.beat.store(now, Ordering::Relaxed);
    }

    /// Ends the monitoring of the event loop, because the node stops.
    pub fn beats_no_more(&self) {
        self.beat.store(0, Ordering::Relaxed);
    }

    /// Withdraws the node from its cluster. Peers must count it as gone until it restarts.
    pub fn stay_out(&self) {
        self.stays_out.store(true, Ordering::Relaxed);
    }

    /// Whether the node has withdrawn from its cluster.
    pub fn stays_out(&self) -> bool {
        self.stays_out.load(Ordering::Relaxed)
    }

    /// The part that has made no progress for the longest time, and that time.
    pub fn worst(&self, now: Instant) -> Option<(Part, Duration)> {
        let ages = Part::ALL.into_iter().filter_map(|part| {
            let since = match part {
                Part::LogSync => self.syncs.oldest().into_iter().chain(self.slow(now)).min(),
                Part::Apply => self.applies.oldest(),
                Part::EventLoop => match self.beat.load(Ordering::Relaxed) {
                    0 => None,
                    at => Some(at),
                },
            };
            // A part that began after `now` was taken has no age.
            let age = self.time(now).saturating_sub(since?);
            Some((part, Duration::from_nanos(age)))
        });
        ages.max_by_key(|(_, age)| *age)
    }

    fn time(&self, at: Instant) -> u64 {
        let since = at.saturating_duration_since(self.epoch).as_nanos();
        u64::try_from(since).unwrap_or(u64::MAX - 1) + 1
    }
}

/// Places for work that is under way, each with the time when it began; 0 is free.
#[derive(Debug)]
struct Places<const N: usize>([AtomicU64; N]);

impl<const N: usize> Default for Places<N> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl<const N: usize> Places<N> {
    fn take(&self, now: u64) -> Working<'_> {
        let free = self.0.iter().find(|place| {
            let taken = place.compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed);
            taken.is_ok()
        });
        Working(free)
    }

    fn oldest(&self) -> Option<u64> {
        let times = self.0.iter().map(|place| place.load(Ordering::Relaxed));
        times.filter(|time| *time != 0).min()
    }
}

/// Work that is under way until this is dropped.
#[must_use]
pub struct Working<'a>(Option<&'a AtomicU64>);

impl Drop for Working<'_> {
    fn drop(&mut self) {
        if let Some(place) = self.0 {
            place.store(0, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_part_that_hangs_longest_is_told_until_it_is_done() {
        let monitor = StallMonitor::default();
        let start = monitor.epoch;
        assert_eq!(monitor.worst(start), None);
        monitor.beats();
        let later = start + Duration::from_secs(9);
        monitor.while_the_log_works(|| {
            let (part, age) = monitor.worst(later).unwrap();
            assert_eq!(part, Part::EventLoop, "it began first");
            assert!(age > Duration::from_secs(8));
            monitor.beats_no_more();
            assert_eq!(monitor.worst(later).unwrap().0, Part::LogSync);
        });
        assert_eq!(monitor.worst(later), None);
    }

    #[test]
    fn slow_syncs_in_a_row_are_one_stall_until_a_sync_is_fast_or_the_disk_is_idle() {
        let monitor = StallMonitor::default();
        let (slow, mut now) = (limits::SLOW_SYNC_MIN, monitor.epoch);
        let mut sync = |took| {
            now += took;
            monitor.synced(now - took, now);
            monitor.worst(now).map(|(_, age)| age)
        };
        for _ in 0..2 {
            for _ in 1..limits::SLOW_SYNCS_MIN {
                assert_eq!(sync(slow), None);
            }
            assert_eq!(sync(slow), Some(Duration::ZERO));
            assert_eq!(sync(slow), Some(slow));
            assert_eq!(sync(slow / 2), None);
        }
        let stalls = (0..limits::SLOW_SYNCS_MIN).map(|_| sync(slow));
        assert_eq!(stalls.flatten().count(), 1);
        assert_eq!(monitor.worst(now + limits::SLOW_IDLE_MAX), None);
    }

    #[test]
    fn work_that_finds_no_place_is_not_watched() {
        let monitor = StallMonitor::default();
        let all: Vec<_> = (0..limits::APPLIES_WATCHED_MAX)
            .map(|_| monitor.applies())
            .collect();
        let beyond = monitor.applies();
        drop(all);
        let later = monitor.epoch + Duration::from_secs(9);
        assert_eq!(monitor.worst(later), None);
        drop(beyond);
        drop(monitor.applies());
        assert_eq!(monitor.worst(later), None, "every place is free again");
    }

    #[test]
    fn what_begins_after_the_look_has_no_age() {
        let monitor = StallMonitor::default();
        let before = monitor.epoch;
        let _applying = monitor.applies();
        let (_, age) = monitor.worst(before).unwrap();
        assert_eq!(age, Duration::ZERO);
    }
}
