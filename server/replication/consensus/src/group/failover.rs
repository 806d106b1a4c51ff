//! Elects a new leader when the old one has failed, is degraded or is unknown. One instance serves all groups of a
//! node.
//!
//! ```text
//!   detector ─ Suspicions ──┐
//!   groups ─ ElectionState ─┼─▶ LeaderSuspicion per group ─▶ poll: one message per peer, for all groups
//!   peers ─ their polls ────┘        ▲                         │ answers
//!                                    └─────── decision ◀───────┘
//!                                                │ this voter is the best candidate
//!                                                ▼
//!                                            campaign, without waiting for leases
//! ```
//!
//! The timers of openraft are long and only a fallback. This module elects within milliseconds. A voter that suspects
//! its leader polls the other voters. One round trip later, each knows whether the group has a leader and which voter
//! has the longest log. Only the best candidate campaigns.
//!
//! - A leader is replaced only if a majority of the voters suspects it, if it reports that it does not lead or hears
//!   no quorum, or if its process is known to have restarted. One broken link deposes no leader.
//! - Votes compare logs, and reads depend on no lease. So a mistake costs only an election.
//! - Everything in flight is bounded: one message per peer and poll, and a fixed number of campaigns.
//!
//! A leader that hears no quorum also refuses requests instead of letting them wait ([`Group::is_powerless`]). A
//! leader whose disk hangs transfers its leadership ([`degraded`]), and so does an [`arbiter`].

mod arbiter;
mod decision;
mod degraded;
mod poll;
mod suspicion;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::AtomicBool},
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

use holdfast_detector::{RoundTripTimes, Suspicions};

use self::{
    poll::Asked,
    suspicion::{Action, Cause, Known, LeaderSuspicion, Pace},
};
use super::{Group, health};
use crate::{
    limits,
    raft::{ElectionState, GroupId, NodeId, PeerTransport, Surroundings, Voters},
};

/// Returns the recent round-trip time to each peer, as measured by the failure detector.
pub type RoundTrips = dyn Fn() -> Vec<(NodeId, RoundTripTimes)> + Send + Sync;

/// Monitors the leaders of all groups of a node, and starts an election when one fails.
pub struct Failover {
    me: NodeId,
    transport: Arc<dyn PeerTransport>,
    suspicions: watch::Receiver<Arc<Suspicions>>,
    round_trips: Box<RoundTrips>,
    /// The monitored groups. The lock is never held across an `await`.
    groups: Mutex<BTreeMap<GroupId, Watched>>,
    /// Lock order: `groups` first, then `peers`.
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// This lock is never held together with another lock.
    recent_stalls: Mutex<degraded::RecentStalls>,
    /// Whether a replica on this node was degraded at the last check.
    was_degraded: AtomicBool,
    /// Wakes the failover loop, so that it checks all groups at once.
    wake: Notify,
    campaigns: Semaphore,
    hand_overs: Semaphore,
}

/// The failover state of one monitored group.
struct Watched {
    group: Weak<Group>,
    suspicion: LeaderSuspicion,
    /// The election states that peers have sent in their own polls about a suspected leader, since this node's last
    /// such poll.
    peer_states: BTreeMap<NodeId, ElectionState>,
    /// The term in which the leader reported that it no longer leads, and the time of that report.
    resigned: Option<(u64, Instant)>,
    /// Since when this node, as the leader, has suspected so many voters that the rest is not a quorum.
    unheard_since: Option<Instant>,
    /// When this node last tried to transfer its leadership because of a stall.
    handed_over_at: Option<Instant>,
    /// The last leadership transfer that this node has started because it is an arbiter, which must not stay leader.
    passing_on: Option<tokio::task::JoinHandle<()>>,
}

/// What failover tracks about a peer: its restarts and its response times.
#[derive(Default)]
struct Peer {
    session: Option<u64>,
    /// When this node noticed the peer's latest restart.
    restarted_at: Option<Instant>,
    /// The recent round-trip time to the peer, as measured by the failure detector.
    round_trip: RoundTripTimes,
    /// How long the peer took to answer the last poll about a suspected leader.
    answered_after: Duration,
    /// The number of consecutive polls about a suspected leader that the peer did not answer in time.
    missed: u32,
    suspected: bool,
}

impl Peer {
    /// Returns how long the peer is expected to take to answer a poll.
    fn answers_after(&self) -> Duration {
        self.round_trip.mean.max(self.answered_after)
    }
}

impl Failover {
    /// Creates the failover of node `me`. `suspicions` and `round_trips` come from its failure detector.
    pub fn new(
        me: NodeId,
        transport: Arc<dyn PeerTransport>,
        suspicions: watch::Receiver<Arc<Suspicions>>,
        round_trips: Box<RoundTrips>,
    ) -> Arc<Self> {
        Arc::new(Self {
            me,
            transport,
            suspicions,
            round_trips,
            groups: Mutex::default(),
            peers: Mutex::default(),
            recent_stalls: Mutex::default(),
            was_degraded: AtomicBool::new(false),
            wake: Notify::new(),
            campaigns: Semaphore::new(limits::CAMPAIGNS_MAX),
            hand_overs: Semaphore::new(limits::HAND_OVERS_MAX),
        })
    }

    /// Monitors the leader of a group until the group stops.
    pub fn watch(self: &Arc<Self>, group: &Arc<Group>) {
        let watched = Watched {
            group: Arc::downgrade(group),
            suspicion: LeaderSuspicion::default(),
            peer_states: BTreeMap::new(),
            resigned: None,
            unheard_since: None,
            handed_over_at: None,
            passing_on: None,
        };
        self.groups.lock().insert(group.id(), watched);
        self.wake.notify_one();
        let failover = Arc::downgrade(self);
        let mut leadership = group.leadership();
        holdfast_host::task::spawn(async move {
            while leadership.changed().await.is_ok() {
                let stopped = leadership.borrow_and_update().stopped.is_some();
                let Some(failover) = failover.upgrade() else {
                    return;
                };
                failover.wake.notify_one();
                if stopped {
                    return;
                }
            }
        });
    }

    /// Runs the failover loop, which checks all groups after each event and at regular intervals.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut suspicions = self.suspicions.clone();
            loop {
                let next = self.check();
                tokio::select! {
                    changed = suspicions.changed() => {
                        if changed.is_err() {
                            tracing::error!(
                                "the failure detector of this node has stopped: until the node is restarted, \
                                 only Raft's election timeouts detect a failed leader, which takes several seconds"
                            );
                            return;
                        }
                        suspicions.borrow_and_update();
                        self.suspicions_changed();
                    }
                    () = self.wake.notified() => {}
                    () = tokio::time::sleep_until(next.into()) => {
                        if next.elapsed() > limits::FAILOVER_OVERSLEPT_MIN {
                            // The failover loop ran late, so this node was paused. Other leaders may have been elected
                            // meanwhile.
                            self.beat_all();
                        }
                    }
                }
            }
        })
    }

    /// Handles an update from the failure detector: notes the peers that have restarted or are reachable again.
    fn suspicions_changed(self: &Arc<Self>) {
        let suspicions = self.suspicions.borrow().clone();
        let now = Instant::now();
        let mut returned = false;
        {
            let mut groups = self.groups.lock();
            for watched in groups.values_mut() {
                watched.suspicion.poll_now(now);
            }
            let mut peers = self.peers.lock();
            let suspected: BTreeSet<NodeId> =
                suspicions.suspicions().map(|(node, _)| node).collect();
            for node in &suspected {
                peers.entry(*node).or_default().suspected = true;
            }
            for (node, peer) in peers.iter_mut() {
                returned |= peer.suspected && !suspected.contains(node);
                peer.suspected = suspected.contains(node);
            }
            for node in suspicions.heard() {
                let peer = peers.entry(node).or_default();
                let session = suspicions.session(node);
                if peer.session.is_some() && peer.session != session {
                    peer.restarted_at = Some(now);
                }
                peer.session = session;
            }
        }
        if returned {
            // A peer is reachable again. After a heartbeat, it follows this leader or reports a newer one.
            self.beat_all();
        }
    }

    fn beat_all(&self) {
        for group in self.led() {
            holdfast_host::task::spawn(async move { group.raft().beat().await });
        }
    }

    fn led(&self) -> Vec<Arc<Group>> {
        let groups = self.groups.lock();
        let running = groups.values().filter_map(|w| w.group.upgrade());
        let led = |group: &Arc<Group>| group.leadership().borrow().leader == Some(self.me);
        running.filter(led).collect()
    }

    /// Updates the round-trip times to the peers.
    fn measure(&self) {
        let round_trips = (self.round_trips)();
        let mut peers = self.peers.lock();
        for (node, round_trip) in round_trips {
            peers.entry(node).or_default().round_trip = round_trip;
        }
    }

    /// Checks every group, and polls the voters of the groups whose leader is suspected. Returns the time of the next
    /// check.
    fn check(self: &Arc<Self>) -> Instant {
        let now = Instant::now();
        let suspicions = self.suspicions_with_recent_stalls(now);
        let mut next = now + limits::FAILOVER_CHECK_EVERY;
        let mut degraded_replicas = 0;
        let mut asked = Vec::new();
        self.measure();
        {
            let mut groups = self.groups.lock();
            groups.retain(|_, watched| watched.group.strong_count() > 0);
            for (id, watched) in groups.iter_mut() {
                let Some(group) = watched.group.upgrade() else {
                    continue;
                };
                let (election, surroundings) = group.raft().election_state();
                let pace = self.pace(&surroundings.voters);
                group.raft().set_round_trip(pace.round_trip);
                group
                    .raft()
                    .set_distant(self.is_any_distant(&surroundings.voters));
                let known = Known {
                    me: self.me,
                    election: &election,
                    surroundings: &surroundings,
                    is_dead: &|node| is_dead(&suspicions, node, &surroundings.voters, self.me),
                    resigned: self.has_resigned(watched, &election, &surroundings, now),
                };
                match watched.suspicion.check(&known, now) {
                    Action::Settled => {}
                    Action::Wait(until) => next = next.min(until),
                    Action::Ask(cause) => {
                        watched.peer_states.clear();
                        asked.push(Asked {
                            id: *id,
                            group: group.clone(),
                            election,
                            voters: surroundings.voters.clone(),
                            cause,
                        });
                    }
                }
                let due = self.check_power(watched, &group, &suspicions, &surroundings, now);
                next = next.min(due.unwrap_or(next));
                self.hand_over_if_sick(watched, &group, &suspicions, now);
                if self.pass_on_if_arbiter(watched, &group, &suspicions) {
                    next = next.min(now + limits::ARBITER_CHECK_EVERY);
                }
                if group.judge_degraded(&suspicions, &surroundings.voters, now) {
                    degraded_replicas += 1;
                    next = next.min(now + limits::DEGRADED_HOLD / 2);
                }
            }
        }
        self.log_degraded(degraded_replicas);
        if let Some(at) = degraded::next_check(&suspicions, now) {
            next = next.min(at);
        }
        if !asked.is_empty() {
            holdfast_host::task::spawn(self.clone().poll(asked));
        }
        next
    }

    /// Returns whether the leader has restarted or has reported that it no longer leads, since its last Raft message.
    fn has_resigned(
        &self,
        watched: &Watched,
        election: &ElectionState,
        surroundings: &Surroundings,
        now: Instant,
    ) -> bool {
        let Some(heard_at) = surroundings.heard_age.and_then(|age| now.checked_sub(age)) else {
            return false;
        };
        let term = election.ballot.term;
        let reported = watched
            .resigned
            .is_some_and(|(resigned_in, at)| resigned_in == term && at > heard_at);
        reported || self.restarted_since(election.ballot.node, heard_at)
    }

    fn restarted_since(&self, node: NodeId, at: Instant) -> bool {
        let peers = self.peers.lock();
        let restarted_at = peers.get(&node).and_then(|peer| peer.restarted_at);
        restarted_at.is_some_and(|restarted| restarted > at)
    }

    /// Marks a leader as powerless if neither the failure detector nor Raft reaches a quorum. Such a leader refuses
    /// requests instead of letting them wait. Returns the time of the next check.
    fn check_power(
        &self,
        watched: &mut Watched,
        group: &Arc<Group>,
        suspicions: &Suspicions,
        surroundings: &Surroundings,
        now: Instant,
    ) -> Option<Instant> {
        let voters = &surroundings.voters;
        let reached = |node| suspicions.suspicion(self.me, node).is_none();
        let visible = voters.is_quorum(reached);
        let quorum_age = surroundings.quorum_age.filter(|_| !visible);
        let Some(quorum_age) = quorum_age else {
            watched.unheard_since = None;
            group.set_powerless(false);
            return None;
        };
        let since = *watched.unheard_since.get_or_insert(now);
        let silent = now.duration_since(since).min(quorum_age);
        let powerless = silent >= limits::POWERLESS_AFTER;
        group.set_powerless(powerless);
        // Send a heartbeat: Raft's connections may still work while those of the failure detector are cut.
        let probed = group.clone();
        holdfast_host::task::spawn(async move { probed.raft().beat().await });
        (!powerless).then(|| now + limits::POWERLESS_AFTER / 2)
    }

    fn is_any_distant(&self, voters: &[NodeId]) -> bool {
        let peers = self.peers.lock();
        let mut of_voters = voters.iter().filter_map(|voter| peers.get(voter));
        of_voters.any(|peer| peer.round_trip.floor >= limits::DISTANT_ROUND_TRIP_MIN)
    }

    fn pace(&self, voters: &[NodeId]) -> Pace {
        let peers = self.peers.lock();
        let of_voters = voters.iter().filter_map(|voter| peers.get(voter));
        Pace {
            round_trip: of_voters
                .filter(|peer| !peer.suspected)
                .map(Peer::answers_after)
                .max()
                .unwrap_or_default(),
        }
    }
}

/// Returns whether other voters may campaign against `node`. They may if a majority suspects it, if it reports that it
/// reaches no quorum, or if it has stalled for too long without transferring its leadership.
fn is_dead(suspicions: &Suspicions, node: NodeId, voters: &Voters, me: NodeId) -> bool {
    node != me
        && (suspicions.is_suspected(node, voters)
            || health::is_overdue(suspicions, node, voters)
            || health::hears_no_quorum(suspicions, node, voters))
}
