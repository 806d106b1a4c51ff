//! One Raft group as a node uses it: proposals, reads, forwarding and housekeeping.
//!
//! ```text
//!   API ─ propose(command) ─▶ admission ─┬─ leader here ──▶ raft.propose
//!                                        └─ elsewhere ────▶ transport.forward ─▶ handle_forward there
//!   API ─ linearizable() ──▶ read batcher ─┬─ leader here ─▶ index batcher ─▶ a quorum confirms
//!                                          └─ elsewhere ───▶ transport.forward ─▶ index batcher there
//!                               then wait until applied that far, then read local state
//!   API ─ no_staler_than() ─▶ local state if it is known to be fresh enough, or else as linearizable()
//! ```
//!
//! - A request is proposed at most once, unless it carries a retry id. After [`GroupError::LeaderLost`] or
//!   [`GroupError::TimedOut`], the caller must find out whether it took effect.
//! - Reads that arrive during a round share the next round, never the running one.
//! - Everything in flight is bounded. At the bound, a request is refused at once.

mod admission;
mod degraded;
mod disk_space;
mod failover;
mod forward;
mod hand_over;
mod health;
mod housekeeping;
mod leader_retry;
mod leases;
mod log_budget;
mod propose;
mod quota;
mod read;
mod read_batcher;
mod read_confirmation;
mod reconfigure;
mod staleness;
mod versions;

#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use holdfast_proto::command::Answer;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

pub use self::forward::error as forward_error;
use self::{
    admission::Admission, quota::Quota, read::Confirmation, read_batcher::ReadBatcher,
    read_confirmation::ReadConfirmation, staleness::Freshness,
};
pub use self::{
    failover::Failover,
    hand_over::HandOverError,
    housekeeping::Retention,
    log_budget::keep_log_within,
    quota::KeyspaceLimits,
    staleness::TooStale,
    versions::{MemberVersions, Raising},
};
use holdfast_detector::Suspicions;
use holdfast_store::state::View;
use holdfast_wal::GroupLog;

use crate::{
    raft::{
        GroupId, Leadership, NodeId, PeerTransport, Pin, Published, RaftGroup, ReadIndexError,
        Status,
    },
    watch::{Hub, HubSlot},
};

/// Why a group did not do what was asked.
#[derive(Clone, Debug, thiserror::Error)]
pub enum GroupError {
    /// Too much is in flight. Nothing was done.
    #[error("too many requests are in flight")]
    Overloaded,
    /// It would grow the data, and the voters with room on their disks are no quorum. Nothing was done.
    #[error("too few nodes have room on their disks")]
    NoSpace,
    /// It adds to the data of a keyspace that has reached its limit. Nothing was done.
    #[error("{0}")]
    Full(String),
    /// The keyspace was asked more often within a second than it allows. Nothing was done.
    #[error("{why}")]
    TooFast {
        /// Which limit, and whose.
        why: String,
        /// When it may be asked again.
        wait: Duration,
    },
    /// No leader was found in time. Nothing was done.
    #[error("no leader was found in time")]
    NoLeader,
    /// The leader was lost while the request was in flight: it may or may not take effect.
    #[error("the leader was lost while the request was in flight")]
    LeaderLost,
    /// The time was up while the request was in flight: it may or may not take effect.
    #[error("the time was up while the request was in flight")]
    TimedOut,
    /// Not every node that would apply it knows the operation. Nothing was done.
    #[error("not every node knows the operation: {0}")]
    Unsupported(String),
    /// The group does not run on this node. Nothing was done.
    #[error("the group does not run on this node: {0}")]
    Stopped(String),
}

impl GroupError {
    /// The request may yet take effect.
    #[cfg(test)]
    pub fn effect_unknown(&self) -> bool {
        matches!(self, Self::LeaderLost | Self::TimedOut)
    }
}

/// The answer to a proposal, with the term in which it was applied.
#[derive(Debug)]
pub struct Proposed {
    /// The answer, the same on every replica.
    pub answer: Answer,
    /// Term of the entry.
    pub term: u64,
}

/// Bounds of a group, from the configuration.
#[derive(Clone, Debug)]
pub struct GroupLimits {
    /// Proposals under way from this node.
    pub proposals_in_flight_max: usize,
    /// Their encoded bytes.
    pub proposals_in_flight_bytes_max: usize,
    /// Reads that wait for a round.
    pub reads_waiting_max: usize,
    /// Time in which reads find a leader unless the quorum is lost: that of an election and the
    /// detection before it.
    pub leader_silence_max: Duration,
    /// How old the proof of a quorum becomes that no read asked for, while all is well: it comes with
    /// heartbeats and is passed on by looks.
    pub proof_age_max: Duration,
    /// It may grow on disks that are nearly full: what is in it is small, and needed to make room.
    pub uses_reserve: bool,
}

/// One group on this node.
pub struct Group {
    keyspace: String,
    /// The name that has replaced `keyspace`.
    renamed: std::sync::OnceLock<String>,
    node_id: NodeId,
    raft: RaftGroup,
    log: GroupLog,
    transport: Arc<dyn PeerTransport>,
    suspicions: watch::Receiver<Arc<Suspicions>>,
    /// This node leads and hears no quorum.
    powerless: AtomicBool,
    degraded: degraded::Degraded,
    /// Writes that were asked for on this node.
    writes: AtomicU64,
    /// In which order voters should lead, by placement. Held for a copy only.
    election_order: RwLock<Arc<[NodeId]>>,
    raising: Raising,
    admission: Admission,
    quota: Quota,
    leases: leases::Leases,
    read_confirmation: ReadConfirmation,
    /// Leader side: confirms the leadership with a quorum, for all reads here together.
    index_batcher: ReadBatcher<Result<u64, ReadIndexError>>,
    /// Reader side: gets an index from the leader and waits until it is applied here.
    read_batcher: ReadBatcher<Result<(), GroupError>>,
    confirmation: Mutex<Confirmation>,
    freshness: Mutex<Freshness>,
    /// How long reads may find no leader before it counts as lost.
    leader_silence_max: Duration,
    proof_age_max: Duration,
    uses_reserve: bool,
    /// Revision up to which superseded versions have been removed from this node's storage.
    collected: watch::Sender<i64>,
    watch_hub: HubSlot,
}

crate::thread_safe! {
    Group {
        keyspace, node_id, raft, log, transport, suspicions, powerless, writes, election_order, raising, admission,
        quota, leases, read_confirmation, index_batcher, read_batcher, confirmation, freshness, leader_silence_max,
        proof_age_max, uses_reserve, collected, watch_hub, degraded, renamed
    }
}

impl Group {
    /// Puts the group to work. The tasks it starts end when the group is dropped or stops.
    #[allow(
        clippy::too_many_arguments,
        reason = "each is another part of the node; they are put together in one place"
    )]
    pub fn new(
        keyspace: String,
        node_id: NodeId,
        raft: RaftGroup,
        log: GroupLog,
        transport: Arc<dyn PeerTransport>,
        suspicions: watch::Receiver<Arc<Suspicions>>,
        limits: &GroupLimits,
        retention: Retention,
        raising: Raising,
    ) -> Arc<Self> {
        let read_confirmation = ReadConfirmation::new(raft.clone(), transport.clone());
        let index_batcher = {
            let read_confirmation = read_confirmation.clone();
            ReadBatcher::new(limits.reads_waiting_max, move || {
                let read_confirmation = read_confirmation.clone();
                async move { read_confirmation.read_index(None).await }
            })
        };
        let group = Arc::new_cyclic(|weak: &std::sync::Weak<Self>| {
            let weak = weak.clone();
            Self {
                keyspace,
                renamed: Default::default(),
                node_id,
                raft,
                log,
                transport,
                suspicions,
                powerless: AtomicBool::new(false),
                degraded: Default::default(),
                writes: AtomicU64::new(0),
                election_order: RwLock::new(Arc::from([])),
                raising,
                admission: Admission::new(
                    limits.proposals_in_flight_max,
                    limits.proposals_in_flight_bytes_max,
                ),
                quota: Quota::default(),
                leases: leases::Leases::default(),
                read_confirmation,
                index_batcher,
                read_batcher: ReadBatcher::new(limits.reads_waiting_max, move || {
                    let weak = weak.clone();
                    async move {
                        match weak.upgrade() {
                            Some(group) => group.read_round_unless_degraded().await,
                            // The group is gone; so are those who wait.
                            None => std::future::pending().await,
                        }
                    }
                }),
                confirmation: Mutex::default(),
                freshness: Mutex::default(),
                leader_silence_max: limits.leader_silence_max,
                proof_age_max: limits.proof_age_max,
                uses_reserve: limits.uses_reserve,
                collected: watch::channel(-1).0,
                watch_hub: HubSlot::default(),
            }
        });
        housekeeping::spawn(&group, retention);
        disk_space::spawn(&group);
        tokio::spawn(leases::expiry::run(Arc::downgrade(&group)));
        group
    }

    /// Id of the group.
    pub fn id(&self) -> GroupId {
        self.raft.id()
    }

    /// Keyspace that the group replicates.
    pub fn keyspace(&self) -> &str {
        self.renamed.get().unwrap_or(&self.keyspace)
    }

    /// Gives a group that was restored under a temporary name its final name. Only the first call counts.
    pub fn rename(&self, keyspace: &str) {
        self.renamed.get_or_init(|| keyspace.to_owned());
    }

    /// Counts a write that a client has sent to this node.
    pub fn took_write(&self) {
        self.writes.fetch_add(1, Ordering::Relaxed);
    }

    /// Writes that clients have sent to this node since the group started here.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// In which order voters stand for election where their logs are equal; empty as long as nobody has said.
    pub fn election_order(&self) -> Arc<[NodeId]> {
        self.election_order.read().clone()
    }

    /// Says in which order voters should stand.
    pub fn set_election_order(&self, order: &[NodeId]) {
        if **self.election_order.read() != *order {
            *self.election_order.write() = Arc::from(order);
        }
    }

    /// The consensus below, for messages of peers.
    pub fn raft(&self) -> &RaftGroup {
        &self.raft
    }

    /// Local state: what is published, and a view that holds at least that much.
    pub fn read(&self) -> (Published, View) {
        self.raft.shared().read()
    }

    /// As [`Self::read`], for a read that takes its time: what it may see stays until it is done.
    pub fn read_pinned(&self) -> (Published, View, Pin) {
        self.raft.shared().read_pinned()
    }

    /// The recent events of the keyspace, for watchers.
    pub fn watch_hub(&self) -> Arc<Hub> {
        self.watch_hub.get(self.raft.shared())
    }

    /// Follows who leads.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.raft.leadership()
    }

    /// State of the group as this node sees it.
    pub fn status(&self) -> Status {
        self.raft.status()
    }

    /// First index that the log still holds, and the checkpoint's index.
    pub fn log_bounds(&self) -> (u64, u64) {
        let purged = self.log.state().purged;
        let first = purged.map_or(0, |pos| pos.index + 1);
        (
            first,
            *self.raft.shared().store().durable_applied().borrow(),
        )
    }

    /// Syncs of the log of this node, which the group shares with all others.
    pub fn log_syncs(&self) -> u64 {
        self.log.log_syncs()
    }

    /// The group's part of the node's log.
    pub fn log(&self) -> &GroupLog {
        &self.log
    }

    /// Proposals from this node that have no answer yet.
    pub fn proposals_in_flight(&self) -> usize {
        self.admission.in_flight()
    }

    /// Bytes that the group's entries take in the log.
    fn live_log_bytes(&self) -> u64 {
        self.log.live_bytes()
    }

    /// Waits until superseded versions up to `revision` are gone from this node's storage.
    pub async fn collected_to(&self, revision: i64) {
        let mut collected = self.collected.subscribe();
        // The sender lives in `self`, so the wait cannot fail.
        let _ = collected.wait_for(|done| *done >= revision).await;
    }

    /// Whether this node leads and hears no quorum of the voters: what it takes would wait for nothing.
    pub fn is_powerless(&self) -> bool {
        self.powerless.load(Ordering::Relaxed)
    }

    fn set_powerless(&self, powerless: bool) {
        self.powerless.store(powerless, Ordering::Relaxed);
    }

    /// Whether a majority of the voters holds the leader for dead: another is elected now, and nothing
    /// that is sent to this one is answered.
    fn is_dead(&self, leader: NodeId) -> bool {
        let suspicions = self.suspicions.borrow().clone();
        let Some(suspicion) = suspicions.suspicion(self.node_id, leader) else {
            return false;
        };
        let (_, known) = self.raft.election_state();
        // The detector never meets a node of a version without one. Its heartbeats show that it is alive.
        let recent = known.heard_age_max.min(suspicion.since.elapsed());
        let is_alive = suspicion.session == 0 && known.heard_age.is_some_and(|age| age < recent);
        !is_alive && suspicions.is_suspected(leader, &known.voters)
    }

    fn leads(&self, leader: NodeId) -> bool {
        leader == self.node_id
    }
}

/// Time left until `deadline`.
fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
