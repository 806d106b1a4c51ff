//! What failover tracks about each peer: its restarts, its response times, its condition and the link to it.

use std::time::{Duration, Instant};

use holdfast_detector::RoundTripTimes;

use super::{Failover, conditions::Exchange, link_probe::LinkProbe};
use crate::{
    limits,
    raft::{NodeId, Voters},
};

/// The state of one peer.
#[derive(Default)]
pub(super) struct Peer {
    boot: Option<u64>,
    /// When this node noticed the peer's latest restart.
    restarted_at: Option<Instant>,
    suspected: bool,
    /// The recent round-trip time to the peer, as measured by the failure detector.
    pub(super) round_trip: RoundTripTimes,
    /// How long the peer took to answer the last poll about a suspected leader.
    pub(super) answered_after: Duration,
    /// The number of consecutive polls about a suspected leader that the peer did not answer in time.
    pub(super) missed: u32,
    pub(super) conditions: Exchange,
    pub(super) link: LinkProbe,
}

impl Peer {
    /// Returns how long the peer is expected to take to answer a poll.
    pub(super) fn answers_after(&self) -> Duration {
        self.round_trip.mean.max(self.answered_after)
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

    pub(super) fn restarted_since(&self, node: NodeId, at: Instant) -> bool {
        let peers = self.peers.lock();
        let restarted_at = peers.get(&node).and_then(|peer| peer.restarted_at);
        restarted_at.is_some_and(|restarted| restarted > at)
    }

    pub(super) fn measure_round_trips(&self) {
        let round_trips = (self.round_trips)();
        let mut peers = self.peers.lock();
        for (node, round_trip) in round_trips {
            peers.entry(node).or_default().round_trip = round_trip;
        }
    }

    pub(super) fn is_any_distant(&self, voters: &[NodeId]) -> bool {
        let peers = self.peers.lock();
        let mut of_voters = voters.iter().filter_map(|voter| peers.get(voter));
        of_voters.any(|peer| peer.round_trip.floor >= limits::DISTANT_ROUND_TRIP_MIN)
    }

    /// Returns the longest time in which a voter that is not suspected answers.
    pub(super) fn longest_round_trip(&self, voters: &[NodeId]) -> Duration {
        let peers = self.peers.lock();
        let of_voters = voters.iter().filter_map(|voter| peers.get(voter));
        let heard = of_voters.filter(|peer| !peer.suspected);
        heard.map(Peer::answers_after).max().unwrap_or_default()
    }

    /// Returns the time in which the nearest quorum of unsuspected voters answers, if there is one.
    pub(super) fn round_trip_of_quorum(&self, voters: &Voters) -> Option<Duration> {
        let peers = self.peers.lock();
        let time_of = |voter| match peers.get(&voter) {
            Some(peer) if voter != self.me => (!peer.suspected).then(|| peer.answers_after()),
            _ => Some(Duration::ZERO),
        };
        let times = voters.iter().filter_map(|voter| time_of(*voter));
        let is_enough = |time: &Duration| {
            voters.is_quorum(|voter| time_of(voter).is_some_and(|it| it <= *time))
        };
        times.filter(is_enough).min()
    }
}
