//! Notices elections and suspicions on this node, and writes its events to the system keyspace.
//!
//! Each node records the elections that it wins. Only the leader of the system group records suspicions, so that a
//! failure is one event. A new leader also records existing suspicions, because one may concern the previous leader.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use futures_util::future::BoxFuture;
use holdfast_consensus::raft::{GroupId, NodeId};
use holdfast_detector::{Evidence, Report, Reporter, State};

use crate::{Keyspaces, Registry, events::Kind, limits};

/// The task that records this node's elections and suspicions, and writes its queued events to `system`.
pub struct EventRecorder {
    /// The member id of this node.
    pub node: NodeId,
    /// The groups that run on this node.
    pub keyspaces: Arc<Keyspaces>,
    /// Queues and stores the events.
    pub registry: Arc<Registry>,
    /// The reports of this node's failure detector.
    pub reporter: Reporter,
}

impl EventRecorder {
    /// Runs until the future is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let observe = async {
                let (mut terms, mut troubled) = Default::default();
                loop {
                    holdfast_host::ticks::next(limits::EVENTS_INTERVAL).await;
                    self.record_elections(&mut terms);
                    self.record_suspicions(&mut troubled);
                }
            };
            // Events are written in their own loop, because a write blocks without a quorum, which is when most events
            // occur.
            let write = async {
                loop {
                    holdfast_host::ticks::next(limits::EVENTS_INTERVAL).await;
                    let deadline = Instant::now() + limits::MEMBERS_CHANGE_MAX;
                    if let Err(error) = self.registry.write_events(deadline).await {
                        tracing::debug!(%error, "events are not written yet");
                    }
                }
            };
            tokio::join!(observe, write);
        })
    }

    /// Records the elections that this node has won. `terms` has the term of each group that it led at the last check.
    fn record_elections(&self, terms: &mut BTreeMap<GroupId, u64>) {
        let before = std::mem::take(terms);
        let mut won = Vec::new();
        for group in self.keyspaces.all() {
            let leadership = group.leadership().borrow().clone();
            if leadership.leader == Some(self.node) {
                terms.insert(group.id(), leadership.term);
                if before.get(&group.id()) != Some(&leadership.term) {
                    won.push((group.keyspace().to_owned(), leadership.term));
                }
            }
        }
        let (node, events) = (self.node, &self.registry.events);
        if won.len() > limits::ELECTION_EVENTS_MAX {
            let names: Vec<&str> = won.iter().map(|(name, _)| name.as_str()).collect();
            let text = format!("node {node} now leads {}", names.join(", "));
            return events.record(Kind::Election, format!("{} keyspaces", won.len()), text);
        }
        for (keyspace, term) in won {
            events.record(
                Kind::Election,
                keyspace,
                format!("node {node} leads in term {term}"),
            );
        }
    }

    /// Records nodes that have failed or recovered. `troubled` has those that were failing at the last check.
    fn record_suspicions(&self, troubled: &mut BTreeMap<NodeId, Known>) {
        let system = self.registry.system();
        let leads =
            system.is_some_and(|system| system.leadership().borrow().leader == Some(self.node));
        let roster = self.registry.members.now();
        let before = std::mem::take(troubled);
        for report in self.reporter.report() {
            let Some(member) = roster.node(report.node) else {
                continue;
            };
            let (trouble, known) = (trouble(&report), before.get(&report.node));
            if trouble.is_some() {
                troubled.insert(report.node, Known { is_recorded: leads });
            }
            let text = match (trouble, known) {
                (Some(trouble), None | Some(Known { is_recorded: false })) => trouble,
                (None, Some(_)) => "it works again".to_owned(),
                _ => continue,
            };
            if leads {
                self.registry
                    .events
                    .record(Kind::Suspicion, &member.name, text);
            }
        }
    }
}

struct Known {
    is_recorded: bool,
}

/// Describes why a node is suspected or stalled. Returns `None` if it is healthy.
fn trouble(report: &Report) -> Option<String> {
    let (node, since) = (report.node, report.since?);
    match (report.state, report.heard) {
        (State::Suspected(Evidence::Gone), _) => Some(format!(
            "node {node}: process gone; it announced its shutdown, or its connections closed and its port refuses new ones"
        )),
        (State::Suspected(Evidence::Silent), Some(heard)) => Some(format!(
            "node {node}: no answer for {} ms; its timeout is {} ms",
            heard.as_millis(),
            report.patience.unwrap_or_default().as_millis()
        )),
        (State::Suspected(Evidence::Silent), None) => {
            Some(format!("node {node} has never answered"))
        }
        (State::Sick(part), _) if since >= limits::SICK_AFTER => Some(format!(
            "node {node} reports a stall of {} ms in: {part:?}",
            since.as_millis()
        )),
        _ => None,
    }
}
