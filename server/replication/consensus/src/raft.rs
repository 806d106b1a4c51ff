//! Runs one openraft instance per group, and hides openraft from the modules above.
//!
//! ```text
//!   group/ ── propose, read_index ──▶ RaftGroup ──▶ openraft core ──▶ LogStore ──▶ shared log
//!   transport ─ messages of peers ──▶     │              │
//!                                         │              ├──▶ Network ──▶ PeerTransport
//!   readers ◀── SharedState ◀── GroupStateMachine ◀──────┘
//! ```
//!
//! - A vote is on disk before it is answered. An entry is on disk before it counts.
//! - `NotLeader` means that nothing was appended. `Unknown` means that the entry may still commit.
//! - After a local failure, the group stops on this node and says why. It never continues with a state that may
//!   differ from its peers'.

mod acked;
mod announced;
mod append_stream;
mod awaited;
mod backlog;
mod barrier;
mod codec;
mod commit_linger;
mod committed;
mod config_change;
mod election;
pub(crate) mod election_wire;
mod entry_hold;
mod follower_commit;
mod founding;
mod inflow;
mod install;
mod lease_observer;
mod log_store;
mod messages;
mod network;
pub mod offline;
#[cfg(feature = "planted-bugs")]
pub(crate) mod planted;
mod propose;
mod purge;
mod read_index;
mod reconcile;
mod replay;
mod runtime;
mod silent_followers;
mod snapshot;
mod snapshot_course;
mod snapshot_fetch;
mod snapshot_rate;
mod snapshot_receiver;
mod snapshot_sender;
mod snapshot_transfers;
mod state_machine;
mod status;
mod stop;
mod sync_time;
mod synced;
mod timing;
pub mod transport;
mod type_config;
mod voters;
mod workarounds;

#[cfg(test)]
pub(crate) mod scripted;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    future::ready,
    io,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use futures_util::future::BoxFuture;
use openraft::{
    SnapshotPolicy,
    async_runtime::WatchReceiver,
    errors::{InitializeError, RaftError},
};
use tokio::sync::watch;

pub use holdfast_leadership::{Ballot, ElectionState, LogEnd, Pace, Surroundings, Voters};

pub use self::{
    acked::{AckedStates, Broken, Reach, has_acked_nothing, reach_of},
    codec::DecodeError,
    committed::CommittedLog,
    config_change::MemberChange,
    founding::found_after,
    inflow::EntryBudget,
    messages::MessageError,
    reconcile::purge_applied,
    snapshot_rate::SnapshotRate,
    snapshot_receiver::{ReceiveError, Receiver as SnapshotReceiver},
    state_machine::{LongAnswer, Pin, SharedState, VersionCache},
    status::{KnownLeader, Status},
    transport::{PeerTransport, TransportError},
    type_config::{GroupId, NodeId, Voter},
};
pub(crate) use self::{
    announced::Announced,
    awaited::{Committed, Fate, Wait},
    config_change::MembersError,
    entry_hold::EntryHold,
    lease_observer::LeaseEvent,
    propose::ProposeError,
    read_index::{ReadClaim, ReadIndexAck},
    state_machine::{Published, TAKES_LONG_ANSWER, takes_long_answer},
    sync_time::SyncTime,
};
use holdfast_host::{StallMonitor, disk_space::DiskSpace};
use holdfast_store::state::StateStore;
use holdfast_wal::GroupLog;

use self::{
    log_store::LogStore,
    network::{NetworkFactory, Observer},
    state_machine::GroupStateMachine,
    type_config::TypeConfig,
};

type Raft = openraft::Raft<TypeConfig, GroupStateMachine>;

/// The timeouts and replication limits of a group. The configuration has already validated them.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// Interval between two heartbeats of a leader.
    pub heartbeat_interval: Duration,
    /// Shortest election timeout.
    pub election_timeout_min: Duration,
    /// Longest election timeout. It is also the leader lease, during which followers vote for no other node.
    pub election_timeout_max: Duration,
    /// How long a leader without a quorum stays silent, and then probes its followers, in alternating phases.
    pub quorum_loss_probe_interval: Duration,
    /// Most entries in one append message.
    pub max_payload_entries: u64,
    /// How long a peer may leave the entries that it was sent unacknowledged before its stream is closed.
    pub append_silence_max: Duration,
    /// How long the receiver of a snapshot may send no acknowledgement before its stream is opened again.
    pub snapshot_stall_max: Duration,
    /// The limit on the bandwidth of outgoing snapshots. All groups of a node share it.
    pub snapshot_rate: Arc<SnapshotRate>,
}

/// Why a leader could not confirm a read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadIndexError {
    /// This node is not the leader. Holds the current leader, if one is known.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// No quorum answered in time.
    #[error("no quorum confirmed the leadership in time")]
    NoQuorum,
    /// Too many reads are waiting for a confirmation.
    #[error("too many reads are waiting")]
    Overloaded,
    /// The group does not run on this node.
    #[error("the group has stopped on this node: {0}")]
    Stopped(String),
}

/// The openraft instance of one group on this node.
#[derive(Clone)]
pub struct RaftGroup {
    id: GroupId,
    node_id: NodeId,
    raft: Raft,
    shared: Arc<SharedState>,
    leadership: watch::Receiver<KnownLeader>,
    /// Commands that wait to be batched into one log entry.
    sharing: Arc<propose::Sharing>,
    disk_space: Arc<DiskSpace>,
    stall_monitor: Arc<StallMonitor>,
    inflow: inflow::Inflow,
    /// Locked while a snapshot is received, so that only one arrives at a time.
    receiving: Arc<tokio::sync::Mutex<SnapshotReceiver>>,
    /// Identifies the only stream that may send a snapshot to this replica: its leader's term, and the stream's number.
    snapshot_stream: watch::Sender<(u64, u64)>,
    snapshot_stall_max: Duration,
    snapshot_rate: Arc<SnapshotRate>,
    /// The snapshots that are being sent to followers.
    sending: Arc<snapshot_transfers::Sending>,
    fetches: Arc<snapshot_fetch::Fetches>,
    synced: Arc<synced::Synced>,
    acked_states: Arc<AckedStates>,
    log: GroupLog,
    flushed: Arc<log_store::Flushed>,
    sync_timer: Arc<sync_time::SyncTimer>,
    /// The term of the last vote for itself that this node has begun to write.
    own_vote: watch::Receiver<u64>,
    timing: Arc<timing::Timing>,
    entry_hold: watch::Sender<Option<EntryHold>>,
    /// A channel that closes when the state machine is dropped.
    machine: watch::Receiver<()>,
    /// Set when this instance of the group may no longer read the log.
    log_left: Arc<AtomicBool>,
}

crate::thread_safe! {
    RaftGroup {
        id, node_id, raft, shared, leadership, sharing, disk_space, receiving,
        snapshot_stall_max, snapshot_rate, sending, synced, acked_states, timing, machine, log_left,
        log, flushed, sync_timer, own_vote, snapshot_stream, entry_hold, stall_monitor, inflow, fetches
    }
}

/// The components from which a Raft group is started.
pub struct Parts {
    /// The id of the group. It is never reused in a cluster.
    pub group_id: GroupId,
    /// The member id of this node.
    pub node_id: NodeId,
    /// The group's part of the shared log.
    pub log: GroupLog,
    /// The store that holds the group's applied state.
    pub store: Arc<StateStore>,
    /// Sends messages to other nodes.
    pub transport: Arc<dyn PeerTransport>,
    /// The timeouts and replication limits.
    pub tuning: Tuning,
    /// The free disk space of this node and its peers.
    pub disk_space: Arc<DiskSpace>,
    /// The votes and entries that other nodes have acknowledged to this node.
    pub acked_states: Arc<AckedStates>,
    /// The cache of the newest version of recently written keys. All groups of the node share it.
    pub version_cache: Arc<VersionCache>,
    /// The memory for the entries that arrive from leaders. All groups of the node share it.
    pub entry_budget: EntryBudget,
    /// The state machine reports its activity to this monitor, which detects stalls.
    pub stall_monitor: Arc<StallMonitor>,
}

impl RaftGroup {
    /// Starts the group from the contents of its log and its store.
    pub fn start(parts: Parts) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let Parts {
                group_id,
                node_id,
                log,
                store,
                transport,
                tuning,
                disk_space,
                acked_states,
                version_cache,
                entry_budget,
                stall_monitor,
            } = parts;
            let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
            runtime::set_heartbeat(tuning.heartbeat_interval);
            // The configured election timers run in `timing.rs`. openraft's own timers are only a last resort.
            let timeout_min = tuning
                .election_timeout_min
                .max(crate::limits::VOTE_WAIT_MAX);
            let timeout_max = 2 * timeout_min.max(tuning.election_timeout_max);
            let config = openraft::Config {
                cluster_name: format!("group-{group_id}"),
                heartbeat_interval: millis(tuning.heartbeat_interval),
                election_timeout_min: millis(timeout_min),
                election_timeout_max: millis(timeout_max),
                enable_pre_vote: Some(true),
                // A restarted leader must not campaign by itself: it would disturb its successor.
                enable_leader_restore: Some(false),
                max_payload_entries: tuning.max_payload_entries,
                // Checkpoints and purges are decided by the size of the log, in `group/`.
                snapshot_policy: SnapshotPolicy::Never,
                max_in_snapshot_log_to_keep: u64::MAX,
                replication_lag_threshold: u64::MAX,
                install_snapshot_timeout: millis(tuning.snapshot_stall_max),
                // openraft's statistics on the stages of entries are not used. By default, it allocates a buffer for
                // them in each group.
                log_stage_capacity: Some(1),
                ..Default::default()
            };
            let config = Arc::new(config.validate().map_err(StartError::Config)?);
            reconcile::reconcile(&log, &store).await?;
            let machine = GroupStateMachine::open(group_id, store, version_cache)?
                .watched_by(stall_monitor.clone());
            #[cfg(feature = "planted-bugs")]
            let machine = crate::raft::planted::state::opened(machine, &log, node_id);
            let timing = Arc::new(timing::Timing::new(tuning.clone()));
            let synced = Arc::new(synced::Synced::new(node_id));
            let log_store = LogStore::new(log.clone()).reporting_to(synced.clone());
            let (flushed, sync_timer) = (log_store.flushed(), log_store.sync_timer());
            let own_vote = log_store.own_vote();
            let (publisher, leadership) = watch::channel(KnownLeader::default());
            let observer = Observer {
                group_id,
                log: log.clone(),
                acked_states: acked_states.clone(),
                flushed: flushed.clone(),
                leadership: leadership.clone(),
                sending: Arc::default(),
                timing: timing.clone(),
            };
            let sending = observer.sending.clone();
            let network = NetworkFactory::new(observer, transport, disk_space.clone(), &tuning);
            let (shared, life, log_left) = (machine.shared(), machine.life(), log_store.left());
            let machine = machine.applying(log_store.clone());
            let raft = tokio::select! {
                biased;
                never = replay::log_progress(&log, &shared) => match never {},
                raft = Raft::new(node_id, config, network, log_store, machine) => raft,
            };
            let raft = raft.map_err(|e| StartError::Raft(e.to_string()))?;
            election::follow_leadership(&raft, timing.clone(), publisher);
            workarounds::lead_if_alone(&raft)
                .await
                .map_err(|e| StartError::Raft(e.to_string()))?;
            Ok(Self {
                id: group_id,
                node_id,
                raft,
                shared,
                leadership,
                sharing: Arc::default(),
                disk_space,
                stall_monitor,
                inflow: inflow::Inflow::new(entry_budget),
                receiving: Arc::default(),
                snapshot_stream: watch::Sender::default(),
                snapshot_stall_max: tuning.snapshot_stall_max,
                snapshot_rate: tuning.snapshot_rate,
                sending,
                fetches: Arc::default(),
                synced,
                acked_states,
                log,
                flushed,
                sync_timer,
                own_vote,
                timing,
                entry_hold: watch::Sender::default(),
                machine: life,
                log_left,
            })
        })
    }

    /// Returns the id of the group. It is never reused in a cluster.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Returns the applied state that readers share with the state machine.
    pub fn shared(&self) -> &Arc<SharedState> {
        &self.shared
    }

    /// Returns the free disk space of this node and its peers.
    pub fn disk_space(&self) -> &DiskSpace {
        &self.disk_space
    }

    /// Returns the monitor that reports stalls and activity to the node's failure detector.
    pub(crate) fn stall_monitor(&self) -> &StallMonitor {
        &self.stall_monitor
    }

    /// Subscribes to changes of the leader and the term.
    pub fn leadership(&self) -> watch::Receiver<KnownLeader> {
        self.leadership.clone()
    }

    /// Returns the current term, as [`Self::leadership`] shows it.
    pub(crate) fn term(&self) -> u64 {
        self.leadership.borrow().term
    }

    /// Writes the first membership into an empty log. Every founding voter may call this with the same members. A log
    /// that is not empty stays unchanged.
    pub fn initialize(
        &self,
        voters: BTreeMap<NodeId, Voter>,
    ) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async move {
            match self.raft.initialize(voters).await {
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                Err(e) => Err(StartError::Raft(e.to_string())),
            }
        })
    }

    /// Returns the followers that have lost entries which they had acknowledged to this node.
    pub fn lost_acks(&self) -> Vec<Broken> {
        self.acked_states.broken(self.id)
    }

    fn stopped(&self) -> Option<String> {
        match &self.raft.metrics().borrow_watched().running_state {
            Ok(()) => None,
            Err(e) => Some(e.to_string()),
        }
    }

    /// Starts a transfer of the leadership to `to`. [`Self::leadership`] shows whether it succeeds.
    pub(crate) async fn transfer_leader(&self, to: NodeId) -> Result<(), ProposeError> {
        let done = self.raft.trigger().transfer_leader(to).await;
        done.map_err(|e| ProposeError::Stopped(e.to_string()))
    }

    /// Runs one step of garbage collection over at most `records_max` records. Returns whether more work is left.
    pub async fn gc_step(&self, records_max: usize) -> Result<bool, ProposeError> {
        let step = self
            .raft
            .with_state_machine(move |machine| Box::pin(ready(machine.gc_step(records_max))))
            .await
            .map_err(|e| ProposeError::Stopped(e.to_string()))?;
        step.map_err(|e: io::Error| ProposeError::Stopped(e.to_string()))
    }

    /// Returns the compact revision up to which superseded versions have been removed.
    pub async fn collected_to(&self) -> Result<i64, ProposeError> {
        self.raft
            .with_state_machine(|machine| Box::pin(ready(machine.collected_to())))
            .await
            .map_err(|e| ProposeError::Stopped(e.to_string()))
    }
}

/// Why a group could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// openraft rejected the configured timeouts.
    #[error("raft configuration: {0}")]
    Config(openraft::ConfigError),
    /// The state could not be loaded.
    #[error("loading the state: {0}")]
    State(#[from] io::Error),
    /// openraft failed to start or to initialize the group.
    #[error("starting the group: {0}")]
    Raft(String),
}
