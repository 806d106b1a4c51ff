//! Finds links that carry heartbeats, but no large messages, as after a wrong MTU.
//!
//! ```text
//!   trusted ── work for the peer stands still ──▶ doubted ── no answer in time ──▶ blocked
//!      ▲                                             │ probe                          │ probe, for as long as it takes
//!      └───────────────── a probe is answered ◀──────┴────────────────────────────────┘
//! ```
//!
//! A probe is larger than any packet and needs no disk. So it distinguishes a bad link from a slow peer. Probing starts
//! when work on the link stalls, or when this node or a peer finds another blocked link. A blocked link is probed until
//! it works again.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use holdfast_host::Part;

use super::Failover;
use crate::{
    limits,
    raft::{NodeId, TransportError},
};

/// The state of the link to one peer.
#[derive(Debug, Default)]
pub(super) struct LinkProbe {
    doubt: Option<Doubt>,
    is_in_flight: bool,
    /// When the last probe was answered, and how long a probe takes on this link.
    answered: Option<(Instant, Duration)>,
}

#[derive(Debug)]
struct Doubt {
    began: Instant,
    /// The time waited for an answer to a probe, counting only time in which the peer was able to answer.
    waited: Duration,
    counted_until: Instant,
    sent_at: Option<Instant>,
    /// The peer's count of received bytes when this node began to wait for a probe's answer.
    arrived: Option<u64>,
    /// A process has paused during the wait, so the time until the answer says nothing about the link.
    has_seen_pause: bool,
    is_blocked: bool,
}

/// What is known about a peer at one check of its link.
#[derive(Clone, Copy, Debug)]
struct Observed {
    /// The failure detector hears the peer, and the event loops of both nodes are no more delayed than usual.
    can_answer: bool,
    round_trip: Duration,
    /// How much longer a round trip can take because of short process pauses of the two nodes.
    lapses: Duration,
    /// The bytes of appends that have reached the peer.
    arrived: u64,
}

impl LinkProbe {
    pub(super) fn is_blocked(&self) -> bool {
        self.doubt.as_ref().is_some_and(|doubt| doubt.is_blocked)
    }

    /// Returns whether the link has yet to answer a probe.
    pub(super) fn is_doubted(&self) -> bool {
        self.doubt.is_some()
    }

    /// Begins to probe the link, unless a probe was answered recently.
    pub(super) fn doubt(&mut self, now: Instant) {
        let is_proven = |(at, _)| now < at + limits::LINK_PROVEN_FOR;
        if self.doubt.is_none() && !self.answered.is_some_and(is_proven) {
            self.doubt = Some(Doubt {
                began: now,
                waited: Duration::ZERO,
                counted_until: now,
                sent_at: None,
                arrived: None,
                has_seen_pause: false,
                is_blocked: false,
            });
        }
    }

    /// Checks whether a doubted link is blocked. Returns whether to send a probe now.
    fn check(&mut self, observed: Observed, now: Instant) -> bool {
        let Some(doubt) = &mut self.doubt else {
            return false;
        };
        // Limit the time counted as waiting, because a longer gap between checks means that this node was paused.
        let step = now.duration_since(doubt.counted_until);
        let step = step.min(limits::STANDSTILL_CHECK_EVERY + observed.lapses);
        doubt.counted_until = now;
        doubt.has_seen_pause |= !observed.can_answer || !observed.lapses.is_zero();
        if !observed.can_answer {
            return false;
        }
        doubt.waited += step;
        // On a slow link, a probe waits behind the entries. So bytes that reach the peer count as an answer.
        let moved = |before: u64| observed.arrived.abs_diff(before);
        let probe_bytes = limits::LINK_PROBE_BYTES as u64;
        if doubt.arrived.is_none_or(|it| moved(it) >= probe_bytes) {
            doubt.arrived = Some(observed.arrived);
            doubt.waited = Duration::ZERO;
        }
        // A new connection takes a round trip each for TCP, TLS and the probe.
        let usual = self.answered.map_or(Duration::ZERO, |(_, took)| took);
        let expected = (3 * (observed.round_trip + observed.lapses)).max(2 * usual);
        doubt.is_blocked |= doubt.waited >= limits::LINK_PROBE_WAIT_MIN + expected;

        let is_due = |at| now >= at + limits::STANDSTILL_CHECK_EVERY;
        let sends = !self.is_in_flight && doubt.sent_at.is_none_or(is_due);
        if sends {
            doubt.sent_at = Some(now);
            self.is_in_flight = true;
        }
        sends
    }

    /// Records the end of the probe in flight.
    fn ended(&mut self, is_answered: bool, now: Instant) {
        self.is_in_flight = false;
        if is_answered && let Some(doubt) = self.doubt.take() {
            let took = if doubt.has_seen_pause {
                self.answered.map(|(_, earlier)| earlier)
            } else {
                doubt.sent_at.map(|at| now - at)
            };
            let took = took.unwrap_or_default();
            // Cap the duration: a very late answer shows the end of a fault, and not the speed of the link.
            self.answered = Some((now, took.min(limits::LINK_PROBE_WAIT_MIN)));
        }
    }
}

impl Failover {
    /// Begins to probe the link to `peer`, because work outside the groups, such as a forwarded request, stands still.
    pub fn doubt_link(&self, peer: NodeId) {
        let mut peers = self.peers.lock();
        let link = &mut peers.entry(peer).or_default().link;
        let was_doubted = link.is_doubted();
        link.doubt(Instant::now());
        if link.is_doubted() && !was_doubted {
            self.wake.notify_one();
        }
    }

    /// Probes the doubted links. Returns the time of the next check, if any link is still undecided.
    pub(super) fn probe_links(self: &Arc<Self>, now: Instant) -> Option<Instant> {
        let suspicions = self.suspicions.borrow().clone();
        let lapse = |node| self.lapses.lock().of(node);
        let runs = |node| {
            suspicions
                .stalled(node)
                .is_none_or(|it| it.part != Part::EventLoop || now < it.since + lapse(node))
        };
        let (mut is_open, mut has_found_one) = (false, false);
        let mut peers = self.peers.lock();
        for (&node, peer) in peers.iter_mut() {
            debug_assert_ne!(node, self.me, "a probe of itself would never be answered");
            let link = &mut peer.link;
            let was_blocked = link.is_blocked();
            // Do not probe a silent peer. But keep a link marked as blocked, in case the suspected peer returns.
            let is_suspected = suspicions.suspicion(self.me, node).is_some();
            let may_return = was_blocked && is_suspected;
            if !suspicions.hears(node) && !may_return {
                link.doubt = None;
            }
            let Some(began) = link.doubt.as_ref().map(|doubt| doubt.began) else {
                continue;
            };
            let lapses = self.lapses.lock().between([node, self.me], began);
            let observed = Observed {
                can_answer: !is_suspected && runs(node) && runs(self.me),
                round_trip: peer.round_trip.mean,
                lapses,
                arrived: self.transport.append_progress(node).bytes(),
            };
            if link.check(observed, now) {
                let timeout = limits::LINK_PROBE_WAIT_MAX;
                let answer = self
                    .transport
                    .probe_link(node, limits::LINK_PROBE_BYTES, timeout);
                holdfast_host::task::spawn(await_probe(Arc::downgrade(self), node, answer));
            }
            if link.is_blocked() && !was_blocked {
                tracing::warn!(
                    peer = node,
                    "the link to a peer carries heartbeats, but no large messages: check the MTU on its path"
                );
                has_found_one = true;
            }
            is_open |= !link.is_blocked();
        }
        if has_found_one {
            // The cause may be at this node's end. Then a detour over another of its links would fail too.
            peers.values_mut().for_each(|peer| peer.link.doubt(now));
            self.wake.notify_one();
        }
        is_open.then(|| now + limits::STANDSTILL_CHECK_EVERY)
    }
}

async fn await_probe(
    failover: Weak<Failover>,
    node: NodeId,
    answer: impl Future<Output = Result<(), TransportError>>,
) {
    // A refused probe shows that the link works. The cause of the refusal is reported elsewhere.
    let is_answered = matches!(answer.await, Ok(()) | Err(TransportError::Refused { .. }));
    let Some(failover) = failover.upgrade() else {
        return;
    };
    let mut peers = failover.peers.lock();
    let link = &mut peers.entry(node).or_default().link;
    if is_answered && link.is_blocked() {
        tracing::info!(
            peer = node,
            "the link to a peer carries large messages again"
        );
        failover.wake.notify_one();
    }
    link.ended(is_answered, Instant::now());
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: Observed = Observed {
        can_answer: true,
        round_trip: Duration::ZERO,
        lapses: Duration::ZERO,
        arrived: 0,
    };

    /// Returns the milliseconds until a link that answers no probe counts as blocked, if it does within a minute.
    fn blocked_after(observed: impl Fn(u32) -> Observed) -> Option<u128> {
        let (mut link, start) = (LinkProbe::default(), Instant::now());
        link.doubt(start);
        let is_blocked = |check: &u32| {
            link.check(
                observed(*check),
                start + limits::STANDSTILL_CHECK_EVERY * *check,
            );
            link.is_blocked()
        };
        let check = (0..240).find(is_blocked)?;
        Some((limits::STANDSTILL_CHECK_EVERY * check).as_millis())
    }

    #[test]
    fn the_wait_for_a_probe_follows_the_distance_and_the_lapses() {
        assert_eq!(blocked_after(|_| NEAR), Some(1_000));
        let round_trip = Duration::from_millis(500);
        assert_eq!(
            blocked_after(|_| Observed { round_trip, ..NEAR }),
            Some(2_500)
        );
        let lapses = Duration::from_secs(1);
        assert_eq!(blocked_after(|_| Observed { lapses, ..NEAR }), Some(4_000));
    }

    #[test]
    fn a_link_is_not_blamed_for_a_stalled_node_or_for_being_thin() {
        let can_answer = false;
        assert_eq!(blocked_after(|_| Observed { can_answer, ..NEAR }), None);
        let moving = |bytes_per_check: u64| {
            blocked_after(|check| Observed {
                arrived: u64::from(check) * bytes_per_check,
                ..NEAR
            })
        };
        assert_eq!(moving(5_000), None);
        assert_eq!(moving(50), Some(1_000), "small messages prove nothing");
    }

    #[test]
    fn only_a_slow_link_lengthens_the_next_wait_and_not_a_paused_peer() {
        let second = Duration::from_secs(1);
        let usual_after = |observed| {
            let (mut link, start) = (LinkProbe::default(), Instant::now());
            link.doubt(start);
            assert!(link.check(observed, start));
            link.ended(true, start + second);
            link.answered.unwrap().1
        };
        assert_eq!(usual_after(NEAR), second);
        let lapses = second;
        assert_eq!(usual_after(Observed { lapses, ..NEAR }), Duration::ZERO);
    }

    #[test]
    fn a_blocked_link_is_probed_until_it_answers() {
        let (mut link, start) = (LinkProbe::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!link.check(NEAR, at(0)), "nothing waits for the link");
        link.doubt(at(0));
        for second in 0..9 {
            assert!(link.check(NEAR, at(second)));
            assert!(!link.check(NEAR, at(second)), "a probe is in flight");
            link.ended(false, at(second));
        }
        assert!(link.check(NEAR, at(9)) && link.is_blocked());
        link.ended(true, at(9));
        link.doubt(at(10));
        assert!(!link.check(NEAR, at(10)) && !link.is_blocked());
    }
}
