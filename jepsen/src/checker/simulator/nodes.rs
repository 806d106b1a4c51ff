//! The nodes of the simulated store: the revision that each has applied, and which one is down.

use rand::{RngExt, rngs::StdRng};

use crate::history::{NodeId, Phase};

/// The number of simulated nodes.
const NODES: usize = 3;

/// The revision that each simulated node has applied, and the current node fault.
pub(super) struct Nodes {
    reached: [i64; NODES],
    /// The current fault: its number, its node and its phase.
    fault: Option<(u64, NodeId, Phase)>,
    faults: u64,
}

impl Nodes {
    /// Creates nodes that have all applied `revision`.
    pub(super) fn at(revision: i64) -> Self {
        Self {
            reached: [revision; NODES],
            fault: None,
            faults: 0,
        }
    }

    /// Returns the node to which a client sends its requests.
    pub(super) fn of(client: u64) -> NodeId {
        client % NODES as u64 + 1
    }

    pub(super) fn is_down(&self, node: NodeId) -> bool {
        matches!(self.fault, Some((_, down, Phase::Broken)) if down == node)
    }

    pub(super) fn reached(&self, node: NodeId) -> i64 {
        self.reached[node as usize - 1]
    }

    /// Advances a node to a random revision of at most `revision`, and returns the node's new revision.
    pub(super) fn catch_up(&mut self, node: NodeId, revision: i64, random: &mut StdRng) -> i64 {
        let reached = &mut self.reached[node as usize - 1];
        *reached = random.random_range(*reached..=revision);
        *reached
    }

    /// Rolls back every node that is ahead of `revision`.
    pub(super) fn go_back(&mut self, revision: i64) {
        for reached in &mut self.reached {
            *reached = (*reached).min(revision);
        }
    }

    pub(super) fn has_fault(&self) -> bool {
        self.fault.is_some()
    }

    /// Starts a node fault or advances the current one. Returns the fault's number, new phase and node.
    pub(super) fn next_phase(&mut self, random: &mut StdRng) -> (u64, Phase, NodeId) {
        let (fault, node, phase) = match self.fault {
            None => {
                self.faults += 1;
                let node = random.random_range(1..=NODES as NodeId);
                (self.faults, node, Phase::Begin)
            }
            Some((fault, node, Phase::Begin)) => (fault, node, Phase::Broken),
            Some((fault, node, Phase::Broken)) => {
                // The node restarts from its disk, which may hold any earlier revision.
                let reached = &mut self.reached[node as usize - 1];
                *reached = random.random_range(1..=*reached);
                (fault, node, Phase::Heal)
            }
            Some((fault, node, _)) => (fault, node, Phase::Healed),
        };
        self.fault = (phase != Phase::Healed).then_some((fault, node, phase));
        (fault, phase, node)
    }
}
