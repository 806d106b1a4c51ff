//! Planted bugs in placement: a leadership transfer completes too soon, or voters are replaced incorrectly.

use std::collections::BTreeMap;

use holdfast_planted::{Bug, is};
use holdfast_proto::peer::TransferLeaderRequest;

use crate::raft::type_config::Membership;

/// Reduces a joint membership to its old voters, so that the new voters do not count for a quorum.
pub(crate) fn with_the_old_voters_only(both: Membership) -> Membership {
    let nodes = both.nodes().map(|(id, node)| (*id, node.clone()));
    let nodes: BTreeMap<_, _> = nodes.collect();
    let mut sets = both.get_joint_config().clone();
    sets.truncate(1);
    Membership::new(sets, nodes).expect("all voters are among the nodes")
}

/// Removes the last log id from a leadership transfer, so that the new leader does not wait until it has the whole log.
pub(crate) fn without_the_end_of_the_log(
    mut request: TransferLeaderRequest,
) -> TransferLeaderRequest {
    if is(Bug::LeaderReturnedLagging) {
        request.last_log_id = None;
    }
    request
}
