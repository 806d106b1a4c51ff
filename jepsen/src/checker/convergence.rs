//! Checks that, after all faults are healed, every node responds, all nodes have the same state, and this state agrees
//! with the history.
//!
//! The hash of a keyspace covers its contents at a revision. So two nodes with the same revision and compact revision,
//! but different hashes, have diverged permanently. The caller must collect the states when no writes are in flight,
//! and must give the nodes time to catch up: a node that is behind is reported as diverged.
//!
//! Nodes that agree may all be wrong. So no node may be below a revision that a client has seen. No node may be above
//! the revision that the writes can have produced: each revision after the first observed one needs its own write,
//! either acknowledged or with an unknown outcome.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::{
    Anomaly, Finding,
    model::{Fate, Normal, describe},
};
use crate::history::{History, KeyspaceId, NodeId, is_unnamed};

const NAME: &str = "convergence";

/// The state that a node reported for one keyspace after all faults were healed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    /// The node that reported this state.
    pub node: NodeId,
    /// The keyspace that this state belongs to.
    #[serde(default, skip_serializing_if = "is_unnamed")]
    pub keyspace: KeyspaceId,
    /// The current revision of the node's replica.
    pub revision: i64,
    /// The hash of the replica's contents at its current revision.
    pub hash: u32,
    /// The revision of the last compaction; -1 or 0 if there was none.
    pub compact_revision: i64,
    /// Why the node did not respond. If this is set, the revisions and the hash are meaningless.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Compares the final states of the nodes with each other and with the history. `nodes` lists the expected nodes.
///
/// Returns *unknown* if an expected node was not queried and the other nodes show no anomaly. The explanation of an
/// anomaly quotes the nodes' states. If a state contradicts the history, it also names one event.
pub fn check(history: &History, nodes: &[NodeId], states: &[NodeState]) -> Finding {
    let checked = states.len() as u64;
    let mut anomalies = Vec::new();
    for state in states {
        if let Some(error) = &state.error {
            let explanation = format!("Node {} did not recover: {error}", state.node);
            anomalies.push(Anomaly::new("no-recovery", explanation, Vec::new()));
        }
    }
    let answered: Vec<&NodeState> = states
        .iter()
        .filter(|state| state.error.is_none())
        .collect();
    let same = answered
        .windows(2)
        .all(|pair| fingerprint(pair[0]) == fingerprint(pair[1]));
    if !same {
        anomalies.push(Anomaly::new("diverged", table(&answered), Vec::new()));
    }
    let bounds = Bounds::of(history);
    for state in &answered {
        anomalies.extend(bounds.contradicted_by(state));
    }
    let missing: Vec<String> = nodes
        .iter()
        .filter(|node| states.iter().all(|state| state.node != **node))
        .map(ToString::to_string)
        .collect();
    if anomalies.is_empty() && (states.is_empty() || !missing.is_empty()) {
        let why = match states {
            [] => "nothing to judge: no node was asked for its final state".to_owned(),
            _ => format!(
                "{} of {} nodes were asked for their final state; missing: node {}",
                states.len(),
                nodes.len(),
                missing.join(", ")
            ),
        };
        return Finding::unknown(NAME, checked, why);
    }
    let mut summary = format!("{} of {checked} nodes answered", answered.len());
    if let Some(first) = answered.first().filter(|_| same) {
        // Writing to a string cannot fail.
        let _ = write!(
            summary,
            ", all at revision {} with hash {:08x}, compacted at {}",
            first.revision, first.hash, first.compact_revision
        );
    }
    Finding::new(NAME, checked, summary, anomalies)
}

/// The lowest and highest revision that the store can have at the end of a history.
#[derive(Default)]
struct Bounds {
    /// The highest revision in any reply, the event of that reply, and a description of its operation.
    highest_seen: Option<(i64, u64, String)>,
    /// The highest revision that the history's writes can produce, and the number of writes with an unknown outcome.
    most: Option<(i64, usize)>,
}

impl Bounds {
    /// Computes the revision bounds. A malformed history has no bounds; other checkers report it.
    fn of(history: &History) -> Self {
        let Ok(operations) = history.operations() else {
            return Self::default();
        };
        let normal: Result<Vec<Normal<'_>>, _> = operations.into_iter().map(Normal::new).collect();
        let Ok(operations) = normal else {
            return Self::default();
        };
        let highest_seen = operations
            .iter()
            .filter_map(|normal| Some((normal.header?, normal)))
            .max_by_key(|(revision, _)| *revision);
        let first = operations.iter().filter_map(|normal| match normal.fate {
            Fate::Done(revision) => Some(revision - 1),
            _ if normal.linearizable => normal.header,
            _ => None,
        });
        let of_fate = |wanted: fn(Fate) -> bool| {
            let fitting = operations.iter().filter(|normal| wanted(normal.fate));
            fitting.count()
        };
        let unknown = of_fate(|fate| fate == Fate::Maybe);
        let done = of_fate(|fate| matches!(fate, Fate::Done(_)));
        let highest = highest_seen.as_ref().map_or(0, |(revision, _)| *revision);
        Self {
            most: first
                .min()
                .map(|first| ((first + (done + unknown) as i64).max(highest), unknown)),
            highest_seen: highest_seen.map(|(revision, normal)| {
                let operation = &normal.operation;
                (revision, operation.completed, describe(operation))
            }),
        }
    }

    fn contradicted_by(&self, state: &NodeState) -> Option<Anomaly> {
        let NodeState { node, revision, .. } = state;
        let (name, explanation, events) = if let Some((highest_seen, event, words)) =
            &self.highest_seen
            && revision < highest_seen
        {
            (
                "behind-history",
                format!(
                    "Node {node} is at revision {revision} after the faults were healed, but a client had \
                     seen revision {highest_seen}: {words}."
                ),
                vec![*event],
            )
        } else if let Some((most, unknown)) = self.most
            && *revision > most
        {
            (
                "ahead-of-history",
                format!(
                    "Node {node} is at revision {revision} after the faults were healed, but the writes of the \
                     history reach at most revision {most}, including {unknown} with an unknown outcome."
                ),
                Vec::new(),
            )
        } else {
            return None;
        };
        Some(Anomaly::new(name, explanation, events))
    }
}

fn fingerprint(state: &NodeState) -> (i64, u32, i64) {
    (state.revision, state.hash, state.compact_revision.max(0))
}

fn table(states: &[&NodeState]) -> String {
    let mut table = String::from("The nodes have different states after the faults were healed.");
    for state in states {
        // Writing to a string cannot fail.
        let _ = write!(
            table,
            "\nnode {}: revision {}, hash {:08x}, compacted at {}",
            state.node, state.revision, state.hash, state.compact_revision
        );
    }
    table
}
