//! Predicts the voters of each keyspace after a node has left, and what the keyspace then no longer survives.
//!
//! It runs the planner's own choice to its end, so it counts the settings, the spares, and all departures under way.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    KeyspaceId, NodeId, Observation, Observed,
    index::Index,
    memory::Record,
    survival::{Loss, losses},
};

/// What the departure of a node does to one keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forecast {
    /// The voters after all moves. Among equal nodes of a zone, the planner may choose another one for load balance.
    pub voters: BTreeSet<NodeId>,
    /// The failures that the keyspace no longer survives, the gravest first. Empty if the node makes no difference.
    pub losses: Vec<Loss>,
}

/// Returns the forecast for each keyspace that is affected if `node` must hold no replica.
pub fn forecast(observed: &Observed, node: NodeId) -> BTreeMap<KeyspaceId, Forecast> {
    // Assume that each departure under way ends. Otherwise one that waits for this node would look harmless.
    let mut with_node = observed.cluster.clone();
    with_node.need_replacement.clear();
    let mut without_node = with_node.clone();
    without_node.excluded.insert(node);
    let (with_node, without_node) = (Index::new(&with_node), Index::new(&without_node));
    let is_up = |node| with_node.state(node).votes();

    let mut forecasts = BTreeMap::new();
    for (keyspace, seen) in &observed.keyspaces {
        let otherwise = final_voters(*keyspace, seen, &with_node);
        let voters = final_voters(*keyspace, seen, &without_node);
        if voters == otherwise && !seen.voters.contains(&node) {
            continue;
        }
        let is_to_blame = !losses(&with_node, &otherwise, &voters, is_up).is_empty();
        let mut losses = losses(&with_node, &seen.voters, &voters, is_up);
        losses.retain(|_| is_to_blame);
        forecasts.insert(*keyspace, Forecast { voters, losses });
    }
    forecasts
}

fn final_voters(keyspace: KeyspaceId, seen: &Observation, index: &Index<'_>) -> BTreeSet<NodeId> {
    let mut seen = seen.clone();
    // The planner may replace one voter at a time.
    for _ in 0..=index.nodes.len() {
        let next = Record::peek(None, keyspace, &seen, index, &BTreeMap::new()).target;
        if next == seen.voters {
            break;
        }
        seen.voters = next;
    }
    seen.voters
}

#[cfg(test)]
mod tests;
