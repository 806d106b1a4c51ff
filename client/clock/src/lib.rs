//! Measures how long the machine was suspended.
//!
//! [`Instant`] stands still during a suspension. That is safe where time must not run too fast, as in a node's
//! countdown of a lease. It is wrong where an age must not be too low: that of a stale read, or of a holder's last
//! renewal. Such code adds what this crate reports.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The clock of [`Instant`], and one that also runs during a suspension.
#[cfg(not(target_vendor = "apple"))]
const CLOCKS: [libc::clockid_t; 2] = [libc::CLOCK_MONOTONIC, libc::CLOCK_BOOTTIME];
#[cfg(target_vendor = "apple")]
const CLOCKS: [libc::clockid_t; 2] = [libc::CLOCK_UPTIME_RAW, libc::CLOCK_MONOTONIC_RAW];

/// A smaller change of the gap between the two clocks is noise of the measurement.
const SUSPENSION_NANOS_MIN: i128 = 1_000_000;

static SUSPENSIONS: Mutex<Option<Suspensions>> = Mutex::new(None);

/// The suspensions that this process has noticed.
#[derive(Clone, Copy)]
struct Suspensions {
    /// How far the clock that counts suspensions was ahead when the last one was noticed.
    gap_nanos: i128,
    total: Duration,
    /// No suspension has ended later.
    last_noticed: Option<Instant>,
}

impl Suspensions {
    fn new(gap_nanos: i128) -> Self {
        Self {
            gap_nanos,
            total: Duration::ZERO,
            last_noticed: None,
        }
    }

    fn notice(&mut self, gap_nanos: i128, now: impl FnOnce() -> Instant) {
        let slept_nanos = gap_nanos - self.gap_nanos;
        if slept_nanos >= SUSPENSION_NANOS_MIN {
            self.gap_nanos = gap_nanos;
            self.total += Duration::from_nanos_u128(slept_nanos.unsigned_abs());
            self.last_noticed = Some(now());
        }
    }

    fn since(&self, at: Instant) -> Duration {
        if Some(at) <= self.last_noticed {
            self.total
        } else {
            Duration::ZERO
        }
    }

    fn now() -> Self {
        let [awake, always] = CLOCKS;
        let mut suspensions = SUSPENSIONS.lock();
        // A thread can be delayed between its two readings. In these orders, a delay never looks like a suspension.
        let suspensions =
            suspensions.get_or_insert_with(|| Self::new(-nanos(awake) + nanos(always)));
        suspensions.notice(nanos(always) - nanos(awake), Instant::now);
        *suspensions
    }
}

fn nanos(clock: libc::clockid_t) -> i128 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `time` is valid for a write.
    let code = unsafe { libc::clock_gettime(clock, &raw mut time) };
    assert_eq!(code, 0, "every supported system has clock {clock}");
    i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec)
}

/// Returns for how long the machine was suspended since the first call of a function of this crate.
pub fn suspended() -> Duration {
    Suspensions::now().total
}

/// Returns an upper bound on the time since `at` for which the machine was suspended. [`suspended`] must have been
/// called before `at`.
pub fn suspended_since(at: Instant) -> Duration {
    Suspensions::now().since(at)
}

/// Returns an upper bound on the real time since `at`. [`suspended`] must have been called before `at`.
pub fn age(at: Instant) -> Duration {
    at.elapsed() + suspended_since(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_suspension_counts_for_each_earlier_instant_and_for_no_later_one() {
        let start = Instant::now();
        let mut suspensions = Suspensions::new(-5_000_000_000);
        suspensions.notice(-4_999_999_000, || start);
        suspensions.notice(-6_000_000_000, || start);
        assert_eq!(suspensions.since(start), Duration::ZERO, "only noise");
        suspensions.notice(15_000_000_000, || start + SECOND);
        suspensions.notice(15_000_000_000, || start + 3 * SECOND);
        assert_eq!(suspensions.since(start), 20 * SECOND);
        assert_eq!(suspensions.since(start + 2 * SECOND), Duration::ZERO);
        suspensions.notice(16_000_000_000, || start + 4 * SECOND);
        assert_eq!(suspensions.since(start), 21 * SECOND);
    }
}
