//! Bounds the age of local state, without a clock that nodes share.
//!
//! A node notes on its own clock when it asks for a read index. Once it has applied that index, its state holds every
//! write that was acknowledged before it asked:
//!
//! ```text
//!   this node   asks at t ──────────────▶ has applied the index ──▶ a read arrives at r: at most r − t old
//!   the leader      └─▶ names an index ──┘
//! ```
//!
//! Every linearizable read gives such a bound. So does the poll that the node's transport sends to each peer twice a
//! second. That poll covers all groups together, so it costs a single group nothing.
//!
//! Only requests with a tighter bound start a read round, and all waiting requests share it. The round begins when
//! half of the allowed age has passed. So in a steady stream of such requests, later ones need not wait.
//!
//! - A bound counts back from the moment when the node checks it, which is after the request was sent.
//! - Ages are differences on the clock of one node. They include time in which the machine was suspended.

use std::time::{Duration, Instant};

use super::Reads;
use crate::group::GroupError;

/// Tracks how stale the local state can be.
///
/// - The readable state has every write that was acknowledged before `shown`.
/// - `awaited` is a read index that is not applied yet, and its time. The index covers every write that was
///   acknowledged before that time.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    shown: Option<Instant>,
    awaited: Option<(u64, Instant)>,
    /// When this node last started a read-index round in the background.
    renewed: Option<Instant>,
}

impl Freshness {
    /// Records that the read index `index` covers every write that was acknowledged before `at`.
    fn learn(&mut self, index: u64, at: Instant, applied: Option<u64>) {
        let shown = self.shown(applied);
        if Some(index) <= applied {
            self.shown = shown.max(Some(at));
        } else {
            // Keep the oldest read index that is not applied yet. Otherwise a replica that always lags would never
            // reach one.
            self.awaited.get_or_insert((index, at));
        }
    }

    /// Returns the latest time such that all writes acknowledged before it are readable at the index `applied`.
    fn shown(&mut self, applied: Option<u64>) -> Option<Instant> {
        if let Some((_, at)) = self.awaited.take_if(|(index, _)| Some(*index) <= applied) {
            self.shown = self.shown.max(Some(at));
        }
        self.shown
    }

    /// Returns whether to start a read-index round in the background, because `staleness` has passed half of `max`.
    fn renews(&mut self, staleness: Duration, max: Duration, now: Instant) -> bool {
        let recently = |at: Instant| now.saturating_duration_since(at) < max / 2;
        let renews = staleness > max / 2 && !self.renewed.is_some_and(recently);
        if renews {
            self.renewed = Some(now);
        }
        renews
    }
}

/// The error of a read whose staleness limit could not be met in time.
#[derive(Debug)]
pub struct TooStale {
    /// The upper bound on the age of the local state, if one is known.
    pub staleness: Option<Duration>,
    /// The staleness limit of the read.
    pub max: Duration,
    /// Why the attempt to catch up with the leader failed.
    pub why: GroupError,
}

impl Reads {
    /// Records that the read index `index` covers every write that was acknowledged before `at`.
    pub fn learn_read_index(&self, index: u64, at: Instant) {
        let applied = self.replica.shared().applied_index();
        self.freshness.lock().learn(index, at, applied);
    }

    /// Updates the staleness bound from this node's own commit index, if it is the leader.
    pub fn learn_own_read_index(&self) {
        // Read the clock before the age of the read index. The state then seems slightly staler, which is safe.
        let now = Instant::now();
        if let Some(read) = self.replica.raft.past_read_index()
            && let Some(at) = now.checked_sub(read.age)
        {
            self.learn_read_index(read.index, at);
        }
    }

    /// Returns an upper bound on the age of the local state, if one is known. To get the bound for a read, call this
    /// before reading the state.
    pub fn staleness(&self) -> Option<Duration> {
        self.staleness_at(Instant::now())
    }

    fn staleness_at(&self, now: Instant) -> Option<Duration> {
        let applied = self.replica.shared().applied_index();
        let shown = self.freshness.lock().shown(applied)?;
        Some(now.saturating_duration_since(shown) + holdfast_clock::suspended_since(shown))
    }

    /// Waits until the local state has every write that was acknowledged more than `max` before this call. Returns an
    /// upper bound on the age of the state. Waits no longer than an election takes.
    pub async fn no_staler_than(
        &self,
        max: Duration,
        deadline: Instant,
    ) -> Result<Duration, TooStale> {
        let now = Instant::now();
        let known = || self.staleness_at(now).filter(|staleness| *staleness <= max);
        if known().is_none_or(|staleness| staleness > max / 2) {
            self.learn_own_read_index();
        }
        if let Some(staleness) = known() {
            if self.freshness.lock().renews(staleness, max, now) {
                self.read_batcher.begin_another();
            }
            return Ok(staleness);
        }
        let deadline = deadline.min(now + self.leader_silence_max());
        match self.linearizable(deadline).await {
            Ok(()) => Ok(Duration::ZERO),
            // Another read or a poll may have shown meanwhile that the state is fresh enough.
            Err(why) => known().ok_or_else(|| TooStale {
                staleness: self.staleness(),
                max,
                why,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    /// Returns a function that converts milliseconds since the start of the test to an `Instant`.
    fn clock() -> impl Fn(u64) -> Instant {
        let start = Instant::now();
        move |ms| start + Duration::from_millis(ms)
    }

    #[test]
    fn state_is_as_old_as_the_last_question_whose_index_is_applied() {
        let at = clock();
        let mut freshness = Freshness::default();
        assert_eq!(freshness.shown(Some(100)), None, "no read index yet");
        freshness.learn(0, at(5), None);
        assert_eq!(freshness.shown(None), None, "nothing is applied");
        freshness.learn(5, at(10), Some(5));
        assert_eq!(freshness.shown(Some(5)), Some(at(10)));
        freshness.learn(9, at(20), Some(5));
        assert_eq!(freshness.shown(Some(8)), Some(at(10)), "not applied yet");
        assert_eq!(freshness.shown(Some(9)), Some(at(20)));
        freshness.learn(9, at(15), Some(9));
        assert_eq!(
            freshness.shown(Some(9)),
            Some(at(20)),
            "that answer came late"
        );
    }

    #[test]
    fn a_node_that_is_always_behind_still_learns_how_far() {
        let at = clock();
        let mut freshness = Freshness::default();
        // Each read index is ten entries ahead, and the replica applies five entries between two requests.
        for step in 0..100 {
            let applied = Some(5 * step);
            freshness.learn(5 * step + 10, at(step), applied);
            let shown = freshness.shown(applied);
            assert!(step < 4 || shown >= Some(at(step - 4)), "{step}: {shown:?}");
        }
    }

    /// Runs read-index requests, their answers, writes and applying in random order.
    #[test]
    fn every_write_acknowledged_before_the_reported_time_is_applied() {
        for seed in 0..300 {
            let mut rng = StdRng::seed_from_u64(seed);
            let at = clock();
            let mut freshness = Freshness::default();
            // The time at which the write at each index was acknowledged.
            let mut acknowledged = vec![at(0)];
            let (mut questions, mut answers) = (Vec::new(), Vec::new());
            let (mut applied, mut reported) = (0, 0);
            for now in 1..1_000 {
                let last = acknowledged.len() as u64 - 1;
                match rng.random_range(0..5) {
                    0 => acknowledged.push(at(now)),
                    1 => questions.push(at(now)),
                    2 if !questions.is_empty() => {
                        let asked = questions.swap_remove(rng.random_range(0..questions.len()));
                        answers.push((last, asked));
                    }
                    3 if !answers.is_empty() => {
                        let (index, asked) =
                            answers.swap_remove(rng.random_range(0..answers.len()));
                        freshness.learn(index, asked, Some(applied));
                    }
                    _ => applied = last.min(applied + rng.random_range(0..4)),
                }
                let Some(shown) = freshness.shown(Some(applied)) else {
                    continue;
                };
                reported += 1;
                let missing = acknowledged[applied as usize + 1..].iter().min();
                assert!(
                    missing.is_none_or(|at| *at >= shown),
                    "seed {seed}, step {now}"
                );
            }
            assert!(reported > 0, "seed {seed}: no bound was reported");
        }
    }
}
