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
//! The [election timeout](election_timeout) is long and only a fallback. This module elects within milliseconds. A voter
//! that suspects its leader polls the other voters. One round trip later, each knows whether the group has a leader and
//! which voter has the longest log. Only the best candidate campaigns.
//!
//! - A leader is replaced only if a majority of the voters suspects it, if it reaches no quorum, if it reports that it
//!   does not lead, or if its process is known to have restarted. One broken link deposes no leader.
//! - Health is progress. When work [stands still](standstill), the link is [probed](link_probe) with a large message. A
//!   leader that commits nothing gives way.
//! - Every time follows the round trips and the [disks](conditions) of the voters.
//! - Votes compare logs, and reads depend on no lease. So a mistake costs only an election.
//! - Everything in flight is bounded: one message per peer and poll, and a fixed number of campaigns.
//!
//! A leader that hears no quorum also refuses requests instead of letting them wait ([`Group::is_powerless`]). A leader
//! transfers its leadership if its disk hangs ([`degraded`]), if it is an arbiter, or if another voter reaches more
//! voters ([`succession`]).

mod conditions;
mod decision;
mod degraded;
mod election_timeout;
mod link_probe;
mod peers;
mod poll;
mod standstill;
mod succession;
mod suspicion;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Instant,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

use holdfast_detector::{RoundTripTimes, Suspicions};

use self::{
    conditions::Conditions,
    election_timeout::ElectionTimeout,
    peers::Peer,
    poll::Asked,
    standstill::Standstills,
    succession::Succession,
    suspicion::{Action, Cause, Known, LeaderSuspicion},
};
use super::{Group, health, links::Links};
use crate::{
    limits,
    raft::{ElectionState, GroupId, NodeId, Pace, PeerTransport, Surroundings, Voters},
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
    /// The disks and links of all nodes, as of the last check. The lock is held only to copy or replace the value.
    conditions: Mutex<Arc<Conditions>>,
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
#[derive(Default)]
struct Watched {
    group: Weak<Group>,
    suspicion: LeaderSuspicion,
    /// The election states that peers have sent in their own polls about a suspected leader, since this node's last
    /// such poll.
    peer_states: BTreeMap<NodeId, ElectionState>,
    /// The term in which the leader has reported that it no longer leads. Its heartbeats do not take that back, but its
    /// answer to a poll can.
    resigned: Option<u64>,
    /// Since when this node, as the leader, has suspected so many voters that the rest is not a quorum.
    unheard_since: Option<Instant>,
    /// When this node last tried to transfer its leadership because of a stall.
    handed_over_at: Option<Instant>,
    standstills: Standstills,
    /// The term in which this node, as the leader, asks the other voters to replace it.
    gave_way_in: Option<u64>,
    succession: Succession,
    election_timeout: ElectionTimeout,
}

/// What this node knows about the voters of one group at one moment.
struct View {
    /// The failure detector's reports, without the stalls of disks that are no slower than a quorum's.
    suspicions: Arc<Suspicions>,
    conditions: Arc<Conditions>,
    voters: Voters,
    pace: Pace,
    now: Instant,
}

impl View {
    fn links(&self) -> Links<'_> {
        Links::new(&self.suspicions, &self.conditions.blocked, &self.voters)
    }

    /// Returns whether `node` is healthy and reaches a quorum.
    fn can_lead(&self, node: NodeId) -> bool {
        health::is_well(&self.suspicions, node) && self.links().reaches_quorum(node)
    }

    /// Returns whether another voter reaches a healthy quorum that leaves out `node`.
    fn can_do_without(&self, node: NodeId) -> bool {
        let counts = |voter| voter != node && health::is_well(&self.suspicions, voter);
        let has_quorum = |candidate| {
            let follows = |voter| counts(voter) && self.links().works(candidate, voter);
            counts(candidate) && self.voters.is_quorum(follows)
        };
        self.voters.iter().copied().any(has_quorum)
    }

    /// Returns whether `node` answers, but cannot lead: it reaches no quorum, or it has stalled for too long without
    /// transferring its leadership.
    fn is_unfit(&self, node: NodeId) -> bool {
        // A stalled leader has had its time to transfer the leadership.
        if health::is_overdue(&self.suspicions, node, &self.voters) {
            return true;
        }
        if health::hears_no_quorum(&self.suspicions, node, &self.voters) {
            return true;
        }
        // Its links drop large messages. A node that cannot lead either may itself be the cause of that.
        self.links().is_blocked_off(node) && self.can_lead(self.suspicions.me())
    }

    /// Returns whether other voters may campaign against `node`.
    fn is_dead(&self, node: NodeId) -> bool {
        node != self.suspicions.me()
            && (self.suspicions.is_suspected(node, &self.voters) || self.is_unfit(node))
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
            conditions: Mutex::default(),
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
            ..Watched::default()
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
                                 it needs minutes to replace a failed leader"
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

    /// Handles an update from the failure detector.
    fn suspicions_changed(self: &Arc<Self>) {
        let now = Instant::now();
        for watched in self.groups.lock().values_mut() {
            watched.suspicion.poll_now(now);
        }
        if self.note_restarts_and_returns(now) {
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

    /// Returns what this node knows about `voters`, from the failure detector's reports and the nodes' conditions.
    fn view(&self, suspicions: &Arc<Suspicions>, voters: Voters, now: Instant) -> View {
        let conditions = self.conditions.lock().clone();
        let pace = Pace {
            round_trip: self.longest_round_trip(&voters),
            sync: conditions.sync_of_quorum(suspicions, &voters),
        };
        View {
            suspicions: conditions.relative_stalls(suspicions, &voters, pace.sync, now),
            conditions,
            voters,
            pace,
            now,
        }
    }

    /// Like [`Self::view`], with the latest reports.
    fn view_now(&self, voters: Voters) -> View {
        let suspicions = self.suspicions.borrow().clone();
        self.view(&suspicions, voters, Instant::now())
    }

    /// Checks every group, and polls the voters of the groups whose leader is suspected. Returns the time of the next
    /// check.
    fn check(self: &Arc<Self>) -> Instant {
        let now = Instant::now();
        let suspicions = self.suspicions_with_recent_stalls(now);
        self.measure_round_trips();
        self.share_conditions(&suspicions, now);

        let mut due = Vec::from_iter(degraded::next_check(&suspicions, now));
        let mut degraded_replicas = 0;
        let mut asked = Vec::new();
        let mut groups = self.groups.lock();
        groups.retain(|_, watched| watched.group.strong_count() > 0);
        for watched in groups.values_mut() {
            let Some(group) = watched.group.upgrade() else {
                continue;
            };
            let view = self.view(&suspicions, group.raft().voters(), now);
            group.raft().set_pace(view.pace);
            group.raft().set_distant(self.is_any_distant(&view.voters));
            group.set_blocked_links(&view.conditions.blocked);
            due.extend(self.check_progress(watched, &group, &view));

            let (election, surroundings) = group.raft().election_state();
            let known = Known {
                me: self.me,
                election: &election,
                surroundings: &surroundings,
                is_dead: &|node| view.is_dead(node),
                resigned: self.has_resigned(watched, &election, &surroundings, now),
            };
            match watched.suspicion.check(&known, now) {
                Action::Settled => {}
                Action::Wait(until) => due.push(until),
                Action::Ask(cause) => {
                    watched.peer_states.clear();
                    asked.push(Asked {
                        id: group.id(),
                        group: group.clone(),
                        election,
                        voters: view.voters.clone(),
                        cause,
                    });
                }
            }
            due.extend(self.check_election_timeout(watched, &group, &known, now));
            due.extend(self.check_power(watched, &group, &view, &surroundings));
            self.hand_over_if_sick(watched, &group, &view);
            due.extend(self.pass_on_to_better_leader(watched, &group, &view));
            if group.judge_degraded(&view.suspicions, &view.voters, now) {
                degraded_replicas += 1;
                due.push(now + limits::DEGRADED_HOLD / 2);
            }
        }
        drop(groups);
        due.extend(self.probe_links(&suspicions, now));
        self.log_degraded(degraded_replicas);
        if !asked.is_empty() {
            holdfast_host::task::spawn(self.clone().poll(asked));
        }
        let regular = now + limits::FAILOVER_CHECK_EVERY;
        due.into_iter().fold(regular, Instant::min)
    }

    /// Returns whether the leader has reported that it no longer leads, or has restarted since its last Raft message.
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
        watched.resigned == Some(election.ballot.term)
            || self.restarted_since(election.ballot.node, heard_at)
    }

    /// Marks a leader as powerless if its lease has ended, or if neither the failure detector nor Raft reaches a quorum.
    /// Such a leader refuses requests instead of letting them wait. Returns the time of the next check.
    fn check_power(
        &self,
        watched: &mut Watched,
        group: &Arc<Group>,
        view: &View,
        surroundings: &Surroundings,
    ) -> Option<Instant> {
        group.raft().set_silent(surroundings.is_silent);
        let has_no_lease = surroundings.quorum_age.is_some() && surroundings.unled_for.is_some();
        let reached = |node| view.suspicions.suspicion(self.me, node).is_none();
        let detector_reaches_quorum = view.voters.is_quorum(reached);
        // Only a leader has a quorum's age. While its detector reaches a quorum, the lease alone decides.
        let quorum_age = surroundings.quorum_age.filter(|_| !detector_reaches_quorum);
        let Some(unheard_by_raft) = quorum_age else {
            watched.unheard_since = None;
            group.set_powerless(has_no_lease);
            return has_no_lease.then(|| view.now + limits::POWERLESS_AFTER / 2);
        };
        let since = *watched.unheard_since.get_or_insert(view.now);
        let unheard_by_detector = view.now.duration_since(since);
        // An answer on either path shows that the quorum is there.
        let unheard_for = unheard_by_detector.min(unheard_by_raft);
        let powerless =
            has_no_lease || unheard_for >= limits::POWERLESS_AFTER + view.pace.two_steps();
        group.set_powerless(powerless);
        // Send a heartbeat: Raft's connections may still work while those of the failure detector are cut.
        let probed = group.clone();
        holdfast_host::task::spawn(async move { probed.raft().beat().await });
        (!powerless).then(|| view.now + limits::POWERLESS_AFTER / 2)
    }
}
