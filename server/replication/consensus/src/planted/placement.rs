//! Planted bugs in placement: a leadership returns home too soon, or voters are replaced incorrectly.

use std::collections::BTreeMap;

use holdfast_planted::{Bug, is};
use holdfast_proto::peer::TransferLeaderRequest;

use crate::raft::planted::Membership;

/// While voters are replaced, the old ones decide alone.
pub(crate) fn with_the_old_voters_only(both: Membership) -> Membership {
    let nodes = both.nodes().map(|(id, node)| (*id, node.clone()));
    let nodes: BTreeMap<_, _> = nodes.collect();
    let mut sets = both.get_joint_config().clone();
    sets.truncate(1);
    Membership::new(sets, nodes).expect("all voters are among the nodes")
}

/// Spares the next leader the wait for the end of the log: whoever hands over has looked.
pub(crate) fn without_the_end_of_the_log(
    mut request: TransferLeaderRequest,
) -> TransferLeaderRequest {
    if is(Bug::LeaderReturnedLagging) {
        request.last_log_id = None;
    }
    request
}
