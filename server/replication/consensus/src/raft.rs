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
mod acks;
mod append_stream;
mod barrier;
mod codec;
mod committed;
mod config_change;
mod election;
mod install;
mod lease_observer;
mod log_store;
mod messages;
mod network;
pub mod offline;
mod propose;
mod read_index;
mod reconcile;
mod runtime;
mod silent_followers;
mod snapshot;
mod snapshot_rate;
mod snapshot_receiver;
mod snapshot_transfers;
mod state_machine;
mod stop;
pub mod transport;
mod type_config;
mod voters;

/// What the bodies of planted bugs need.
#[cfg(feature = "planted-bugs")]
pub(crate) mod planted {
    pub(crate) use super::{
        codec::log_id,
        state_machine::GroupStateMachine,
        type_config::{LeaderId, Membership, Vote},
    };
}
#[cfg(test)]
pub(crate) use self::election::LogEnd;

#[cfg(test)]
pub(crate) mod scripted;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use futures_util::future::BoxFuture;
use openraft::{
    SnapshotPolicy,
    async_runtime::WatchReceiver,
    errors::{Fatal, InitializeError, RaftError},
};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use holdfast_detector::Voters;

pub use self::{
    acked::{AckedStates, Broken, Reach, has_promised_nothing, reach_of},
    codec::DecodeError,
    committed::CommittedLog,
    config_change::MemberChange,
    messages::MessageError,
    reconcile::purge_applied,
    snapshot_rate::SnapshotRate,
    snapshot_receiver::{ReceiveError, restore_state},
    state_machine::{Pin, VersionCache},
    transport::{PeerTransport, TransportError},
    type_config::{GroupId, NodeId, Voter},
};
pub(crate) use self::{
    config_change::MembersError,
    election::{Ballot, ElectionState, Surroundings, settles_within},
    lease_observer::LeaseChange,
    propose::ProposeError,
    read_index::{ReadClaim, ReadIndexAck},
    state_machine::{Published, SharedState},
};
use holdfast_host::{StallMonitor, disk_space::DiskSpace};
use holdfast_planted::planted;
use holdfast_store::state::StateStore;
use holdfast_wal::GroupLog;

use self::{
    log_store::LogStore,
    network::{NetworkFactory, Observer},
    state_machine::GroupStateMachine,
    type_config::TypeConfig,
};
use crate::limits;

type Raft = openraft::Raft<TypeConfig, GroupStateMachine>;

/// Timing and retention of a group. Checked by the configuration before it gets here.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// Interval between two heartbeats of a leader.
    pub heartbeat_interval: Duration,
    /// Shortest election timeout.
    pub election_timeout_min: Duration,
    /// Longest election timeout, and length of the leader's lease on its followers' votes.
    pub election_timeout_max: Duration,
    /// Length of the phases in which a leader without a quorum falls silent and probes again.
    pub quorum_loss_probe_interval: Duration,
    /// Most entries in one append message.
    pub max_payload_entries: u64,
    /// Longest time in which a peer confirms none of the entries that it was sent.
    pub append_silence_max: Duration,
    /// Longest silence of the receiver of a snapshot, while it receives and while it installs.
    pub snapshot_stall_max: Duration,
    /// How fast snapshots are sent; one for all groups of a node.
    pub snapshot_rate: Arc<SnapshotRate>,
}

/// Why a leader could not confirm a read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadIndexError {
    /// Another node leads, if one is named.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// No quorum answered in time.
    #[error("no quorum confirmed the leadership in time")]
    NoQuorum,
    /// Too many wait for a confirmation.
    #[error("too many reads are waiting")]
    Overloaded,
    /// The group does not run on this node.
    #[error("the group has stopped on this node: {0}")]
    Stopped(String),
}

/// Who leads, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// Present term.
    pub term: u64,
    /// Why the group has stopped on this node.
    pub stopped: Option<String>,
}

/// State of a group on this node.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// Who leads.
    pub leadership: Leadership,
    /// Voters of the present membership.
    pub voters: Vec<NodeId>,
    /// Last index in the log.
    pub last_log_index: u64,
    /// Last index known to be committed.
    pub committed_index: u64,
    /// On the leader: the last index known to match, by peer.
    pub matched: BTreeMap<NodeId, Option<u64>>,
    /// Nodes that only listen, by the present membership.
    pub learners: Vec<NodeId>,
    /// The membership changes: two sets of voters must agree, or the last change is not committed yet.
    pub changing: bool,
    /// The new voters, while two sets must agree.
    pub joining: BTreeSet<NodeId>,
}

/// One group on this node.
#[derive(Clone)]
pub struct RaftGroup {
    id: GroupId,
    node_id: NodeId,
    raft: Raft,
    shared: Arc<SharedState>,
    leadership: watch::Receiver<Leadership>,
    /// Commands that wait to share an entry.
    sharing: Arc<propose::Sharing>,
    disk_space: Arc<DiskSpace>,
    incoming_dir: PathBuf,
    /// Held while a snapshot is received: one at a time. What was received last.
    receiving: Arc<tokio::sync::Mutex<Option<snapshot_receiver::Received>>>,
    /// How far the group had applied when a snapshot began to arrive, or when it started, if there may be a spool.
    spooled_at: Arc<Mutex<Option<u64>>>,
    /// What is being installed.
    installing: Arc<snapshot_receiver::Installing>,
    /// Locked for writing while the state is switched to a snapshot. Appends wait for it.
    switching: Arc<tokio::sync::RwLock<()>>,
    snapshot_stall_max: Duration,
    snapshot_rate: Arc<SnapshotRate>,
    /// Snapshots on their way to followers.
    sending: Arc<snapshot_transfers::Sending>,
    acks: Arc<acks::Acks>,
    acked_states: Arc<AckedStates>,
    memory: Arc<election::Memory>,
    /// Its sender goes with the state machine.
    machine: watch::Receiver<()>,
    /// Set once nothing of this group may read the log any more.
    log_left: Arc<AtomicBool>,
}

crate::thread_safe! {
    RaftGroup {
        id, node_id, raft, shared, leadership, sharing, disk_space, incoming_dir, receiving, spooled_at, installing,
        switching, snapshot_stall_max, snapshot_rate, sending, acks, acked_states, memory, machine, log_left
    }
}

/// What a group is made of.
pub struct Parts {
    /// Id of the group.
    pub group_id: GroupId,
    /// This node.
    pub node_id: NodeId,
    /// The group's part of the shared log.
    pub log: GroupLog,
    /// The group's state.
    pub store: Arc<StateStore>,
    /// The way to other nodes.
    pub transport: Arc<dyn PeerTransport>,
    /// Timing.
    pub tuning: Tuning,
    /// The room on the disks of this node and its peers.
    pub room: Arc<DiskSpace>,
    /// Where snapshots are received.
    pub incoming_dir: PathBuf,
    /// What other nodes have promised to this one.
    pub promises: Arc<AckedStates>,
    /// What the groups of this node remember of the newest versions.
    pub newest: Arc<VersionCache>,
    /// Where the group says what it is doing.
    pub stall_monitor: Arc<StallMonitor>,
}

impl RaftGroup {
    /// Starts the group from what its log and its store hold.
    pub fn start(parts: Parts) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let Parts {
                group_id,
                node_id,
                log,
                store,
                transport,
                tuning,
                room: disk_space,
                incoming_dir,
                promises: acked_states,
                newest,
                stall_monitor,
            } = parts;
            let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
            runtime::set_heartbeat(tuning.heartbeat_interval);
            let config = openraft::Config {
                cluster_name: format!("group-{group_id}"),
                heartbeat_interval: millis(tuning.heartbeat_interval),
                election_timeout_min: millis(tuning.election_timeout_min),
                election_timeout_max: millis(tuning.election_timeout_max),
                quorum_loss_probe_interval: Some(millis(tuning.quorum_loss_probe_interval)),
                enable_pre_vote: Some(true),
                // A restarted leader holds an election: its state may be behind what it acknowledged.
                enable_leader_restore: Some(false),
                max_payload_entries: tuning.max_payload_entries,
                // Checkpoints and purges are decided by the size of the log, in `group/`.
                snapshot_policy: SnapshotPolicy::Never,
                max_in_snapshot_log_to_keep: u64::MAX,
                replication_lag_threshold: u64::MAX,
                install_snapshot_timeout: millis(tuning.snapshot_stall_max),
                // Nobody looks at the stages of entries, and the room for them is set aside for each group.
                log_stage_capacity: Some(1),
                ..Default::default()
            };
            let config = Arc::new(config.validate().map_err(StartError::Config)?);
            reconcile::reconcile(&log, &store).await?;
            let machine =
                GroupStateMachine::open(group_id, store, newest)?.watched_by(stall_monitor);
            #[cfg(feature = "planted-bugs")]
            let machine = crate::planted::state::opened(machine, &log, node_id);
            let (heartbeat, lease) = (tuning.heartbeat_interval, tuning.election_timeout_max);
            let memory = election::Memory::new(log.clone(), heartbeat, lease);
            // What is applied again at a start is no sign that the group gets on without a snapshot.
            let applied = log.state().last.map_or(0, |last| last.index);
            let log = LogStore::new(log);
            let observer = Observer {
                group_id,
                acked_states: acked_states.clone(),
                flushed: log.flushed(),
                sending: Arc::default(),
                acks: Arc::default(),
            };
            let (sending, acks) = (observer.sending.clone(), observer.acks.clone());
            let network = NetworkFactory::new(observer, transport, disk_space.clone(), &tuning);
            let (shared, life, log_left) = (machine.shared(), machine.life(), log.left());
            let raft = Raft::new(node_id, config, network, log, machine)
                .await
                .map_err(|e| StartError::Raft(e.to_string()))?;
            let leadership = election::follow_leadership(&raft, memory.clone());
            Ok(Self {
                id: group_id,
                node_id,
                raft,
                shared,
                leadership,
                sharing: Arc::default(),
                disk_space,
                incoming_dir,
                receiving: Arc::default(),
                spooled_at: Arc::new(Mutex::new(Some(applied))),
                installing: Arc::default(),
                switching: Arc::default(),
                snapshot_stall_max: tuning.snapshot_stall_max,
                snapshot_rate: tuning.snapshot_rate,
                sending,
                acks,
                acked_states,
                memory,
                machine: life,
                log_left,
            })
        })
    }

    /// Id of the group.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// State that readers use.
    pub fn shared(&self) -> &Arc<SharedState> {
        &self.shared
    }

    /// The room on the disks of this node and its peers.
    pub fn room(&self) -> &DiskSpace {
        &self.disk_space
    }

    /// Follows who leads.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Writes the first membership into an empty log. Every first voter may do so with the same
    /// members; a log that holds anything is left as it is.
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

    /// Followers whose logs lost what they had confirmed to this node.
    pub fn broken_promises(&self) -> Vec<Broken> {
        self.acked_states.broken(self.id)
    }

    /// State of the group as this node sees it.
    pub fn status(&self) -> Status {
        self.status_of(self.raft.metrics().borrow_watched().clone())
    }

    fn status_of(&self, metrics: openraft::RaftMetrics<TypeConfig>) -> Status {
        let membership = metrics.membership_config.membership();
        let committed = metrics.committed_membership_config.log_id();
        let configs = membership.get_joint_config();
        Status {
            leadership: self.leadership.borrow().clone(),
            learners: membership.learner_ids().collect(),
            changing: configs.len() > 1 || committed != metrics.membership_config.log_id(),
            joining: configs.get(1).into_iter().flatten().copied().collect(),
            voters: membership.voter_ids().collect(),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            committed_index: metrics.local_committed.map_or(0, |id| id.index),
            matched: metrics
                .replication
                .map(|peers| {
                    peers
                        .into_iter()
                        .map(|(node, matched)| (node, matched.map(|id| id.index)))
                        .collect()
                })
                .unwrap_or_default(),
        }
    }

    fn stopped(&self) -> Option<String> {
        match &self.raft.metrics().borrow_watched().running_state {
            Ok(()) => None,
            Err(e) => Some(e.to_string()),
        }
    }

    /// Tells the leader core to hand its leadership to `to`. Whether it worked is seen in
    /// [`Self::leadership`].
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), ProposeError> {
        self.memory.hands_over(self.leadership.borrow().term);
        let done = self.raft.trigger().transfer_leader(to).await;
        done.map_err(|e| ProposeError::Stopped(e.to_string()))
    }

    /// The entry after which followers need the log that are being sent a snapshot.
    pub fn needed_after(&self) -> Option<u64> {
        self.sending.needs_after()
    }

    /// Gives up sending entries up to `index`: the log has grown too long for a follower that is slower than the
    /// writes, and which gets a snapshot instead.
    pub fn leave_behind(&self, index: u64) {
        self.sending.leave_behind(index);
    }

    /// Makes the present state durable, then lets the log go up to `upto`, which is never past
    /// what is durable.
    pub async fn checkpoint_and_purge(&self, upto: u64) -> Result<(), ProposeError> {
        let stopped = |e: Fatal<TypeConfig>| ProposeError::Stopped(e.to_string());
        self.raft.trigger().snapshot().await.map_err(stopped)?;
        let wait = self.raft.wait(Some(limits::CHECKPOINT_WAIT_MAX));
        let built = wait.metrics(
            |m| m.snapshot.is_some_and(|id| id.index >= upto),
            "checkpoint",
        );
        built
            .await
            .map_err(|e| ProposeError::Stopped(e.to_string()))?;
        planted!(LogPurgedPastDurable => return self.raft.trigger().purge_log(upto).await.map_err(stopped));
        // What was applied again after a start counts as a checkpoint for openraft, and may be in memory only.
        let store = self.shared.store();
        if *store.durable_applied().borrow() < upto {
            let flushed = tokio::time::timeout(limits::CHECKPOINT_WAIT_MAX, store.flush()).await;
            let flushed = flushed.map_err(|_| ProposeError::Stopped("the state hangs".into()))?;
            flushed.map_err(|e| ProposeError::Stopped(e.to_string()))?;
        }
        let upto = upto.min(*store.durable_applied().borrow());
        self.raft.trigger().purge_log(upto).await.map_err(stopped)
    }

    /// Removes superseded versions, `records_max` records at most. Returns whether more is left.
    pub async fn gc_step(&self, records_max: usize) -> Result<bool, ProposeError> {
        let step = self
            .raft
            .with_state_machine(move |machine| {
                let step = machine.gc_step(records_max);
                Box::pin(async move { step })
            })
            .await
            .map_err(|e| ProposeError::Stopped(e.to_string()))?;
        step.map_err(|e: io::Error| ProposeError::Stopped(e.to_string()))
    }

    /// Compact revision up to which superseded versions have been removed.
    pub async fn collected_to(&self) -> Result<i64, ProposeError> {
        self.raft
            .with_state_machine(|machine| {
                let done = machine.collected_to();
                Box::pin(async move { done })
            })
            .await
            .map_err(|e| ProposeError::Stopped(e.to_string()))
    }
}

/// Why a group could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The timing does not fit together.
    #[error("raft configuration: {0}")]
    Config(openraft::ConfigError),
    /// The state could not be loaded.
    #[error("loading the state: {0}")]
    State(#[from] io::Error),
    /// The core refused.
    #[error("starting the group: {0}")]
    Raft(String),
}
