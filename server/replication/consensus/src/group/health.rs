//! Judges the health of a node from what the failure detector reports.
//!
//! Failover, leadership transfers and membership changes share these checks, so they agree on which nodes are healthy.

use holdfast_detector::Suspicions;

use crate::{
    limits,
    raft::{NodeId, Voters},
};

/// Whether this node hears a node, and that node reports no long stall.
pub(super) fn is_well(suspicions: &Suspicions, node: NodeId) -> bool {
    suspicions.suspicion(suspicions.me(), node).is_none()
        && suspicions
            .stall(node)
            .is_none_or(|stall| stall < limits::WELL_STALL_MAX)
}

/// Whether a leader on this node should have handed over by now, to voters that could take it.
pub(super) fn is_overdue(suspicions: &Suspicions, node: NodeId, voters: &Voters) -> bool {
    let stall = suspicions.stall(node);
    stall.is_some_and(|stall| stall >= limits::SICK_OVERDUE_AFTER)
        && voters.is_quorum(|voter| voter != node && is_well(suspicions, voter))
}

/// Whether a node says itself that it hears no majority of these voters, and has not for a while. What it
/// sends arrives, and no answer gets back to it.
pub(super) fn hears_no_quorum(suspicions: &Suspicions, node: NodeId, voters: &Voters) -> bool {
    let hears = |voter| {
        let suspicion = suspicions.suspicion(node, voter);
        suspicion.is_none_or(|suspicion| suspicion.since.elapsed() < limits::POWERLESS_AFTER)
    };
    suspicions.heard().any(|heard| heard == node) && !voters.is_quorum(hears)
}
