//! Notices work that waits and does not move, whatever the heartbeats say.
//!
//! | what stands still | what follows |
//! | --- | --- |
//! | the entries for a follower, or the writes that were sent to the leader | the link to that node is probed |
//! | the leader's commits, and no byte reaches a follower | the leader gives way, if a healthy quorum can do without it |

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use holdfast_planted::planted;

use super::{Failover, View, Watched};
use crate::{
    group::Group,
    limits,
    raft::{NodeId, Pace},
};

/// The nodes for which work waits in one group.
#[derive(Debug, Default)]
pub(super) struct Standstills(BTreeMap<NodeId, Waiting>);

#[derive(Debug)]
struct Waiting {
    /// A number that changes with each progress.
    position: u64,
    stood_for: Duration,
    counted_until: Instant,
}

impl Standstills {
    /// Records the nodes for which work waits now, each with its position.
    fn update(&mut self, waiting: &[(NodeId, u64)], now: Instant) {
        self.0
            .retain(|node, known| waiting.contains(&(*node, known.position)));
        for &(node, position) in waiting {
            let known = self.0.entry(node).or_insert(Waiting {
                position,
                stood_for: Duration::ZERO,
                counted_until: now,
            });
            // A longer step is a pause of this node, for which no other node is to blame.
            let step = now.duration_since(known.counted_until);
            known.stood_for += step.min(limits::STANDSTILL_CHECK_EVERY);
            known.counted_until = now;
        }
    }

    /// Returns how long the work for `node` has not moved.
    pub(super) fn of(&self, node: NodeId) -> Duration {
        self.0.get(&node).map_or(Duration::ZERO, |it| it.stood_for)
    }
}

impl Failover {
    /// Acts on the work that stands still in a group. Returns the time of the next check, if any work waits.
    pub(super) fn check_progress(
        &self,
        watched: &mut Watched,
        group: &Group,
        view: &View,
    ) -> Option<Instant> {
        planted!(LeaderIgnoresStalledCommits => return None);
        let waiting = self.waiting_work(group, view);
        watched.standstills.update(&waiting, view.now);

        let doubted_after = limits::STANDSTILL_CHECK_EVERY + view.pace.round_trip;
        for &(node, _) in &waiting {
            if node != self.me && watched.standstills.of(node) >= doubted_after {
                let mut peers = self.peers.lock();
                peers.entry(node).or_default().link.doubt(view.now);
            }
        }
        let term = group.leadership().borrow().term;
        let commits_stand_still = watched.standstills.of(self.me) >= patience(view.pace);
        // A lossy link lets a commit through now and then. That must not call off the election.
        let has_failed = commits_stand_still || watched.gave_way_in == Some(term);
        // If every quorum needs this node, another leader would commit nothing either.
        let gives_way = has_failed && view.can_do_without(self.me);
        debug_assert!(
            !gives_way || view.voters.iter().any(|voter| *voter != self.me),
            "the only voter gives way"
        );
        watched.gave_way_in = gives_way.then_some(term);
        group.raft().set_gives_way(gives_way);
        (!waiting.is_empty()).then(|| view.now + limits::STANDSTILL_CHECK_EVERY)
    }

    /// Returns the nodes that this node waits for, each with a number that changes when the work moves.
    fn waiting_work(&self, group: &Group, view: &View) -> Vec<(NodeId, u64)> {
        let leader = group.leadership().borrow().leader;
        if let Some(leader) = leader.filter(|leader| *leader != self.me) {
            let has_writes = group.admission.in_flight() > 0;
            return Vec::from_iter(has_writes.then(|| (leader, group.admission.ended())));
        }
        let mut waiting = group.raft().backlog();
        // The failure detector has already judged a node that it suspects.
        waiting.retain(|(node, _)| view.suspicions.suspicion(self.me, *node).is_none());
        if let Some((_, commits)) = waiting.iter_mut().find(|(node, _)| *node == self.me) {
            // A large entry or a snapshot can take long. Bytes that move count as progress.
            let followers = view.voters.iter().filter(|voter| **voter != self.me);
            let arrived = followers.map(|voter| self.transport.append_progress(*voter).bytes());
            *commits += arrived.sum::<u64>() + group.raft().snapshot_chunks_stored();
        }
        waiting
    }
}

/// Returns how long a leader may commit nothing. It can wait for several syncs in a row, but for only one round trip,
/// because bytes that arrive count as progress.
fn patience(pace: Pace) -> Duration {
    let of_disks = Pace {
        round_trip: Duration::ZERO,
        ..pace
    };
    limits::COMMIT_STANDSTILL_MAX + pace.round_trip + 2 * of_disks.two_steps()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standstill_ends_with_any_progress_and_leaves_out_pauses_of_this_node() {
        let (mut standstills, start) = (Standstills::default(), Instant::now());
        let mut stood_ms = |at_ms, waiting: &[(NodeId, u64)]| {
            standstills.update(waiting, start + Duration::from_millis(at_ms));
            [2, 3].map(|node| standstills.of(node).as_millis())
        };
        assert_eq!(stood_ms(0, &[(2, 7), (3, 7)]), [0, 0]);
        assert_eq!(stood_ms(200, &[(2, 7), (3, 8)]), [200, 0]);
        assert_eq!(stood_ms(60_000, &[(2, 7), (3, 8)]), [450, 250]);
        assert_eq!(stood_ms(60_100, &[(3, 8)]), [0, 350]);
    }
}
