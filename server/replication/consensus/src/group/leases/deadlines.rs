//! The deadlines of all leases during one term of a leader. No I/O: the caller passes the time.
//!
//! Deadlines are on a clock that runs only while the leader can answer keep-alives:
//!
//! ```text
//!   confirmed by a quorum   ▼   ▼   ▼                    ▼   ▼
//!   clock of the leases     ━━━━━━━━━━━━━━ stopped ····· ━━━━━━━
//!                                   └step┘
//! ```
//!
//! This clock never runs faster than real time, so no lease ends early. Stopping it extends all leases at no cost.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    time::{Duration, Instant},
};

use holdfast_mvcc::Lease;
use holdfast_proto::{
    command::{LeaseExpire, lease_checkpoint::Remaining},
    peer::lease_times::Time,
};

use crate::limits::lease::{
    CHECKPOINT_INTERVAL, CHECKPOINT_PAUSE_PER_LEASE, CLOCK_STEP_MAX, EXPIRY_BATCH_MAX, TICK,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Running,
    /// The log may hold a checkpoint of the lease's remaining TTL. It must be removed before a keep-alive is answered.
    Checkpointed,
    /// The lease's revocation has been proposed. The lease cannot be renewed any more.
    Expiring,
}

struct Entry {
    ttl_seconds: u64,
    granted_at: u64,
    state: State,
    deadline: Duration,
    /// When the lease was last renewed, or got a checkpoint.
    idle_since: Duration,
    checkpoint_at: Duration,
    /// The time under which the lease is stored in `Deadlines::queue`.
    queued_at: Duration,
}

impl Entry {
    /// Returns when the lease's next checkpoint or its revocation is due.
    fn due(&self) -> Duration {
        if self.checkpoint_at + CHECKPOINT_INTERVAL <= self.deadline {
            self.checkpoint_at
        } else {
            self.deadline
        }
    }
}

/// The revocations and lease checkpoints that the leader must propose now.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Due {
    pub expired: Vec<LeaseExpire>,
    pub checkpoints: Vec<Remaining>,
}

/// The result of keep-alives.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Renewed {
    pub times: Vec<Time>,
    /// Checkpoints that must be removed before the keep-alives are answered.
    pub outdated: Vec<Remaining>,
    /// One of the leases is being revoked. The keep-alive can be answered only after the revocation is applied.
    pub is_expiring: bool,
}

/// The leases of a keyspace, with their deadlines.
///
/// - Each lease is in `queue` once, at `queued_at`.
/// - A running lease is queued no later than it is due. A keep-alive usually leaves the queue alone.
pub(super) struct Deadlines {
    leases: HashMap<i64, Entry>,
    queue: BTreeSet<(Duration, i64)>,
    /// The leases that changed while the table was loading. The scan of the store may have outdated records of them.
    changed_while_loading: Option<HashSet<i64>>,
    /// When a quorum last confirmed the leader: in real time, and on the clock of the leases.
    confirmed: (Instant, Duration),
}

impl Deadlines {
    /// Creates an empty table, ready for loading the leases from the store.
    pub fn new(now: Instant) -> Self {
        Deadlines {
            leases: HashMap::new(),
            queue: BTreeSet::new(),
            changed_while_loading: Some(HashSet::new()),
            confirmed: (now, Duration::ZERO),
        }
    }

    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Returns how long a lease may be idle before its next checkpoint. So the rate of checkpoints has a bound.
    fn checkpoint_interval(&self) -> Duration {
        CHECKPOINT_INTERVAL.max(CHECKPOINT_PAUSE_PER_LEASE * self.len() as u32)
    }

    fn clock(&self, now: Instant) -> Duration {
        let (at, time) = self.confirmed;
        time + now.saturating_duration_since(at).min(CLOCK_STEP_MAX)
    }

    /// Adds a lease that the scan of the store has found, unless the lease has changed since loading began.
    pub fn load(&mut self, id: i64, lease: Lease, now: Instant) {
        #[cfg(feature = "planted-bugs")]
        let lease = crate::planted::elections::inherited(lease);
        let changed = self.changed_while_loading.as_ref();
        if !changed.is_some_and(|changed| changed.contains(&id)) {
            self.insert(id, lease, now);
        }
    }

    /// Records that all leases have been loaded from the store.
    pub fn finish_loading(&mut self) {
        self.changed_while_loading = None;
    }

    /// Updates the table after the state machine has applied a change to a lease. `None` means that the lease has
    /// ended.
    pub fn apply(&mut self, id: i64, lease: Option<Lease>, now: Instant) {
        if let Some(changed) = &mut self.changed_while_loading {
            changed.insert(id);
        }
        match lease {
            // A known lease changes only through this leader's own checkpoints, which the table already reflects.
            Some(_) if self.leases.contains_key(&id) => {}
            Some(lease) => self.insert(id, lease, now),
            None => {
                if let Some(entry) = self.leases.remove(&id) {
                    let at = entry.queued_at;
                    let was_queued = self.queue.remove(&(at, id));
                    debug_assert!(was_queued, "lease {id} was not queued at {at:?}");
                }
            }
        }
    }

    fn insert(&mut self, id: i64, lease: Lease, now: Instant) {
        let time = self.clock(now);
        let (state, seconds) = match lease.remaining_seconds {
            0 => (State::Running, lease.ttl_seconds),
            remaining => (State::Checkpointed, remaining),
        };
        let mut entry = Entry {
            ttl_seconds: lease.ttl_seconds,
            granted_at: lease.granted_at,
            state,
            deadline: time + Duration::from_secs(seconds),
            idle_since: time,
            checkpoint_at: time + self.checkpoint_interval(),
            queued_at: time,
        };
        entry.queued_at = entry.due();
        self.queue.insert((entry.queued_at, id));
        let replaced = self.leases.insert(id, entry);
        debug_assert!(replaced.is_none(), "lease {id} was inserted twice");
    }

    /// Restarts the TTL of these leases.
    pub fn renew(&mut self, ids: &[i64], now: Instant) -> Renewed {
        let time = self.clock(now);
        let (mut renewed, interval) = (Renewed::default(), self.checkpoint_interval());
        for &id in ids {
            let Some(entry) = self.leases.get_mut(&id) else {
                holdfast_planted::planted!(LeaseRevived => if crate::planted::elections::has_inherited() {
                    renewed.times.push(Time { granted_seconds: 2, remaining_seconds: 2 });
                    continue;
                });
                renewed.times.push(Time::default());
                continue;
            };
            if entry.granted_at == Lease::NOT_RENEWABLE {
                renewed.times.push(Time::default());
                continue;
            }
            renewed.times.push(Time {
                granted_seconds: entry.ttl_seconds as i64,
                remaining_seconds: entry.ttl_seconds as i64,
            });
            match entry.state {
                State::Running => {}
                State::Checkpointed => renewed.outdated.push(Remaining {
                    id,
                    granted_at: entry.granted_at,
                    remaining_seconds: 0,
                }),
                State::Expiring => {
                    renewed.is_expiring = true;
                    continue;
                }
            }
            entry.deadline = time + Duration::from_secs(entry.ttl_seconds);
            (entry.idle_since, entry.checkpoint_at) = (time, time + interval);
            if entry.due() < entry.queued_at {
                self.queue.remove(&(entry.queued_at, id));
                entry.queued_at = entry.due();
                self.queue.insert((entry.queued_at, id));
            }
        }
        debug_assert_eq!(renewed.times.len(), ids.len(), "each id gets one answer");
        renewed
    }

    /// Records that the removal of these lease checkpoints is committed.
    pub fn checkpoints_removed(&mut self, removed: &[Remaining]) {
        for checkpoint in removed {
            if let Some(entry) = self.leases.get_mut(&checkpoint.id)
                && entry.granted_at == checkpoint.granted_at
                && entry.state == State::Checkpointed
            {
                entry.state = State::Running;
            }
        }
    }

    /// Returns the granted and the remaining TTL of a lease. As in etcd, the remaining TTL is rounded down to whole
    /// seconds.
    pub fn time(&self, id: i64, now: Instant) -> Time {
        self.leases.get(&id).map_or_else(Time::default, |entry| {
            let begun = self.clock(now) + Duration::from_nanos(1);
            Time {
                granted_seconds: entry.ttl_seconds as i64,
                remaining_seconds: entry.deadline.saturating_sub(begun).as_secs() as i64,
            }
        })
    }

    /// Advances the clock of the leases, and returns a batch of due revocations and checkpoints. Call it right after a
    /// quorum has confirmed the leader.
    pub fn tick(&mut self, now: Instant) -> Due {
        let time = self.clock(now);
        self.confirmed = (now, time);
        let (mut due, interval) = (Due::default(), self.checkpoint_interval());
        for _ in 0..EXPIRY_BATCH_MAX {
            let Some(&(at, id)) = self.queue.first().filter(|(at, _)| *at <= time) else {
                break;
            };
            self.queue.pop_first();
            let entry = self.leases.get_mut(&id).expect("a queued lease exists");
            debug_assert!(
                at == entry.queued_at && (entry.state == State::Expiring || at <= entry.due()),
                "lease {id} was queued at {at:?}, but is recorded at {:?} and due at {:?}",
                entry.queued_at,
                entry.due()
            );
            let granted_at = entry.granted_at;
            // The interval grows with the leases that were granted after this one.
            entry.checkpoint_at = entry.checkpoint_at.max(entry.idle_since + interval);
            if entry.deadline <= time {
                entry.state = State::Expiring;
                due.expired.push(LeaseExpire { id, granted_at });
            } else if entry.due() <= time {
                entry.state = State::Checkpointed;
                (entry.idle_since, entry.checkpoint_at) = (time, time + interval);
                due.checkpoints.push(Remaining {
                    id,
                    granted_at,
                    // Rounded up, so that the next leader does not end the lease early.
                    remaining_seconds: (entry.deadline - time).as_secs() + 1,
                });
            }
            entry.queued_at = match entry.state {
                // The revocation is proposed again if it fails.
                State::Expiring => time + TICK,
                State::Running | State::Checkpointed => entry.due(),
            };
            // A lease that was just handled must not be due again in the same batch.
            debug_assert!(
                entry.queued_at > time,
                "lease {id} is queued again at {:?}, not after {time:?}",
                entry.queued_at
            );
            self.queue.insert((entry.queued_at, id));
        }
        debug_assert_eq!(self.queue.len(), self.len(), "each lease is queued once");
        due
    }

    /// Returns the time until a revocation or a checkpoint can be due, or `None` if there are no leases.
    pub fn next_due(&self, now: Instant) -> Option<Duration> {
        let (at, _) = self.queue.first()?;
        Some(at.saturating_sub(self.clock(now)))
    }
}

#[cfg(test)]
mod tests;
