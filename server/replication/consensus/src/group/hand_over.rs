//! Transfers the leadership of a group to another voter.
//!
//! openraft refuses writes from the start of a transfer until a leader is elected. So a transfer starts only towards
//! a voter whose log is nearly complete. If it does not finish in time, this leader reports that it no longer leads,
//! and the others elect a leader (`failover.rs`).

use std::time::{Duration, Instant};

use super::{Group, health::is_well, left};
use crate::{limits, raft::NodeId};

/// The time that one leadership transfer may take before the next voter is tried. Four round trips are added.
const TRANSFER_WAIT: Duration = Duration::from_millis(500);

/// Why a leadership transfer failed.
#[derive(Debug, thiserror::Error)]
pub enum HandOverError {
    /// This node does not lead the group.
    #[error("this node does not lead the group; node {0:?} does")]
    NotLeader(Option<NodeId>),
    /// The target is not a voter of the group.
    #[error("node {0} is not a voter of the group")]
    NotAVoter(NodeId),
    /// The target is an arbiter, which votes but would pass the leadership on at once.
    #[error("node {0} is an arbiter, so it does not lead")]
    Arbiter(NodeId),
    /// No other voter has caught up with the leader's log.
    #[error("no other voter has caught up: {0}")]
    NoVoterReady(String),
    /// No new leader was elected before the deadline.
    #[error("the leadership transfer timed out")]
    TimedOut,
}

impl Group {
    /// Transfers the leadership to `to`, or by default to the healthy voter with the longest log. Returns the new
    /// leader.
    pub async fn hand_over(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, HandOverError> {
        let status = self.status();
        if status.leadership.leader != Some(self.node_id) {
            return Err(HandOverError::NotLeader(status.leadership.leader));
        }
        if let Some(to) = to
            && !status.voters.contains(&to)
        {
            return Err(HandOverError::NotAVoter(to));
        }
        if to == Some(self.node_id) {
            return Ok(self.node_id);
        }
        if let Some(to) = to.filter(|to| self.is_arbiter(*to)) {
            return Err(HandOverError::Arbiter(to));
        }
        let suspicions = self.suspicions.borrow().clone();
        // Prefer healthy voters, then those that are no arbiters, and then the longest log.
        let fitness = |node| (is_well(&suspicions, node), !self.is_arbiter(node));
        let mut ready: Vec<(_, u64, NodeId)> = status
            .matched
            .iter()
            .filter(|(node, _)| status.voters.contains(node) && **node != self.node_id)
            .filter(|(node, _)| to.is_none_or(|to| to == **node))
            .filter_map(|(node, matched)| matched.map(|at| (fitness(*node), at, *node)))
            .filter(|(_, index, _)| {
                index + limits::HAND_OVER_LAG_ENTRIES_MAX >= status.last_log_index
            })
            .collect();
        ready.sort_unstable();
        if ready.is_empty() {
            return Err(HandOverError::NoVoterReady(format!(
                "last index {}, matched {:?}",
                status.last_log_index, status.matched
            )));
        }
        let mut leadership = self.leadership();
        while let Some((_, _, target)) = ready.pop() {
            if self.raft.transfer_leader(target).await.is_err() {
                return Err(HandOverError::TimedOut);
            }
            let wait = left(deadline).min(TRANSFER_WAIT + 4 * self.raft.round_trip());
            let moved = leadership.wait_for(|now| now.leader.is_some_and(|n| n != self.node_id));
            if let Ok(Ok(now)) = tokio::time::timeout(wait, moved).await
                && let Some(leader) = now.leader
            {
                return Ok(leader);
            }
            tracing::warn!(
                group = self.id(),
                target,
                "leadership transfer not done in time"
            );
            if left(deadline).is_zero() {
                break;
            }
        }
        Err(HandOverError::TimedOut)
    }
}
