//! Decides how many voters a keyspace gets, and which zone has their majority.
//!
//! Only the settings and the members decide this. An automatic home depends on a hash or on the writers, so it must not
//! decide which of two zones a keyspace can afford to lose.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Home, NodeId, PlacementSpec, Survive,
    index::Index,
    quorum::{majority, quorum_zone},
    survival::Survival,
};

/// The number of nodes in each zone.
pub(crate) type Sizes<'a> = BTreeMap<&'a str, usize>;

/// A keyspace's settings and current voters, together with the members of its cluster.
pub(crate) struct Shape<'a> {
    index: &'a Index<'a>,
    spec: &'a PlacementSpec,
    voters: &'a BTreeSet<NodeId>,
    /// For each zone, the number of nodes that may vote in this keyspace, even if they are permanently down.
    pub(crate) members: Sizes<'a>,
}

impl<'a> Shape<'a> {
    pub(crate) fn new(
        index: &'a Index<'a>,
        spec: &'a PlacementSpec,
        voters: &'a BTreeSet<NodeId>,
    ) -> Self {
        let mut members = Sizes::new();
        for (_, node) in index.cluster.candidates() {
            if spec.allows(&node.zone) {
                *members.entry(&node.zone).or_default() += 1;
            }
        }
        Self {
            index,
            spec,
            voters,
            members,
        }
    }

    /// Returns the sites: the zones that the spec allows, and that have a node that may lead.
    pub(crate) fn sites(&self) -> Vec<&'a str> {
        let zones = self.members.keys().copied();
        zones
            .filter(|zone| self.index.cluster.can_lead(zone))
            .collect()
    }

    /// Returns the zone that should have the majority: the named home, or else the larger of two zones that may lead.
    /// Returns `None` if no zone should have the majority, or if the majority may follow an automatic home.
    pub(crate) fn main_zone(&self) -> Option<&'a str> {
        if self.spec.survive == Survive::Zone {
            return None;
        }
        if let Home::Zone(home) = &self.spec.home {
            return Some(home);
        }
        let holder = quorum_zone(self.index, self.voters.iter().copied());
        // In a tie, the zone that currently has the majority wins. Its drained nodes still count for its size, so
        // maintenance does not move the majority.
        let weight = |zone: &str| {
            let cluster = self.index.cluster;
            let is_holder = holder == Some(zone);
            let drained = cluster.excluded.difference(&cluster.readers);
            let drained = drained.filter(|node| is_holder && self.index.zone_of(**node) == zone);
            (self.members[zone] + drained.count(), is_holder)
        };
        match self.sites()[..] {
            [only] => Some(only),
            [one, other] if weight(one) > weight(other) => Some(one),
            [one, other] if weight(one) < weight(other) => Some(other),
            _ => None,
        }
    }

    /// Returns the largest number of voters with which the keyspace meets its goal, in zones of these sizes.
    pub(crate) fn voter_count(&self, sizes: &Sizes<'_>) -> usize {
        let spec = self.spec;
        if let Some(replicas) = spec.replicas {
            return replicas;
        }
        let nodes: usize = sizes.values().sum();
        let main_zone = self.main_zone();
        let meets_goal = |count: &usize| match spec.survive {
            Survive::Zone => {
                sizes
                    .values()
                    .map(|size| (count / 2).min(*size))
                    .sum::<usize>()
                    >= *count
            }
            Survive::Node => {
                main_zone.is_none_or(|zone| sizes.get(zone) >= Some(&majority(*count)))
            }
        };
        let best_up_to = |most: usize| (3..=most.min(nodes)).step_by(2).filter(meets_goal).max();
        if spec.is_goal_stated {
            return match spec.survive {
                Survive::Zone => best_up_to(5).unwrap_or(3),
                Survive::Node => 3,
            };
        }

        let present = odd(self.voters.len().min(nodes)).max(3);
        let may_grow = spec.survive == Survive::Zone || !spec.is_compact;
        let most = if may_grow { present.max(5) } else { present };
        let best = best_up_to(most).unwrap_or(present);
        // The number of voters may shrink to keep the survival goal when members leave, or to fit a named home. It
        // never shrinks to reach a goal that no operator has stated.
        let may_shrink = match (spec.survive, &spec.home) {
            (Survive::Zone, _) => {
                Survival::of(self.index, self.voters, |_| true).survives_any_zone()
            }
            (Survive::Node, Home::Zone(_)) => true,
            (Survive::Node, _) => main_zone == quorum_zone(self.index, self.voters.iter().copied()),
        };
        if may_shrink { best } else { best.max(present) }
    }
}

/// Rounds a number of voters down to an odd number, which tolerates the same number of failures.
pub(crate) fn odd(count: usize) -> usize {
    count.saturating_sub(1 - count % 2)
}
