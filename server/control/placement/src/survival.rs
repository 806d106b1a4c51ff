//! Measures which losses a set of voters survives, so that two sets can be compared.

use std::collections::{BTreeMap, BTreeSet};

use crate::{NodeId, index::Index, quorum::majority};

/// The losses that a set of voters survives.
pub(crate) struct Survival<'a> {
    /// The number of voters that can fail while a quorum remains.
    nodes: usize,
    /// The zones whose loss leaves no quorum.
    needed_for_quorum: BTreeSet<&'a str>,
    /// The zones whose loss leaves no copy of the keyspace's data.
    needed_for_copy: BTreeSet<&'a str>,
}

impl<'a> Survival<'a> {
    /// Computes the losses that `voters` survive. A voter counts as a vote and as a copy only if `is_up` returns true
    /// for it.
    pub(crate) fn of(
        index: &Index<'a>,
        voters: &BTreeSet<NodeId>,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Self {
        let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
        for node in voters.iter().filter(|node| is_up(**node)) {
            *zones.entry(index.zone_of(*node)).or_default() += 1;
        }
        let up: usize = zones.values().sum();
        let needed_for = |needed: usize| {
            let fatal = zones.iter().filter(|(_, lost)| up - **lost < needed);
            fatal.map(|(zone, _)| *zone).collect()
        };
        let quorum = majority(voters.len());
        Self {
            nodes: up.saturating_sub(quorum),
            needed_for_quorum: needed_for(quorum),
            needed_for_copy: needed_for(1),
        }
    }

    pub(crate) fn survives_any_zone(&self) -> bool {
        self.needed_for_quorum.is_empty()
    }
}

/// Returns whether `other` survives a loss that `voters` does not survive. Assumes that nodes that are down stay down.
pub(crate) fn is_weaker(
    index: &Index<'_>,
    voters: &BTreeSet<NodeId>,
    other: &BTreeSet<NodeId>,
) -> bool {
    let is_up = |node| index.state(node).votes();
    let own = Survival::of(index, voters, is_up);
    let other = Survival::of(index, other, is_up);
    own.nodes < other.nodes
        || !own.needed_for_quorum.is_subset(&other.needed_for_quorum)
        || !own.needed_for_copy.is_subset(&other.needed_for_copy)
}

/// A failure that a keyspace survives before a change of its voters, but not after it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// The keyspace survives the loss of fewer nodes.
    #[error("the number of nodes that it can lose would fall from {before} to {after}")]
    Nodes {
        /// The number of voters that can fail now.
        before: usize,
        /// The number of voters that can fail after the change.
        after: usize,
    },
    /// The loss of this zone would leave no quorum.
    #[error("it would no longer survive the loss of zone {0}")]
    Zone(String),
    /// The loss of this zone would leave no copy.
    #[error("zone {0} would have its only copies")]
    Copies(String),
}

/// Returns what the voters `after` no longer survive, the gravest first. Unlike [`is_weaker`], it accepts that a new
/// zone takes over the part of an old one, because an operator moves a cluster in that way.
pub(crate) fn losses(
    index: &Index<'_>,
    before: &BTreeSet<NodeId>,
    after: &BTreeSet<NodeId>,
    is_up: impl Fn(NodeId) -> bool,
) -> Vec<Loss> {
    let old = Survival::of(index, before, &is_up);
    let new = Survival::of(index, after, &is_up);
    let had_voter = |zone: &str| before.iter().any(|node| index.zone_of(*node) == zone);
    let newly_needed = |old: &BTreeSet<&str>, new: &BTreeSet<&str>| {
        let added = new.iter().filter(|zone| !old.contains(**zone));
        let added = added.filter(|zone| had_voter(zone) || new.len() > old.len());
        Vec::from_iter(added.map(|zone| (*zone).to_owned()))
    };
    let copies = newly_needed(&old.needed_for_copy, &new.needed_for_copy);
    let zones = newly_needed(&old.needed_for_quorum, &new.needed_for_quorum);
    let mut losses = Vec::from_iter(copies.into_iter().map(Loss::Copies));
    losses.extend(zones.into_iter().map(Loss::Zone));
    if new.nodes < old.nodes {
        losses.push(Loss::Nodes {
            before: old.nodes,
            after: new.nodes,
        });
    }
    losses
}

#[cfg(test)]
mod tests;
