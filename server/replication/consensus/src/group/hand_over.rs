//! Transfers the leadership of a group to another voter.
//!
//! openraft refuses writes from the start of a transfer until a leader is elected. So a transfer starts only towards
//! a voter that reaches a quorum and keeps up with the log. If it does not finish in time, this leader reports that it
//! no longer leads, and the others elect a leader (`failover.rs`).

use std::time::{Duration, Instant};

use holdfast_detector::{Evidence, Suspicions};
use holdfast_planted::planted;

use super::{Group, health::is_well, left, links::Links};
use crate::{limits, raft::NodeId};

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
    /// The target does not reach a voter that this leader reaches, so that voter's clients would not be served.
    #[error("node {0} does not reach node {1}")]
    BrokenLink(NodeId, NodeId),
    /// No other voter reaches a quorum and has caught up with the leader's log.
    #[error("no other voter has caught up: {0}")]
    NoVoterReady(String),
    /// No new leader was elected before the deadline.
    #[error("the leadership transfer timed out")]
    TimedOut,
}

impl Group {
    /// Transfers the leadership to `to`, or by default to the healthy voter with the longest log. Returns the new
    /// leader. Refuses a target that reaches fewer voters than this node, because the leadership would come back.
    pub async fn hand_over(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, HandOverError> {
        self.check_transfer(to)?;
        if let Some(to) = to {
            // The nodes notice a failure or a return at slightly different times, so let their reports settle.
            let mut suspicions = self.suspicions.clone();
            let settled = suspicions.wait_for(|now| self.lost_by_transfer(now, to).is_none());
            let _ = tokio::time::timeout(self.transfer_wait(deadline), settled).await;
            if let Some(lost) = self.lost_by_transfer(&suspicions.borrow(), to) {
                return Err(HandOverError::BrokenLink(to, lost));
            }
        }
        self.give_up_leadership(to, deadline).await
    }

    /// Like [`Self::hand_over`], for a leader that must go. The target needs to reach only a quorum.
    pub(super) async fn give_up_leadership(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, HandOverError> {
        self.check_transfer(to)?;
        if to == Some(self.node_id) {
            return Ok(self.node_id);
        }
        let mut leadership = self.leadership();
        for target in self.ready_successors(to, deadline).await? {
            if self.raft.transfer_leader(target).await.is_err() {
                return Err(HandOverError::TimedOut);
            }
            let moved = leadership.wait_for(|now| now.leader.is_some_and(|n| n != self.node_id));
            // The target syncs the last entries, and is then elected.
            let wait = self.transfer_wait(deadline) + self.raft.pace().two_steps();
            if let Ok(Ok(now)) = tokio::time::timeout(wait.min(left(deadline)), moved).await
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

    /// Fails unless this node leads, and `to` may lead.
    fn check_transfer(&self, to: Option<NodeId>) -> Result<(), HandOverError> {
        let leader = self.leadership().borrow().leader;
        match to {
            _ if leader != Some(self.node_id) => Err(HandOverError::NotLeader(leader)),
            Some(to) if !self.raft.voters().contains(&to) => Err(HandOverError::NotAVoter(to)),
            Some(to) if to != self.node_id && self.is_arbiter(to) => {
                Err(HandOverError::Arbiter(to))
            }
            _ => Ok(()),
        }
    }

    /// Returns the time that one step of a transfer may take.
    fn transfer_wait(&self, deadline: Instant) -> Duration {
        left(deadline).min(limits::HAND_OVER_STEP_MAX + self.raft.pace().two_steps())
    }

    /// Returns a voter that would lose its leader, if `to` reaches fewer voters than this node.
    fn lost_by_transfer(&self, suspicions: &Suspicions, to: NodeId) -> Option<NodeId> {
        let (blocked, voters) = (self.blocked_links(), self.raft.voters());
        let links = Links::new(suspicions, &blocked, &voters);
        // The links of a node that is not heard are unknown. An old version has no failure detector.
        if !suspicions.hears(to) || links.reach(to) >= links.reach(self.node_id) {
            return None;
        }
        let is_lost =
            |voter: &NodeId| links.works(self.node_id, *voter) && !links.works(to, *voter);
        voters.iter().copied().find(is_lost)
    }

    /// Returns the voters that can take over now, the best first.
    ///
    /// A number of entries says little about the time to send them. So a voter must show that it gets the rest of the
    /// log within one step (Raft thesis, section 4.2.1). Writes go on meanwhile.
    async fn ready_successors(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<Vec<NodeId>, HandOverError> {
        loop {
            self.check_transfer(to)?;
            let last = self.status().last_log_index;
            planted!(ArbiterPassesBlindly => return Ok(Vec::from_iter(to)));
            planted!(LeaderReturnedLagging => return Ok(Vec::from_iter(to)));
            let Some(&best) = self.successors(to).first() else {
                break;
            };
            let replicated = self.raft.until_replicated(best, last);
            let _ = tokio::time::timeout(self.transfer_wait(deadline), replicated).await;
            let matched = self.status().matched;
            let mut ready = self.successors(to);
            ready.retain(|node| matched.get(node).is_some_and(|at| *at >= Some(last)));
            if !ready.is_empty() {
                return Ok(ready);
            }
            if left(deadline).is_zero() {
                break;
            }
        }
        let status = self.status();
        Err(HandOverError::NoVoterReady(format!(
            "last index {}, matched {:?}",
            status.last_log_index, status.matched
        )))
    }

    /// Returns the other voters that reach a quorum and are not far behind, the best first. Only `to`, if it is given.
    fn successors(&self, to: Option<NodeId>) -> Vec<NodeId> {
        let (status, suspicions) = (self.status(), self.suspicions.borrow().clone());
        let (blocked, voters) = (self.blocked_links(), self.raft.voters());
        let links = Links::new(&suspicions, &blocked, &voters);
        let matched = |node: NodeId| status.matched.get(&node).copied().flatten();
        let is_near = |at: u64| at + limits::HAND_OVER_LAG_ENTRIES_MAX >= status.last_log_index;
        // A voter whose process has ended will not catch up, so a leader that stops last must not wait for it.
        let is_gone = |node: NodeId| {
            let suspicion = suspicions.suspicion(self.node_id, node);
            suspicion.is_some_and(|it| it.evidence == Evidence::Gone)
        };
        let mut successors: Vec<NodeId> = (voters.iter().copied())
            .filter(|node| *node != self.node_id && to.is_none_or(|to| to == *node))
            .filter(|node| matched(*node).is_some_and(is_near) && !is_gone(*node))
            .filter(|node| !suspicions.hears(*node) || links.reaches_quorum(*node))
            .collect();
        successors.sort_by_key(|&node| {
            let fitness = (is_well(&suspicions, node), !self.is_arbiter(node));
            std::cmp::Reverse((fitness, links.reach(node), matched(node), node))
        });
        successors
    }
}
