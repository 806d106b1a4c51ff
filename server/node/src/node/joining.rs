//! Decides whether the node takes part in its cluster or stays out.
//!
//! The node describes its data to its peers before it votes or acknowledges anything. It stays out if a peer's record
//! shows that it has lost data.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use futures_util::FutureExt;
use holdfast_consensus::raft::{GroupId, NodeId, Reach, reach_of};
use holdfast_controller::placement::Controller;
use holdfast_identity::Memory;
use holdfast_keyspace::{AutoCompactor, EventRecorder, Reconciler, roster::features};
use holdfast_transport::{Introduction, LostMemory};
use holdfast_wal::Log;
use tokio::{task::JoinSet, time::MissedTickBehavior};

use super::{Inner, error::RunError, founding, groups::Opened, lifecycle::Handle, refusals};
use crate::limits;

const CLAIMED: &str = "its data directory is empty, but a running cluster knows it with another data directory. To found \
     a new cluster instead, stop that one and start this node again, or choose another cluster.name";

impl Inner {
    /// Takes the node into its cluster.
    pub(super) async fn join(self: Arc<Self>) {
        if let Err(error) = self.clone().try_join().await {
            self.give_up(error).await;
        }
    }

    /// A new founder introduces itself before it makes anything. Any other one opens what it has, tells
    /// it to its peers, and runs its groups meanwhile; they vote once the gate is open.
    async fn try_join(self: Arc<Self>) -> Result<(), RunError> {
        let is_founder = self.context.registry.members.cluster_id() == 0;
        if is_founder {
            self.found().await?;
        }
        let opened = self.open()?;
        // A founder has already listened for other clusters.
        let started = self.context.started;
        self.share_history(if is_founder { started } else { Instant::now() });
        let memory = self.memory(&opened)?;
        // Aborted with this task. None waits for the groups: one of those may wait for its state as long
        // as no peer has it.
        let mut beside = JoinSet::new();
        let (inner, log) = (self.clone(), opened.log.clone());
        let introducing = async move {
            let memory_now = || inner.memory_now(&log, &memory);
            let error = match inner
                .introduce(&inner.introduction(&memory, &memory_now))
                .await
            {
                Ok(lost) => inner.objection(&lost),
                Err(error) => error,
            };
            inner.give_up(error).await;
        };
        beside.spawn(introducing.boxed());
        beside.spawn(self.keep_log_within(opened.log.clone()).boxed());
        beside.spawn(self.clone().keep_promises().boxed());
        beside.spawn(self.clone().keep_replicas_equal().boxed());
        let reconciler = Reconciler::new(
            self.context.config.node.id,
            self.context.registry.clone(),
            Arc::new(Handle(Arc::downgrade(&self))),
            self.transport.clone(),
        );
        beside.spawn(reconciler.run());
        let compactor = AutoCompactor {
            node: self.context.config.node.id,
            keyspaces: self.context.keyspaces.clone(),
            registry: self.context.registry.clone(),
            // A configuration with a bad policy is refused at the start.
            default: self.context.config.compaction.policy().unwrap_or_default(),
        };
        beside.spawn(compactor.run());
        let recorder = EventRecorder {
            node: self.context.config.node.id,
            keyspaces: self.context.keyspaces.clone(),
            registry: self.context.registry.clone(),
            reporter: self.context.reporter.clone(),
        };
        beside.spawn(recorder.run());
        beside.spawn(self.context.monitor.clone().run());
        let backups = self.context.backups.clone();
        beside.spawn(backups.run(self.context.config.node.id));
        beside.spawn(Arc::new(self.controller()).run());
        self.run_groups(opened).await?;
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

    /// Keeps the evidence against old copies: what peers have promised, and where terms have begun.
    async fn keep_promises(self: Arc<Self>) {
        let mut save = tokio::time::interval(limits::PROMISES_SAVED_EVERY);
        save.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            save.tick().await;
            let recognition = self.context.gossip.recognition.clone();
            let saved = tokio::task::spawn_blocking(move || {
                recognition.remember_terms();
                recognition.data.save_promises()
            });
            let saved = saved.await;
            if let Ok(Err(e)) = saved {
                // They are a second line of defence: a node that cannot keep them goes on.
                tracing::warn!(error = %e, "what peers have promised was not written down");
            }
        }
    }

    fn introduction<'a>(
        &'a self,
        memory: &'a Memory,
        memory_now: &'a (dyn Fn() -> Memory + Sync),
    ) -> Introduction<'a> {
        Introduction {
            transport: &self.transport,
            recognition: &self.context.gossip.recognition,
            zone: &self.context.config.node.zone,
            memory,
            memory_now,
            versions: &self.versions,
        }
    }

    fn objection(&self, lost: &LostMemory) -> RunError {
        let me = self.context.config.node.id;
        RunError::StaysOut(format!(
            "node {} knows node {me} with {}",
            lost.by, lost.why
        ))
    }

    /// Meets all other founders, and agrees with them on the first roster. A living cluster that claims one of them
    /// prevents that.
    async fn found(&self) -> Result<(), RunError> {
        let context = &self.context;
        let identity = context.data.identity();
        let nothing = Memory {
            incarnation: identity.incarnation,
            sessions: identity.sessions.clone(),
            ..Memory::default()
        };
        let memory_now = || nothing.clone();
        let introduction = self.introduction(&nothing, &memory_now);
        let meet = || async {
            let answers = introduction.before_anything().await?;
            answers.map_err(|lost| self.objection(&lost))
        };
        // The wait begins when the founders can be reached. One that is claimed meanwhile does not answer again.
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

    /// Introduces a node that has a log, and keeps the record of refusals up to date. Returns a member's objection.
    async fn introduce(&self, introduction: &Introduction<'_>) -> Result<LostMemory, RunError> {
        let dir = self.context.data.path();
        let refused_by = refusals::find(dir, self.transport.peer_ids().into_iter());
        let is_enough = |vouching: &BTreeSet<NodeId>| self.is_enough(vouching, &refused_by);
        let mut objection = std::pin::pin!(introduction.with_memory(&self.gate, &is_enough));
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

    /// Whether the node may take part if these peers have confirmed its data.
    fn is_enough(&self, vouching: &BTreeSet<NodeId>, refused_by: &[NodeId]) -> bool {
        let (me, registry) = (self.context.config.node.id, &self.context.registry);
        let roster = registry.members.now();
        let confirms = |id: NodeId| id == me || vouching.contains(&id);
        if refused_by
            .iter()
            .any(|id| !confirms(*id) && roster.node(*id).is_some())
        {
            return false;
        }
        let confirming = roster.nodes().filter(|member| confirms(member.id)).count();
        let system = registry.system();
        // A new id has promised nothing, and learns the voters only once it takes part.
        let is_new = !roster.founders.contains(&me)
            && system.is_some_and(|system| system.status().voters.is_empty());
        self.context.gossip.recognition.is_quorum(vouching) || (is_new && confirming > 1)
    }

    /// How far the memory goes that was found.
    fn memory(&self, opened: &Opened) -> Result<Memory, RunError> {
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
        Ok(Memory {
            incarnation: identity.incarnation,
            sessions: identity.sessions,
            reaches,
            dropped: opened.log.dropped(),
        })
    }

    /// How far the memory of a node that runs goes; where that cannot be read, how far it went.
    fn memory_now(&self, log: &Log, found: &Memory) -> Memory {
        // What is dropped meanwhile is neither here nor there: so the dropped ones come last.
        let then = |id| found.reaches.iter().find(|(group, _)| *group == id);
        let states = self.states.lock();
        // Those that the node has left are in its log only.
        let groups: BTreeSet<GroupId> = states.keys().copied().chain(log.groups()).collect();
        let reaches = groups.into_iter().map(|id| {
            let now = log.group(id).map_err(std::io::Error::from);
            let store = states.get(&id).map(|open| &*open.store);
            let now = now.and_then(|log| reach_of(&log, store));
            let then = then(id).map_or_else(Reach::default, |(_, reach)| *reach);
            (id, now.unwrap_or(then))
        });
        Memory {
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
