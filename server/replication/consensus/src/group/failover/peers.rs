//! What failover tracks about each peer: its restarts, its response times, its reported health and the link to it.

use std::time::{Duration, Instant};

use holdfast_detector::RoundTripTimes;
use holdfast_host::Part;

use super::{Failover, conditions::Exchange, link_probe::LinkProbe};
use crate::{limits, raft::NodeId};

/// The state of one peer.
#[derive(Default)]
pub(super) struct Peer {
    boot: Option<u64>,
    /// When this node noticed the peer's latest restart.
    pub(super) restarted_at: Option<Instant>,
    /// The peer's component that has stalled last, and when that stall was last seen.
    pub(super) last_stall: Option<(Part, Instant)>,
    suspected: bool,
    /// The recent round-trip time to the peer, as measured by the failure detector.
    pub(super) round_trip: RoundTripTimes,
    /// The peer's baseline round trip. Of each measuring period's longest round trip, it is the shortest since this
    /// process started.
    usual_round_trip: Option<Duration>,
    /// The start of the current period for measuring the usual round trip, and the longest round trip in that period.
    holding: Option<(Instant, Duration)>,
    /// When the peer last answered a poll about a suspected leader, and how long it took.
    pub(super) last_answer: Option<(Instant, Duration)>,
    /// The number of consecutive polls about a suspected leader that the peer did not answer in time.
    pub(super) missed: u32,
    pub(super) conditions: Exchange,
    pub(super) link: LinkProbe,
}

impl Peer {
    pub(super) fn measured(&mut self, round_trip: RoundTripTimes, now: Instant) {
        self.round_trip = round_trip;
        let (since, longest) = self.holding.unwrap_or((now, Duration::ZERO));
        let longest = longest.max(round_trip.mean);
        self.holding = Some((since, longest));
        if now >= since + limits::USUAL_ROUND_TRIP_HELD_FOR {
            self.usual_round_trip =
                Some(self.usual_round_trip.map_or(longest, |it| it.min(longest)));
            self.holding = Some((now, round_trip.mean));
        }
    }

    /// Returns the round-trip time of the link when it is healthy, if any was measured.
    pub(super) fn usual_round_trip(&self) -> Option<Duration> {
        self.usual_round_trip
            .or(self.holding.map(|(_, longest)| longest))
    }

    /// Returns whether the round trip, even without queueing delays, is much longer than usual.
    pub(super) fn has_slowed(&self) -> bool {
        self.usual_round_trip()
            .is_some_and(|usual| self.round_trip.floor > usual + limits::DISTANCE_MARGIN)
    }

    /// Returns how long the peer is expected to take to answer a poll.
    pub(super) fn answers_after(&self, now: Instant) -> Duration {
        match self.last_answer {
            Some((at, took)) if now < at + limits::POLL_TIME_KEPT_FOR => {
                self.round_trip.mean.max(took)
            }
            _ => self.round_trip.mean,
        }
    }
}

impl Failover {
    /// Records the peers that have restarted or are suspected. Returns whether a suspected peer is reachable again.
    pub(super) fn note_restarts_and_returns(&self, now: Instant) -> bool {
        let suspicions = self.suspicions.borrow().clone();
        let mut peers = self.peers.lock();
        for (node, _) in suspicions.suspicions() {
            peers.entry(node).or_default().suspected = true;
        }
        let mut has_returned = false;
        for (node, peer) in peers.iter_mut() {
            let is_suspected = suspicions.suspicion(self.me, *node).is_some();
            has_returned |= peer.suspected && !is_suspected;
            peer.suspected = is_suspected;
        }
        for node in suspicions.heard().filter(|node| *node != self.me) {
            let peer = peers.entry(node).or_default();
            let boot = suspicions.boot(node);
            if peer.boot.is_some() && peer.boot != boot {
                peer.restarted_at = Some(now);
            }
            peer.boot = boot;
        }
        has_returned
    }

    /// Returns the round trip to the farthest of the voters, without queueing delays.
    pub(super) fn distance_to(&self, voters: &[NodeId]) -> Duration {
        let peers = self.peers.lock();
        let of_voters = voters.iter().filter_map(|voter| peers.get(voter));
        let round_trips = of_voters.map(|peer| peer.round_trip.floor);
        round_trips.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_has_slowed_only_if_it_was_faster_for_some_time() {
        let has_slowed = |each_second_ms: &[u64]| {
            let (mut peer, start) = (Peer::default(), Instant::now());
            for (second, ms) in (0..).zip(each_second_ms) {
                let (mean, now) = (
                    Duration::from_millis(*ms),
                    start + Duration::from_secs(second),
                );
                peer.measured(RoundTripTimes { mean, floor: mean }, now);
            }
            peer.has_slowed()
        };
        assert!(!has_slowed(&[300; 9]));
        assert!(!has_slowed(&[0, 300, 300, 300, 0, 300, 300, 300]));
        assert!(!has_slowed(&[30, 30, 30, 30, 80, 130]));
        assert!(has_slowed(&[30, 30, 30, 30, 80, 131]));
        assert!(has_slowed(&[
            300, 30, 30, 30, 30, 30, 30, 300, 300, 300, 300, 300
        ]));
    }

    #[test]
    fn a_slow_answer_does_not_lengthen_the_timeouts_for_ever() {
        let (now, took) = (Instant::now(), Duration::from_secs(2));
        let peer = Peer {
            last_answer: Some((now, took)),
            ..Peer::default()
        };
        assert_eq!(peer.answers_after(now), took);
        let later = now + limits::POLL_TIME_KEPT_FOR;
        assert_eq!(peer.answers_after(later), peer.round_trip.mean);
    }
}
