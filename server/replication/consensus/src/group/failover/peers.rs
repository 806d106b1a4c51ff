//! What failover tracks about each peer: its restarts, its response times, its condition and the link to it.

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
    /// The component that has stalled last, and when that was last seen.
    pub(super) last_stall: Option<(Part, Instant)>,
    suspected: bool,
    /// The recent round-trip time to the peer, as measured by the failure detector.
    pub(super) round_trip: RoundTripTimes,
    /// When the peer last answered a poll about a suspected leader, and how long it took.
    pub(super) last_answer: Option<(Instant, Duration)>,
    /// The number of consecutive polls about a suspected leader that the peer did not answer in time.
    pub(super) missed: u32,
    pub(super) conditions: Exchange,
    pub(super) link: LinkProbe,
}

impl Peer {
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
    /// Notes the peers that have restarted or are suspected. Returns whether a suspected peer is back.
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
        for node in suspicions.heard() {
            let peer = peers.entry(node).or_default();
            let boot = suspicions.boot(node);
            if peer.boot.is_some() && peer.boot != boot {
                peer.restarted_at = Some(now);
            }
            peer.boot = boot;
        }
        has_returned
    }

    /// Returns the round trip to the farthest of the voters, without queues.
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
