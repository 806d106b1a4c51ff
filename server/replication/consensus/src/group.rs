//! One Raft group as a node uses it. It consists of parts, and each part uses only those to its right.
//!
//! ```text
//!   leases ─▶ proposals ─┬─▶ members ─▶ reads ─┬─▶ replica ─▶ Raft, its log and its peers
//!                        └─▶ quota ────────────┘
//! ```
//!
//! | part | owns |
//! | --- | --- |
//! | [`Leases`] | the deadlines of leases, on the leader |
//! | [`Proposals`] | the commands in flight, their copies, and the node's own retry ids |
//! | [`Members`] | changes of the members, and of the version that they share |
//! | [`Reads`] | the rounds of linearizable reads, and the evidence that the leader has a quorum |
//! | [`Quota`] | the limits of the keyspace, its alarms, and its share of the node |
//! | `Replica` | the handles that all parts need, and the choice of the leader ([`Elector`]) |
//!
//! `forward` and `leader_poll` pass the messages of peers to the parts. `housekeeping` purges the log.
//!
//! - A request takes effect at most once, however often the leader changes. After [`GroupError::LeaderLost`] or
//!   [`GroupError::TimedOut`], the caller must find out whether it took effect.
//! - Everything in flight is bounded. At the bound, a request is refused at once.
//! - Background tasks hold the group weakly, and never a part of it. So all parts end with the group.

mod admission;
mod degraded;
mod elector;
mod failover;
mod forward;
mod housekeeping;
mod leader_poll;
mod leader_retry;
mod leases;
mod log_budget;
mod members;
mod proposals;
mod quota;
mod reads;
mod replica;
mod sync_notices;

#[cfg(test)]
mod tests;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_detector::Suspicions;
use holdfast_proto::command::{Answer, Command};
use holdfast_store::state::View;
use holdfast_wal::GroupLog;
use tokio::sync::watch;

use self::{admission::Admission, replica::Replica};
pub use self::{
    elector::{Elector, HandOverError},
    failover::Failover,
    forward::error as forward_error,
    housekeeping::Retention,
    leases::Leases,
    log_budget::keep_log_within,
    members::{
        Members,
        versions::{MemberVersions, Raising},
    },
    proposals::{
        Proposals,
        retry_ids::{RetryId, RetryIds},
    },
    quota::{KeyspaceLimits, Quota, RaisedAlarms, write_budget::WriteBudget},
    reads::{Reads, staleness::TooStale},
};
use crate::{
    raft::{GroupId, KnownLeader, NodeId, PeerTransport, Pin, Published, RaftGroup, Status},
    watch::{Hub, HubSlot},
};

/// Why a Raft group did not complete a request.
#[derive(Clone, Debug, thiserror::Error)]
pub enum GroupError {
    /// Too many requests are in flight. The request had no effect.
    #[error("too many requests are in flight")]
    Overloaded,
    /// The request would add data, but too few voters have free disk space to form a quorum. The request had no effect.
    #[error("too few nodes have free disk space")]
    NoSpace,
    /// The request would add data to a keyspace that has reached its quota. The request had no effect.
    #[error("{0}")]
    Full(String),
    /// An operator has raised the alarm CORRUPT, so the keyspace refuses writes. The request had no effect.
    #[error("the alarm CORRUPT was raised by hand; `holdfastctl alarm disarm` clears it")]
    Corrupt,
    /// The keyspace is read-only: a restore has replaced it, and keeps it for an undo. The request had no effect.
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
    /// Replaces an `answer` that is too long, if the caller has allowed that ([`Proposals::propose`]).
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
    replica: Arc<Replica>,
    quota: Arc<Quota>,
    reads: Arc<Reads>,
    members: Arc<Members>,
    proposals: Arc<Proposals>,
    leases: Leases,
    /// Revision up to which superseded versions have been removed from this node's storage.
    collected: watch::Sender<i64>,
    watch_hub: HubSlot,
}

crate::thread_safe! {
    Group { replica, quota, reads, members, proposals, leases, collected, watch_hub }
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
        let replica = Arc::new(Replica {
            keyspace,
            renamed: Default::default(),
            node_id,
            raft,
            log,
            transport,
            suspicions,
            elector,
            degraded: Default::default(),
        });
        let group = Arc::new_cyclic(|group| {
            let quota = Arc::new(Quota::new(replica.clone(), limits.uses_reserve));
            let reads = Arc::new(Reads::new(replica.clone(), limits, group.clone()));
            let members = Arc::new(Members {
                replica: replica.clone(),
                reads: reads.clone(),
                raising,
            });
            let proposals = Arc::new(Proposals::new(quota.clone(), members.clone(), admission));
            Self {
                leases: Leases::new(proposals.clone()),
                replica,
                quota,
                reads,
                members,
                proposals,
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
        self.replica.raft.id()
    }

    /// Returns the name of the keyspace that the group replicates.
    pub fn keyspace(&self) -> &str {
        self.replica.keyspace()
    }

    /// Gives a group that was restored under a temporary name its final name. Only the first call counts.
    pub fn rename(&self, keyspace: &str) {
        self.replica.renamed.get_or_init(|| keyspace.to_owned());
    }

    /// Returns the component that limits the keyspace's use of this node's resources.
    pub fn quota(&self) -> &Quota {
        &self.quota
    }

    /// Returns the component that tracks how fresh the local state is, and whether the leader has a quorum.
    pub fn reads(&self) -> &Reads {
        &self.reads
    }

    /// Returns the component that changes the members and raises the state machine version.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the component that proposes commands to the leader.
    pub fn proposals(&self) -> &Proposals {
        &self.proposals
    }

    /// Returns the component that keeps the deadlines of leases.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Proposes a command and waits for its answer, until `deadline`.
    ///
    /// The command takes effect at most once. After a success, readers on this node can see it, unless the replica is
    /// degraded.
    pub fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Proposed, GroupError>> + Send + '_ {
        self.proposals.propose(command, false, deadline)
    }

    /// Waits until the local state has every write that was acknowledged before this call. See [`Reads::linearizable`].
    pub fn linearizable(
        &self,
        deadline: Instant,
    ) -> impl Future<Output = Result<(), GroupError>> + '_ {
        self.reads.linearizable(deadline)
    }

    /// Returns the state machine version of the locally applied state.
    pub fn version(&self) -> u32 {
        self.replica.version()
    }

    /// Returns the component that holds this replica's state for elections and leadership transfers.
    pub fn elector(&self) -> &Elector {
        &self.replica.elector
    }

    /// Returns whether the replica is stopped, stalled or far behind, so that other nodes should answer its clients.
    pub fn is_degraded(&self) -> bool {
        self.replica.degraded.is_degraded()
    }

    /// Waits until the replica is degraded.
    pub async fn until_degraded(&self) {
        self.replica.degraded.until_degraded().await;
    }

    /// Returns the underlying Raft instance, which handles the messages of peers.
    pub fn raft(&self) -> &RaftGroup {
        &self.replica.raft
    }

    /// Returns the applied position that readers may see, and a view of the store that includes it.
    pub fn read(&self) -> (Published, View) {
        self.replica.shared().read()
    }

    /// Returns the term for the header of a response: that of the last applied entry. Call it before reading the state.
    ///
    /// A replica hears of an election before it has the writes of the earlier terms. Clients such as Patroni take a
    /// response with the newest term as proof that it has them.
    pub fn applied_term(&self) -> u64 {
        self.replica.shared().applied_term()
    }

    /// Like [`Self::read`], for a long read. Garbage collection keeps the visible versions until the pin is dropped.
    pub fn read_pinned(&self) -> (Published, View, Pin) {
        self.replica.shared().read_pinned()
    }

    /// Returns the hub that holds the recent events of the keyspace for watchers. Starts the hub if necessary.
    pub fn watch_hub(&self) -> Arc<Hub> {
        self.watch_hub.get(self.replica.shared())
    }

    /// Returns whether this node believes that it is the leader. A quorum may no longer follow it.
    pub fn is_led_here(&self) -> bool {
        self.replica.is_led_here()
    }

    /// Subscribes to changes of the leader and the term.
    pub fn leadership(&self) -> watch::Receiver<KnownLeader> {
        self.replica.raft.leadership()
    }

    /// Returns the Raft status of the group as this node sees it.
    pub fn status(&self) -> Status {
        self.replica.raft.status()
    }

    /// Returns the first index that the log still holds, and the last applied index that is durable in the store.
    pub fn log_bounds(&self) -> (u64, u64) {
        let purged = self.replica.log.state().purged;
        let first = purged.map_or(0, |pos| pos.index + 1);
        let durable = self.replica.shared().store().durable_applied();
        (first, *durable.borrow())
    }

    /// Returns how often the write-ahead log was synced. All groups of the node share this count.
    pub fn log_syncs(&self) -> u64 {
        self.replica.log.log_syncs()
    }

    /// Returns the group's part of the node's write-ahead log.
    pub fn log(&self) -> &GroupLog {
        &self.replica.log
    }

    /// Waits until nothing on this node needs the superseded versions up to `revision`, so that their space counts as
    /// free. The store returns the space to the file system later, when a rewrite of its files pays off.
    pub async fn collected_to(&self, revision: i64) {
        let (mut collected, shared) = (self.collected.subscribe(), self.replica.shared());
        let mut published = shared.watch();
        // Flush now, instead of waiting for the next flush. Ignore a store error: it stops the group, which callers
        // notice.
        if published
            .until(|now| now.revisions.compact >= revision)
            .await
            .is_ok()
        {
            let _ = shared.store().flush().await;
        }
        // The channel's sender lives in `self`, so the wait cannot fail.
        let _ = collected.wait_for(|done| *done >= revision).await;
    }
}

/// Returns the time left until `deadline`.
fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
