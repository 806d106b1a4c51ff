//! Chooses the revision and the term at which a keyspace continues after a restore, a recovery or a move from
//! another store.
//!
//! The last revision of a lost keyspace is unknown. So all clusters share one upper bound, the *revision clock*. It
//! advances by 100,000 revisions per second, from the start of 2024.
//!
//! - No keyspace takes that many writes per second for long, so writes do not overtake the clock.
//! - A jump ends at the clock, or at most one second ahead of it. So a later jump ends above every earlier one, also in
//!   another cluster and from an older backup.
//! - The clock stays below 10^14 until 2055. JSON libraries of Lua write only 14 digits.
//!
//! Older versions jumped to the time in microseconds since 1970. A keyspace above 10^14 still uses that time as its
//! clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_consensus::raft::GroupId;
use holdfast_proto::v1::Keyspace;

use crate::limits::{RESTORE_REVISION_MARGIN, TERMS_PER_GROUP};

const PER_SECOND: i64 = 100_000;
/// 2024-01-01, in microseconds since 1970.
const EPOCH_US: i64 = 1_704_067_200_000_000;
/// The first revision with 15 digits.
const LIMIT: i64 = 100_000_000_000_000;
/// The revisions below [`LIMIT`] that a restore or recovery tries to leave free for later writes. It applies only if
/// the new revision cannot be derived from the time.
const HEADROOM_BELOW_LIMIT: i64 = 1_000_000_000_000;

/// Returns the Raft term above which a group begins if it takes over the name of an earlier group.
///
/// Clients such as Patroni discard an answer whose term is lower than one that they have seen from the same cluster.
/// Group ids only rise, so this term is above those of all earlier groups, also of one that no longer answers.
pub fn first_term(group: GroupId) -> u64 {
    group * TERMS_PER_GROUP
}

/// Returns whether a keyspace that is at `revision` has no data yet.
pub fn is_empty(keyspace: &Keyspace, revision: i64) -> bool {
    revision == 1 || revision == keyspace.first_revision
}

/// The revision clock at one moment: a time-based upper bound for the revision of any keyspace.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    now_us: i64,
}

impl Clock {
    /// Reads the clock of this machine.
    pub fn now() -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        Self::at(now.unwrap_or_default())
    }

    /// Returns the clock at `time` since 1970.
    pub fn at(time: Duration) -> Self {
        let now_us = i64::try_from(time.as_micros()).unwrap_or(i64::MAX);
        Self { now_us }
    }

    /// Returns the clock's value for a keyspace at `revision`, or `None` if the machine's time is clearly wrong.
    fn reading(self, revision: i64) -> Option<i64> {
        let reading = (self.now_us - EPOCH_US) / (1_000_000 / PER_SECOND);
        let is_plausible = (0..LIMIT).contains(&reading);
        is_plausible.then_some(if revision < LIMIT {
            reading
        } else {
            self.now_us
        })
    }

    /// Returns the clock's value as a bound for `revision`. `None` if `revision` is ahead by more than clock skew.
    fn bound(self, revision: i64) -> Option<i64> {
        let reading = self.reading(revision);
        reading.filter(|reading| revision <= reading + RESTORE_REVISION_MARGIN)
    }

    /// Returns a revision higher than any that a keyspace can reach if it is now at `revision` and stops shortly
    /// afterwards.
    pub fn above_live(self, revision: i64) -> i64 {
        let with_margin = revision.saturating_add(RESTORE_REVISION_MARGIN);
        let bound = self.bound(revision);
        bound.map_or(with_margin, |it| {
            it.clamp(revision + PER_SECOND, with_margin)
        })
    }

    /// Returns a revision above any that a lost keyspace can have reached. It was at `revision` at the time
    /// `seen_at_ms` (0 if unknown). If the keyspace is ahead of the clock, the jump is at least `margin`.
    pub fn above_lost(self, revision: i64, seen_at_ms: u64, margin: i64) -> i64 {
        if let Some(bound) = self.bound(revision) {
            return bound.max(revision + PER_SECOND);
        }
        let with_margin = revision.saturating_add(margin);
        let age_ms = match (self.reading(revision), i64::try_from(seen_at_ms)) {
            (Some(_), Ok(seen_at_ms @ 1..)) => (self.now_us / 1000 - seen_at_ms).max(0),
            _ => 0,
        };
        let with_age = with_margin.saturating_add(age_ms * (PER_SECOND / 1000));
        if revision < LIMIT {
            with_age.min(with_margin.max(LIMIT - HEADROOM_BELOW_LIMIT))
        } else {
            with_age
        }
    }

    /// Returns the time until the clock reaches `revision`. Returns zero if that is past, or more than a second away.
    pub fn until(self, revision: i64) -> Duration {
        match self.reading(revision).map(|reading| revision - reading) {
            Some(ahead @ 1..=PER_SECOND) => {
                Duration::from_secs(1) * ahead as u32 / PER_SECOND as u32
            }
            _ => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    const MARGIN: i64 = RESTORE_REVISION_MARGIN;
    /// A fixed time in January 2027.
    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

    #[test]
    fn revisions_have_at_most_14_digits_for_decades() {
        for years in [0, 28] {
            let revision = Clock::at(NOW + years * YEAR).above_lost(50, 0, MARGIN);
            assert!((1_000_000_000_000..LIMIT).contains(&revision), "{revision}");
        }
        for wrong in [Duration::ZERO, NOW + 100 * YEAR, Duration::MAX] {
            assert_eq!(Clock::at(wrong).above_lost(50, 1, MARGIN), 50 + MARGIN);
        }
    }

    #[test]
    fn a_keyspace_with_16_digits_keeps_the_clock_of_microseconds() {
        let now_us = NOW.as_micros() as i64;
        assert_eq!(
            Clock::at(NOW).above_lost(now_us - 5 * MARGIN, 0, MARGIN),
            now_us
        );
        assert_eq!(Clock::at(NOW).above_lost(i64::MAX, 1, MARGIN), i64::MAX);
    }

    #[test]
    fn a_backup_ahead_of_the_clock_rises_with_its_age() {
        let (high, taken_ms) = (LIMIT / 2, NOW.as_millis() as u64);
        let after = |age| Clock::at(NOW + age).above_lost(high, taken_ms, MARGIN);
        assert_eq!(
            after(Duration::from_secs(3)),
            high + MARGIN + 3 * PER_SECOND
        );
        assert!(after(25 * YEAR) < LIMIT);
    }

    #[test]
    fn no_order_of_restores_and_recoveries_uses_a_revision_twice() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let (mut time, mut current, mut backups) = (NOW, 2, vec![2]);
            for _ in 0..50 {
                let passed_ms = [1, 300, 20_000, 5_000_000][rng.random_range(0..4)];
                time += Duration::from_millis(passed_ms);
                current += rng.random_range(0..passed_ms as i64 * PER_SECOND / 1000);
                backups.push(current);
                let (clock, backup) =
                    (Clock::at(time), backups[rng.random_range(0..backups.len())]);
                let next = match rng.random_range(0..4) {
                    // The cases: a restore after a loss, a recovery, a restore that replaces the keyspace, and one with
                    // a small bump.
                    0 => clock.above_lost(backup, 0, MARGIN),
                    1 => clock.above_lost(backup, 0, 100 * MARGIN),
                    2 => clock
                        .above_lost(backup, 0, MARGIN)
                        .max(clock.above_live(current)),
                    _ => clock.above_live(current),
                };
                assert!(
                    current < next && next < LIMIT,
                    "seed {seed}: {current}, {next}"
                );
                (time, current) = (time + clock.until(next), next);
            }
        }
    }
}
