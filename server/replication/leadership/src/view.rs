//! What a node knows about the voters of a group: who reaches whom, who stalls, and how fast a quorum works.
//!
//! A node or a link of which nothing is known counts as healthy.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_detector::{Stall, Suspicions, limits::STALL_REPORTED_MIN};
use holdfast_host::Part;
use holdfast_planted::planted;

use crate::{NodeId, Voters, limits};

/// The known health and latencies of a node, apart from the failure detector's latest reports.
#[derive(Clone, Debug, Default)]
pub struct Condition {
    /// The expected latency of a write to the node's log.
    pub sync: Duration,
    /// The expected time for the node to answer a poll, which is a request for its election state.
    pub round_trip: Duration,
    /// The node's round-trip times to its peers, without queueing time. It reports them only while one is above normal.
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// The node's normal round-trip times to its peers. Known only for the local node.
    pub usual_round_trips: BTreeMap<NodeId, Duration>,
    /// The node's longest recent [lapse](crate::Lapses), which is a short pause of its process.
    pub lapse: Duration,
    /// The node's process has just paused for a short time.
    pub is_short_of_cpu: bool,
    /// The peers that answer the node's heartbeats, but not its large messages.
    pub blocked: Vec<NodeId>,
    /// The peers that have yet to answer a probe for such a link. Known only for the local node.
    pub doubted: Vec<NodeId>,
    /// The node's disk is nearly full.
    pub is_short_of_space: bool,
    /// The groups in which the node still ranks lower as a leader because of a forced resignation.
    pub gave_way_in: BTreeSet<u64>,
    /// When the node's latest restart was noticed.
    pub restarted_at: Option<Instant>,
    /// For a peer: the component that stalled most recently, and when that stall was last seen.
    pub last_stall: Option<(Part, Instant)>,
}

/// The known health and latencies of all nodes. All groups on a node share this map.
pub type Conditions = BTreeMap<NodeId, Condition>;

/// The preferred leaders and the arbiters of a group. They affect only who leads, so nodes need not agree on them.
#[derive(Clone, Debug, Default)]
pub struct Preferences {
    /// The voters, the preferred leader first. Empty until placement has set it.
    pub order: Vec<NodeId>,
    /// The members that vote, but hand over any leadership that they get.
    pub arbiters: Vec<NodeId>,
}

/// The measured speed of the links, disks and processes of a group's voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    /// The longest recent round trip to a voter.
    pub round_trip: Duration,
    /// The time that a quorum of the voters needs to sync a write to their logs.
    pub sync: Duration,
    /// The longest recent [lapse](crate::Lapses) of a voter, if several voters have had one. Otherwise zero.
    pub lapse: Duration,
}

impl Pace {
    /// Returns the measured election delay: the time for two rounds, each of which sends a message, syncs it and
    /// answers. A round may wait for the one before it, so every timeout allows for two.
    pub fn two_steps(self) -> Duration {
        planted!(ElectionsIgnoreSyncTime => return 2 * self.round_trip);
        2 * (self.round_trip + self.sync.min(limits::SYNC_COUNTED_MAX)) + self.grace()
    }

    /// Returns the time from a vote until its winner is expected to have announced itself.
    pub fn settles_within(self) -> Duration {
        limits::ELECTION_SETTLES_WITHIN + self.two_steps()
    }

    /// Returns the time from the first voter noticing a dead node until all voters have reported it.
    fn suspicion_settles_within(self) -> Duration {
        limits::SUSPICION_SETTLES_WITHIN + 2 * self.round_trip + self.grace()
    }

    /// Returns the time that is subtracted from a node's silence or stall while several voters have lapses.
    pub fn grace(self) -> Duration {
        2 * self.lapse
    }
}

/// What this node knows about the voters of one group at one moment.
#[derive(Clone, Debug)]
pub struct View {
    /// The id of the group.
    pub group: u64,
    /// The voters of the current membership.
    pub voters: Voters,
    /// The failure detector's reports.
    pub suspicions: Arc<Suspicions>,
    /// The measured delays of the voters' links, disks and processes. They are computed from the other fields.
    pub pace: Pace,
    /// The time at which this view was taken.
    pub now: Instant,
    pub(crate) preferences: Arc<Preferences>,
    conditions: Arc<Conditions>,
}

impl View {
    /// Creates a view from the given reports, and computes the voters' measured delays ([`Pace`]).
    pub fn new(
        group: u64,
        voters: Voters,
        suspicions: Arc<Suspicions>,
        conditions: Arc<Conditions>,
        preferences: Arc<Preferences>,
        now: Instant,
    ) -> Self {
        let mut view = Self {
            group,
            voters,
            suspicions,
            pace: Pace::default(),
            now,
            preferences,
            conditions,
        };
        let heard = view.others().filter(|voter| !view.suspects(*voter));
        let round_trips = heard.map(|voter| view.condition(voter, |it| it.round_trip));
        let sync = view.of_best_quorum(|_| true, |it| it.sync);
        view.pace = Pace {
            round_trip: round_trips.max().unwrap_or_default(),
            sync: sync.unwrap_or_default(),
            lapse: view.shared_lapse(),
        };
        view
    }

    /// Returns the node whose view this is.
    pub fn me(&self) -> NodeId {
        self.suspicions.me()
    }

    /// Returns the voters without this node.
    pub fn others(&self) -> impl Iterator<Item = NodeId> {
        self.voters
            .iter()
            .copied()
            .filter(|voter| *voter != self.me())
    }

    /// Returns whether this node's own failure detector suspects `node`.
    pub fn suspects(&self, node: NodeId) -> bool {
        self.suspicions.suspicion(self.me(), node).is_some()
    }

    /// Returns whether `observer` has suspected `subject` for at least this long.
    pub(crate) fn has_suspected_for(
        &self,
        observer: NodeId,
        subject: NodeId,
        time: Duration,
    ) -> bool {
        let suspicion = self.suspicions.suspicion(observer, subject);
        suspicion.is_some_and(|it| self.now.duration_since(it.since) >= time)
    }

    /// Returns whether `node` is an arbiter: it votes, but hands over any leadership that it gets.
    pub fn is_arbiter(&self, node: NodeId) -> bool {
        self.preferences.arbiters.contains(&node)
    }

    /// Returns the value that `part` selects from the known health and latencies of `node`.
    pub(crate) fn condition<T: Default>(&self, node: NodeId, part: impl Fn(&Condition) -> T) -> T {
        self.conditions.get(&node).map(part).unwrap_or_default()
    }

    /// Returns the lowest delay that all members of some quorum stay within, so that a slow minority has no effect.
    /// `time` gives a voter's delay. Only unsuspected voters that pass `counts` can be in that quorum.
    pub(crate) fn of_best_quorum(
        &self,
        counts: impl Fn(NodeId) -> bool,
        time: fn(&Condition) -> Duration,
    ) -> Option<Duration> {
        let is_within = |voter, bound| {
            !self.suspects(voter) && self.condition(voter, time) <= bound && counts(voter)
        };
        let times = self.voters.iter().map(|voter| self.condition(*voter, time));
        times
            .filter(|bound| self.voters.is_quorum(|voter| is_within(voter, *bound)))
            .min()
    }

    fn shared_lapse(&self) -> Duration {
        let lapses = self
            .voters
            .iter()
            .map(|voter| self.condition(*voter, |it| it.lapse));
        // Timeouts are extended for lapses only if at least two voters have had one.
        if lapses.clone().filter(|lapse| !lapse.is_zero()).count() < 2 {
            return Duration::ZERO;
        }
        lapses.max().unwrap_or_default()
    }

    /// Returns the stalled component of `node`, and how much longer it has stalled than is usual among the voters.
    pub fn stall(&self, node: NodeId) -> Option<(Part, Duration)> {
        let Stall { part, since } = self.suspicions.stalled(node)?;
        let age = self
            .now
            .duration_since(since)
            .checked_sub(self.pace.grace())?;
        planted!(ElectionsIgnoreSyncTime => return Some((part, age)));
        // If a quorum has slow disks, only the time beyond twice the quorum's sync latency counts as a stall.
        if part == Part::LogSync && self.pace.sync >= STALL_REPORTED_MIN {
            let beyond = self
                .condition(node, |it| it.sync)
                .checked_sub(2 * self.pace.sync)?;
            return Some((part, beyond));
        }
        Some((part, age))
    }

    /// Returns whether a peer has stalled very recently, in a way that slow disks or shared lapses do not explain.
    pub(crate) fn has_just_stalled(&self, node: NodeId) -> bool {
        let Some((part, seen)) = self.condition(node, |it| it.last_stall) else {
            return false;
        };
        let is_usual = match part {
            Part::LogSync => self.pace.sync >= STALL_REPORTED_MIN,
            Part::EventLoop | Part::Apply => !self.pace.lapse.is_zero(),
        };
        !is_usual && self.now < seen + limits::STALL_REMEMBERED
    }

    /// Returns the length of [`Self::stall`], or zero.
    pub(crate) fn stalled_for(&self, node: NodeId) -> Duration {
        self.stall(node).map_or(Duration::ZERO, |(_, age)| age)
    }

    /// Returns whether either node has found that the link between them drops large messages.
    pub fn is_blocked(&self, one: NodeId, other: NodeId) -> bool {
        let reports = |node, peer| self.condition(node, |it| it.blocked.contains(&peer));
        reports(one, other) || reports(other, one)
    }

    /// Returns whether this node waits for the answer to a probe of its link to `peer`.
    pub fn doubts_link_to(&self, peer: NodeId) -> bool {
        self.condition(self.me(), |it| it.doubted.contains(&peer))
    }

    /// Returns whether the link drops large messages, or one node has suspected the other for at least `time`.
    fn is_broken_for(&self, one: NodeId, other: NodeId, time: Duration) -> bool {
        self.has_suspected_for(one, other, time)
            || self.has_suspected_for(other, one, time)
            || self.is_blocked(one, other)
    }

    /// Returns whether two nodes can exchange both small and large messages.
    pub fn is_linked(&self, one: NodeId, other: NodeId) -> bool {
        !self.is_broken_for(one, other, Duration::ZERO)
    }

    /// Returns whether `node` has working links to a quorum of the voters.
    pub fn reaches_quorum(&self, node: NodeId) -> bool {
        self.voters.is_quorum(|voter| self.is_linked(node, voter))
    }

    /// Returns whether `node` reaches a quorum without the voters that a majority has just begun to suspect. `node` may
    /// be the last to notice that such a voter is dead.
    pub(crate) fn will_reach_quorum(&self, node: NodeId) -> bool {
        let settled = self.pace.suspicion_settles_within();
        let has_just_failed = |voter| {
            self.suspicions
                .is_suspected_at(voter, &self.voters, self.now)
                && !self.has_suspected_for(self.me(), voter, settled)
        };
        self.voters
            .is_quorum(|voter| self.is_linked(node, voter) && !has_just_failed(voter))
    }

    /// Returns the number of voters that `node` reaches, itself included.
    pub(crate) fn reach(&self, node: NodeId) -> usize {
        // Ignore recent suspicions. Otherwise the last voter to notice a dead node would seem to reach the most voters.
        let settled = self.pace.suspicion_settles_within();
        let voters = self.voters.iter();
        voters
            .filter(|voter| !self.is_broken_for(node, **voter, settled))
            .count()
    }

    /// Returns whether there is an indirect route to the voter `target`, through a voter that also reaches a quorum.
    pub fn has_detour(&self, target: NodeId) -> bool {
        let leads_there = |via: NodeId| {
            self.suspicions.hears(via)
                && self.is_linked(self.me(), via)
                && self.is_linked(via, target)
                && self.reaches_quorum(via)
        };
        self.voters.contains(&target) && self.voters.iter().any(|via| leads_there(*via))
    }

    /// Returns whether no peer can connect to this node, while a quorum of the other voters answers this node's calls.
    pub fn can_only_call_out(&self) -> bool {
        self.voters
            .is_quorum(|voter| self.suspicions.is_reached_one_way(voter))
    }

    /// Returns whether a node is stalled or was recently suspected, so that a decision can change as time passes.
    pub(crate) fn is_in_flux(&self) -> bool {
        let settled = 2 * limits::POWERLESS_AFTER + self.pace.two_steps();
        let is_young = |observer, subject| {
            self.suspicions.suspicion(observer, subject).is_some()
                && !self.has_suspected_for(observer, subject, settled)
        };
        self.others().chain([self.me()]).any(|node| {
            self.suspicions.stalled(node).is_some()
                || self.voters.iter().any(|subject| is_young(node, *subject))
        })
    }
}
