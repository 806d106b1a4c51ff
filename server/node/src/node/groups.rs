//! Starts the groups of a node, and watches for groups and stores that stop or fail.
//!
//! Each group starts in its own task, so a waiting group delays no other. A group whose state is lost first fetches it
//! from a peer.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use holdfast_consensus::{
    group::{Group, GroupLimits, Raising, Retention, WriteBudget, keep_log_within},
    raft::{
        EntryBudget, GroupId, NodeId, Parts, PeerTransport, RaftGroup, SnapshotRate, Tuning, Voter,
        found_after,
    },
};
use holdfast_host::Cause;
use holdfast_keyspace::{Assignment, SYSTEM_GROUP, revisions::first_term};
use holdfast_proto::command::Settings;
use holdfast_store::state::{Database, StateStore};
use holdfast_wal::Log;
use tokio::{
    sync::Semaphore,
    task::{AbortHandle, JoinSet},
};

use super::{
    Inner, assigned::Assigned, error::RunError, starting::Start, stop_tasks::Stops,
    surroundings::Surroundings,
};
use crate::limits;

/// The opened log and database of a node, and the groups that it must run.
pub(super) struct Opened {
    pub(super) log: Log,
    pub(super) database: Database,
    pub(super) groups: Vec<Assignment>,
    pub(super) assigned: Assigned,
}

/// The open state store of a group.
pub(super) struct OpenState {
    pub(super) store: Arc<StateStore>,
    /// The task that waits for a failure of the store.
    pub(super) watching: AbortHandle,
}

impl Inner {
    /// Starts all groups, and returns when all of them run.
    pub(super) async fn run_groups(self: &Arc<Self>, opened: Opened) -> Result<(), RunError> {
        let Opened { log, groups, .. } = opened;
        let config = &self.context.config;
        self.remove_spool_files();
        let snapshot_rate = config.limits.snapshot_bytes_per_second_max;
        let surroundings = Arc::new(Surroundings {
            log: log.clone(),
            database: opened.database,
            snapshot_rate: Arc::new(SnapshotRate::new(snapshot_rate)),
            entry_budget: EntryBudget::new(config.memory().arriving_entries),
            write_budget: WriteBudget::new(limits::WRITE_BUDGET_BYTES_MAX),
            starting: Semaphore::new(limits::GROUPS_STARTING_MAX),
            restoring: Semaphore::new(limits::GROUPS_RESTORING_MAX),
        });
        let names = groups.iter().map(|group| group.keyspace.as_str());
        self.context.keyspaces.expect(names);
        self.watch_log(log.clone());
        let left: Vec<GroupId> = opened.assigned.left().collect();
        self.finish_leaving(&left, &log, &surroundings.database)
            .await?;
        let mut starting = {
            // Start the groups while holding the lock for group changes, so that a later stop or drop sees them.
            let mut owned = self.owned.lock().await;
            *owned = Some(super::lifecycle::Owned {
                assigned: opened.assigned,
                surroundings: surroundings.clone(),
                stops: Stops::default(),
            });
            self.start_all(&surroundings, groups, None)
        };
        while let Some(started) = starting.join_next().await {
            started.map_err(|e| RunError::Panicked(e.to_string()))??;
        }
        Ok(())
    }

    /// Starts groups concurrently. Dropping the returned set aborts the starts. A group whose state is lost fails at
    /// `until` if no peer has sent the state by then.
    pub(super) fn start_all(
        self: &Arc<Self>,
        surroundings: &Arc<Surroundings>,
        groups: Vec<Assignment>,
        until: Option<Instant>,
    ) -> JoinSet<Result<(), RunError>> {
        let mut starting = JoinSet::new();
        for group in groups {
            let (inner, surroundings) = (self.clone(), surroundings.clone());
            let start = self.starts.begin(group.id);
            starting.spawn(async move {
                let run = inner.run_group(&surroundings, group, &start, until);
                run.await
            });
        }
        starting
    }

    /// Returns the task that keeps the shared log within its size limit.
    pub(super) fn keep_log_within(&self, log: Log) -> impl Future<Output = ()> + use<> {
        let storage = &self.context.config.storage;
        let (budget_bytes, segment_bytes) = (storage.log_bytes_max, storage.log_segment_bytes);
        let keyspaces = self.context.keyspaces.clone();
        let running = move || keyspaces.all();
        keep_log_within(
            budget_bytes,
            segment_bytes,
            log,
            self.disk_space.clone(),
            running,
        )
    }

    /// Removes the files in which an older program has collected the chunks of snapshots.
    fn remove_spool_files(&self) {
        let path = self.context.data.path().join("incoming");
        // A failure must not stop the start: the directory may be the mount point of a separate disk.
        if let Err(error) = std::fs::remove_dir_all(&path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::info!(path = %path.display(), %error, "an unused directory was not removed");
        }
    }

    /// Returns the initial voters of a group. All founders must use the same set, so it includes members that have
    /// since left the cluster.
    fn voters(&self, ids: &[NodeId]) -> BTreeMap<NodeId, Voter> {
        let roster = self.context.registry.members.now();
        let voters = ids.iter().map(|&id| {
            let member = roster.member(id).cloned().unwrap_or_default();
            let voter = Voter {
                zone: member.zone,
                peer_url: member.peer_url,
                client_url: member.client_url,
            };
            (id, voter)
        });
        voters.collect()
    }

    async fn run_group(
        self: &Arc<Self>,
        surroundings: &Surroundings,
        assignment: Assignment,
        start: &Start,
        until: Option<Instant>,
    ) -> Result<(), RunError> {
        let Assignment {
            id,
            keyspace,
            voters,
            restored_revision,
            is_kept,
        } = assignment;
        let config = &self.context.config;
        let log = surroundings.log.group(id)?;
        let open = self.states.lock().get(&id).map(|open| open.store.clone());
        let store = match open.filter(|store| !store.is_closed()) {
            Some(store) => store,
            None => self.open_store(&surroundings.database, id)?,
        };
        let is_quarantined = self.prepare_rebuild(id, &keyspace, &store, start).await;
        self.restore(id, &store, &log, surroundings, start, until)
            .await?;
        if !start.is_wanted() {
            return Ok(());
        }
        if is_quarantined {
            self.finish_rebuild(id, &keyspace);
        }
        let permit = surroundings.starting.acquire().await;
        let _permit = permit.expect("the semaphore is never closed");
        let is_successor = restored_revision > 0 || self.context.registry.reuses_name(&keyspace);
        let (me, founders) = (config.node.id, self.voters(&voters));
        let is_founded = is_successor
            && voters.contains(&me)
            && found_after(first_term(id), &log, &store, me, founders).await?;
        let transport: Arc<dyn PeerTransport> = self.transport.clone();
        let raft = RaftGroup::start(Parts {
            group_id: id,
            node_id: config.node.id,
            log: log.clone(),
            store,
            transport: transport.clone(),
            tuning: Tuning {
                heartbeat_interval: config.raft.heartbeat_interval(),
                election_timeout_min: config.raft.election_timeout_min(),
                election_timeout_max: config.raft.election_timeout_max(),
                quorum_loss_probe_interval: config.raft.quorum_loss_probe_interval(),
                max_payload_entries: config.raft.max_payload_entries,
                append_silence_max: limits::APPEND_SILENCE_MAX,
                snapshot_stall_max: limits::SNAPSHOT_STALL_MAX,
                snapshot_rate: surroundings.snapshot_rate.clone(),
            },
            disk_space: self.disk_space.clone(),
            acked_states: self.context.data.acked().clone(),
            version_cache: self.version_cache.clone(),
            entry_budget: surroundings.entry_budget.clone(),
            stall_monitor: self.stall_monitor.clone(),
        })
        .await?;
        let group = Group::new(
            keyspace,
            config.node.id,
            raft.clone(),
            log,
            transport,
            self.suspicions.clone(),
            &GroupLimits {
                proposals_in_flight_max: config.limits.proposals_in_flight_max,
                proposals_in_flight_bytes_max: config.limits.proposals_in_flight_bytes_max,
                reads_waiting_max: config.limits.reads_waiting_max,
                leader_silence_max: limits::LEADER_SILENCE_MAX,
                // `system` may use the disk reserve, because dropping a keyspace to free space needs a write to the
                // registry.
                uses_reserve: id == SYSTEM_GROUP,
                proof_age_max: 2 * (config.raft.heartbeat_interval() + limits::LEADERS_ASKED_EVERY),
            },
            Retention {
                log_entries_max: match id {
                    SYSTEM_GROUP => config
                        .raft
                        .log_entries_max
                        .min(limits::SYSTEM_LOG_ENTRIES_MAX),
                    _ => config.raft.log_entries_max,
                },
                log_bytes_max: config.raft.log_bytes_max,
            },
            Raising {
                versions: self.versions.clone(),
                first_settings: Settings {
                    version: 0,
                    retry_clients_max: config.limits.retry_clients_max as u64,
                    retry_bytes_max: config.limits.retry_bytes_max,
                },
            },
        );
        group.raft().shared().expect_restore(restored_revision);
        if is_kept {
            group.raft().shared().mark_as_kept();
        }
        self.context.registry.configure_new(&group);
        if let Err(e) = self.take_part(&group, &voters, is_founded).await {
            // Stop the group here. It is not registered yet, so nothing else would stop it.
            raft.shutdown().await;
            raft.leave_log();
            return Err(e);
        }
        self.watch_for_failure(&group);
        // The cluster is managed through `system`, so its writes are exempt from the limit on writes in flight.
        if id != SYSTEM_GROUP {
            surroundings.write_budget.add(&group);
        }
        self.failover.watch(&group);
        // Use the voters from the group's log. If the log has none yet, use the founders.
        let known = group.status().voters;
        let voters = if known.is_empty() { voters } else { known };
        let serves = id == SYSTEM_GROUP || voters.contains(&config.node.id);
        self.context.keyspaces.add(group, serves);
        // A peer may have rejected this node while the group was starting.
        if self.context.standing.outward().has_withdrawn() {
            self.stop_groups().await;
        }
        Ok(())
    }

    /// Records that the node has taken part in its cluster, so that a later loss of data is detected. Then initializes
    /// the group if this node is a founder. `is_founded` says that this start has already written the first entry.
    async fn take_part(
        &self,
        group: &Group,
        voters: &[NodeId],
        is_founded: bool,
    ) -> Result<(), RunError> {
        let data = &self.context.data;
        if !data.identity().took_part {
            data.set_took_part()?;
        }
        // A node that joins later learns the voters from the existing members.
        if !voters.contains(&self.context.config.node.id) {
            return Ok(());
        }
        if is_founded {
            return Ok(group.raft().begin_first_election().await?);
        }
        Ok(group.raft().initialize(self.voters(voters)).await?)
    }

    /// Logs an error if the group stops unexpectedly. The node keeps serving its other groups.
    fn watch_for_failure(&self, group: &Arc<Group>) {
        let mut leadership = group.leadership();
        let id = group.id();
        let keyspaces = self.context.keyspaces.clone();
        let group = Arc::downgrade(group);
        holdfast_host::task::spawn(async move {
            let stopped = leadership.wait_for(|now| now.stopped.is_some()).await;
            let Some(why) = stopped.ok().and_then(|now| now.stopped.clone()) else {
                return;
            };
            // A group that is no longer registered was stopped on purpose.
            let here = keyspaces.by_id(id);
            if here.is_some_and(|here| std::ptr::eq(Arc::as_ptr(&here), group.as_ptr())) {
                tracing::error!(group = id, why, "a group has stopped on this node");
            }
        });
    }

    /// Stops the node if the log fails, because it can no longer acknowledge any write.
    fn watch_log(self: &Arc<Self>, log: Log) {
        let inner = self.clone();
        holdfast_host::task::spawn(async move {
            let failure = log.failed().await;
            inner.end(failure.cause(), failure.to_string());
        });
    }

    /// Stops the node if a group's store fails in a way that affects all groups: a failed database, a full disk or a
    /// disk error.
    pub(super) fn watch_store(
        self: &Arc<Self>,
        group: GroupId,
        store: Arc<StateStore>,
    ) -> AbortHandle {
        let inner = Arc::downgrade(self);
        let watching = holdfast_host::task::spawn(async move {
            let failure = store.failed().await;
            let Some(inner) = inner.upgrade() else {
                return;
            };
            let why = format!("the state of group {group}: {}", failure.reason);
            if failure.damaged {
                inner.mark_damaged(&why);
            }
            match failure.cause {
                Cause::Other if !failure.affects_all_groups => {}
                cause => inner.end(cause, why),
            }
        });
        watching.abort_handle()
    }

    /// Marks the database as damaged, so that the next start rebuilds the state. Does nothing if there is no peer to
    /// rebuild from.
    fn mark_damaged(&self, why: &str) {
        if self.transport.peer_ids().is_empty() {
            return;
        }
        let Some(database) = self.database.lock().clone() else {
            return;
        };
        match tokio::task::block_in_place(|| database.mark_damaged(why)) {
            Ok(()) => tracing::error!(
                why,
                "the database of this node is damaged: at the next start it is moved aside, and the state \
                 rebuilt from the log or a peer"
            ),
            Err(error) => {
                tracing::error!(why, %error, "the database could not be marked as damaged")
            }
        }
    }
}
