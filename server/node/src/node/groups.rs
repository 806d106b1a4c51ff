//! Starts the groups of a node, and watches for groups and stores that stop or fail.
//!
//! Each group starts in its own task, so a waiting group delays no other. A group whose state is lost first fetches it
//! from a peer.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_consensus::{
    group::{Group, GroupLimits, Raising, Retention, keep_log_within},
    raft::{
        GroupId, NodeId, Parts, PeerTransport, RaftGroup, ReceiveError, SnapshotRate, Tuning,
        Voter, restore_state,
    },
};
use holdfast_host::Cause;
use holdfast_keyspace::{Assignment, SYSTEM_GROUP};
use holdfast_planted::planted;
use holdfast_proto::{command::Settings, v1::Member};
use holdfast_store::state::{Database, StateStore};
use holdfast_wal::{GroupLog, Log};
use tokio::{
    sync::Semaphore,
    task::{AbortHandle, JoinSet},
};

use super::{
    Inner, assigned::Assigned, error::RunError, starting::Start, stop_tasks::Stops,
    surroundings::Surroundings,
};
use crate::limits;

/// Time between two rounds of asking peers for a state that was lost.
const RESTORE_EVERY: Duration = Duration::from_millis(500);

/// What the node found on its disk, and the groups that it is to run.
pub(super) struct Opened {
    pub(super) log: Log,
    pub(super) database: Database,
    pub(super) groups: Vec<Assignment>,
    pub(super) assigned: Assigned,
}

/// The state of a group that is open.
pub(super) struct OpenState {
    pub(super) store: Arc<StateStore>,
    /// Looks whether it fails.
    pub(super) watching: AbortHandle,
}

impl Inner {
    /// Runs all groups, and returns when each runs.
    pub(super) async fn run_groups(self: &Arc<Self>, opened: Opened) -> Result<(), RunError> {
        let Opened {
            log,
            database,
            groups,
            assigned,
        } = opened;
        let config = &self.context.config;
        let incoming_dir = self.incoming_dir();
        std::fs::create_dir_all(&incoming_dir).map_err(|source| RunError::Directory {
            path: incoming_dir.clone(),
            source,
        })?;
        let snapshot_rate = config.limits.snapshot_bytes_per_second_max;
        let surroundings = Arc::new(Surroundings {
            log: log.clone(),
            database,
            incoming_dir,
            snapshot_rate: Arc::new(SnapshotRate::new(snapshot_rate)),
            starting: Semaphore::new(limits::GROUPS_STARTING_MAX),
            restoring: Semaphore::new(limits::GROUPS_RESTORING_MAX),
        });
        let names = groups.iter().map(|group| group.keyspace.as_str());
        self.context.keyspaces.expect(names);
        self.watch_log(log.clone());
        let left: Vec<GroupId> = assigned.left().collect();
        self.finish_leaving(&left, &log, &surroundings.database)
            .await?;
        let mut starting = {
            // Whoever changes them from here on finds them starting.
            let mut owned = self.owned.lock().await;
            *owned = Some(super::lifecycle::Owned {
                assigned,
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

    /// Starts groups side by side. They stop starting when the set is dropped. One whose state is lost is
    /// given up at `until` when no peer has sent it.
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

    /// Keeps the log within its budget, with those groups that run.
    pub(super) fn keep_log_within(&self, log: Log) -> impl Future<Output = ()> + use<> {
        let storage = &self.context.config.storage;
        let (budget_bytes, segment_bytes) = (storage.log_bytes_max, storage.log_segment_bytes);
        let keyspaces = self.context.keyspaces.clone();
        let running = move || keyspaces.all();
        keep_log_within(budget_bytes, segment_bytes, log, self.room.clone(), running)
    }

    pub(super) fn incoming_dir(&self) -> PathBuf {
        self.context.data.path().join("incoming")
    }

    /// The first voters of a group. All founders must name the same ones, also those that have left the cluster.
    fn voters(&self, ids: &[NodeId]) -> BTreeMap<NodeId, Voter> {
        let roster = self.context.registry.members.now();
        let voters = ids.iter().map(|&id| {
            let Member {
                zone,
                peer_url,
                client_url,
                ..
            } = roster.member(id).cloned().unwrap_or_default();
            (
                id,
                Voter {
                    zone,
                    peer_url,
                    client_url,
                },
            )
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
        let _permit = permit.expect("nobody closes it");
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
            room: self.room.clone(),
            incoming_dir: surroundings.incoming_dir.clone(),
            promises: self.context.data.promises().clone(),
            newest: self.newest.clone(),
            stall_monitor: self.stall_monitor.clone(),
        })
        .await?;
        let group = Group::new(
            keyspace,
            config.node.id,
            raft.clone(),
            log,
            transport,
            self.views.clone(),
            &GroupLimits {
                proposals_in_flight_max: config.limits.proposals_in_flight_max,
                proposals_in_flight_bytes_max: config.limits.proposals_in_flight_bytes_max,
                reads_waiting_max: config.limits.reads_waiting_max,
                leader_silence_max: limits::LEADER_SILENCE_MAX,
                // Without the registry no keyspace could be dropped to make room.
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
        self.context.registry.brief_new(&group);
        if let Err(e) = self.take_part(&group, &voters).await {
            // It is not to run where nobody knows of it.
            raft.shutdown().await;
            raft.leave_log();
            return Err(e);
        }
        self.watch_for_failure(&group);
        self.failover.watch(&group);
        // Its log names the members, as far as it has them; before that, the founders are those who vote.
        let known = group.status().voters;
        let voters = if known.is_empty() { voters } else { known };
        let serves = id == SYSTEM_GROUP || voters.contains(&config.node.id);
        self.context.keyspaces.add(group, serves);
        // The answer of a peer may have come while the group started.
        if self.gate.is_closed() {
            self.stop_groups().await;
        }
        Ok(())
    }

    /// From the first vote on, this memory counts.
    async fn take_part(&self, group: &Group, voters: &[NodeId]) -> Result<(), RunError> {
        let data = &self.context.data;
        if !data.identity().took_part {
            data.set_took_part()?;
        }
        // Who joins later takes the members from those who are there.
        if !voters.contains(&self.context.config.node.id) {
            return Ok(());
        }
        Ok(group.raft().initialize(self.voters(voters)).await?)
    }

    /// A group whose state is behind the beginning of its log cannot be brought up from it: the
    /// state is fetched from a peer, before the group votes. The log and the votes in it are kept. Gives up
    /// when the group is not wanted any more.
    async fn restore(
        &self,
        group: GroupId,
        store: &Arc<StateStore>,
        log: &GroupLog,
        surroundings: &Surroundings,
        start: &Start,
        until: Option<Instant>,
    ) -> Result<(), RunError> {
        // The new state must cover every entry that went into a quarantined one.
        let differs = self.context.integrity.quarantined.contains(group);
        let purged = log.state().purged.map(|pos| pos.index);
        let Some(purged) = purged.max(differs.then(|| store.applied_index())) else {
            return Ok(());
        };
        planted!(LogPurgedPastDurable => if store.applied_record().is_some() { return Ok(()) });
        if !differs && store.applied_record().is_some() && store.applied_index() >= purged {
            return Ok(());
        }
        if self.transport.peer_ids().is_empty() {
            return Err(RunError::NothingToRestoreFrom { group, purged });
        }
        let spool = format!("group-{group}.restore");
        let spool = surroundings.incoming_dir.join(spool);
        let why = if differs {
            "is quarantined"
        } else {
            "is behind the log"
        };
        tracing::warn!(group, purged, "the state {why}; fetching it from a peer");
        loop {
            for peer in &self.transport.peer_ids() {
                let sent = async {
                    let permit = surroundings.restoring.acquire().await;
                    let permit = permit.expect("nobody closes it");
                    (self.transport.fetch_snapshot(*peer, group).await, permit)
                };
                let (sent, _permit) = tokio::select! {
                    biased;
                    () = start.given_up() => return Ok(()),
                    sent = sent => sent,
                };
                let restored = match sent {
                    Ok(chunks) => {
                        let (store, spool) = (store.clone(), spool.clone());
                        restore_state(store, spool, chunks, purged, &self.room, start.given_up())
                            .await
                    }
                    Err(e) => {
                        tracing::info!(group, peer, error = %e, "no snapshot from this peer yet");
                        continue;
                    }
                };
                match restored {
                    Err(ReceiveError::GivenUp) => return Ok(()),
                    Ok(index) => {
                        tracing::info!(group, peer, index, "state restored from a peer");
                        return Ok(());
                    }
                    Err(e) => tracing::warn!(group, peer, error = %e, "restoring the state failed"),
                }
            }
            if until.is_some_and(|until| until <= Instant::now()) {
                return Err(RunError::NotRestored { group, purged });
            }
            let _ = tokio::time::timeout(RESTORE_EVERY, start.given_up()).await;
        }
    }

    /// A group that stops is told in the log; the node keeps serving its other groups.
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
            // One that was taken away was stopped on purpose.
            let here = keyspaces.by_id(id);
            if here.is_some_and(|here| std::ptr::eq(Arc::as_ptr(&here), group.as_ptr())) {
                tracing::error!(group = id, why, "a group has stopped on this node");
            }
        });
    }

    /// A log that cannot write is the end of the node: nothing may be acknowledged any more.
    fn watch_log(self: &Arc<Self>, log: Log) {
        let inner = self.clone();
        holdfast_host::task::spawn(async move {
            let failure = log.failed().await;
            inner.end(failure.cause(), failure.to_string());
        });
    }

    /// So is a database that has failed for all groups, and a state that cannot be written or read for want of room or
    /// because of the disk: the others are on it too.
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
                inner.start_over_next_time(&why);
            }
            match failure.cause {
                Cause::Other if !failure.of_all => {}
                cause => inner.end(cause, why),
            }
        });
        watching.abort_handle()
    }
}

impl Inner {
    /// Damage is there at the next start too. The state is rebuilt then, if there is anybody to rebuild
    /// it from.
    fn start_over_next_time(&self, why: &str) {
        if self.transport.peer_ids().is_empty() {
            return;
        }
        let Some(database) = self.database.lock().clone() else {
            return;
        };
        match tokio::task::block_in_place(|| database.start_over_next_time(why)) {
            Ok(()) => tracing::error!(
                why,
                "the database of this node is damaged: at the next start it is moved aside, and the state \
                 rebuilt from the log or a peer"
            ),
            Err(error) => tracing::error!(why, %error, "the damage could not be written down"),
        }
    }
}
