//! One simulated node: its disks, its start and its crash.

use std::{ops::RangeInclusive, path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Result, bail};
use holdfast_consensus::{
    group::{Failover, Group, GroupLimits, MemberVersions, Raising, Retention},
    raft::{GroupId, NodeId, Parts, RaftGroup, SnapshotRate, Tuning},
};
use holdfast_detector::{RoundTripTimes, Suspicions};
use holdfast_host::{disk_space::DiskSpace, task::spawn};
use holdfast_store::{
    memory_engine::MemoryDisk,
    state::{Database, StateError, StateOptions},
};
use holdfast_wal::{LogOptions, SteppedWriter, files::MemoryFiles};
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinHandle, time::sleep};

use crate::{
    determinism::TICK,
    network::{Network, Process, ProcessId},
    suspicions,
    transport::Transport,
};

const GROUP: GroupId = 2;
/// How long a leader waits for a follower's answer.
pub const APPEND_SILENCE_MAX: Duration = Duration::from_secs(2);

const LIMITS: GroupLimits = GroupLimits {
    proposals_in_flight_max: 1024,
    proposals_in_flight_bytes_max: 1 << 20,
    reads_waiting_max: 1024,
    leader_silence_max: Duration::from_secs(1),
    proof_age_max: Duration::from_secs(1),
    uses_reserve: false,
};

/// The settings that vary between runs.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// With few entries per message, a follower often has only a part of the leader's log.
    pub entries_per_message: u64,
    /// With a short log, a node that was away needs a snapshot.
    pub log_entries: u64,
}

pub struct Node {
    id: NodeId,
    network: Arc<Network>,
    settings: Settings,
    dir: PathBuf,
    log_files: Arc<MemoryFiles>,
    state_disk: MemoryDisk,
    /// A sync of the log takes a random time from this range.
    sync_times: Arc<Mutex<RangeInclusive<Duration>>>,
    /// The tasks that a crash ends at once.
    tasks: Vec<JoinHandle<()>>,
    /// The number of Raft snapshots that this node had installed before its latest crash.
    pub snapshots: u64,
}

impl Node {
    pub fn new(id: NodeId, network: Arc<Network>, settings: Settings, dir: PathBuf) -> Self {
        Self {
            id,
            network,
            settings,
            dir,
            log_files: Arc::default(),
            state_disk: MemoryDisk::default(),
            sync_times: Arc::new(Mutex::new(Duration::ZERO..=Duration::ZERO)),
            tasks: Vec::new(),
            snapshots: 0,
        }
    }

    /// Sets how long the next syncs of the log take.
    pub fn set_sync_times(&self, shortest: Duration, longest: Duration) {
        *self.sync_times.lock() = shortest..=longest;
    }

    /// Starts the node from its disks, unless it runs.
    pub async fn start(&mut self) -> Result<()> {
        if self.network.process(self.id).is_some() {
            return Ok(());
        }
        let (writer, database) = self.open_disks()?;
        let (log, store) = (writer.log().group(GROUP)?, database.group(GROUP)?);
        let disks = run_disks(writer, database, self.sync_times.clone());
        self.tasks.push(spawn(disks));

        let (node, network, layout) = (self.id, self.network.clone(), self.network.layout);
        let session = rand::random();
        let me = ProcessId { node, session };
        let transport = Arc::new(Transport { network, me });
        let raft = RaftGroup::start(Parts {
            group_id: GROUP,
            node_id: node,
            log: log.clone(),
            store: Arc::new(store),
            transport: transport.clone(),
            tuning: self.tuning(),
            disk_space: Arc::new(DiskSpace::new(0)),
            incoming_dir: self.dir.clone(),
            acked_states: Arc::default(),
            version_cache: Arc::default(),
            stall_monitor: Arc::default(),
        });
        let (publish, suspected) = watch::channel(Arc::new(Suspicions::new(node)));
        let versions = MemberVersions::new(node);
        for peer in layout.nodes() {
            versions.heard(peer, holdfast_mvcc::VERSION);
        }
        let group = Group::new(
            "default".to_owned(),
            node,
            raft.await?,
            log,
            transport.clone(),
            suspected.clone(),
            &LIMITS,
            Retention {
                log_entries_max: self.settings.log_entries,
                log_bytes_max: u64::MAX,
            },
            Raising {
                versions,
                first_settings: Default::default(),
            },
        );
        let times = move |peer| {
            let mean = layout.round_trip(node, peer);
            (peer, RoundTripTimes { mean, floor: mean })
        };
        let round_trips = Box::new(move || layout.nodes().map(times).collect());
        let failover = Failover::new(node, transport, suspected, round_trips);
        failover.watch(&group);
        self.tasks.push(spawn(failover.clone().run()));

        let process = Process {
            id: me,
            group,
            failover,
        };
        self.network.processes.lock().insert(node, process.clone());
        let detector = suspicions::follow(self.network.clone(), process, publish);
        self.tasks.push(spawn(detector));
        Ok(())
    }

    fn open_disks(&self) -> Result<(SteppedWriter, Database)> {
        std::fs::create_dir_all(&self.dir)?;
        let log = LogOptions {
            segment_bytes: 16 << 10,
            ..LogOptions::default()
        };
        let state = StateOptions {
            engine: Arc::new(self.state_disk.clone()),
            flush_interval: Duration::from_millis(700),
            value_cache_bytes: 64 << 10,
            ..StateOptions::default()
        };
        Ok((
            SteppedWriter::open(&self.dir.join("log"), log, self.log_files.clone())?,
            Database::open_stepped(&self.dir.join("state"), state)?,
        ))
    }

    /// Returns timeouts that are shorter than a real node's, so that they also fire in a short run.
    fn tuning(&self) -> Tuning {
        Tuning {
            heartbeat_interval: Duration::from_millis(300),
            election_timeout_min: Duration::from_millis(900),
            election_timeout_max: Duration::from_millis(1_500),
            quorum_loss_probe_interval: Duration::from_secs(3),
            max_payload_entries: self.settings.entries_per_message,
            append_silence_max: APPEND_SILENCE_MAX,
            snapshot_stall_max: Duration::from_secs(2),
            snapshot_rate: Arc::new(SnapshotRate::new(u64::MAX)),
        }
    }

    /// Cuts the power of the node, if it runs. Its disks keep only what was synced. Fails if its group had stopped.
    pub async fn crash(&mut self) -> Result<()> {
        let Some(process) = self.network.processes.lock().remove(&self.id) else {
            return Ok(());
        };
        if let Some(why) = &process.group.leadership().borrow().stopped {
            bail!("the group has stopped on node {}: {why}", self.id);
        }
        self.tasks.iter().for_each(JoinHandle::abort);
        let raft = process.group.raft();
        self.snapshots += raft.shared().snapshots_installed();
        raft.shared().store().fail(&StateError::Closed);
        // The next start uses the same disks, so nothing of this process may still touch them.
        futures_util::future::join_all(self.tasks.drain(..)).await;
        raft.shutdown().await;
        raft.machine_ended().await;
        raft.until_no_snapshot_is_received().await;
        raft.leave_log();
        Ok(())
    }
}

/// Does the work of the threads that write the log and the state.
async fn run_disks(
    mut writer: SteppedWriter,
    database: Database,
    sync_times: Arc<Mutex<RangeInclusive<Duration>>>,
) {
    loop {
        sleep(TICK).await;
        database.flush_due();
        if writer.collect() {
            let sync_time = rand::random_range(sync_times.lock().clone());
            sleep(sync_time).await;
            writer.sync().expect("files in memory do not fail");
        }
    }
}
