//! Decides whether the node takes part in its cluster or stays out.
//!
//! The node describes its data to its peers before it votes or acknowledges anything. It stays out if a peer's record
//! shows that it has lost data.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use futures_util::FutureExt;
use holdfast_consensus::raft::{GroupId, NodeId, Reach, reach_of};
use holdfast_controller::placement::Controller;
use holdfast_identity::DataSummary;
use holdfast_keyspace::{AutoCompactor, EventRecorder, Reconciler, roster::features};
use holdfast_transport::{DataLoss, Introduction};
use holdfast_wal::Log;
use tokio::{task::JoinSet, time::MissedTickBehavior};

use super::{Inner, error::RunError, founding, groups::Opened, lifecycle::Handle, refusals};
use crate::limits;

const CLAIMED: &str = "its data directory is empty, but a running cluster knows it with another data directory. To found \
     a new cluster instead, stop that one and start this node again, or choose another cluster.name";

impl Inner {
    /// Joins the cluster and runs the node's groups. On an error, the node stops, or neither votes nor serves.
    pub(super) async fn join(self: Arc<Self>) {
        if let Err(error) = self.clone().try_join().await {
            self.give_up(error).await;
        }
    }

    /// Opens the storage, introduces the node to its peers, and runs the groups, which vote only after peers have
    /// accepted the node's data. A new founder meets the other founders before it creates any data.
    async fn try_join(self: Arc<Self>) -> Result<(), RunError> {
        let is_founder = self.context.registry.members.cluster_id() == 0;
        if is_founder {
            self.found().await?;
        }
        let opened = self.open()?;
        // A founder has already waited for conflicting clusters since its start.
        let started = self.context.started;
        self.share_history(if is_founder { started } else { Instant::now() });
        let summary = self.summary(&opened)?;
        // These tasks are aborted with this task. None of them waits for the groups, because a group may wait
        // indefinitely for a peer to send its state.
        let mut tasks = JoinSet::new();
        let (inner, log) = (self.clone(), opened.log.clone());
        let introducing = async move {
            let summary_now = || inner.summary_now(&log, &summary);
            let error = match inner
                .introduce(&inner.introduction(&summary, &summary_now))
                .await
            {
                Ok(lost) => inner.objection(&lost),
                Err(error) => error,
            };
            inner.give_up(error).await;
        };
        tasks.spawn(introducing.boxed());
        tasks.spawn(self.keep_log_within(opened.log.clone()).boxed());
        tasks.spawn(self.clone().save_acked_periodically().boxed());
        tasks.spawn(self.clone().keep_replicas_equal().boxed());
        let reconciler = Reconciler::new(
            self.context.config.node.id,
            self.context.registry.clone(),
            Arc::new(Handle(Arc::downgrade(&self))),
            self.transport.clone(),
        );
        tasks.spawn(reconciler.run());
        let compactor = AutoCompactor {
            node: self.context.config.node.id,
            keyspaces: self.context.keyspaces.clone(),
            registry: self.context.registry.clone(),
            // A configuration with a bad policy is refused at the start.
            default: self.context.config.compaction.policy().unwrap_or_default(),
        };
        tasks.spawn(compactor.run());
        let recorder = EventRecorder {
            node: self.context.config.node.id,
            keyspaces: self.context.keyspaces.clone(),
            registry: self.context.registry.clone(),
            reporter: self.context.reporter.clone(),
        };
        tasks.spawn(recorder.run());
        tasks.spawn(self.context.monitor.clone().run());
        let backups = self.context.backups.clone();
        tasks.spawn(backups.run(self.context.config.node.id));
        tasks.spawn(Arc::new(self.controller()).run());
        self.run_groups(opened).await?;
        self.context.monitor.note_groups_started();
        std::future::pending().await
    }

    fn controller(&self) -> Controller {
        let context = &self.context;
        Controller {
            node: context.config.node.id,
            keyspaces: context.keyspaces.clone(),
            registry: context.registry.clone(),
            peers: self.transport.clone(),
            observer: context.placement.observer.clone(),
            here: context.placement.here.clone(),
        }
    }

    /// Periodically saves the evidence that exposes an outdated copy of a data directory: the log positions that peers
    /// have acknowledged, and the first index of each term.
    async fn save_acked_periodically(self: Arc<Self>) {
        let mut save = tokio::time::interval(limits::ACKED_SAVED_EVERY);
        save.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            save.tick().await;
            let recognition = self.context.gossip.recognition.clone();
            let saved = tokio::task::spawn_blocking(move || {
                recognition.remember_terms();
                recognition.data.save_acked()
            });
            let saved = saved.await;
            if let Ok(Err(e)) = saved {
                // These records are only an additional safeguard, so the node continues without them.
                tracing::warn!(error = %e, "the acknowledged log positions of peers were not saved");
            }
        }
    }

    fn introduction<'a>(
        &'a self,
        summary: &'a DataSummary,
        summary_now: &'a (dyn Fn() -> DataSummary + Sync),
    ) -> Introduction<'a> {
        Introduction {
            transport: &self.transport,
            recognition: &self.context.gossip.recognition,
            zone: &self.context.config.node.zone,
            summary,
            summary_now,
            versions: &self.versions,
        }
    }

    fn objection(&self, lost: &DataLoss) -> RunError {
        let me = self.context.config.node.id;
        RunError::StaysOut(format!(
            "node {} knows node {me} with {}",
            lost.by, lost.why
        ))
    }

    /// Meets all other founders, and agrees with them on the first roster. Fails if a running cluster claims this node
    /// as its member.
    async fn found(&self) -> Result<(), RunError> {
        let context = &self.context;
        let identity = context.data.identity();
        let nothing = DataSummary {
            incarnation: identity.incarnation,
            sessions: identity.sessions.clone(),
            ..DataSummary::default()
        };
        let summary_now = || nothing.clone();
        let introduction = self.introduction(&nothing, &summary_now);
        let meet = || async {
            let answers = introduction.before_anything().await?;
            answers.map_err(|lost| self.objection(&lost))
        };
        // Meet all founders, give an existing cluster time to contact them, and meet again. A founder that such a
        // cluster claims as its member does not answer the second time.
        let meet_twice = async {
            meet().await?;
            tokio::time::sleep(limits::FOUNDERS_WAIT).await;
            meet().await
        };
        let mut claims = context.gossip.claim.subscribe();
        let claimed = claims.wait_for(Option::is_some).map(drop);
        let answers = tokio::select! {
            biased;
            () = claimed => return Err(RunError::StaysOut(CLAIMED.to_owned())),
            answers = meet_twice => answers?,
        };
        let roster = founding::first_roster(&context.config, &identity, &answers);
        if roster.has_feature(features::MEMBERS) {
            tokio::task::block_in_place(|| context.data.set_roster(&roster))?;
        }
        tracing::info!(
            cluster_id = format_args!("{:016x}", roster.cluster_id),
            "all founders have met"
        );
        self.versions.allow(features::state_version(&roster));
        context.registry.members.found(roster);
        Ok(())
    }

    /// Introduces a node that has a log to its peers, and updates the record of refusals. Returns only when a member
    /// objects.
    async fn introduce(&self, introduction: &Introduction<'_>) -> Result<DataLoss, RunError> {
        let dir = self.context.data.path();
        let refused_by = refusals::find(dir, self.transport.peer_ids().into_iter());
        let is_enough = |confirmed_by: &BTreeSet<NodeId>| self.is_enough(confirmed_by, &refused_by);
        let mut objection = std::pin::pin!(introduction.with_data(&self.gate, &is_enough));
        let lost = tokio::select! {
            lost = &mut objection => lost?,
            () = self.gate.opened() => {
                refusals::clear(dir, &refused_by);
                objection.await?
            }
        };
        self.gate.close();
        if let Err(error) = tokio::task::block_in_place(|| refusals::record(dir, lost.by)) {
            tracing::warn!(%error, "the refusal was not recorded in the data directory");
        }
        Ok(lost)
    }

    /// Returns whether the node may take part once the given peers have confirmed its data.
    fn is_enough(&self, confirmed_by: &BTreeSet<NodeId>, refused_by: &[NodeId]) -> bool {
        let (me, registry) = (self.context.config.node.id, &self.context.registry);
        let roster = registry.members.now();
        let confirms = |id: NodeId| id == me || confirmed_by.contains(&id);
        if refused_by
            .iter()
            .any(|id| !confirms(*id) && roster.node(*id).is_some())
        {
            return false;
        }
        let confirming = roster.nodes().filter(|member| confirms(member.id)).count();
        let system = registry.system();
        // A new member id has acknowledged nothing, and learns the voters only after it takes part.
        let is_new = !roster.founders.contains(&me)
            && system.is_some_and(|system| system.status().voters.is_empty());
        self.context.gossip.recognition.is_quorum(confirmed_by) || (is_new && confirming > 1)
    }

    /// Summarizes the data found at startup: the vote and the last log position of each group.
    fn summary(&self, opened: &Opened) -> Result<DataSummary, RunError> {
        let identity = self.context.data.identity();
        let mut reaches = Vec::new();
        for (&group, open) in self.states.lock().iter() {
            let reach = reach_of(&opened.log.group(group)?, Some(&open.store))
                .map_err(|error| RunError::Vote { group, error })?;
            reaches.push((group, reach));
        }
        for group in opened.assigned.left() {
            let reach = reach_of(&opened.log.group(group)?, None)
                .map_err(|error| RunError::Vote { group, error })?;
            reaches.push((group, reach));
        }
        Ok(DataSummary {
            incarnation: identity.incarnation,
            sessions: identity.sessions,
            reaches,
            dropped: opened.log.dropped(),
        })
    }

    /// Summarizes the current data of the running node. For a group that cannot be read, uses `found`, the summary from
    /// the node's start.
    fn summary_now(&self, log: &Log, found: &DataSummary) -> DataSummary {
        // Read the dropped groups last, so that a group that is dropped meanwhile is not missing from both lists.
        let then = |id| found.reaches.iter().find(|(group, _)| *group == id);
        let states = self.states.lock();
        // Groups that the node has left have a log but no state.
        let groups: BTreeSet<GroupId> = states.keys().copied().chain(log.groups()).collect();
        let reaches = groups.into_iter().map(|id| {
            let now = log.group(id).map_err(std::io::Error::from);
            let store = states.get(&id).map(|open| &*open.store);
            let now = now.and_then(|log| reach_of(&log, store));
            let then = then(id).map_or_else(Reach::default, |(_, reach)| *reach);
            (id, now.unwrap_or(then))
        });
        DataSummary {
            reaches: reaches.collect(),
            dropped: log.dropped(),
            ..found.clone()
        }
    }

    pub(super) async fn stop_groups(&self) {
        for group in self.context.keyspaces.take_all() {
            group.raft().shutdown().await;
        }
    }
}
