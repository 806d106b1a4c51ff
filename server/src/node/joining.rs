//! Decides whether the node takes part in its cluster or stays out.
//!
//! The node describes its data to its peers before it votes or acknowledges anything. It stays out if a peer's record
//! shows that it has lost data.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_consensus::raft::{GroupId, NodeId, Reach, reach_of};
use holdfast_keyspace::{AutoCompactor, Reconciler, placement::Controller};
use holdfast_wal::{DroppedGroups, Log};
use tokio::{task::JoinSet, time::MissedTickBehavior};

use super::{Inner, error::RunError, groups::Opened, lifecycle::Handle, refusals};
use crate::{
    identity::Memory,
    limits,
    transport::{Gate, Introduction, LostMemory},
};

impl Inner {
    /// Takes the node into its cluster.
    pub(super) async fn join(self: Arc<Self>) {
        match self.clone().try_join().await {
            Ok(()) => {}
            Err(RunError::StaysOut(why)) => self.stay_out(&why).await,
            Err(e) => self.fail(&e),
        }
    }

    /// A new node introduces itself before it makes anything. Any other one opens what it has, tells
    /// it to its peers, and runs its groups meanwhile; they vote once the gate is open.
    async fn try_join(self: Arc<Self>) -> Result<(), RunError> {
        let data = &self.context.data;
        if !data.identity().took_part {
            let identity = data.identity();
            let nothing = Memory {
                incarnation: identity.incarnation,
                sessions: identity.sessions,
                reaches: Vec::new(),
                dropped: DroppedGroups::default(),
            };
            let now = || nothing.clone();
            self.introduce(&nothing, &now, None).await?;
        }
        let opened = self.open()?;
        let memory = self.memory(&opened)?;
        // Aborted with this task. None waits for the groups: one of those may wait for its state as long
        // as no peer has it.
        let mut beside = JoinSet::new();
        let (inner, log) = (self.clone(), opened.log.clone());
        beside.spawn(async move {
            let gate = Some(&*inner.gate);
            let memory_now = || inner.memory_now(&log, &memory);
            match inner.introduce(&memory, &memory_now, gate).await {
                Ok(()) => {}
                Err(RunError::StaysOut(why)) => inner.stay_out(&why).await,
                Err(e) => inner.fail(&e),
            }
        });
        beside.spawn(self.keep_log_within(opened.log.clone()));
        beside.spawn(self.clone().keep_promises());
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

    /// Writes down what peers have promised, again and again.
    async fn keep_promises(self: Arc<Self>) {
        let mut save = tokio::time::interval(limits::PROMISES_SAVED_EVERY);
        save.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            save.tick().await;
            let data = self.context.data.clone();
            let saved = tokio::task::spawn_blocking(move || data.save_promises()).await;
            if let Ok(Err(e)) = saved {
                // They are a second line of defence: a node that cannot keep them goes on.
                tracing::warn!(error = %e, "what peers have promised was not written down");
            }
        }
    }

    async fn introduce(
        &self,
        memory: &Memory,
        memory_now: &(dyn Fn() -> Memory + Sync),
        gate: Option<&Gate>,
    ) -> Result<(), RunError> {
        let config = &self.context.config;
        let members: Vec<NodeId> = config.cluster.members.iter().map(|m| m.id).collect();
        let introduction = Introduction {
            transport: &self.transport,
            data: &self.context.data,
            zone: &config.node.zone,
            members: &members,
            memory,
            memory_now,
            versions: &self.versions,
        };
        let lost = match gate {
            None => introduction.before_anything().await?,
            Some(gate) => self.introduce_memory(&introduction, gate).await?,
        };
        match lost {
            None => Ok(()),
            Some(lost) => Err(RunError::StaysOut(format!(
                "node {} knows node {} with {}",
                lost.by, config.node.id, lost.why
            ))),
        }
    }

    /// Introduces a node that has a log, and keeps the record of refusals up to date.
    async fn introduce_memory(
        &self,
        introduction: &Introduction<'_>,
        gate: &Gate,
    ) -> Result<Option<LostMemory>, RunError> {
        let (dir, me) = (self.context.data.path(), self.context.config.node.id);
        let peers = introduction.members.iter().copied().filter(|id| *id != me);
        let refused_by = refusals::find(dir, peers);
        let mut introduced = std::pin::pin!(introduction.with_memory(gate, &refused_by));
        let ended = tokio::select! {
            lost = &mut introduced => Some(lost),
            () = gate.opened() => None,
        };
        if gate.is_open() {
            refusals::clear(dir, &refused_by);
        }
        let lost = match ended {
            Some(lost) => lost?,
            None => introduced.await?,
        };
        if let Some(lost) = &lost {
            gate.close();
            if let Err(error) = tokio::task::block_in_place(|| refusals::record(dir, lost.by)) {
                tracing::warn!(%error, "the refusal was not recorded in the data directory");
            }
        }
        Ok(lost)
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

    /// The node has lost its memory: it must neither vote nor acknowledge anything.
    async fn stay_out(&self, why: &str) {
        self.gate.close();
        self.stall_monitor.stay_out();
        let why = format!(
            "{why}. A voter that lost its data must not vote again: what it acknowledged could be \
             lost. Put the data directory back as it last was, with its log; until then the others \
             go on without it"
        );
        tracing::error!("this node stays out of the cluster: {why}");
        *self.context.stays_out.write() = Some(why);
        self.stop_groups().await;
    }

    pub(super) async fn stop_groups(&self) {
        for group in self.context.keyspaces.take_all() {
            group.raft().shutdown().await;
        }
    }
}
