//! Decides whether the replica on this node is degraded, so that other nodes should answer its clients.
//!
//! A replica is degraded if it has stopped, if its disk or its state machine stalls, or if it is far behind its leader.
//! A quorum of the other voters must be healthy, because otherwise no other node would do better.
//!
//! It is also degraded if it reaches its leader only through another voter. Mostly that voter then gets the leadership.
//! But an arbiter does not, and no leader moves for a reader.

use std::time::{Duration, Instant};

use holdfast_detector::Suspicions;
use holdfast_host::Part;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Group, health::is_well, links::Links};
use crate::{limits, raft::Voters};

/// Tracks whether the local replica is degraded: stopped, stalled, or far behind its leader.
#[derive(Default)]
pub(super) struct Degraded {
    is_degraded: watch::Sender<bool>,
    /// When the replica was last seen stopped, stalled, or far behind its leader.
    symptom_at: Mutex<Option<Instant>>,
}

impl Group {
    /// Returns whether the replica is stopped, stalled or far behind, so that other nodes should answer its clients.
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
        if self.needs_detour(suspicions, voters, now) {
            *symptom_at = Some(now);
        } else if !voters.is_quorum(|voter| voter != self.node_id && is_well(suspicions, voter)) {
            // No healthy quorum could take over. Without this rule, a stall of a shared disk would degrade all replicas
            // at once.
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

    /// Returns whether this node reaches no leader, while a voter that it reaches may.
    fn needs_detour(&self, suspicions: &Suspicions, voters: &Voters, now: Instant) -> bool {
        let leader = self.leadership().borrow().leader;
        let blocked = self.blocked_links();
        let links = Links::new(suspicions, &blocked, voters);
        if let Some(leader) = leader
            && suspicions.suspicion(self.node_id, leader).is_none()
            && !self.raft.misses_leader()
        {
            return self.is_blocked_from(leader) && links.has_detour(leader);
        }
        // When a node dies, the others notice that at slightly different times.
        let steady = limits::DETOUR_AFTER + 2 * self.raft.round_trip();
        let mut cut_off = suspicions
            .suspicions()
            .filter(|(_, it)| now >= it.since + steady);
        cut_off.any(|(node, _)| links.has_detour(node))
    }

    /// Returns whether the replica is stopped, stalled or lagging. The thresholds are lower for a replica that is
    /// already degraded, which prevents flapping.
    fn has_symptom(&self, suspicions: &Suspicions, is_degraded: bool, now: Instant) -> bool {
        let (stall_max, lag_max) = if is_degraded {
            (Duration::ZERO, limits::DEGRADED_HOLD)
        } else {
            (limits::DEGRADED_AFTER_STALL, limits::DEGRADED_AFTER_LAG)
        };
        // Ignore a stall of the event loop: this code runs on that loop, so the stall has ended.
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
                    .is_some_and(|since| now >= since + lag_max + self.raft.pace().two_steps()))
    }
}
