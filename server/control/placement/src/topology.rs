//! The cluster as placement sees it: nodes, their zones and health, and the round trips between zones.
//!
//! The caller provides all of this data with each call.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{PlacementSpec, Policy};

/// The member id of a node. Ids are never reused.
pub type NodeId = u64;

/// The id of a keyspace's Raft group.
pub type KeyspaceId = u64;

/// The health of a node, as the failure detector reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The node answers and reports no stall.
    Healthy,
    /// The node answers, but reports that it should not lead, for example because its disk is slow. Its vote counts.
    Sick,
    /// The node does not answer. After [`Policy::dead_after`], it counts as permanently down, and its replicas are
    /// replaced.
    Down {
        /// The time at which the node was last heard, on the same clock as [`Cluster::now`].
        since: Duration,
    },
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The failure domain of the node.
    pub zone: String,
    /// Whether the node is healthy, sick or down.
    pub health: Health,
}

/// Measured round trips between zones, and within a zone. They are the same in both directions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoundTrips {
    /// The round trips by pair of zones. The outer key is the zone whose name sorts first.
    by_zones: BTreeMap<String, BTreeMap<String, Duration>>,
}

impl RoundTrips {
    /// Records the round trip between two zones, or within one zone.
    pub fn set(&mut self, one: &str, other: &str, round_trip: Duration) {
        let (first, second) = (one.min(other), one.max(other));
        self.by_zones
            .entry(first.to_owned())
            .or_default()
            .insert(second.to_owned(), round_trip);
    }

    /// Returns the round trip between two zones, or within one zone. Returns `None` if it was never measured.
    pub fn between(&self, one: &str, other: &str) -> Option<Duration> {
        let (first, second) = (one.min(other), one.max(other));
        self.by_zones.get(first)?.get(second).copied()
    }

    /// Returns the longest measured round trip.
    pub(crate) fn longest(&self) -> Option<Duration> {
        self.by_zones
            .values()
            .flat_map(BTreeMap::values)
            .max()
            .copied()
    }
}

/// The nodes of the cluster at one moment, and the placement policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The current time, since any epoch that stays the same between calls.
    pub now: Duration,
    /// The timeouts, limits and thresholds for placement decisions.
    pub policy: Policy,
    /// All members. A node that is missing here counts as permanently down.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Members that must hold no replica. Their votes count until their replicas have moved.
    pub excluded: BTreeSet<NodeId>,
    /// Excluded members and readers that were not forced out. Each keeps a vote until the keyspace survives as much
    /// without it.
    pub need_replacement: BTreeSet<NodeId>,
    /// Members that vote, but transfer the leadership to another node if they are elected.
    pub arbiters: BTreeSet<NodeId>,
    /// Members that never vote. Each has a replica of every keyspace that allows its zone.
    pub readers: BTreeSet<NodeId>,
    /// Members that vote even if the cluster has only two nodes, because an operator asked for it.
    pub must_vote: BTreeSet<NodeId>,
    /// The names of the keyspaces in which every eligible node votes, unless their spec sets a number of replicas.
    pub all_vote_in: BTreeSet<String>,
    /// The measured network round trips between the zones.
    pub round_trips: RoundTrips,
    /// The links that carry heartbeats, but no large messages. The lower node id comes first.
    pub blocked_links: BTreeSet<(NodeId, NodeId)>,
}

impl Cluster {
    /// Returns whether a node is not a member, or has been down for so long that its replicas are replaced.
    pub fn is_permanently_down(&self, node: NodeId) -> bool {
        match self.nodes.get(&node).map(|node| node.health) {
            None => true,
            Some(Health::Healthy | Health::Sick) => false,
            Some(Health::Down { since }) => {
                self.now.saturating_sub(since) >= self.policy.dead_after && !self.waits_for_a_zone()
            }
        }
    }

    /// Returns whether the link between two nodes drops large messages.
    pub fn is_blocked(&self, one: NodeId, other: NodeId) -> bool {
        self.blocked_links
            .contains(&(one.min(other), one.max(other)))
    }

    /// Returns whether a node is a member and answers heartbeats.
    pub fn is_up(&self, node: NodeId) -> bool {
        let health = self.nodes.get(&node).map(|node| node.health);
        matches!(health, Some(Health::Healthy | Health::Sick))
    }

    /// Returns whether a node is up, or has been down for less than 30 s, as after a restart or a broken link.
    pub fn was_up_lately(&self, node: NodeId) -> bool {
        const SHORT_OUTAGE: Duration = Duration::from_secs(30);
        self.nodes.get(&node).is_some_and(|node| match node.health {
            Health::Healthy | Health::Sick => true,
            Health::Down { since } => self.now < since + SHORT_OUTAGE,
        })
    }

    /// Returns whether a whole zone is down and may still return. Replacing replicas then would only load the other
    /// zones.
    fn waits_for_a_zone(&self) -> bool {
        let mut lost_since: BTreeMap<&str, Option<Duration>> = BTreeMap::new();
        for (_, node) in self.candidates() {
            let zone = lost_since.entry(&node.zone).or_insert(Some(Duration::ZERO));
            *zone = match node.health {
                Health::Down { since } => zone.map(|earlier| earlier.max(since)),
                Health::Healthy | Health::Sick => None,
            };
        }
        let mut lost_since = lost_since.into_values().flatten();
        lost_since.any(|since| self.now.saturating_sub(since) < self.policy.zone_dead_after)
    }

    /// Returns whether a node is a member that may be chosen as a voter, even if it is down.
    pub fn may_vote(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
            && !self.excluded.contains(&node)
            && !self.readers.contains(&node)
    }

    /// Returns whether every eligible node should be a voter of a keyspace. An automatic home then follows the leader.
    pub fn all_vote(&self, spec: &PlacementSpec) -> bool {
        spec.replicas.is_none() && self.all_vote_in.contains(&spec.name)
    }

    /// Returns the nodes that may vote, including those that are down.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = (&NodeId, &Node)> {
        self.nodes.iter().filter(|(id, _)| self.may_vote(**id))
    }

    /// Returns whether a zone has a node that is neither an arbiter nor a reader.
    pub fn can_lead(&self, zone: &str) -> bool {
        let mut nodes = self.nodes.iter().filter(|(_, node)| node.zone == zone);
        nodes.any(|(id, _)| !self.arbiters.contains(id) && !self.readers.contains(id))
    }

    /// Returns the zones that have a node other than a reader, even if it is down.
    pub fn voting_zones(&self) -> BTreeSet<&str> {
        let nodes = self.nodes.iter();
        let voting = nodes.filter(|(id, _)| !self.readers.contains(id));
        voting.map(|(_, node)| node.zone.as_str()).collect()
    }

    /// Returns the zones that have a node, even if it is down.
    pub fn zones(&self) -> BTreeSet<&str> {
        self.nodes.values().map(|node| node.zone.as_str()).collect()
    }
}
