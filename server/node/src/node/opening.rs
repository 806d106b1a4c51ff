//! Opens the node's storage: the log, the database, and the state of every assigned group.
//!
//! A log that belongs to another node is refused.

use std::{sync::Arc, time::Instant};

use holdfast_config::{Config, EngineName};
use holdfast_consensus::raft::GroupId;
use holdfast_keyspace::{Assignment, DEFAULT, DEFAULT_GROUP, SYSTEM, SYSTEM_GROUP};
use holdfast_store::{
    engine::OpenEngine,
    lsm_engine::Lsm,
    sled_engine::Sled,
    state::{Database, StateOptions, StateStore},
};
use holdfast_wal::{Log, LogOptions, files::DiskFiles};

use super::{
    Inner,
    assigned::Assigned,
    disk_space,
    error::RunError,
    groups::{OpenState, Opened},
    live_copies, lost_files,
    stopped::StoppedNode,
};
use crate::limits;

impl Inner {
    /// Returns the assignment of a group whose initial voters are the cluster's founders.
    fn of_founders(&self, id: GroupId, keyspace: &str) -> Assignment {
        let voters = self.context.registry.members.now().founders.clone();
        Assignment {
            id,
            keyspace: keyspace.to_owned(),
            voters,
            restored_revision: 0,
            is_kept: false,
        }
    }

    /// Opens the log and the state of each group, and durably records this start of the node. Refuses a log that
    /// belongs to another node.
    pub(super) fn open(self: &Arc<Self>) -> Result<Opened, RunError> {
        let config = &self.context.config;
        let data = &self.context.data;
        let began = Instant::now();
        if StoppedNode::log_in_recovery(data.path()).exists() {
            return Err(RunError::UnfinishedRecovery);
        }
        let log_dir = data.log_dir();
        let files = Arc::new(DiskFiles);
        let stored = Log::stored_id(&log_dir, &*files)?;
        if let Some(why) = data.log_mismatch(stored)?
            && !holdfast_planted::skips_data_loss_checks()
        {
            return Err(RunError::StaysOut(why));
        }
        // A node with peers gets the later writes back from them.
        if self.transport.peer_ids().is_empty() {
            live_copies::finish_write_back(data).map_err(|source| RunError::Directory {
                path: log_dir.clone(),
                source,
            })?;
        }
        let log_options = LogOptions {
            stall_monitor: self.stall_monitor.clone(),
            ..log_options(config)
        };
        let (log, recovery) =
            tokio::task::block_in_place(|| Log::open(&log_dir, log_options, files))?;
        let boot = data.begin_boot(recovery.log_id)?;
        tracing::info!(elapsed = ?began.elapsed(), session = boot.number, ?recovery, "log opened");
        *self.log.lock() = Some(log.clone());
        disk_space::watch(self);
        let database = self.open_database()?;
        let mut assigned = Assigned::read(data.path())?;
        self.finish_drops(&log, &database, &mut assigned)?;
        self.assign_default(&log, &mut assigned)?;
        let system = self.of_founders(SYSTEM_GROUP, SYSTEM);
        let groups: Vec<_> = std::iter::once(system)
            .chain(assigned.groups().cloned())
            .collect();
        for group in log.groups().into_iter().chain(database.groups()) {
            let left = assigned.left().any(|left| left == group);
            if !left && !groups.iter().any(|known| known.id == group) {
                return Err(RunError::NotAssigned { group });
            }
        }
        for Assignment { id, .. } in &groups {
            let store = self.open_store(&database, *id)?;
            if store.applied_record().is_some() && !data.identity().took_part {
                return Err(RunError::StaysOut(format!(
                    "its directory state/ holds data of group {id}, but the node has never taken \
                     part in a cluster"
                )));
            }
        }
        // Create `groups.json` if it is missing, so that its deletion can be detected.
        tokio::task::block_in_place(|| assigned.add(&[]))?;
        lost_files::watch(self).map_err(|source| RunError::Directory {
            path: data.path().to_path_buf(),
            source,
        })?;
        if config.etcd_directory.is_some()
            && let Err(error) = live_copies::watch(self)
        {
            tracing::warn!(%error, "copies of the data directory are not noticed, so a slow one can fail");
        }
        tracing::info!(elapsed = ?began.elapsed(), groups = groups.len(), "state opened");
        Ok(Opened {
            log,
            database,
            groups,
            assigned,
        })
    }

    /// Assigns the keyspace `default` to a founder at its first start. Afterwards `default` is an ordinary keyspace,
    /// which may be dropped or moved to other nodes.
    fn assign_default(&self, log: &Log, assigned: &mut Assigned) -> Result<(), RunError> {
        let is_known = assigned.get(DEFAULT_GROUP).is_some()
            || assigned.left().any(|left| left == DEFAULT_GROUP)
            || log.dropped().contains(DEFAULT_GROUP);
        let default = self.of_founders(DEFAULT_GROUP, DEFAULT);
        if is_known || !default.voters.contains(&self.context.config.node.id) {
            return Ok(());
        }
        Ok(tokio::task::block_in_place(|| assigned.add(&[default]))?)
    }

    /// Finishes the drops of groups that a crash has interrupted. The drop records in the log are authoritative.
    fn finish_drops(
        &self,
        log: &Log,
        database: &Database,
        assigned: &mut Assigned,
    ) -> Result<(), RunError> {
        let dropped = log.dropped();
        let left = database.groups().into_iter();
        let left = left.chain(assigned.groups().map(|group| group.id));
        let left = left.chain(assigned.left());
        let mut left: Vec<GroupId> = left.filter(|id| dropped.contains(*id)).collect();
        left.sort_unstable();
        left.dedup();
        if left.is_empty() {
            return Ok(());
        }
        tracing::info!(groups = ?left, "removing the remaining data of dropped groups");
        for &id in database.groups().iter().filter(|id| left.contains(id)) {
            let dropped = || database.drop_group(database.group(id)?);
            tokio::task::block_in_place(dropped).map_err(RunError::State)?;
        }
        tokio::task::block_in_place(|| self.forget_dropped(&left, assigned))
    }

    fn open_database(&self) -> Result<Database, RunError> {
        let storage = &self.context.config.storage;
        let dir = self.context.data.path().join("state");
        let value_cache_bytes = storage.cache_bytes / limits::VALUE_CACHE_FRACTION;
        let engine_cache_bytes = storage.cache_bytes - value_cache_bytes;
        let engine: Arc<dyn OpenEngine> = match storage.engine {
            EngineName::Sled => Arc::new(Sled {
                cache_bytes: engine_cache_bytes,
            }),
            EngineName::LsmTree => {
                Arc::new(Lsm::new(engine_cache_bytes, limits::LSM_OPEN_TABLES_MAX))
            }
        };
        let options = StateOptions {
            table_bytes_max: storage.table_bytes_max,
            value_cache_bytes,
            flush_interval: storage.flush_interval(),
            engine,
            stall_monitor: self.stall_monitor.clone(),
            ..StateOptions::default()
        };
        let (database, moved_aside) = tokio::task::block_in_place(|| Database::open(&dir, options))
            .map_err(RunError::State)?;
        if let Some(aside) = moved_aside {
            tracing::error!(
                path = %aside.path.display(),
                reason = %aside.reason,
                "the state did not open and was moved aside; it is rebuilt from the log or a peer"
            );
        }
        *self.database.lock() = Some(database.clone());
        self.follow_data_format();
        Ok(database)
    }

    /// Lets the store use separate value files, once the identity on disk states that format. So an older program
    /// refuses the directory before it meets a file that it cannot read.
    pub(super) fn follow_data_format(&self) {
        if self.context.data.identity().allows_value_files()
            && let Some(database) = &*self.database.lock()
        {
            database.separate_values();
        }
    }

    /// Opens the state store of a group, and watches it for failures.
    pub(super) fn open_store(
        self: &Arc<Self>,
        database: &Database,
        group: GroupId,
    ) -> Result<Arc<StateStore>, RunError> {
        let store = tokio::task::block_in_place(|| database.group(group));
        let store = Arc::new(store.map_err(RunError::State)?);
        let watching = self.watch_store(group, store.clone());
        let open = OpenState {
            store: store.clone(),
            watching,
        };
        self.states.lock().insert(group, open);
        Ok(store)
    }
}

pub(super) fn log_options(config: &Config) -> LogOptions {
    LogOptions {
        segment_bytes: u32::try_from(config.storage.log_segment_bytes).unwrap_or(u32::MAX),
        cache_bytes: config.memory().log_cache as u64,
        ..LogOptions::default()
    }
}
