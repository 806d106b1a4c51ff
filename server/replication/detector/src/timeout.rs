//! Computes how long a peer may be silent before it is suspected.
//!
//! ```text
//!   timeout  = round trip (its mean plus four deviations, and at least the longest recent one)
//!            + SILENCE_MIN
//!            + LATENESS_FACTOR × (how late this detector gets to run + how late the peer's does)
//! ```
//!
//! On an idle machine in one rack, the timeout is at its minimum of 200 ms. A long or unsteady link adds its measured
//! delay. An overloaded machine adds the measured wait of its threads.
//!
//! Only repeated scheduling delays raise the timeout. A process that was paused by a signal, or migrated with its
//! virtual machine, was late once. That does not predict another delay. So the worst recent second is ignored, and so
//! is any delay too long to come from a scheduler's queue.

use std::time::Duration;

use super::time::Time;
use crate::limits;

/// Half of the period for which the longest round trip to a peer is remembered.
const ROUND_TRIP_HALF: Duration = Duration::from_secs(5);
const SECOND: Duration = Duration::from_secs(1);
const LATENESS_SECONDS: usize = 10;

/// Estimates the round trip to a peer (RFC 6298). It also keeps the longest recent round trip, because a link that has
/// just lost a TCP segment may lose another. That value is capped for round trips during an outage, because they do not
/// predict future delays.
#[derive(Clone, Debug, Default)]
pub(super) struct RoundTrip {
    measured: Option<(Duration, Duration)>,
    floor: Duration,
    longest: Duration,
    longest_before: Duration,
    half_since: Time,
    /// The recent seconds that had an unusually long round trip, each at the index that [`place`] gives.
    late_in: [Option<u64>; LATENESS_SECONDS],
}

impl RoundTrip {
    /// Adds a measured round trip. `of_outage` means that the peer was suspected while the message was in flight.
    pub fn measured(&mut self, sample: Duration, of_outage: bool, now: Time) {
        let sample = sample.min(limits::ROUND_TRIP_COUNTED_MAX);
        self.floor = match self.measured {
            None => sample,
            Some(_) => sample.min((self.floor * 63 + sample) / 64),
        };
        self.measured = Some(match self.measured {
            None => (sample, sample / 2),
            Some((mean, deviation)) => (
                (mean * 7 + sample) / 8,
                (deviation * 3 + mean.abs_diff(sample)) / 4,
            ),
        });
        self.forget(now);
        let lasting = if of_outage {
            sample.min(limits::ROUND_TRIP_OF_OUTAGE_MAX)
        } else {
            sample
        };
        self.longest = self.longest.max(lasting);
    }

    /// Marks this second as late if the link has delayed a round trip. `lateness` is the sum of both detectors'
    /// scheduling delays. A message can wait that long for a CPU, which says nothing about the link.
    pub fn mark_if_late(&mut self, sample: Duration, lateness: Duration, now: Time) {
        let on_link = sample.saturating_sub(lateness);
        if self.measured.is_none() || on_link <= self.floor + limits::ROUND_TRIP_LATE_BY {
            return;
        }
        let second = now.since(Time::default()).as_secs();
        // No round trip is measured while TCP waits to retransmit. So a long one also marks the previous second.
        for second in second.saturating_sub(u64::from(on_link > SECOND))..=second {
            self.late_in[place(second)] = Some(second);
        }
    }

    fn forget(&mut self, now: Time) {
        let age = now.since(self.half_since);
        if age < ROUND_TRIP_HALF {
            return;
        }
        self.longest_before = if age < 2 * ROUND_TRIP_HALF {
            self.longest
        } else {
            Duration::ZERO
        };
        self.longest = Duration::ZERO;
        self.half_since = now;
    }

    /// Returns the smoothed mean round trip, or `None` before the first sample.
    pub fn mean(&self) -> Option<Duration> {
        Some(self.measured?.0)
    }

    /// Returns the round trip without queueing delays. It falls with any shorter measurement, and rises slowly.
    pub fn floor(&self) -> Duration {
        self.floor
    }

    /// Counts the recent seconds with a round trip far above [`Self::floor`]. One outage gives a low count, packet loss
    /// a high one.
    pub fn late_seconds(&self, now: Time) -> u32 {
        let now = now.since(Time::default()).as_secs();
        let is_recent = |second: &&u64| now < **second + LATENESS_SECONDS as u64;
        self.late_in.iter().flatten().filter(is_recent).count() as u32
    }

    /// Returns whether the estimated round trip without queueing is close to the recent mean. Until then, frequent
    /// measurements are needed.
    pub fn is_settled(&self) -> bool {
        let mean = self.mean().unwrap_or_default();
        mean <= self.floor + self.floor / 8 + limits::QUIET_ROUND_TRIP_EXCESS_MAX
    }

    /// Returns the longest expected round trip. The value does not decrease without new measurements.
    pub fn bound(&self) -> Duration {
        let (mean, deviation) = self.measured.unwrap_or_default();
        let expected = mean + 4 * deviation;
        let longest = self.longest.max(self.longest_before);
        expected.max(longest).min(limits::ROUND_TRIP_COUNTED_MAX)
    }
}

/// The scheduling delay of a thread: the largest delay in each of the last ten seconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Lateness {
    seconds: [Duration; LATENESS_SECONDS],
    /// The current second, counted from the detector's start.
    second: u64,
}

impl Lateness {
    /// Records that the thread woke `late` after its requested time.
    pub fn measured(&mut self, late: Duration, now: Time) {
        self.turn(now);
        if late <= limits::LATENESS_STOPPED_MIN {
            let worst = &mut self.seconds[place(self.second)];
            *worst = (*worst).max(late.min(limits::LATENESS_COUNTED_MAX));
        }
    }

    fn turn(&mut self, now: Time) {
        let second = now.as_micros() / SECOND.as_micros() as u64;
        let passed = second.saturating_sub(self.second);
        for passed in 1..=passed.min(LATENESS_SECONDS as u64) {
            self.seconds[place(self.second + passed)] = Duration::ZERO;
        }
        self.second = self.second.max(second);
    }

    /// Returns the second-largest of the recent per-second delays, so that a single delay is ignored.
    pub fn bound(&self) -> Duration {
        let (mut worst, mut next) = (Duration::ZERO, Duration::ZERO);
        for second in self.seconds {
            if second > worst {
                (worst, next) = (second, worst);
            } else {
                next = next.max(second);
            }
        }
        next
    }
}

fn place(second: u64) -> usize {
    (second % LATENESS_SECONDS as u64) as usize
}

/// Returns how long a peer may be silent before it is suspected. The module's documentation has the formula.
pub(super) fn timeout(round_trip: &RoundTrip, own: Duration, theirs: Duration) -> Duration {
    let theirs = theirs.min(limits::LATENESS_COUNTED_MAX);
    round_trip.bound() + limits::SILENCE_MIN + limits::LATENESS_FACTOR * (own + theirs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn at(ms: u64) -> Time {
        Time::from_micros(ms * 1000)
    }

    #[test]
    fn lost_packets_make_many_seconds_late_and_one_outage_few() {
        let late_seconds = |sample_ms: fn(u64) -> u64, asked_ms| {
            let mut link = RoundTrip::default();
            for beat in 0..200 {
                let (sample, now) = (ms(sample_ms(beat)), at(beat * 50));
                link.mark_if_late(sample, ms(20), now);
                link.measured(sample, false, now);
            }
            link.late_seconds(at(asked_ms))
        };
        let lossy = |beat| if beat % 20 == 5 { 300 } else { 80 };
        assert_eq!(late_seconds(lossy, 9_990), 10);
        assert_eq!(late_seconds(lossy, 17_000), 2);
        assert_eq!(
            late_seconds(|beat| if beat == 150 { 5_000 } else { 80 }, 9_990),
            2
        );
        assert_eq!(late_seconds(|_| 700, 9_990), 0, "that is distance");
    }

    #[test]
    fn a_quiet_machine_has_the_floor() {
        let floor = limits::SILENCE_MIN;
        let nothing = RoundTrip::default();
        assert_eq!(timeout(&nothing, ms(0), ms(0)), floor);
        assert!(floor <= ms(200), "{floor:?}");
    }

    #[test]
    fn a_steady_link_costs_its_round_trip_and_a_jittery_one_more() {
        let (mut steady, mut jittery) = (RoundTrip::default(), RoundTrip::default());
        for beat in 0..1000 {
            let now = at(beat * 40);
            steady.measured(ms(100), false, now);
            jittery.measured(ms(60 + 80 * (beat % 2)), false, now);
        }
        assert!(steady.bound() < ms(105), "{:?}", steady.bound());
        assert!(jittery.bound() > ms(200), "{:?}", jittery.bound());
    }

    #[test]
    fn the_longest_round_trip_is_remembered_for_a_while() {
        let mut link = RoundTrip::default();
        let bound_after = |link: &mut RoundTrip, from: u64, to: u64| {
            for beat in from / 40..to / 40 {
                link.measured(ms(1), false, at(beat * 40));
            }
            link.bound()
        };
        bound_after(&mut link, 0, 7_000);
        link.measured(ms(400), false, at(7_000));
        assert_eq!(bound_after(&mut link, 7_000, 11_000), ms(400));
        assert!(bound_after(&mut link, 11_000, 30_000) < ms(10));
    }

    #[test]
    fn lateness_counts_when_it_comes_again() {
        let mut lateness = Lateness::default();
        lateness.measured(ms(250), at(500));
        assert_eq!(lateness.bound(), ms(0), "once");
        lateness.measured(ms(150), at(2_500));
        assert_eq!(lateness.bound(), ms(150), "again");
        lateness.measured(ms(1), at(11_000));
        assert_eq!(lateness.bound(), ms(1), "the first is long ago");
        lateness.measured(ms(1), at(60_000));
        assert_eq!(lateness.bound(), ms(0), "all are long ago");
    }

    #[test]
    fn a_pause_of_the_process_does_not_count_as_lateness() {
        let mut lateness = Lateness::default();
        for second in 0..10 {
            lateness.measured(ms(5_000), at(second * 1000));
        }
        assert_eq!(lateness.bound(), ms(0));
    }

    #[test]
    fn nothing_makes_the_timeout_endless() {
        let mut link = RoundTrip::default();
        link.measured(Duration::MAX, false, at(1));
        let longest = timeout(&link, limits::LATENESS_COUNTED_MAX, Duration::MAX);
        assert!(longest < ms(4_000), "{longest:?}");
    }
}
