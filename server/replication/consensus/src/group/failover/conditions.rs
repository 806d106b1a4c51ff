//! Tells the peers how this node's disk and links work, and collects the same from them.
//!
//! Every poll carries the condition of its sender. A node with a slow disk or a blocked link also sends it unasked, and
//! repeats it. So healthy nodes send nothing, and a node of which nothing is known counts as healthy.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_detector::{Stall, Suspicions, limits::STALL_REPORTED_MIN};
use holdfast_host::Part;
use holdfast_proto::peer;

use super::Failover;
use crate::{
    group::links::Blocked,
    limits,
    raft::{NodeId, SyncTime, Voters},
};

/// The conditions of all nodes at one moment.
#[derive(Debug, Default)]
pub(super) struct Conditions {
    /// The condition of this node, as it tells it.
    pub(super) own: peer::Condition,
    pub(super) blocked: Blocked,
    /// How long a write to each node's log is expected to wait.
    sync_times: BTreeMap<NodeId, Duration>,
}

impl Conditions {
    fn new(me: NodeId, own: peer::Condition, of_peers: &[(NodeId, &peer::Condition)]) -> Self {
        let (mut blocked, mut sync_times) = (BTreeSet::new(), BTreeMap::new());
        for (node, condition) in of_peers.iter().chain([&(me, &own)]) {
            blocked.extend(condition.blocked.iter().map(|other| (*node, *other)));
            sync_times.insert(*node, Duration::from_millis(condition.sync_ms.into()));
        }
        Self {
            own,
            blocked: Arc::new(blocked),
            sync_times,
        }
    }

    fn sync_time(&self, node: NodeId) -> Duration {
        self.sync_times.get(&node).copied().unwrap_or_default()
    }

    /// Returns the time in which the fastest quorum of unsuspected voters syncs. So a slow minority delays nothing.
    pub(super) fn sync_of_quorum(&self, suspicions: &Suspicions, voters: &Voters) -> Duration {
        let is_within = |node, time| {
            suspicions.suspicion(suspicions.me(), node).is_none() && self.sync_time(node) <= time
        };
        let times = voters.iter().map(|voter| self.sync_time(*voter));
        let enough = times.filter(|time| voters.is_quorum(|voter| is_within(voter, *time)));
        enough.min().unwrap_or_default()
    }

    /// Returns the reports with the stalls of disks measured against `usual`, the sync time of a quorum. Only the time
    /// beyond two usual syncs is a stall. On disks that are equally slow, every node is then as healthy as the others.
    pub(super) fn relative_stalls(
        &self,
        suspicions: &Arc<Suspicions>,
        voters: &Voters,
        usual: Duration,
        now: Instant,
    ) -> Arc<Suspicions> {
        holdfast_planted::planted!(ElectionsIgnoreSyncTime => return suspicions.clone());
        if usual < STALL_REPORTED_MIN {
            return suspicions.clone();
        }
        let part = Part::LogSync;
        let is_syncing =
            |node: &&NodeId| suspicions.stalled(**node).is_some_and(|it| it.part == part);
        let mut relative = Suspicions::clone(suspicions);
        for &node in voters.iter().filter(is_syncing) {
            let beyond = self.sync_time(node).checked_sub(2 * usual);
            relative = match beyond.and_then(|beyond| now.checked_sub(beyond)) {
                Some(since) => relative.with_stall(node, Stall { part, since }),
                None => relative.without_stall(node),
            };
        }
        Arc::new(relative)
    }
}

/// The conditions that this node and one peer have told each other.
#[derive(Default)]
pub(super) struct Exchange {
    /// The peer's condition, and when it arrived.
    heard: Option<(peer::Condition, Instant)>,
    /// What was last sent unasked, rounded, and when.
    told: Option<(peer::Condition, Instant)>,
    is_telling: bool,
}

impl Exchange {
    /// Returns whether `own` must be sent now. If so, it counts as sent.
    fn tells(&mut self, own: &peer::Condition, now: Instant) -> bool {
        let rounded = peer::Condition {
            sync_ms: own.sync_ms - own.sync_ms % limits::SYNC_TOLD_STEP_MS,
            blocked: own.blocked.clone(),
        };
        let is_healthy = rounded == peer::Condition::default();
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
    /// Records the condition in a peer's poll or answer.
    pub(super) fn note_condition(&self, from: NodeId, message: &peer::SurveyMessage) {
        let heard = message.condition.clone().map(|it| (it, Instant::now()));
        self.peers.lock().entry(from).or_default().conditions.heard = heard;
    }

    /// Measures the condition of this node, updates the conditions of all nodes, and tells the peers if that is due.
    pub(super) fn share_conditions(self: &Arc<Self>, suspicions: &Suspicions, now: Instant) {
        let sync_ms = u32::try_from(self.own_sync_time().as_millis()).unwrap_or(u32::MAX);
        let mut peers = self.peers.lock();
        let blocked = peers.iter().filter(|(_, peer)| peer.link.is_blocked());
        let own = peer::Condition {
            sync_ms,
            blocked: blocked.map(|(node, _)| *node).collect(),
        };
        let mut told = Vec::new();
        for node in suspicions.heard().filter(|node| *node != self.me) {
            let peer = peers.entry(node).or_default();
            if peer.conditions.tells(&own, now) {
                told.push((node, limits::POLL_WAIT_MAX + 4 * peer.round_trip.mean));
            }
        }
        let recent = peers.iter().filter_map(|(node, peer)| {
            let (condition, at) = peer.conditions.heard.as_ref()?;
            let kept_for = limits::CONDITION_KEPT_FOR + 2 * peer.round_trip.mean;
            (now < *at + kept_for).then_some((*node, condition))
        });
        let conditions = Arc::new(Conditions::new(self.me, own, &Vec::from_iter(recent)));
        let before = std::mem::replace(&mut *self.conditions.lock(), conditions.clone());
        // One bad interface blocks all links of its node, so check this node's links to both ends too.
        for (one, other) in conditions.blocked.difference(&before.blocked) {
            for end in [one, other].into_iter().filter(|end| **end != self.me) {
                peers.entry(*end).or_default().link.doubt(now);
            }
        }
        drop(peers);
        for (node, timeout) in told {
            holdfast_host::task::spawn(self.clone().tell(node, timeout));
        }
    }

    fn own_sync_time(&self) -> Duration {
        let groups = self.groups.lock();
        let running = groups.values().filter_map(|it| it.group.upgrade());
        let times = running.map(|group| group.raft().sync_time());
        times.fold(SyncTime::default(), SyncTime::merge).expected()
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
    use holdfast_detector::{Evidence, Suspicion};

    use super::*;

    fn syncs_in(sync_ms: u32) -> peer::Condition {
        peer::Condition {
            sync_ms,
            blocked: Vec::new(),
        }
    }

    fn of_three([one, two, three]: [u32; 3]) -> Conditions {
        let of_peers = [(2, &syncs_in(two)), (3, &syncs_in(three))];
        Conditions::new(1, syncs_in(one), &of_peers)
    }

    #[test]
    fn a_slow_disk_sets_the_pace_only_if_a_quorum_needs_it() {
        let (conditions, voters) = (of_three([2, 9_000, 3]), Voters::new(1..=3));
        let usual = |suspicions| conditions.sync_of_quorum(&suspicions, &voters).as_millis();
        assert_eq!(usual(Suspicions::new(1)), 3);
        let gone = Suspicion {
            evidence: Evidence::Gone,
            boot: 7,
            since: Instant::now(),
        };
        assert_eq!(usual(Suspicions::new(1).with_suspicion(1, 3, gone)), 9_000);
    }

    #[test]
    fn among_slow_disks_only_one_that_is_much_slower_has_stalled() {
        let (voters, now) = (Voters::new(1..=3), Instant::now());
        let stall = Stall {
            part: Part::LogSync,
            since: now - Duration::from_secs(30),
        };
        let all = (1..=3).fold(Suspicions::new(1), |all, node| all.with_stall(node, stall));
        let all = Arc::new(all);
        let stalls = |sync_ms| {
            let conditions = of_three(sync_ms);
            let usual = conditions.sync_of_quorum(&all, &voters);
            let relative = conditions.relative_stalls(&all, &voters, usual, now);
            [1, 2, 3].map(|node| relative.stalled(node).map(|it| (now - it.since).as_secs()))
        };
        assert_eq!(stalls([2_000, 3_000, 2_000]), [None; 3]);
        assert_eq!(stalls([2_000, 9_000, 2_000]), [None, Some(5), None]);
        assert_eq!(stalls([1, 1, 1]), [Some(30); 3], "the reports hold");
    }

    #[test]
    fn trouble_is_repeated_and_its_end_is_told_once() {
        let (mut exchange, start) = (Exchange::default(), Instant::now());
        let mut tells = |sync_ms, at_ms| {
            exchange.is_telling = false;
            exchange.tells(&syncs_in(sync_ms), start + Duration::from_millis(at_ms))
        };
        assert!(!tells(5, 0));
        assert!(tells(2_010, 100));
        assert!(!tells(2_020, 200));
        assert!(tells(2_020, 1_200));
        assert!(tells(5, 1_300));
        assert!(!tells(7, 9_000));
    }
}
