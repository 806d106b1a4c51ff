//! Makes a wait that suits a near peer long enough for a far one.

use std::time::{Duration, Instant};

use crate::{NodeId, Reporter};

/// The round trips that one wait may need: TCP and TLS for a new connection, the request, and the peer's own request to
/// a quorum.
const ROUND_TRIPS: u32 = 4;

impl Reporter {
    /// Returns how long to wait for `peer`, if `near` is enough without any distance.
    pub fn patience_with(&self, peer: NodeId, near: Duration) -> Duration {
        near + ROUND_TRIPS * self.distance(|node| node == peer)
    }

    /// Returns how long to wait for something that may need any peer, if `near` is enough without any distance.
    pub fn patience(&self, near: Duration) -> Duration {
        near + ROUND_TRIPS * self.distance(|_| true)
    }

    /// Returns the end of a wait of [`Self::patience`] that begins now.
    pub fn deadline(&self, near: Duration) -> Instant {
        Instant::now() + self.patience(near)
    }

    /// Returns the longest round trip to the chosen peers. Time in queues does not count, so a peer that was paused
    /// makes no wait longer.
    fn distance(&self, is_chosen: impl Fn(NodeId) -> bool) -> Duration {
        let measured = self.measured.lock();
        let chosen = measured.iter().filter(|(node, _)| is_chosen(**node));
        let floors = chosen.map(|(_, measured)| measured.round_trip_floor);
        floors.max().unwrap_or_default()
    }
}
