//! Notices elections and suspicions on this node, and writes its events to the system keyspace.
//!
//! Each node records the elections that it wins. Only the leader of the system group records suspicions, so that a
//! failure is one event. A new leader records those that it finds, because its predecessor may be among them.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use futures_util::future::BoxFuture;
use holdfast_consensus::raft::{GroupId, NodeId};
use holdfast_detector::{Evidence, Report, Reporter, State};

use crate::{Keyspaces, Registry, events::Kind, limits};

/// Keeps the history of events up to date.
pub struct EventRecorder {
    /// This node.
    pub node: NodeId,
    /// Its groups.
    pub keyspaces: Arc<Keyspaces>,
    /// Where events go.
    pub registry: Arc<Registry>,
    /// Its failure detector.
    pub reporter: Reporter,
}

impl EventRecorder {
    /// Works until it is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let observe = async {
                let (mut terms, mut troubled) = Default::default();
                loop {
                    tokio::time::sleep(limits::EVENTS_INTERVAL).await;
                    self.record_elections(&mut terms);
                    self.record_suspicions(&mut troubled);
                }
            };
            // A write waits while there is no quorum, which is when most events happen.
            let write = async {
                loop {
                    tokio::time::sleep(limits::EVENTS_INTERVAL).await;
                    let deadline = Instant::now() + limits::MEMBERS_CHANGE_MAX;
                    if let Err(error) = self.registry.write_events(deadline).await {
                        tracing::debug!(%error, "events are not written yet");
                    }
                }
            };
            tokio::join!(observe, write);
        })
    }

    /// `terms` has the groups that this node led at the last look.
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

    /// `troubled` has the nodes whose trouble was known at the last look.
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

/// What is wrong with a node, with the evidence.
fn trouble(report: &Report) -> Option<String> {
    let (node, since) = (report.node, report.since?);
    match (report.state, report.heard) {
        (State::Suspected(Evidence::Gone), _) => Some(format!(
            "node {node} is gone: it said goodbye, or its connections closed and its port refuses"
        )),
        (State::Suspected(Evidence::Silent), Some(heard)) => Some(format!(
            "node {node} has been silent for {} ms; its timeout is {} ms",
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
