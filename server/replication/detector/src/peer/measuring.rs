//! Learns the round trip to a peer from its echoes.
//!
//! An echo that has waited for a CPU gives no exact round trip. On an overloaded machine far from its peer, every echo
//! has waited. Such an echo still gives a lower and an upper bound. Without these bounds, the timeout could stay below
//! the round trip, and the peer would be suspected forever.

use std::time::Duration;

use super::Peer;
use crate::{limits, message::Message, time::Time};

/// The timing of a message's arrival, as far as this detector knows it.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    /// The message had not arrived yet at this time.
    pub after: Time,
    pub read_at: Time,
    /// The detector ran late, so the message may have waited long before it was read.
    pub is_late: bool,
    /// The detector's usual scheduling delay.
    pub lateness: Duration,
}

impl Peer {
    /// Measures the round trip from the first echo of the message that was sent at `echo`. `sent_before` is the time,
    /// on the peer's clock, of the peer's previous message on that connection.
    pub(super) fn measure(
        &mut self,
        echo: Time,
        message: &Message,
        sent_before: Option<Time>,
        arrival: Arrival,
    ) {
        // Skip an echo that the peer held for long, as with rare heartbeats. Clock drift would distort the round trip.
        if message.held >= Some(limits::QUIET_BEAT_INTERVAL / 2) {
            return;
        }
        let elapsed = arrival.read_at.since(echo);
        let longest = elapsed.saturating_sub(message.held.unwrap_or_default());
        let is_exact = message.held.is_some() && !arrival.is_late && echo > self.excused_at;
        let is_overloaded = arrival.lateness.max(message.lateness) >= limits::OWN_DELAY_MIN;
        let sample = if is_exact {
            longest
        } else if is_overloaded && let Some(sent_before) = sent_before {
            // The peer had not received the echoed message when it sent its previous message. That bounds how long it
            // held it.
            let held_max = message.held.unwrap_or(message.sent_at.since(sent_before));
            let shortest = arrival.after.since(echo).saturating_sub(held_max);
            // Keep the estimated round trip, unless it is outside the bounds that this echo proves.
            let estimate = self.round_trip.mean().unwrap_or_default();
            estimate.max(shortest).min(longest)
        } else {
            // Skip this round trip. The delay was a single pause, so exact measurements will follow.
            return;
        };
        let lateness = arrival.lateness + message.lateness;
        self.round_trip
            .mark_if_late(sample, lateness, arrival.read_at);
        let of_outage = self.by_heartbeats.is_some() || echo <= self.cleared_at;
        self.round_trip.measured(sample, of_outage, arrival.read_at);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use holdfast_host::Activity;
    use rand::RngExt;

    use super::*;
    use crate::simulation::{Latency, World};

    #[test]
    fn overloaded_nodes_learn_the_round_trip_and_suspect_no_peer() {
        let ms = Duration::from_millis;
        for seed in 0..20 {
            let round_trip = ms([2, 700][seed as usize % 2]);
            let mut world = World::new(seed, 3, |_| Latency {
                least: round_trip / 2,
                jitter: Duration::ZERO,
            });
            for _ in 0..200 {
                let wait = ms(world.rng.random_range(80..120));
                (1..=3).for_each(|node| world.delay(node, wait));
                world.run(world.now + wait + ms(1), |_, _| ());
            }
            world.is_calm().unwrap();
            let machine = world.nodes[&1].machine.as_ref().unwrap();
            for (_, measured) in machine.measured(Instant::now()) {
                let measured = measured.round_trip.unwrap();
                assert!(
                    measured.abs_diff(round_trip) <= ms(2) + round_trip / 4,
                    "seed {seed}: {measured:?}"
                );
            }
        }
    }

    #[test]
    fn waits_for_the_cpu_make_no_round_trip_late() {
        let ms = Duration::from_millis;
        for seed in 0..40 {
            let mut world = World::new(seed, 5, |_| Latency {
                least: ms(1),
                jitter: Duration::ZERO,
            });
            let activity = Activity {
                writes: seed % 2 == 0,
                needs_peers: true,
                leads: false,
            };
            (1..=5).for_each(|node| world.set_activity(node, activity));
            for _ in 0..600 {
                let node = world.rng.random_range(1..=5);
                let wait = ms(world.rng.random_range(0..150));
                world.delay(node, wait);
                world.run(world.now + ms(25), |_, _| ());
            }
            for node in world.nodes.values() {
                for (_, measured) in node.machine.as_ref().unwrap().measured(Instant::now()) {
                    assert!(measured.late_seconds <= 1, "seed {seed}: {measured:?}");
                }
            }
        }
    }
}
