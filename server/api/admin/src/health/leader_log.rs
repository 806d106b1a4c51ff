//! Logs the leader of each group: once when it changes, and once when the group has none.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::limits;

/// Tracks the last logged leader of each group, so that each change is logged once.
#[derive(Default)]
pub(super) struct Leaders {
    groups: BTreeMap<u64, Seen>,
}

/// The last logged state of one group. `proven` is when a quorum last confirmed a leader, or else when the group was
/// first polled.
struct Seen {
    leader: Option<u64>,
    proven: Instant,
    lack_told: bool,
}

/// A change in a group's leadership that should be logged.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The group has a new leader, or has a leader again. `without` is the time that it had none.
    Leader {
        leader: u64,
        before: Option<u64>,
        without: Duration,
    },
    /// The group has had no leader for the duration `without`.
    Lack {
        before: Option<u64>,
        without: Duration,
    },
}

impl Leaders {
    /// Records the result of one poll: the group's quorum-confirmed leader, or none. Returns the change to log, if any.
    pub(super) fn seen(&mut self, group: u64, leader: Option<u64>, now: Instant) -> Option<Change> {
        let seen = self.groups.entry(group).or_insert(Seen {
            leader: None,
            proven: now,
            lack_told: false,
        });
        let without = now.duration_since(seen.proven);
        let before = seen.leader;
        if let Some(leader) = leader {
            seen.proven = now;
            seen.leader = Some(leader);
            let had_none = std::mem::take(&mut seen.lack_told);
            return (had_none || before != Some(leader)).then_some(Change::Leader {
                leader,
                before,
                without,
            });
        }
        if seen.lack_told || without < limits::LEADERLESS_LOGGED_AFTER {
            return None;
        }
        seen.lack_told = true;
        Some(Change::Lack { before, without })
    }

    /// Forgets all groups that are not in `groups`.
    pub(super) fn keep(&mut self, groups: &BTreeSet<u64>) {
        self.groups.retain(|group, _| groups.contains(group));
    }

    /// Forgets all groups. Called when the node runs none.
    pub(super) fn forget(&mut self) {
        self.groups.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn each_change_is_logged_once_with_the_time_without_a_leader() {
        let start = Instant::now();
        let mut leaders = Leaders::default();
        let mut logged = Vec::new();
        for second in 0..60 {
            let leader = match second {
                0..2 => None,
                2..10 => Some(1),
                10..11 => None,
                11..20 => Some(2),
                20..40 => None,
                _ => Some(2),
            };
            let now = start + SECOND * second;
            logged.extend(leaders.seen(7, leader, now).map(|change| (second, change)));
        }
        let lack = limits::LEADERLESS_LOGGED_AFTER;
        assert_eq!(
            logged,
            [
                (
                    2,
                    Change::Leader {
                        leader: 1,
                        before: None,
                        without: 2 * SECOND
                    }
                ),
                (
                    11,
                    Change::Leader {
                        leader: 2,
                        before: Some(1),
                        without: 2 * SECOND
                    }
                ),
                (
                    19 + lack.as_secs() as u32,
                    Change::Lack {
                        before: Some(2),
                        without: lack
                    }
                ),
                (
                    40,
                    Change::Leader {
                        leader: 2,
                        before: Some(2),
                        without: 21 * SECOND
                    }
                ),
            ]
        );
    }

    #[test]
    fn a_node_that_never_sees_a_leader_says_so_and_groups_do_not_mix() {
        let start = Instant::now();
        let mut leaders = Leaders::default();
        assert_eq!(leaders.seen(1, None, start), None);
        assert!(leaders.seen(2, Some(3), start).is_some());
        let late = start + limits::LEADERLESS_LOGGED_AFTER;
        assert_eq!(leaders.seen(2, Some(3), late), None);
        let lack = Some(Change::Lack {
            before: None,
            without: limits::LEADERLESS_LOGGED_AFTER,
        });
        assert_eq!(leaders.seen(1, None, late), lack);
        assert_eq!(leaders.seen(1, None, late + SECOND), None);
    }
}
