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
//! leader whose disk hangs transfers its leadership ([`degraded`]).

mod decision;
mod degraded;
mod poll;
#[cfg(test)]
mod simulation;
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

use holdfast_detector::Suspicions;

use self::{
    poll::Asked,
    suspicion::{Cause, Known, LeaderSuspicion, Look, Pace},
};
use super::{Group, health};
use crate::{
    limits,
    raft::{ElectionState, GroupId, NodeId, PeerTransport, Surroundings, Voters},
};

/// The round trips to the peers, as the detector has measured them of late.
pub type RoundTrips = dyn Fn() -> Vec<(NodeId, Duration)> + Send + Sync;

/// Watches over the leaders of all groups of a node.
pub struct Failover {
    me: NodeId,
    transport: Arc<dyn PeerTransport>,
    suspicions: watch::Receiver<Arc<Suspicions>>,
    round_trips: Box<RoundTrips>,
    /// Never held across a wait.
    groups: Mutex<BTreeMap<GroupId, Watched>>,
    /// Never locked before `groups`.
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// Never locked together with another lock.
    recent_stalls: Mutex<degraded::RecentStalls>,
    /// Whether a replica on this node was degraded at the last look.
    was_degraded: AtomicBool,
    /// Woken when there is something to look at.
    stirred: Notify,
    campaigns: Semaphore,
    hand_overs: Semaphore,
}

/// A group and what is thought of its leader.
struct Watched {
    group: Weak<Group>,
    suspicion: LeaderSuspicion,
    /// Where peers said that they stand when they asked, since this node asked last.
    told: BTreeMap<NodeId, ElectionState>,
    /// The term in which its leader said that it does not lead, and when.
    resigned: Option<(u64, Instant)>,
    /// Since when this leader has heard no quorum, and its connections neither.
    unheard_since: Option<Instant>,
    /// When this leader last tried to hand over because it is sick.
    handed_over_at: Option<Instant>,
}

/// What is known of a peer beside the suspicions.
#[derive(Default)]
struct Peer {
    session: Option<u64>,
    /// When it was first seen in another start than before.
    restarted_at: Option<Instant>,
    /// The round trip of late, as the detector measures it.
    round_trip: Duration,
    /// How long the last answer to a poll took.
    answered_after: Duration,
    /// Polls in a row that it did not answer in time.
    missed: u32,
    suspected: bool,
}

impl Peer {
    /// How long a question and its answer take.
    fn answers_after(&self) -> Duration {
        self.round_trip.max(self.answered_after)
    }
}

impl Failover {
    /// Of the node `me`, with what its detector publishes and measures.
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
            stirred: Notify::new(),
            campaigns: Semaphore::new(limits::CAMPAIGNS_MAX),
            hand_overs: Semaphore::new(limits::HAND_OVERS_MAX),
        })
    }

    /// Watches over a group, for as long as it runs.
    pub fn watch(self: &Arc<Self>, group: &Arc<Group>) {
        let watched = Watched {
            group: Arc::downgrade(group),
            suspicion: LeaderSuspicion::default(),
            told: BTreeMap::new(),
            resigned: None,
            unheard_since: None,
            handed_over_at: None,
        };
        self.groups.lock().insert(group.id(), watched);
        self.stirred.notify_one();
        let failover = Arc::downgrade(self);
        let mut leadership = group.leadership();
        tokio::spawn(async move {
            while leadership.changed().await.is_ok() {
                let stopped = leadership.borrow_and_update().stopped.is_some();
                let Some(failover) = failover.upgrade() else {
                    return;
                };
                failover.stirred.notify_one();
                if stopped {
                    return;
                }
            }
        });
    }

    /// Looks at all groups whenever something happens, for as long as it is polled.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut suspicions = self.suspicions.clone();
            loop {
                let next = self.look();
                tokio::select! {
                    changed = suspicions.changed() => {
                        if changed.is_err() {
                            tracing::error!(
                                "the failure detector of this node has ended: until the node is started again, only \
                                 the timers of the groups find a leader that is dead, some seconds later"
                            );
                            return;
                        }
                        suspicions.borrow_and_update();
                        self.suspicions_changed();
                    }
                    () = self.stirred.notified() => {}
                    () = tokio::time::sleep_until(next.into()) => {
                        if next.elapsed() > limits::FAILOVER_OVERSLEPT_MIN {
                            // Others may have been elected while this node did not run.
                            self.beat_all();
                        }
                    }
                }
            }
        })
    }

    /// Takes in changed suspicions.
    fn suspicions_changed(self: &Arc<Self>) {
        let suspicions = self.suspicions.borrow().clone();
        let now = Instant::now();
        let mut returned = false;
        {
            let mut groups = self.groups.lock();
            for watched in groups.values_mut() {
                watched.suspicion.stir(now);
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
            // A leader is followed again, or learns that another was elected.
            self.beat_all();
        }
    }

    fn beat_all(&self) {
        for group in self.led() {
            tokio::spawn(async move { group.raft().beat().await });
        }
    }

    fn led(&self) -> Vec<Arc<Group>> {
        let groups = self.groups.lock();
        let running = groups.values().filter_map(|w| w.group.upgrade());
        let led = |group: &Arc<Group>| group.leadership().borrow().leader == Some(self.me);
        running.filter(led).collect()
    }

    /// Takes in how far the peers are.
    fn measure(&self) {
        let round_trips = (self.round_trips)();
        let mut peers = self.peers.lock();
        for (node, round_trip) in round_trips {
            peers.entry(node).or_default().round_trip = round_trip;
        }
    }

    /// Looks at every group, polls those whose leader is suspected, and tells when to look again.
    fn look(self: &Arc<Self>) -> Instant {
        let now = Instant::now();
        let suspicions = self.suspicions_with_recent_stalls(now);
        let mut next = now + limits::FAILOVER_LOOK_EVERY;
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
                let known = Known {
                    me: self.me,
                    election: &election,
                    surroundings: &surroundings,
                    is_dead: &|node| is_dead(&suspicions, node, &surroundings.voters, self.me),
                    resigned: self.has_resigned(watched, &election, &surroundings, now),
                };
                match watched.suspicion.look(&known, now) {
                    Look::Settled => {}
                    Look::Wait(until) => next = next.min(until),
                    Look::Ask(cause) => {
                        watched.told.clear();
                        asked.push(Asked {
                            id: *id,
                            group: group.clone(),
                            election,
                            voters: surroundings.voters.clone(),
                            cause,
                        });
                    }
                }
                let check = self.check_power(watched, &group, &suspicions, &surroundings, now);
                next = next.min(check.unwrap_or(next));
                self.hand_over_if_sick(watched, &group, &suspicions, now);
                if group.judge_degraded(&suspicions, &surroundings.voters, now) {
                    degraded_replicas += 1;
                    next = next.min(now + limits::DEGRADED_HOLD / 2);
                }
            }
        }
        self.log_degraded(degraded_replicas);
        if let Some(at) = degraded::next_look(&suspicions, now) {
            next = next.min(at);
        }
        if !asked.is_empty() {
            tokio::spawn(self.clone().poll(asked));
        }
        next
    }

    /// Whether the leader that this node follows has said that it does not lead, or was started anew,
    /// since it was heard.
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
        let said = watched
            .resigned
            .is_some_and(|(resigned_in, at)| resigned_in == term && at > heard_at);
        said || self.restarted_since(election.ballot.node, heard_at)
    }

    fn restarted_since(&self, node: NodeId, at: Instant) -> bool {
        let peers = self.peers.lock();
        let restarted_at = peers.get(&node).and_then(|peer| peer.restarted_at);
        restarted_at.is_some_and(|restarted| restarted > at)
    }

    /// A leader that hears no quorum of voters, neither by the detector nor by its own messages, has no
    /// power: requests are refused instead of waiting. Tells when to look again.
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
        // The detector may be cut off where the groups are not.
        let probed = group.clone();
        tokio::spawn(async move { probed.raft().beat().await });
        (!powerless).then(|| now + limits::POWERLESS_AFTER / 2)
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

/// Whether others may stand against a node: a majority of the voters holds it for dead, or it says itself
/// that it hears no majority, or is so sick that it should have handed over.
fn is_dead(suspicions: &Suspicions, node: NodeId, voters: &Voters, me: NodeId) -> bool {
    node != me
        && (suspicions.is_suspected(node, voters)
            || health::is_overdue(suspicions, node, voters)
            || health::hears_no_quorum(suspicions, node, voters))
}
