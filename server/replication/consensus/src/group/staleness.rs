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
//! Every linearizable read leaves such evidence. So does the query that the node's transport sends to each peer twice
//! a second, for all groups together. A group therefore pays nothing for it.
//!
//! Only requests with a tighter bound start a read round, and all waiting requests share it. The round begins when
//! half of the allowed age has passed. So in a steady stream of such requests, later ones need not wait.
//!
//! - A bound counts back from the moment when the node checks it, which is after the request was sent.
//! - Ages are differences on the clock of one node. That clock does not count time in which the machine is suspended.

use std::time::{Duration, Instant};

use super::{Group, GroupError};

/// Since when what this node shows is the newest, as far as it knows.
///
/// - All that was acknowledged before `shown` is in the state that reads see.
/// - All that was acknowledged before the time in `awaited` stands at its index or before it, which was not
///   applied when that was learned.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    shown: Option<Instant>,
    awaited: Option<(u64, Instant)>,
    /// When a round was begun last that nobody had to wait for.
    renewed: Option<Instant>,
}

impl Freshness {
    /// A leader has named `index` as holding all that was acknowledged before `at`.
    fn learn(&mut self, index: u64, at: Instant, applied: Option<u64>) {
        let shown = self.shown(applied);
        if Some(index) <= applied {
            self.shown = shown.max(Some(at));
        } else {
            // The oldest stays: a node that is always a little behind would else never reach any.
            self.awaited.get_or_insert((index, at));
        }
    }

    /// Before which time all that was acknowledged is shown, with so much applied.
    fn shown(&mut self, applied: Option<u64>) -> Option<Instant> {
        if let Some((_, at)) = self.awaited.take_if(|(index, _)| Some(*index) <= applied) {
            self.shown = self.shown.max(Some(at));
        }
        self.shown
    }

    /// Whether a round should begin, though what is shown is only so old and may be `max` old.
    fn renews(&mut self, staleness: Duration, max: Duration, now: Instant) -> bool {
        let recently = |at: Instant| now.saturating_duration_since(at) < max / 2;
        let renews = staleness > max / 2 && !self.renewed.is_some_and(recently);
        if renews {
            self.renewed = Some(now);
        }
        renews
    }
}

/// A bound on the age of a read that was not met in time.
#[derive(Debug)]
pub struct TooStale {
    /// How old what this node shows may be, if that is known.
    pub staleness: Option<Duration>,
    /// How old it was allowed to be.
    pub max: Duration,
    /// Why nothing newer was found.
    pub why: GroupError,
}

impl Group {
    /// All that was acknowledged before `at` stands at `index` or before it.
    pub fn learn_read_index(&self, index: u64, at: Instant) {
        let applied = self.raft.shared().applied_index();
        self.freshness.lock().learn(index, at, applied);
    }

    /// The same from this node itself, if it leads.
    pub fn learn_own_read_index(&self) {
        // The time first: the age is told a moment later, and an older time claims less.
        let now = Instant::now();
        if let Some(read) = self.raft.past_read_index()
            && let Some(at) = now.checked_sub(read.age)
        {
            self.learn_read_index(read.index, at);
        }
    }

    /// How old what this node shows may be at most, if that is known. Whoever wants to know it of a read asks
    /// before it looks at the state.
    pub fn staleness(&self) -> Option<Duration> {
        self.staleness_at(Instant::now())
    }

    fn staleness_at(&self, now: Instant) -> Option<Duration> {
        let applied = self.raft.shared().applied_index();
        let shown = self.freshness.lock().shown(applied)?;
        Some(now.saturating_duration_since(shown))
    }

    /// Waits until this node shows all that was acknowledged longer than `max` before this call, and tells how
    /// old what it shows may have been at that moment. It waits for no longer than finding a leader takes.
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
        let deadline = deadline.min(now + self.leader_silence_max);
        match self.linearizable(deadline).await {
            Ok(()) => Ok(Duration::ZERO),
            // Something else may have shown meanwhile that this is new enough.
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

    /// A clock that stands where the test puts it.
    fn clock() -> impl Fn(u64) -> Instant {
        let start = Instant::now();
        move |ms| start + Duration::from_millis(ms)
    }

    #[test]
    fn state_is_as_old_as_the_last_question_whose_index_is_applied() {
        let at = clock();
        let mut freshness = Freshness::default();
        assert_eq!(freshness.shown(Some(100)), None, "nobody has asked");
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
        // Each question is answered with an index ten ahead, and five are applied between two of them.
        for step in 0..100 {
            let applied = Some(5 * step);
            freshness.learn(5 * step + 10, at(step), applied);
            let shown = freshness.shown(applied);
            assert!(step < 4 || shown >= Some(at(step - 4)), "{step}: {shown:?}");
        }
    }

    /// Questions, answers, acknowledgements and applying in every order.
    #[test]
    fn nothing_is_missing_that_was_acknowledged_before_the_time_that_is_told() {
        for seed in 0..300 {
            let mut rng = StdRng::seed_from_u64(seed);
            let at = clock();
            let mut freshness = Freshness::default();
            // When the write at each index was acknowledged.
            let mut acknowledged = vec![at(0)];
            let (mut questions, mut answers) = (Vec::new(), Vec::new());
            let (mut applied, mut told) = (0, 0);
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
                told += 1;
                let missing = acknowledged[applied as usize + 1..].iter().min();
                assert!(
                    missing.is_none_or(|at| *at >= shown),
                    "seed {seed}, step {now}"
                );
            }
            assert!(told > 0, "seed {seed}: nothing was told");
        }
    }
}
