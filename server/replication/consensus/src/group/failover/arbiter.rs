//! Moves leaderships away from an arbiter.
//!
//! An arbiter campaigns like any voter, because it alone may have the last entries. Among equal logs it comes last. As
//! the leader, it sends those entries to the others, and passes the leadership on as soon as one of them can take it.

use std::{sync::Arc, time::Instant};

use holdfast_detector::Suspicions;

use super::{Failover, Watched};
use crate::{
    group::{Group, health::is_well},
    limits,
    raft::NodeId,
};

impl Failover {
    /// Starts a transfer if this node is an arbiter and leads the group. Returns whether it leads as an arbiter.
    pub(super) fn pass_on_if_arbiter(
        self: &Arc<Self>,
        watched: &mut Watched,
        group: &Arc<Group>,
        suspicions: &Suspicions,
    ) -> bool {
        if !group.is_arbiter(self.me) || group.leadership().borrow().leader != Some(self.me) {
            return false;
        }
        let is_idle = watched
            .passing_on
            .as_ref()
            .is_none_or(|it| it.is_finished());
        if is_idle && let Some(target) = successor(group, suspicions) {
            let (failover, group) = (self.clone(), group.clone());
            watched.passing_on = Some(holdfast_host::task::spawn(async move {
                let _place = failover.hand_overs.acquire().await;
                let deadline = Instant::now() + limits::SICK_HAND_OVER_EVERY;
                if let Err(error) = group.hand_over(Some(target), deadline).await {
                    tracing::debug!(group = group.id(), %error, "the arbiter has not passed its leadership on");
                }
            }));
        }
        true
    }
}

/// Returns the voter that placement prefers among those that can lead now.
fn successor(group: &Group, suspicions: &Suspicions) -> Option<NodeId> {
    let (status, order) = (group.status(), group.election_order());
    let has_log = |node: &NodeId| {
        let matched = status.matched.get(node).copied().flatten();
        matched.is_some_and(|at| at + limits::HAND_OVER_LAG_ENTRIES_MAX >= status.last_log_index)
    };
    let voters = status.voters.iter().copied();
    voters
        .filter(|node| !group.is_arbiter(*node) && is_well(suspicions, *node) && has_log(node))
        .min_by_key(|node| order.iter().position(|it| it == node).unwrap_or(usize::MAX))
}
