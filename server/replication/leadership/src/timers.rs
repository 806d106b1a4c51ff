//! The timers of the state machine. They read no clock.

use std::time::{Duration, Instant};

use crate::{Action, ElectionState, Pace, limits};

/// Returns `first`, doubled `times` times, but no more than `longest`.
pub(crate) fn doubled(first: Duration, times: u32, longest: Duration) -> Duration {
    first
        .saturating_mul(2_u32.saturating_pow(times))
        .min(longest)
}

/// A series of polls, of which one at a time is in flight.
#[derive(Debug)]
pub(crate) struct Polls {
    pub(crate) sent: u32,
    /// `None` while a poll is in flight.
    pub(crate) next: Option<Instant>,
}

impl Polls {
    pub(crate) fn starting_at(first: Instant) -> Self {
        Self {
            sent: 0,
            next: Some(first),
        }
    }

    /// Returns a poll with `report` if one is due, or else the time of the next.
    pub(crate) fn tick(&mut self, report: ElectionState, now: Instant) -> Option<Action> {
        let next = self.next?;
        if now < next {
            return Some(Action::TickAt(next));
        }
        self.next = None;
        self.sent = self.sent.saturating_add(1);
        Some(Action::Poll(report))
    }

    /// Returns the usual pause after a poll. It doubles with each.
    pub(crate) fn pause(&self, pace: Pace) -> Duration {
        doubled(
            limits::POLL_PAUSE_MIN + pace.round_trip,
            self.sent,
            limits::POLL_PAUSE_MAX,
        )
    }

    /// Ends the present pause.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.next = self.next.map(|next| next.min(now));
    }
}

/// A wait that doubles with each failure.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    failures: u32,
    pub(crate) until: Option<Instant>,
}

impl Backoff {
    /// Begins a wait. Earlier failures are forgotten if there was none for the `longest` time after their wait.
    pub(crate) fn fail(&mut self, first: Duration, longest: Duration, now: Instant) {
        if self.until.is_some_and(|until| now >= until + longest) {
            self.failures = 0;
        }
        self.until = Some(now + doubled(first, self.failures, longest));
        self.failures = self.failures.saturating_add(1);
    }

    pub(crate) fn is_waiting(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

/// Raft's election timer.
#[derive(Debug, Default)]
pub(crate) struct ElectionTimer {
    /// How long the voter had been without a leader at the last check.
    unled_for: Duration,
    /// The time without a leader at which the timer fires next.
    fires_at: Option<Duration>,
}

impl ElectionTimer {
    /// Returns the time until the timer fires, which is zero if it fires now. `timeout` is used if it starts again.
    pub(crate) fn check(&mut self, unled_for: Duration, timeout: Duration) -> Duration {
        if unled_for < self.unled_for {
            // A leader was heard or a vote was cast since the last check.
            self.fires_at = None;
        }
        self.unled_for = unled_for;
        let left = self
            .fires_at
            .get_or_insert(timeout)
            .saturating_sub(unled_for);
        if left.is_zero() {
            self.fires_at = Some(unled_for + timeout);
        }
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_election_timer_fires_once_per_timeout_and_restarts_with_each_vote() {
        let (mut timer, seconds) = (ElectionTimer::default(), Duration::from_secs);
        let unled_for = [0, 2, 3, 4, 6, 1, 2, 3];
        let left = unled_for.map(|it| timer.check(seconds(it), seconds(3)).as_secs());
        assert_eq!(left, [3, 1, 0, 2, 0, 2, 1, 0]);
    }

    #[test]
    fn a_wait_doubles_up_to_its_bound_and_is_forgotten_after_a_calm() {
        let (mut backoff, start, seconds) =
            (Backoff::default(), Instant::now(), Duration::from_secs);
        let waits = [0, 5, 15, 32, 100].map(|at| {
            let now = start + seconds(at);
            backoff.fail(seconds(4), seconds(20), now);
            (backoff.until.unwrap() - now).as_secs()
        });
        assert_eq!(waits, [4, 8, 16, 20, 4]);
    }
}
