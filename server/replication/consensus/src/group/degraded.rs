//! Decides whether the replica on this node is degraded, so that other nodes should answer its clients.
//!
//! It is degraded if it has stopped, if its disk or its state machine stalls, or if it is far behind its leader. A
//! quorum of the other voters must be healthy, because otherwise no other node would do better.

use std::time::{Duration, Instant};

use holdfast_detector::Suspicions;
use holdfast_host::Part;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Group, health::is_well};
use crate::{limits, raft::Voters};

/// Whether a replica is degraded.
#[derive(Default)]
pub(super) struct Degraded {
    is_degraded: watch::Sender<bool>,
    /// When the replica last had a symptom.
    symptom_at: Mutex<Option<Instant>>,
}

impl Group {
    /// Whether other nodes should answer the clients of this replica.
    pub fn is_degraded(&self) -> bool {
        *self.degraded.is_degraded.borrow()
    }

    /// Waits until the replica is degraded.
    pub async fn until_degraded(&self) {
        // The sender lives in `self`, so the wait cannot fail.
        let _ = self
            .degraded
            .is_degraded
            .subscribe()
            .wait_for(|is| *is)
            .await;
    }

    /// Updates [`Self::is_degraded`]. Returns whether the replica is degraded.
    pub(super) fn judge_degraded(
        &self,
        suspicions: &Suspicions,
        voters: &Voters,
        now: Instant,
    ) -> bool {
        let was_degraded = self.is_degraded();
        let mut symptom_at = self.degraded.symptom_at.lock();
        if !voters.is_quorum(|voter| voter != self.node_id && is_well(suspicions, voter)) {
            // Otherwise all replicas would be degraded at once after a stall of a disk that they share.
            *symptom_at = None;
        } else if self.has_symptom(suspicions, was_degraded, now) {
            *symptom_at = Some(now);
        }
        let is_degraded = symptom_at.is_some_and(|at| now < at + limits::DEGRADED_HOLD);
        if is_degraded != was_degraded {
            self.degraded.is_degraded.send_replace(is_degraded);
        }
        is_degraded
    }

    /// A smaller symptom keeps a replica degraded than makes it so. That prevents flapping.
    fn has_symptom(&self, suspicions: &Suspicions, is_degraded: bool, now: Instant) -> bool {
        let (stall_max, lag_max) = if is_degraded {
            (Duration::ZERO, limits::DEGRADED_HOLD)
        } else {
            (limits::DEGRADED_AFTER_STALL, limits::DEGRADED_AFTER_LAG)
        };
        // This code runs on the event loop, so a stall of that loop is over.
        let stall = suspicions.stalled(self.node_id);
        let stall = stall.filter(|stall| stall.part != Part::EventLoop);
        let (leader, has_stopped) = {
            let leadership = self.leadership();
            let now = leadership.borrow();
            (now.leader, now.stopped.is_some())
        };
        let follows = leader.is_some_and(|leader| !self.leads(leader));
        has_stopped
            || stall.is_some_and(|stall| now >= stall.since + stall_max)
            || (follows
                && self
                    .behind_since()
                    .is_some_and(|since| now >= since + lag_max))
    }
}
