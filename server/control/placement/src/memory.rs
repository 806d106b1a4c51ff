//! The state that the planner keeps between runs: timestamps, counters and steps in progress.
//!
//! This state may be lost at any time. A new planner starts from the observations, and treats all nodes as if they had
//! just returned. Only the zones chosen for [`Home::Auto`](crate::Home::Auto) are worth storing elsewhere. Without
//! them, the leader's zone becomes the home of a keyspace.

mod record;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub(crate) use record::{Issued, Record, Swap};

use crate::{
    Cluster, KeyspaceId, Load, NodeId, Observation, Observed, Policy, Step,
    auto_home::AutoHome,
    index::{Index, State},
};

/// The state of one planner between runs. Each call of [`plan`](crate::plan()) updates it.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    pub(crate) nodes: BTreeMap<NodeId, NodeRecord>,
    pub(crate) keyspaces: BTreeMap<KeyspaceId, Record>,
    /// The nodes at the last planner run: id, zone, health, and whether the node was usable.
    known: Vec<(NodeId, String, State, bool)>,
    /// Four sets of members at the last planner run: `must_vote`, arbiters, healthy readers, and unhealthy readers.
    special: [BTreeSet<NodeId>; 5],
    pub(crate) changes: Changes,
    /// The time of the last rate-limited leadership transfer.
    pub(crate) last_leader_move: Option<Duration>,
    pub(crate) refusals: Vec<Refusal>,
}

/// A needed placement step that is not taken, because it would lose the quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The refused change of voters.
    pub step: Step,
    /// Says how many voters are healthy and caught up, and how many a quorum needs.
    pub why: String,
}

impl Memory {
    /// Creates the state of a planner that has not run yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the home zone that was chosen for a keyspace with [`Home::Auto`](crate::Home::Auto).
    pub fn auto_home(&self, keyspace: KeyspaceId) -> Option<&str> {
        Some(&self.auto(keyspace)?.home)
    }

    /// Returns whether writes have confirmed or chosen the automatic home. Until then, the home can change quickly.
    pub fn is_auto_home_settled(&self, keyspace: KeyspaceId) -> bool {
        self.auto(keyspace).is_some_and(|auto| auto.is_settled)
    }

    /// Returns a summary of the writes per zone in the last time window, for a keyspace with an automatic home.
    pub fn auto_saw(&self, keyspace: KeyspaceId) -> Option<&str> {
        Some(&self.auto(keyspace)?.saw)
    }

    fn auto(&self, keyspace: KeyspaceId) -> Option<&AutoHome> {
        self.keyspaces.get(&keyspace)?.auto.as_ref()
    }

    /// Sets the current home of a keyspace with [`Home::Auto`](crate::Home::Auto). Pass
    /// [`Choice::home`](crate::Choice::home) for a new keyspace, or the value of [`auto_home`](Self::auto_home) from an
    /// earlier planner. Without this call, the leader's zone becomes the home.
    pub fn restore_auto_home(
        &mut self,
        keyspace: KeyspaceId,
        home: &str,
        is_settled: bool,
        observed: &Observed,
    ) {
        let Some(observation) = observed.keyspaces.get(&keyspace) else {
            return;
        };
        let writes = &observation.writes_by_zone;
        let auto = AutoHome::new(home.to_owned(), is_settled, writes, &observed.cluster);
        let index = Index::new(&observed.cluster);
        self.record(keyspace, observation, &index).auto = Some(auto);
    }

    /// Records that the running step of a keyspace has failed before its timeout. The step is retried after a backoff.
    pub fn step_failed(&mut self, keyspace: KeyspaceId, cluster: &Cluster) {
        if let Some(record) = self.keyspaces.get_mut(&keyspace)
            && record.issued.is_some()
        {
            record.fail(cluster.now, &cluster.policy);
        }
    }

    /// Returns the placement steps that were refused since the last call. A step that stays refused is returned only
    /// once.
    pub fn take_refusals(&mut self) -> Vec<Refusal> {
        std::mem::take(&mut self.refusals)
    }

    /// Updates the node records and the list of keyspaces from the observed cluster.
    pub(crate) fn see(&mut self, observed: &Observed, index: &Index<'_>) {
        let Cluster { now, policy, .. } = &observed.cluster;
        for node in &index.nodes {
            let record = self.nodes.entry(node.id).or_default();
            record.see(node.state, *now, policy);
        }
        self.nodes.retain(|node, record| {
            let is_member = index.node(*node).is_some();
            if !is_member {
                record.see(State::Dead, *now, policy);
            }
            is_member || record.seats != Load::default() || record.leaders > 0
        });
        self.changes.see(&mut self.known, index);
        let cluster = &observed.cluster;
        let readers = cluster.readers.difference(&cluster.excluded);
        let (healthy, other) = readers.partition(|id| index.state(**id) == State::Healthy);
        let (must_vote, arbiters) = (cluster.must_vote.clone(), cluster.arbiters.clone());
        let unforced = cluster.need_replacement.clone();
        let special = [must_vote, arbiters, unforced, healthy, other];
        if self.special != special {
            self.special = special;
            self.changes.usable += 1;
        }
        if self.keyspaces.keys().eq(observed.keyspaces.keys()) {
            return;
        }
        let gone = self.keyspaces.keys();
        let gone = gone.filter(|id| !observed.keyspaces.contains_key(id));
        for id in gone.copied().collect::<Vec<_>>() {
            if let Some(mut record) = self.keyspaces.remove(&id) {
                record.retarget(BTreeSet::new(), Vec::new(), &mut self.nodes);
                record.settle_on(None, &mut self.nodes);
            }
        }
        for (id, observation) in &observed.keyspaces {
            self.record(*id, observation, index);
        }
    }

    fn record(
        &mut self,
        keyspace: KeyspaceId,
        observation: &Observation,
        index: &Index<'_>,
    ) -> &mut Record {
        let nodes = &mut self.nodes;
        self.keyspaces.entry(keyspace).or_insert_with(|| {
            let mut record = Record::new(observation.spec.clone());
            let target = observation.voters.clone();
            let seats = record.seats_of(&target, &observation.spec, index);
            record.retarget(target, seats, nodes);
            record
        })
    }
}

/// Counters of changes to the nodes. A cached placement decision is valid while the counters are unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Counts how often nodes were added, removed, excluded, declared permanently down, or returned after being
    /// permanently down.
    pub(crate) usable: u64,
    /// Counts all changes of nodes, including changes of health.
    pub(crate) health: u64,
}

impl Changes {
    fn see(&mut self, known: &mut Vec<(NodeId, String, State, bool)>, index: &Index<'_>) {
        let now = index.nodes.iter().map(|node| {
            let zone = index.zones[node.zone].name;
            (node.id, zone, node.state, node.is_usable)
        });
        let before = known
            .iter()
            .map(|(id, zone, state, is_usable)| (*id, zone.as_str(), *state, *is_usable));
        if now.clone().eq(before.clone()) {
            return;
        }
        self.health += 1;
        // An excluded node that dies or is removed also changes the choice of voters.
        let standing = |(id, zone, state, is_usable): (NodeId, &str, State, bool)| {
            (id, zone.to_owned(), state == State::Dead, is_usable)
        };
        if !now.clone().map(standing).eq(before.map(standing)) {
            self.usable += 1;
        }
        *known = now
            .map(|(id, zone, state, is_usable)| (id, zone.to_owned(), state, is_usable))
            .collect();
    }
}

/// The planner's state for one node.
///
/// - `seats` counts the keyspaces that have the node among their target voters.
/// - `leaders` counts the keyspaces that the node leads and that need no transfer to a better zone.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeRecord {
    healthy_since: Option<Duration>,
    /// How often the node has recently become unhealthy.
    flaps: u32,
    /// The last time that the node became healthy or unhealthy, or that `flaps` was decremented.
    updated_at: Duration,
    pub(crate) seats: Load,
    pub(crate) leaders: usize,
    /// Running leadership transfers to the node, minus those from it. Each planner run recomputes it.
    pub(crate) in_transit: i64,
}

impl NodeRecord {
    /// Returns how many keyspaces the node leads once the running transfers have completed.
    pub(crate) fn leaders_expected(&self) -> i64 {
        self.leaders as i64 + self.in_transit
    }

    fn see(&mut self, state: State, now: Duration, policy: &Policy) {
        match (state == State::Healthy, self.healthy_since) {
            (true, None) => {
                self.healthy_since = Some(now);
                self.updated_at = now;
            }
            (false, Some(_)) => {
                self.healthy_since = None;
                self.updated_at = now;
                if self.flaps == 0 || self.wait(policy) < policy.home_wait_max {
                    self.flaps += 1;
                }
            }
            (true, Some(_)) => {
                while self.flaps > 0
                    && now.saturating_sub(self.updated_at) >= policy.flap_forgiven_after
                {
                    self.flaps -= 1;
                    self.updated_at += policy.flap_forgiven_after;
                }
            }
            (false, None) => {}
        }
    }

    /// Returns how long the node must be healthy before it is made a leader. The time doubles with each recent failure.
    pub(crate) fn wait(&self, policy: &Policy) -> Duration {
        let doublings = self.flaps.saturating_sub(1).min(31);
        let wait = policy.home_wait.saturating_mul(1 << doublings);
        wait.min(policy.home_wait_max.max(policy.home_wait))
    }

    /// Returns how long the node has been healthy, or zero if it is unhealthy.
    pub(crate) fn healthy_for(&self, now: Duration) -> Duration {
        let since = self.healthy_since;
        since.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }
}
