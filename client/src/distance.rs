//! Estimates the network distance to each endpoint from round-trip times.
//!
//! The latency of normal requests says little about distance: a write waits for a quorum, and a linearizable read for
//! the leader. So the client times its discovery requests, which every node answers locally.
//!
//! ```text
//!   round trips ─▶ least of the last 8 ─▶ distance, which stays ─▶ tiers:  0.3 ms  1.1 ms │ 30 ms  31 ms │ 80 ms
//!                                         while little changes               equals          equals
//! ```
//!
//! Load on a machine can only lengthen a round trip, so the minimum of several samples is the best estimate.

use std::time::Duration;

/// The number of round-trip samples that are kept per endpoint.
const SAMPLES: usize = 8;
/// Endpoints whose round-trip times differ by at most this much count as equally near. Load alone can add this much. As
/// a result, nearby zones of one region share the requests, unless the user configures the client's zone.
const EQUAL_WITHIN: Duration = Duration::from_millis(5);
/// A distance is updated only if it changes by more than this, so that noise does not change the ranking of endpoints.
const STAYS_WITHIN: Duration = Duration::from_millis(3);

/// The distance rank of endpoints without a measurement, if other endpoints have one. It comes after all other ranks.
pub(crate) const UNMEASURED: u8 = u8::MAX - 1;

/// The recent round-trip times of one endpoint.
#[derive(Debug, Default)]
pub(crate) struct Distance {
    samples: [Option<Duration>; SAMPLES],
    next: usize,
    settled: Option<Duration>,
    /// The duration of the first request, which may include opening the connection.
    first: Option<Duration>,
}

impl Distance {
    /// Records a round-trip sample. Returns whether the round-trip time that is used for ranking has changed.
    pub(crate) fn observe(&mut self, round_trip: Duration) -> bool {
        self.samples[self.next] = Some(round_trip);
        self.next = (self.next + 1) % SAMPLES;
        let (Some(least), settled) = (self.round_trip(), self.settled) else {
            return false;
        };
        let changed = settled.is_none_or(|settled| settled.abs_diff(least) > STAYS_WITHIN);
        if changed {
            self.settled = Some(least);
        }
        changed
    }

    /// Records the duration of the first request. It may include opening the connection, so it is only an upper bound
    /// of the round-trip time.
    pub(crate) fn met(&mut self, time: Duration) {
        self.first.get_or_insert(time);
    }

    /// Returns an upper bound of the round-trip time without load. Returns `None` until the endpoint has answered once.
    pub(crate) fn bound(&self) -> Option<Duration> {
        self.round_trip().or(self.first)
    }

    /// Returns the minimum of the recent round-trip samples, if there are any.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.samples.iter().flatten().min().copied()
    }

    /// Returns the round-trip time that is used for ranking. It ignores changes of up to `STAYS_WITHIN`.
    pub(crate) fn settled(&self) -> Option<Duration> {
        self.settled
    }
}

/// Groups distances into tiers. Tier 0 has the nearest endpoint and all within `EQUAL_WITHIN` of it, tier 1 the nearest
/// of the rest, and so on. If nothing is measured, all are in tier 0.
pub(crate) fn tiers(distances: &[Option<Duration>]) -> Vec<u8> {
    let mut tiers = vec![0; distances.len()];
    let mut measured: Vec<(Duration, usize)> = distances
        .iter()
        .enumerate()
        .filter_map(|(at, distance)| Some(((*distance)?, at)))
        .collect();
    measured.sort_unstable();
    let Some(&(mut nearest, _)) = measured.first() else {
        return tiers;
    };
    tiers.fill(UNMEASURED);
    let mut tier = 0;
    for (distance, at) in measured {
        if distance > nearest + EQUAL_WITHIN {
            nearest = distance;
            tier = (tier + 1).min(UNMEASURED - 1);
        }
        tiers[at] = tier;
    }
    tiers
}

#[cfg(test)]
mod tests;
