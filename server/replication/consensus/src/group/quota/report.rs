//! Tells operators whether a keyspace refuses writes because of its quota.
//!
//! A full keyspace usually holds a little less than its limit, so its size alone does not tell. The report asks the
//! admission check whether the last refused write would fit now. It therefore stays right when no client writes.

use std::time::Instant;

use crate::{group::Group, limits};

/// A check of a full keyspace scans it. Each multiple of this size adds one interval to the pause between checks.
const BYTES_PER_INTERVAL: u64 = 16 << 20;

/// The last write that would have added data, if it was refused.
#[derive(Default)]
pub(super) struct Refusal {
    bytes: usize,
    /// When a report last confirmed the refusal, and the limit at that time.
    confirmed: Option<(Instant, u64)>,
}

impl Refusal {
    /// Records the result of an admission check against the limit `max`.
    pub(super) fn note(&mut self, bytes: usize, max: u64, is_refused: bool) {
        if !is_refused {
            *self = Self::default();
        } else if bytes as u64 <= max {
            // A larger write does not even fit an empty keyspace.
            self.bytes = bytes;
        }
    }

    fn is_recently_confirmed(&self, max: u64) -> bool {
        let intervals = u32::try_from(max / BYTES_PER_INTERVAL).unwrap_or(u32::MAX);
        let pause = limits::KEYSPACE_COUNTED_EVERY.saturating_mul(intervals);
        self.confirmed
            .is_some_and(|(at, limit)| limit == max && at.elapsed() < pause)
    }
}

impl Group {
    /// Whether this leader refuses writes because the keyspace has reached `bytes_max`.
    pub fn is_over_quota(&self) -> bool {
        let state = self.quota.state.lock();
        let (bytes, max) = (state.refusal.bytes, state.limits.bytes_max);
        if state.refusal.is_recently_confirmed(max) {
            return true;
        }
        drop(state);
        // A keyspace that was never written is empty. Its first write starts the first count.
        if max == 0 || self.read().0.revisions.current <= 1 {
            return false;
        }
        let is_refused = self.admit_bytes(bytes, || true).is_err();
        self.quota.state.lock().refusal.confirmed = is_refused.then(|| (Instant::now(), max));
        is_refused
    }
}
