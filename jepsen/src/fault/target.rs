//! The kinds of node selection for a fault.

/// Selects the nodes that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// One random node.
    One,
    /// The current leader.
    Leader,
    /// The largest minority of the nodes, and at least one node.
    Minority,
    /// The smallest majority of the nodes.
    Majority,
    /// All nodes that no other fault has stopped or paused.
    All,
    /// All nodes of one random zone.
    Zone,
}
