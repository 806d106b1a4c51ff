//! Moves leaderships away from a degraded node.
//!
//! A node reports itself as degraded when its log syncs slowly or not at all, or its state machine or event loop
//! stalls. It is also degraded when other nodes hear it but it hears no majority of the voters.
//!
//! A stalled leader transfers its leadership to the healthy voter with the longest log, if there is one. If the
//! transfer does not happen, the others campaign as if the leader had failed. They do so only if a majority of the
//! voters is healthy without it. So no leader moves when a disk that all nodes share stalls.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use holdfast_detector::{Stall, Suspicions};
use holdfast_host::Part;

use super::{Failover, View, Watched};
use crate::{
    group::{Group, HandOverError},
    limits,
    raft::NodeId,
};

/// Returns the time of the next failover check, if a node is stalled or a suspicion is recent.
pub(super) fn next_check(suspicions: &Suspicions, now: Instant) -> Option<Instant> {
    let young = |observer: NodeId, subject: NodeId| {
        let suspicion = suspicions.suspicion(observer, subject);
        suspicion.is_some_and(|suspicion| suspicion.since.elapsed() < 2 * limits::POWERLESS_AFTER)
    };
    let suspected: Vec<NodeId> = suspicions.suspicions().map(|(node, _)| node).collect();
    let mut heard = suspicions.heard();
    let changes = heard.any(|node| {
        let others = suspicions.heard().chain(suspected.iter().copied());
        suspicions.stall(node).is_some() || others.into_iter().any(|other| young(node, other))
    });
    let next = changes.then(|| now + limits::STALL_CHECK_EVERY);
    // Clients are waiting for this node to transfer its leaderships, so check as soon as the transfer is due.
    let stalled = suspicions.stalled(suspicions.me());
    let due = stalled.map(|stall| stall.since + limits::SICK_AFTER);
    next.into_iter().chain(due.filter(|due| *due > now)).min()
}

/// For each peer that stalled recently: the stalled component, and when the stall was last seen.
pub(super) type RecentStalls = BTreeMap<NodeId, (Part, Instant)>;

impl Failover {
    /// Returns the failure detector's reports, with each peer's stall extended by a moment. The stalls of a shared disk
    /// never end at exactly the same time, and the last node to recover must not look like the only stalled one.
    pub(super) fn suspicions_with_recent_stalls(&self, now: Instant) -> Arc<Suspicions> {
        let mut suspicions = self.suspicions.borrow().clone();
        let mut recent = self.recent_stalls.lock();
        let peers: Vec<NodeId> = suspicions.heard().filter(|node| *node != self.me).collect();
        recent.retain(|node, (_, seen)| {
            peers.contains(node) && now < *seen + limits::STALL_REMEMBERED
        });
        // A stall of this age makes a node unhealthy, but is too short to justify a campaign against it.
        let since = now.checked_sub(limits::WELL_STALL_MAX).unwrap_or(now);
        for node in peers {
            if let Some(stall) = suspicions
                .stalled(node)
                .filter(|stall| stall.since <= since)
            {
                recent.insert(node, (stall.part, now));
            } else if let Some(&(part, _)) = recent.get(&node) {
                let stall = Stall { part, since };
                suspicions = Arc::new(Suspicions::clone(&suspicions).with_stall(node, stall));
            }
        }
        suspicions
    }

    /// Logs when the node starts or stops having degraded replicas. One line covers the node, because a stalled disk
    /// degrades hundreds of replicas at once.
    pub(super) fn log_degraded(&self, replicas: usize) {
        match (
            self.was_degraded.swap(replicas > 0, Ordering::Relaxed),
            replicas > 0,
        ) {
            (false, true) => tracing::warn!(
                replicas,
                "replicas on this node are degraded, so other nodes answer their clients"
            ),
            (true, false) => tracing::info!("no replica on this node is degraded any more"),
            _ => {}
        }
    }

    /// Transfers the leadership of a group if this node leads it and has stalled.
    pub(super) fn hand_over_if_sick(
        self: &Arc<Self>,
        watched: &mut Watched,
        group: &Arc<Group>,
        view: &View,
    ) {
        let now = view.now;
        let tried = watched.handed_over_at.map(|at| now.duration_since(at));
        let is_due = tried.is_none_or(|age| age >= limits::SICK_HAND_OVER_EVERY);
        if !is_due || self.needed_transfer(group, view).is_none() {
            return;
        }
        watched.handed_over_at = Some(now);
        let (failover, group) = (self.clone(), group.clone());
        holdfast_host::task::spawn(async move {
            let Ok(_place) = failover.hand_overs.acquire().await else {
                return;
            };
            // Check again, because hundreds of groups can queue for a leadership transfer. Meanwhile the stall may have
            // ended, or the target may have stalled too.
            let now = Instant::now();
            let suspicions = failover.suspicions_with_recent_stalls(now);
            let view = failover.view(&suspicions, group.raft().voters(), now);
            let Some((part, target)) = failover.needed_transfer(&group, &view) else {
                return;
            };
            let deadline =
                now + limits::SICK_OVERDUE_AFTER - limits::SICK_AFTER + view.pace.two_steps();
            log_transfer(
                &group,
                part,
                group.give_up_leadership(Some(target), deadline).await,
            );
        });
    }

    /// Returns the stalled component of this node and the healthy voter that should take over, if a transfer is needed.
    fn needed_transfer(&self, group: &Group, view: &View) -> Option<(Part, NodeId)> {
        let stalled = view.suspicions.stalled(self.me)?;
        let is_sick = view.now.duration_since(stalled.since) >= limits::SICK_AFTER;
        let leads = group.leadership().borrow().leader == Some(self.me);
        // A short stall costs clients less than a transfer.
        if !is_sick || !leads {
            return None;
        }
        let status = group.status();
        let is_successor = |node: NodeId| {
            let is_other_voter = node != self.me && status.voters.contains(&node);
            // An arbiter would only pass the leadership on.
            is_other_voter && view.can_lead(node) && !group.is_arbiter(node)
        };
        let successors = status
            .matched
            .iter()
            .filter(|(node, _)| is_successor(**node));
        // The longest log catches up first.
        let (&target, _) = successors.max_by_key(|(_, matched)| **matched)?;
        Some((stalled.part, target))
    }
}

fn log_transfer(group: &Group, part: Part, done: Result<NodeId, HandOverError>) {
    let group = group.id();
    match done {
        Ok(leader) => tracing::warn!(
            group,
            leader,
            ?part,
            "leadership handed over, because a component of this node has stalled"
        ),
        Err(HandOverError::NotLeader(_)) => {}
        Err(error) => tracing::warn!(
            group,
            ?part,
            %error,
            "a component of this node has stalled, and the leadership was not handed over"
        ),
    }
}

/// Checks at compile time that a stall is noticed before a transfer is due, and that the transfer has time to finish.
const _: () = {
    assert!(limits::WELL_STALL_MAX.as_millis() < limits::SICK_AFTER.as_millis());
    assert!(limits::DEGRADED_AFTER_STALL.as_millis() < limits::SICK_AFTER.as_millis());
    assert!(limits::SICK_AFTER.as_millis() < limits::SICK_OVERDUE_AFTER.as_millis());
    assert!(Duration::ZERO.as_millis() < limits::STALL_CHECK_EVERY.as_millis());
};
