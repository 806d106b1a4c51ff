//! The rolling consistency check. One task per node compares the replicas of all groups that the node leads, one range
//! at a time.
//!
//! The groups take turns, so a large keyspace does not delay a small one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use holdfast_consensus::{
    group::Group,
    raft::{GroupId, NodeId, Status},
};
use holdfast_detector::Suspicions;
use holdfast_keyspace::{Registry, events::Kind};
use holdfast_mvcc::digest;
use holdfast_proto::peer::{DigestRequest, QuarantineRequest};
use tokio::sync::watch;

use crate::{
    Integrity, IntegrityPeers, limits,
    round::{Comparison, Difference},
    schedule::{Pass, Schedule},
    verdict::Mismatch,
};

/// How long the checker sleeps while no group is due for a check.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Compares the replicas of the groups that this node leads.
pub struct Checker {
    integrity: Arc<Integrity>,
    registry: Arc<Registry>,
    peers: Arc<dyn IntegrityPeers>,
    suspicions: watch::Receiver<Arc<Suspicions>>,
    schedules: BTreeMap<GroupId, Schedule>,
    /// The peers that were reachable at the last poll, each with its boot number, which changes at a restart.
    reachable: BTreeSet<(NodeId, Option<u64>)>,
}

impl Checker {
    /// Creates a checker that skips the peers which the failure detector suspects.
    pub fn new(
        integrity: Arc<Integrity>,
        registry: Arc<Registry>,
        peers: Arc<dyn IntegrityPeers>,
        suspicions: watch::Receiver<Arc<Suspicions>>,
    ) -> Self {
        Self {
            integrity,
            registry,
            peers,
            suspicions,
            schedules: BTreeMap::new(),
            reachable: BTreeSet::new(),
        }
    }

    /// Compares replicas and clocks until the future is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (integrity, peers) = (self.integrity.clone(), self.peers.clone());
            let suspicions = self.suspicions.clone();
            let compare_clocks = async {
                loop {
                    tokio::time::sleep(limits::CLOCK_COMPARISON_INTERVAL).await;
                    let mut nodes: Vec<NodeId> = suspicions.borrow().heard().collect();
                    nodes.retain(|node| *node != integrity.node);
                    integrity.compare_clocks(&*peers, &nodes).await;
                }
            };
            tokio::join!(self.compare_replicas(), compare_clocks);
        })
    }

    async fn compare_replicas(mut self) {
        loop {
            self.notice_returned_peers();
            let due = self.due_groups();
            if due.is_empty() {
                holdfast_host::ticks::next(POLL_INTERVAL).await;
            }
            for id in due {
                let rest = self.check_next_range(id).await;
                tokio::time::sleep(rest.unwrap_or(limits::MESSAGE_CPU * limits::REST_PER_WORK))
                    .await;
            }
        }
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        let suspicions = self.suspicions.borrow();
        suspicions.suspicion(self.integrity.node, node).is_none()
    }

    fn notice_returned_peers(&mut self) {
        let suspicions = self.suspicions.borrow().clone();
        let reachable = suspicions.heard().filter(|node| self.is_reachable(*node));
        let reachable: BTreeSet<_> = reachable
            .map(|node| (node, suspicions.boot(node)))
            .collect();
        if !reachable.is_subset(&self.reachable) {
            self.schedules
                .values_mut()
                .for_each(Schedule::peer_returned);
        }
        self.reachable = reachable;
    }

    /// Returns the groups that are due for a check. Drops the check state of groups that this node no longer leads or
    /// runs.
    fn due_groups(&mut self) -> Vec<GroupId> {
        let (integrity, now) = (&self.integrity, Instant::now());
        let mut before = std::mem::take(&mut self.schedules);
        let mut due = Vec::new();
        for group in integrity.keyspaces.all() {
            if group.leadership().borrow().leader != Some(integrity.node) {
                continue;
            }
            let schedule = before.remove(&group.id()).unwrap_or_default();
            let applied = group.raft().shared().applied_index();
            if applied.is_some_and(|applied| schedule.is_due(applied, now)) {
                due.push(group.id());
            }
            self.schedules.insert(group.id(), schedule);
        }
        let is_led = |id: &GroupId| self.schedules.contains_key(id);
        integrity.mismatches.lock().retain(|id, _| is_led(id));
        let runs = |id: &GroupId| integrity.keyspaces.by_id(*id).is_some();
        integrity.positions.lock().retain(|id, _| runs(id));
        due
    }

    /// Returns the other replicas that are reachable and do not lag far behind `index`.
    fn ready_peers(&self, status: &Status, index: u64) -> Vec<NodeId> {
        let ready = status.matched.iter().filter(|(node, matched)| {
            let is_near = matched.is_some_and(|matched| matched + limits::LAG_ENTRIES_MAX >= index);
            **node != self.integrity.node && is_near && self.is_reachable(**node)
        });
        ready.map(|(node, _)| *node).collect()
    }

    /// Compares the next range of a group. Returns how long to pause afterwards, or `None` if nothing was read.
    async fn check_next_range(&mut self, id: GroupId) -> Option<Duration> {
        let integrity = self.integrity.clone();
        let group = integrity.running(id).ok()?;
        let (status, published) = (group.status(), group.read().0);
        // Only the leader checks. It skips the check during joint consensus, which has two majorities.
        if status.leadership.leader != Some(integrity.node) || status.changing {
            return None;
        }
        let (index, revisions) = (published.index?, published.revisions);
        let start = integrity.positions.lock().get(&id).cloned();
        let start = start.unwrap_or_default();
        let asked = self.ready_peers(&status, index);
        let schedule = self.schedules.get_mut(&id)?;
        let pass = schedule.pass.get_or_insert(Pass {
            index,
            revision: revisions.current,
            is_proof: start.is_empty(),
        });
        if asked.is_empty() {
            pass.is_proof = false;
            schedule.end_pass(Instant::now());
            return None;
        }
        let request = DigestRequest {
            group_id: id,
            index,
            revision: revisions.current,
            compact_revision: revisions.compact,
            start,
            end: Default::default(),
            wait_for_index: index,
        };
        let mut comparison = Comparison {
            integrity: &integrity,
            peers: &*self.peers,
            asked,
            voters: &status.voters,
            rest: Duration::ZERO,
        };
        let outcome = comparison.run(request).await;
        let rest = comparison.rest.min(limits::REST_MAX);
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(error) => {
                tracing::debug!(group = id, %error, "a range was not compared");
                pass.is_proof = false;
                schedule.end_pass(Instant::now());
                return Some(rest.max(integrity.pace.charge(Duration::ZERO)));
            }
        };
        integrity.metrics.checks.inc();
        pass.is_proof &= outcome.equal == status.voters.len() + status.learners.len();
        let next = digest::skip_revisions_after(outcome.range.end, pass.revision);
        if next.is_empty() && schedule.end_pass(Instant::now()) {
            integrity.metrics.passes.inc();
            if integrity.mismatches.lock().remove(&id).is_some() {
                tracing::info!(keyspace = group.keyspace(), "the replicas are equal again");
            }
        }
        integrity.positions.lock().insert(id, next);
        if let Some((mismatch, difference)) = outcome.mismatch {
            self.act(&group, mismatch, difference).await;
        }
        Some(rest)
    }

    /// Raises the corruption alarm, and quarantines the replicas that differ from a majority of the voters.
    async fn act(&self, group: &Group, mismatch: Mismatch, difference: Difference) {
        let Mismatch {
            majority, others, ..
        } = mismatch;
        let (integrity, keyspace, text) = (&self.integrity, group.keyspace(), difference.text);
        integrity.metrics.mismatches.inc();
        let known = integrity
            .mismatches
            .lock()
            .insert(group.id(), others.clone());
        if majority.is_empty() {
            if known.as_ref() != Some(&others) {
                let message = format!(
                    "the replicas on the nodes {others:?} differ, and no majority of the voters agrees, so none is \
                     quarantined: {text}"
                );
                tracing::error!(keyspace, "{message}. See docs/integrity.md");
                self.registry
                    .events
                    .record(Kind::Quarantine, keyspace, message);
            }
            return;
        }
        let message = format!(
            "the replicas on the nodes {others:?} differ from those on {majority:?}, and are quarantined: {text}"
        );
        tracing::warn!(keyspace, "{message}");
        self.registry
            .events
            .record(Kind::Quarantine, keyspace, message);
        let order = QuarantineRequest {
            group_id: group.id(),
            reason: format!("it differs from the replicas on the nodes {majority:?}; {text}"),
            start: difference.range.start,
        };
        // A lost quarantine request is sent again in the next full check of the group.
        let peers = others.iter().filter(|node| **node != integrity.node);
        let results = join_all(peers.map(|node| self.peers.quarantine(*node, order.clone()))).await;
        for error in results.into_iter().filter_map(Result::err) {
            tracing::warn!(keyspace, %error, "a replica that differs was not quarantined");
        }
        if others.contains(&integrity.node) {
            // The quarantine fails only if the group has just stopped, so the error is ignored.
            let _ = tokio::task::block_in_place(|| integrity.quarantine(order));
        }
    }
}
