//! Tells the peers how this node's disk and links work, and collects the same from them.
//!
//! This report is the node's condition. Every poll carries its sender's condition. A node with any weakness also sends
//! its condition without a request, and repeats it. So healthy nodes send nothing, and a node of which nothing is known
//! counts as healthy.
//!
//! A round trip to a quorum that has become slow also counts as a weakness. The answers then bring the round trips of
//! the other nodes.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use holdfast_leadership::{Condition, Conditions};
use holdfast_proto::peer;

use super::Failover;
use crate::{
    group::Group,
    limits,
    raft::{NodeId, SyncTime},
};

/// Decodes a node's health report. If it omits the disk space, `was_short` is used: what that node last reported to a
/// leader on this node.
fn decode(told: &peer::Condition, was_short: bool) -> Condition {
    let round_trip = |it: &peer::RoundTrip| (it.node_id, Duration::from_micros(it.round_trip_us));
    Condition {
        sync: Duration::from_millis(told.sync_ms.into()),
        blocked: told.blocked.clone(),
        is_short_of_space: told.short_of_space.unwrap_or(was_short),
        gave_way_in: told.gave_way_in.iter().copied().collect(),
        round_trips: told.round_trips.iter().map(round_trip).collect(),
        ..Condition::default()
    }
}

/// Measures the health that this node reports to its peers (its condition), except for the state of its links.
fn measure(groups: &[Arc<Group>]) -> peer::Condition {
    let sync_times = groups.iter().map(|group| group.raft().sync_time());
    let sync = sync_times
        .fold(SyncTime::default(), SyncTime::merge)
        .expected();
    let gave_way = groups
        .iter()
        .filter(|group| group.elector().gave_way_lately());
    peer::Condition {
        sync_ms: u32::try_from(sync.as_millis()).unwrap_or(u32::MAX),
        blocked: Vec::new(),
        // All groups share the node's disk.
        short_of_space: groups
            .first()
            .map(|group| group.raft().disk_space().is_short()),
        gave_way_in: gave_way.map(|group| group.id()).collect(),
        round_trips: Vec::new(),
    }
}

/// Forgets that a peer is short of disk space, once this node leads none of its groups. Only a leader is sure to
/// learn that the shortage has ended.
fn forget_shortages_of_former_followers(all_groups: &[Arc<Group>]) {
    let Some(disk_space) = all_groups.first().map(|it| it.raft().disk_space()) else {
        return;
    };
    for peer in disk_space.short_peers() {
        let leads_peer = |group: &Arc<Group>| group.is_led_here() && group.raft().has_member(peer);
        if !all_groups.iter().any(leads_peer) {
            disk_space.peer_is_short(peer, false);
        }
    }
}

/// The health reports (conditions) that this node and one peer have sent to each other.
#[derive(Default)]
pub(super) struct Exchange {
    /// The peer's health report, and when it arrived.
    heard: Option<(peer::Condition, Instant)>,
    /// The rounded health report that was last sent to the peer without a request, and when it was sent.
    told: Option<(peer::Condition, Instant)>,
    is_telling: bool,
}

impl Exchange {
    /// Returns the peer's latest health report (its condition). If the report has expired, returns a healthy condition.
    fn recent(&self, round_trip: Duration, now: Instant) -> peer::Condition {
        let kept_for = limits::CONDITION_KEPT_FOR + 2 * round_trip;
        let recent = self.heard.clone().filter(|(_, at)| now < *at + kept_for);
        recent.map(|(told, _)| told).unwrap_or_default()
    }

    /// Returns whether this node's health report `own` must be sent to the peer now. If so, records it as sent.
    fn tells(&mut self, own: &peer::Condition, needs_distances: bool, now: Instant) -> bool {
        let rounded = peer::Condition {
            sync_ms: own.sync_ms - own.sync_ms % limits::SYNC_TOLD_STEP_MS,
            short_of_space: own.short_of_space.filter(|is_short| *is_short),
            round_trips: Vec::new(),
            ..own.clone()
        };
        let is_healthy = rounded == peer::Condition::default() && !needs_distances;
        let is_due = match &self.told {
            None => !is_healthy,
            Some((told, at)) => *told != rounded || now >= *at + limits::CONDITION_TOLD_EVERY,
        };
        if !is_due || self.is_telling {
            return false;
        }
        self.told = (!is_healthy).then_some((rounded, now));
        self.is_telling = true;
        true
    }
}

impl Failover {
    /// Records the report on a peer's disk and links (its condition) from that peer's poll or answer.
    pub(super) fn note_condition(&self, from: NodeId, message: &peer::SurveyMessage) {
        let (now, mut peers) = (Instant::now(), self.peers.lock());
        let peer = peers.entry(from).or_default();
        let known = peer.conditions.recent(peer.round_trip.mean, now).blocked;
        peer.conditions.heard = message.condition.clone().map(|told| (told, now));
        // One bad network interface blocks all links of its node. So probe this node's links to both ends of the link.
        let blocked = message.condition.iter().flat_map(|told| &told.blocked);
        for other in blocked.filter(|other| !known.contains(other)) {
            for end in [from, *other].into_iter().filter(|end| *end != self.me) {
                peers.entry(end).or_default().link.doubt(now);
            }
        }
    }

    /// Gives the groups the current health reports of all nodes. Sends this node's report to the peers if that is due.
    pub(super) fn share_conditions(self: &Arc<Self>, all_groups: &[Arc<Group>]) {
        forget_shortages_of_former_followers(all_groups);
        self.share(measure(all_groups), all_groups);
    }

    /// Gives the groups the health reports that came with the answers to a poll of these groups.
    pub(super) fn share_conditions_after_poll(self: &Arc<Self>, polled: &[Arc<Group>]) {
        let ids = Vec::from_iter(polled.iter().map(|group| group.id()));
        let are_new = self.founding.lock().covers(&ids);
        if are_new {
            // Reuse this node's last health report, which the poll has sent. Measuring again would visit all groups.
            let own = self.own_condition.lock().clone();
            self.share(own, polled);
        } else {
            self.share_conditions(&self.running_groups());
        }
    }

    fn share(self: &Arc<Self>, mut own: peer::Condition, groups: &[Arc<Group>]) {
        let short_peers = groups.first().map_or_else(BTreeSet::new, |it| {
            it.replica.raft.disk_space().short_peers()
        });
        let round_trips = (self.round_trips)();
        let needs_distances = self.needs_distances.load(Ordering::Relaxed);

        let mut peers = self.peers.lock();
        let (now, suspicions) = (Instant::now(), self.suspicions.borrow().clone());
        for (node, round_trip) in round_trips {
            peers.entry(node).or_default().measured(round_trip, now);
        }
        let measured = || {
            let peers = peers.iter();
            peers
                .filter_map(|(node, it)| Some((*node, it.round_trip.floor, it.usual_round_trip()?)))
        };
        let usual_round_trips = measured().map(|(node, _, usual)| (node, usual)).collect();
        own.round_trips.clear();
        if peers.iter().any(|(_, peer)| peer.has_slowed()) {
            own.round_trips
                .extend(measured().map(|(node_id, floor, _)| peer::RoundTrip {
                    node_id,
                    round_trip_us: u64::try_from(floor.as_micros()).unwrap_or(u64::MAX),
                }));
        }
        let blocked = peers.iter().filter(|(_, peer)| peer.link.is_blocked());
        own.blocked = blocked.map(|(node, _)| *node).collect();
        self.own_condition.lock().clone_from(&own);
        for node in suspicions.heard().filter(|node| *node != self.me) {
            let peer = peers.entry(node).or_default();
            if let Some(stall) = suspicions.stalled(node)
                && now >= stall.since + limits::WELL_STALL_MAX
            {
                peer.last_stall = Some((stall.part, now));
            }
            if peer.conditions.tells(&own, needs_distances, now) {
                let timeout = limits::POLL_WAIT_MAX + 4 * peer.round_trip.mean;
                holdfast_host::task::spawn(self.clone().tell(node, timeout));
            }
        }

        let mut conditions = Conditions::new();
        for (node, peer) in peers.iter() {
            let told = peer.conditions.recent(peer.round_trip.mean, now);
            let condition = Condition {
                round_trip: peer.answers_after(now),
                restarted_at: peer.restarted_at,
                last_stall: peer.last_stall,
                ..decode(&told, short_peers.contains(node))
            };
            conditions.insert(*node, condition);
        }
        let doubted = peers.iter().filter(|(_, peer)| peer.link.is_doubted());
        let own = Condition {
            usual_round_trips,
            doubted: doubted.map(|(node, _)| *node).collect(),
            ..decode(&own, false)
        };
        conditions.insert(self.me, own);
        let mut lapses = self.lapses.lock();
        lapses.observe(&suspicions, now);
        for (node, condition) in &mut conditions {
            condition.lapse = lapses.of(*node);
            condition.is_short_of_cpu = lapses.is_short_of_cpu(*node, now);
        }
        let conditions = Arc::new(conditions);
        self.conditions.lock().clone_from(&conditions);
        for group in groups {
            group.elector().set_conditions(&conditions);
        }
    }

    async fn tell(self: Arc<Self>, node: NodeId, timeout: Duration) {
        let answer = self
            .transport
            .survey(node, self.message(Vec::new()), timeout);
        if let Ok(answer) = answer.await {
            self.note_condition(node, &answer);
        }
        let mut peers = self.peers.lock();
        peers.entry(node).or_default().conditions.is_telling = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn syncs_in(sync_ms: u32) -> peer::Condition {
        peer::Condition {
            sync_ms,
            short_of_space: Some(false),
            ..Default::default()
        }
    }

    #[test]
    fn trouble_is_repeated_and_its_end_is_told_once() {
        let (mut exchange, start) = (Exchange::default(), Instant::now());
        let mut tells = |sync_ms, at_ms| {
            exchange.is_telling = false;
            exchange.tells(
                &syncs_in(sync_ms),
                false,
                start + Duration::from_millis(at_ms),
            )
        };
        assert!(!tells(5, 0));
        assert!(tells(2_010, 100));
        assert!(!tells(2_020, 200));
        assert!(tells(2_020, 1_200));
        assert!(tells(5, 1_300));
        assert!(!tells(7, 9_000));
    }

    #[test]
    fn a_slow_link_causes_no_message_unless_a_quorum_needs_it() {
        let own = peer::Condition {
            round_trips: vec![peer::RoundTrip {
                node_id: 2,
                round_trip_us: 300_000,
            }],
            ..syncs_in(5)
        };
        assert_eq!(decode(&own, false).round_trips[&2].as_millis(), 300);
        assert!(!Exchange::default().tells(&own, false, Instant::now()));
        assert!(Exchange::default().tells(&own, true, Instant::now()));
    }
}
