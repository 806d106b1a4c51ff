//! Computes the next voters of a keyspace from its ideal voters, when some current voters must be removed.
//!
//! - Lost voters are replaced one at a time, so a keyspace copies its data to one node at a time.
//! - A voter that is permanently down stays if no node can take its place. An outage never lowers the number of voters:
//!   the dead node may return with data that the others lose later.
//! - An excluded voter is removed even without a replacement, but only if an operator has forced that.
//! - A keyspace with one voter gets a second voter only at an operator's request, or if the first is an arbiter. With
//!   two voters, the loss of either stops the keyspace.
//! - Arbiters are not left as the only voters while another node may vote, because they are not meant to lead.

use std::collections::BTreeSet;

use crate::{
    Cluster, NodeId, Observation, Survive,
    index::{Index, State},
    quorum::quorum_zone,
    shape::{Shape, odd},
    survival::{is_weaker, losses},
};

/// Returns the voters that the keyspace should have after its next change. `ideal` is the final target, or `None` if
/// fewer than three nodes are usable.
pub(crate) fn next_voters(
    ideal: Option<BTreeSet<NodeId>>,
    observation: &Observation,
    index: &Index<'_>,
) -> BTreeSet<NodeId> {
    let (voters, index) = (&observation.voters, &*index.for_spec(&observation.spec));
    let is_short = ideal
        .as_ref()
        .is_none_or(|ideal| ideal.len() < voters.len().min(wanted_count(observation, index)));
    holdfast_planted::planted!(TwoReplacementsAtOnce => if let Some(all) = ideal.clone().filter(|_| !is_short) { return all });
    let joining: Vec<NodeId> = match &ideal {
        Some(ideal) if !is_short => ideal.difference(voters).copied().collect(),
        _ => spares(voters, index).collect(),
    };
    // With too few nodes, there is no full set of target voters. So any spare node may replace a voter that must leave.
    let must_go = voters
        .iter()
        .copied()
        .filter(|node| !index.is_usable(*node) && (is_short || !index.state(*node).votes()));
    let pairs = must_go.flat_map(|old| joining.iter().map(move |new| (old, *new)));
    let best = pairs.min_by_key(|&(old, new)| {
        (
            index.state(new),
            !observation.learners.contains(&new),
            index.state(old).votes(),
            index.zone_of(old) != index.zone_of(new),
        )
    });
    if let Some((old, new)) = best {
        let staying = voters.iter().copied().filter(|node| *node != old);
        return staying.chain([new]).collect();
    }
    ideal.filter(|_| !is_short).unwrap_or_else(|| {
        let cluster = index.cluster;
        let stays = |node: &NodeId| cluster.may_vote(*node);
        let mut staying: BTreeSet<NodeId> = voters.iter().copied().filter(stays).collect();
        let has_only_arbiters = staying.iter().all(|node| index.is_arbiter(*node));
        if has_only_arbiters {
            staying.extend(spares(voters, index).find(|node| !index.is_arbiter(*node)));
        }
        if staying.len() == 1 {
            staying.extend(spares(voters, index).find(|node| cluster.must_vote.contains(node)));
        }
        if staying.is_empty() {
            voters.clone()
        } else {
            staying
        }
    })
}

/// Returns the next voters of a keyspace in which every eligible node votes. A voter is removed only at an operator's
/// request.
pub(crate) fn all_voters(observation: &Observation, index: &Index<'_>) -> BTreeSet<NodeId> {
    let Observation { spec, voters, .. } = observation;
    let index = &*index.for_spec(spec);
    let stays = |node: &NodeId| index.cluster.may_vote(*node) && spec.allows(index.zone_of(*node));
    let mut next: BTreeSet<NodeId> = voters.iter().copied().filter(stays).collect();
    next.extend(spares(voters, index).filter(|node| index.state(*node).votes()));
    // A new member that is down is added last, when no other change is left, so that it delays nothing.
    if next == *voters {
        next.extend(spares(voters, index));
    }
    if next.is_empty() {
        voters.clone()
    } else {
        next
    }
}

/// Returns how many voters the keyspace would get if no node were dead.
fn wanted_count(observation: &Observation, index: &Index<'_>) -> usize {
    let shape = Shape::new(index, &observation.spec, &observation.voters);
    odd(shape
        .voter_count(&shape.members)
        .min(shape.members.values().sum()))
}

/// Returns whether changing the voters to `next` would reduce fault tolerance without an operator's request.
pub(crate) fn weakens_unasked(
    next: &BTreeSet<NodeId>,
    observation: &Observation,
    index: &Index<'_>,
) -> bool {
    let Observation { spec, voters, .. } = observation;
    // Fewer than three voters survive no failure, so no change to such a set counts as weakening it.
    if next == voters || voters.len() < 3 {
        return false;
    }
    let must_leave =
        |node: &NodeId| !index.cluster.may_vote(*node) || !spec.allows(index.zone_of(*node));
    if voters.iter().any(must_leave) {
        return false;
    }
    let states_count = spec.is_goal_stated || spec.replicas.is_some();
    if states_count && next.len() < odd(voters.len()) {
        return false;
    }
    // The survival goal `node` asks for a majority of the voters in one zone. `Shape::main_zone` names that zone.
    let holder = |voters: &BTreeSet<NodeId>| quorum_zone(index, voters.iter().copied());
    let main_zone = Shape::new(index, spec, voters).main_zone();
    // If the home zone has too few nodes for the majority, another zone would get the majority. No operator has asked
    // to depend on that zone.
    let is_unasked = holder(voters).is_none() && main_zone.is_some() && holder(next) != main_zone;
    if spec.survive == Survive::Node && holder(next) != holder(voters) && !is_unasked {
        return false;
    }
    is_weaker(index, next, voters)
}

/// Checks whether changing the voters to `next` would drop a node that needs a replacement and has none. If so, returns
/// the cluster in which to plan instead: there, these voters are ordinary members.
pub(crate) fn without_replacement(
    next: &BTreeSet<NodeId>,
    observation: &Observation,
    index: &Index<'_>,
) -> Option<Cluster> {
    let (voters, unforced) = (&observation.voters, &index.cluster.need_replacement);
    let drops_one = voters.difference(next).any(|node| unforced.contains(node));
    // Fewer than three voters survive no failure, so they have nothing to lose.
    if !drops_one || voters.len() < 3 {
        return None;
    }
    let works = |node: NodeId| {
        let state = index.state(node);
        // A new voter gets its vote only when it is healthy and has the data, so a short outage only delays the change.
        let is_new = !voters.contains(&node);
        // A restart of the old voter must not make it expendable.
        let may_return = unforced.contains(&node) && state != State::Dead;
        state.votes() || is_new || may_return
    };
    let working = |nodes: &BTreeSet<NodeId>| nodes.iter().filter(|node| works(**node)).count();
    // While a leader hands over, both the old and the new voter vote. If the new one fails then, it must be the one to go.
    let keeps_failed_instead = working(next) < working(voters).min(next.len());
    if !keeps_failed_instead && losses(index, voters, next, works).is_empty() {
        return None;
    }
    let mut cluster = index.cluster.clone();
    for node in std::mem::take(&mut cluster.need_replacement).intersection(voters) {
        cluster.excluded.remove(node);
        cluster.readers.remove(node);
    }
    Some(cluster)
}

fn spares<'a>(
    voters: &'a BTreeSet<NodeId>,
    index: &'a Index<'_>,
) -> impl Iterator<Item = NodeId> + 'a {
    let usable = index.nodes.iter().filter(|node| node.is_usable);
    usable
        .map(|node| node.id)
        .filter(|node| !voters.contains(node))
}

#[cfg(test)]
mod tests;
