//! The planted bug `arbiter-passes-blindly`: an arbiter ignores the links of its successor, and never backs off.

use holdfast_planted::{Bug, is};

use super::{View, place_in, ready_voters};
use crate::{group::HandOverError, raft::NodeId};

/// Stands in for the rule of the same name.
pub(super) fn better_leader(
    view: &View,
    is_arbiter: bool,
    order: &[NodeId],
    is_ready: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    if is(Bug::ArbiterPassesBlindly) && is_arbiter {
        return ready_voters(view, is_ready).min_by_key(|node| place_in(order, *node));
    }
    super::better_leader(view, is_arbiter, order, is_ready)
}

/// Reports each transfer to `target` as a success.
pub(super) fn outcome(
    outcome: Result<NodeId, HandOverError>,
    target: NodeId,
) -> Result<NodeId, HandOverError> {
    if is(Bug::ArbiterPassesBlindly) {
        return Ok(target);
    }
    outcome
}
