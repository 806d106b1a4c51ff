//! One Raft group as a node uses it: proposals, reads, forwarding and housekeeping.
//!
//! ```text
//!   API ─ propose(command) ─▶ admission ─┬─ leader here ──▶ raft.propose
//!                                        └─ elsewhere ────▶ transport.forward ─▶ handle_forward there
//!   API ─ linearizable() ──▶ read batcher ─┬─ leader here ─▶ index batcher ─▶ a quorum confirms
//!                                          ├─ far voters ──▶ the nearest quorum names an index
//!                                          └─ elsewhere ───▶ transport.forward ─▶ index batcher there
//!                               then wait until that index is applied, and read local state
//!   API ─ no_staler_than() ─▶ local state if it is known to be fresh enough, or else as linearizable()
//! ```
//!
//! - A request takes effect at most once, however often the leader changes. After [`GroupError::LeaderLost`] or
//!   [`GroupError::TimedOut`], the caller must find out whether it took effect.
//! - Linearizable reads that arrive during a read-index round share the next round, never the running one.
//! - Everything in flight is bounded. At the bound, a request is refused at once.

mod admission;
mod at_revision;
mod copies;
mod degraded;
mod disk_space;
mod elector;
mod failover;
mod forward;
mod housekeeping;
mod leader_poll;
mod leader_retry;
mod leases;
mod log_budget;
mod offer;
mod own_retry_id;
mod propose;
mod quorum_read;
mod quota;
mod read;
mod read_batcher;
mod read_confirmation;
mod read_share;
mod reconfigure;
mod retry_ids;
mod staleness;
mod sync_notices;
mod versions;
mod write_budget;

#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use holdfast_proto::command::Answer;
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::forward::error as forward_error;
use self::{
    admission::Admission, quota::Quota, read::Confirmation, read_batcher::ReadBatcher,
    read_confirmation::ReadConfirmation, staleness::Freshness,
};
pub use self::{
    elector::{Elector, HandOverError},
    failover::Failover,
    housekeeping::Retention,
    log_budget::keep_log_within,
    quota::{KeyspaceLimits, RaisedAlarms},
    retry_ids::{RetryId, RetryIds},
    staleness::TooStale,
    versions::{MemberVersions, Raising},
    write_budget::WriteBudget,
};
use holdfast_detector::Suspicions;
use holdfast_store::state::View;
use holdfast_wal::GroupLog;

use crate::{
    raft::{
        GroupId, KnownLeader, NodeId, PeerTransport, Pin, Published, RaftGroup, ReadIndexError,
        Status,
    },
    watch::{Hub, HubSlot},
};

/// Why a Raft group did not complete a request.
#[derive(Clone, Debug, thiserror::Error)]
pub enum GroupError {
    /// Too many requests are in flight. The request had no effect.
    #[error("too many requests are in flight")]
    Overloaded,
    /// The request would add data, but the voters with free disk space are not a quorum. The request had no effect.
    #[error("too few nodes have free disk space")]
    NoSpace,
    /// The request would add data to a keyspace that has reached its quota. The request had no effect.
    #[error("{0}")]
    Full(String),
    /// The alarm CORRUPT was raised by hand, so the keyspace refuses writes. The request had no effect.
    #[error("the alarm CORRUPT was raised by hand; `holdfastctl alarm disarm` clears it")]
    Corrupt,
    /// A restore has replaced the keyspace, and keeps it only to be undone. The request had no effect.
    #[error("the keyspace is read-only, because a restore has replaced it")]
    ReadOnly,
    /// The keyspace has exceeded its limit of requests per second. The request had no effect.
    #[error("{why}")]
    TooFast {
        /// The message for the client. It names the limit, the keyspace and its owner.
        why: String,
        /// How long the client should wait before it retries.
        wait: Duration,
    },
    /// No leader was found before the deadline. The request had no effect.
    #[error("no leader was found in time")]
    NoLeader,
    /// The leader was lost while the request was in flight: it may or may not take effect.
    #[error("the leader was lost while the request was in flight")]
    LeaderLost,
    /// The deadline passed while the request was in flight: it may or may not take effect.
    #[error("the deadline passed while the request was in flight")]
    TimedOut,
    /// Some replicas run a version that does not support the operation. The request had no effect.
    #[error("not every node supports the operation: {0}")]
    Unsupported(String),
    /// The group does not run on this node. The request had no effect.
    #[error("the group does not run on this node: {0}")]
    Stopped(String),
}

impl GroupError {
    /// Returns whether the failed request may still take effect.
    pub fn effect_unknown(&self) -> bool {
        matches!(self, Self::LeaderLost | Self::TimedOut)
    }
}

/// The answer to a proposal, with the term in which it was applied.
#[derive(Debug)]
pub struct Proposed {
    /// The result of applying the command. It is the same on every replica.
    pub answer: Answer,
    /// Takes the place of `answer`, if the caller has allowed that ([`Group::propose_for_client`]).
    pub long: Option<Box<crate::raft::LongAnswer>>,
    /// The Raft term of the log entry that holds the command.
    pub term: u64,
}

/// The limits of one Raft group, from the node's configuration.
#[derive(Clone, Debug)]
pub struct GroupLimits {
    /// The most proposals that this node may have in flight.
    pub proposals_in_flight_max: usize,
    /// The most encoded bytes that the proposals in flight may have in total.
    pub proposals_in_flight_bytes_max: usize,
    /// The most linearizable reads that may wait for a read-index round.
    pub reads_waiting_max: usize,
    /// The time to detect a failed leader and elect a new one. If no quorum is confirmed for longer, the leader counts
    /// as lost.
    pub leader_silence_max: Duration,
    /// The maximum age of the latest quorum confirmation in a healthy group without reads. The leader gets such
    /// confirmations from heartbeats, and the other nodes get them by polling the leader.
    pub proof_age_max: Duration,
    /// The group may grow on nearly full disks. Set for `system`, whose data is small and is needed to free space.
    pub uses_reserve: bool,
}

/// This node's replica of one keyspace: a Raft group, with its proposals, reads, leases and watches.
pub struct Group {
    keyspace: String,
    /// The final name of a keyspace that was restored under a temporary name. It overrides `keyspace`.
    renamed: std::sync::OnceLock<String>,
    node_id: NodeId,
    raft: RaftGroup,
    log: GroupLog,
    transport: Arc<dyn PeerTransport>,
    suspicions: watch::Receiver<Arc<Suspicions>>,
    elector: Elector,
    degraded: degraded::Degraded,
    /// The number of writes that clients have sent to this node.
    writes: AtomicU64,
    raising: Raising,
    admission: Arc<Admission>,
    /// Set when the group is added to the node's [`WriteBudget`].
    write_share: std::sync::OnceLock<write_budget::WriteShare>,
    read_debt: parking_lot::Mutex<read_share::ReadDebt>,
    quota: Quota,
    own_retry_ids: RetryIds,
    /// The last term whose leader could not bind a command to its term, because it runs an older version.
    old_leader_term: AtomicU64,
    copies: copies::Copies,
    leases: leases::Leases,
    read_confirmation: ReadConfirmation,
    /// On the leader: confirms the leadership with a quorum, once for all waiting reads.
    index_batcher: ReadBatcher<Result<u64, ReadIndexError>>,
    /// On any replica: gets a read index from the leader, and waits until it is applied locally.
    read_batcher: ReadBatcher<Result<(), GroupError>>,
    confirmation: Mutex<Confirmation>,
    freshness: Mutex<Freshness>,
    /// How long reads may fail to find a leader before the leader counts as lost.
    leader_silence_max: Duration,
    proof_age_max: Duration,
    uses_reserve: bool,
    /// Revision up to which superseded versions have been removed from this node's storage.
    collected: watch::Sender<i64>,
    watch_hub: HubSlot,
}

crate::thread_safe! {
    Group {
        keyspace, node_id, raft, log, transport, suspicions, elector, writes, raising, admission,
        quota, leases, read_confirmation, index_batcher, read_batcher, confirmation, freshness, leader_silence_max,
        proof_age_max, uses_reserve, collected, watch_hub, degraded, renamed, own_retry_ids,
        old_leader_term, copies, write_share, read_debt
    }
}

impl Group {
    /// Creates the group and starts its background tasks. They end when the group is dropped or stops.
    #[allow(
        clippy::too_many_arguments,
        reason = "each argument is a separate component of the node, and one place assembles them"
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
        let read_confirmation = ReadConfirmation::new(node_id, raft.clone(), transport.clone());
        let index_batcher = {
            let read_confirmation = read_confirmation.clone();
            ReadBatcher::new(limits.reads_waiting_max, move || {
                let read_confirmation = read_confirmation.clone();
                async move { read_confirmation.read_index(None).await }
            })
        };
        let admission = Arc::new(Admission::new(
            limits.proposals_in_flight_max,
            limits.proposals_in_flight_bytes_max,
        ));
        let elector = Elector::new(
            node_id,
            raft.clone(),
            transport.clone(),
            suspicions.clone(),
            admission.clone(),
        );
        let group = Arc::new_cyclic(|weak: &std::sync::Weak<Self>| {
            let weak = weak.clone();
            Self {
                keyspace,
                renamed: Default::default(),
                own_retry_ids: Default::default(),
                old_leader_term: AtomicU64::new(0),
                copies: copies::Copies::new(),
                node_id,
                raft,
                log,
                transport,
                suspicions,
                elector,
                degraded: Default::default(),
                writes: AtomicU64::new(0),
                raising,
                admission,
                write_share: Default::default(),
                read_debt: Default::default(),
                quota: Quota::default(),
                leases: leases::Leases::default(),
                read_confirmation,
                index_batcher,
                read_batcher: ReadBatcher::new(limits.reads_waiting_max, move || {
                    let weak = weak.clone();
                    async move {
                        match weak.upgrade() {
                            Some(group) => group.read_round_unless_degraded().await,
                            // The group was dropped, so no reader is waiting.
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
        sync_notices::spawn(&group);
        holdfast_host::task::spawn(leases::expiry::run(Arc::downgrade(&group)));
        group
    }

    /// Returns the id of the Raft group. It is never reused in a cluster.
    pub fn id(&self) -> GroupId {
        self.raft.id()
    }

    /// Returns the name of the keyspace that the group replicates.
    pub fn keyspace(&self) -> &str {
        self.renamed.get().unwrap_or(&self.keyspace)
    }

    /// Gives a group that was restored under a temporary name its final name. Only the first call counts.
    pub fn rename(&self, keyspace: &str) {
        self.renamed.get_or_init(|| keyspace.to_owned());
    }

    /// Counts a write that a client has sent to this node.
    pub fn count_write(&self) {
        self.writes.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of writes that clients have sent to this node since the group started on it.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// Returns this replica's part in the choice of the leader.
    pub fn elector(&self) -> &Elector {
        &self.elector
    }

    /// Returns whether the replica is stopped, stalled or far behind, so that other nodes should answer its clients.
    pub fn is_degraded(&self) -> bool {
        self.degraded.is_degraded()
    }

    /// Waits until the replica is degraded.
    pub async fn until_degraded(&self) {
        self.degraded.until_degraded().await;
    }

    /// Returns the underlying Raft instance, which handles the messages of peers.
    pub fn raft(&self) -> &RaftGroup {
        &self.raft
    }

    /// Returns the applied position that readers may see, and a view of the store that includes it.
    pub fn read(&self) -> (Published, View) {
        self.raft.shared().read()
    }

    /// Like [`Self::read`], for a long read. Garbage collection keeps the visible versions until the pin is dropped.
    pub fn read_pinned(&self) -> (Published, View, Pin) {
        self.raft.shared().read_pinned()
    }

    /// Returns the hub that holds the recent events of the keyspace for watchers. Starts the hub if necessary.
    pub fn watch_hub(&self) -> Arc<Hub> {
        self.watch_hub.get(self.raft.shared())
    }

    /// Returns whether this node takes itself for the leader. A quorum may no longer follow it.
    pub fn is_led_here(&self) -> bool {
        self.leadership().borrow().leader == Some(self.node_id)
    }

    /// Subscribes to changes of the leader and the term.
    pub fn leadership(&self) -> watch::Receiver<KnownLeader> {
        self.raft.leadership()
    }

    /// Returns the Raft status of the group as this node sees it.
    pub fn status(&self) -> Status {
        self.raft.status()
    }

    /// Returns the first index that the log still holds, and the last applied index that is durable in the store.
    pub fn log_bounds(&self) -> (u64, u64) {
        let purged = self.log.state().purged;
        let first = purged.map_or(0, |pos| pos.index + 1);
        (
            first,
            *self.raft.shared().store().durable_applied().borrow(),
        )
    }

    /// Returns how often the write-ahead log was synced. All groups of the node share this count.
    pub fn log_syncs(&self) -> u64 {
        self.log.log_syncs()
    }

    /// Returns the group's part of the node's write-ahead log.
    pub fn log(&self) -> &GroupLog {
        &self.log
    }

    /// Returns the number of proposals from this node that have no answer yet.
    pub fn proposals_in_flight(&self) -> usize {
        self.admission.in_flight()
    }

    /// Returns the bytes that the group's entries take in the log.
    fn live_log_bytes(&self) -> u64 {
        self.log.live_bytes()
    }

    /// Waits until nothing on this node needs the superseded versions up to `revision`, so that their space counts as
    /// free. The store returns it to the file system when that is worth a rewrite.
    pub async fn collected_to(&self, revision: i64) {
        let (mut collected, shared) = (self.collected.subscribe(), self.raft.shared());
        let mut published = shared.watch();
        // The flush only saves the wait for the next one. A failed store stops the group, which callers watch.
        if published
            .until(|now| now.revisions.compact >= revision)
            .await
            .is_ok()
        {
            let _ = shared.store().flush().await;
        }
        // The sender lives in `self`, so the wait cannot fail.
        let _ = collected.wait_for(|done| *done >= revision).await;
    }

    /// Returns whether a majority of the voters suspects `leader`. An election then follows, and requests to that
    /// leader would get no answer.
    fn is_dead(&self, leader: NodeId) -> bool {
        let suspicions = self.suspicions.borrow().clone();
        let Some(suspicion) = suspicions.suspicion(self.node_id, leader) else {
            return false;
        };
        let (_, known) = self.raft.election_state();
        // The failure detector always suspects an old version that has no detector. Raft heartbeats show that such a
        // node is alive.
        let recent = known.heard_age_max.min(suspicion.since.elapsed());
        let is_alive = suspicion.boot == 0 && known.heard_age.is_some_and(|age| age < recent);
        !is_alive && suspicions.is_suspected(leader, &known.voters)
    }

    fn leads(&self, leader: NodeId) -> bool {
        leader == self.node_id
    }
}

/// Returns the time left until `deadline`.
fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
