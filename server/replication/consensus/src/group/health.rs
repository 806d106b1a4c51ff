//! Judges the health of a node from what the failure detector reports.
//!
//! Failover, leadership transfers and membership changes share these checks, so they agree on which nodes are healthy.

use holdfast_detector::Suspicions;

use crate::{
    limits,
    raft::{NodeId, Voters},
};

/// Returns whether `node` is healthy: this node does not suspect it, and it reports no long stall.
pub(super) fn is_well(suspicions: &Suspicions, node: NodeId) -> bool {
    suspicions.suspicion(suspicions.me(), node).is_none()
        && suspicions
            .stall(node)
            .is_none_or(|stall| stall < limits::WELL_STALL_MAX)
}

/// Returns whether `node` has stalled for so long that it should have transferred its leadership, and a healthy quorum
/// could take over.
pub(super) fn is_overdue(suspicions: &Suspicions, node: NodeId, voters: &Voters) -> bool {
    let stall = suspicions.stall(node);
    stall.is_some_and(|stall| stall >= limits::SICK_OVERDUE_AFTER)
        && voters.is_quorum(|voter| voter != node && is_well(suspicions, voter))
}

/// Returns whether `node` reports that it has heard from no quorum of the voters for a while. That happens in a one-way
/// partition: its messages arrive, but the answers do not reach it.
pub(super) fn hears_no_quorum(suspicions: &Suspicions, node: NodeId, voters: &Voters) -> bool {
    let hears = |voter| {
        let suspicion = suspicions.suspicion(node, voter);
        suspicion.is_none_or(|suspicion| suspicion.since.elapsed() < limits::POWERLESS_AFTER)
    };
    suspicions.heard().any(|heard| heard == node) && !voters.is_quorum(hears)
}
