//! Leases, from the client's request to the stored state. This file answers keep-alives and TTL queries on the leader.
//!
//! The replicated state has each lease and its keys, but no deadline. The leader has the deadlines, in memory.
//!
//! ```text
//!   grant, revoke ─────▶ Group::propose ─▶ Raft log ─▶ state machine ─▶ store: lease records, attached keys
//!                                             ▲              │ granted, ended     │ loaded by each new leader
//!                    revocations, checkpoints │              ▼                    │
//!                                        expiry task ◀── Deadlines ◀──────────────┘
//!                                                            ▲ renew, or read the remaining TTL
//!   keep-alive, TTL ───▶ Leases::lease_times ────────────▶ leader ─▶ a quorum confirms it ─▶ answer
//! ```
//!
//! In the table, `api/` is `server/api/etcd/src/`, and `mvcc/` is `server/storage/mvcc/src/`.
//!
//! | file | part |
//! | --- | --- |
//! | `api/lease.rs` | The Lease service. It reads the list of leases and their keys from the local replica |
//! | `api/lease/keep_alive.rs` | The keep-alive stream, which batches requests |
//! | `group/leases.rs` | Sends keep-alives and TTL queries to the leader, and answers them there |
//! | `group/leases/deadlines.rs` | The leader's deadlines |
//! | `group/leases/countdowns.rs` | What remains of each checkpoint, on every replica |
//! | `group/leases/clock.rs` | The clock of both, which stops without a leader or a quorum |
//! | `group/leases/expiry.rs` | Loads the leases after an election; proposes revocations and checkpoints |
//! | `raft/lease_observer.rs` | Reports applied changes of leases to the deadlines and the countdowns |
//! | `mvcc/lease.rs` | The lease record; applies grants and checkpoints |
//! | `mvcc/attachment.rs` | The index from a lease to its keys |
//! | `mvcc/execution.rs` | Attaches a key in a put; applies revocations |
//!
//! # Guarantees
//!
//! - A lease does not expire before its TTL has passed since its last successful keep-alive was sent.
//!   [`crate::limits::lease`] says how much later it can expire.
//! - A keep-alive is answered only after a quorum has confirmed the leader. So any later leader is elected after the
//!   keep-alive arrived. That leader restarts the TTL of each lease, or continues from the lease's checkpoint.
//! - A checkpoint records the remaining TTL of a lease in the log: after an election, and when a long lease is idle. So
//!   elections restart a TTL only once between two keep-alives.
//! - A keep-alive makes no log entry, except to remove a checkpoint before it is answered.
//! - Only the leader expires leases. Its revocation is never forwarded, and names the grant that it ends. So it cannot
//!   end a later lease with the same id.
//! - A revocation deletes all keys of the lease in one revision.
//! - A lease is reported as expired only after its revocation is committed. So no later leader revives it.
//!   The exception is a lease that a restore has marked as not renewable: its keep-alives fail while it still exists.
//! - A follower only forwards keep-alives. Its own disk and state can lag without harm to a lease, while the other
//!   voters can still commit.

mod clock;
mod countdowns;
mod deadlines;
#[cfg(test)]
mod election_tests;
pub(super) mod expiry;

use std::{sync::Arc, time::Instant};

use holdfast_mvcc as mvcc;
use holdfast_proto::{
    command::{Command, LeaseCheckpoint, command::Op},
    peer::{self, LeaseQuery, LeaseTimes, forward, forward_reply::Reply, lease_times::Time},
};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, RwLock, watch};

use self::deadlines::Deadlines;
use super::{
    GroupError,
    leader_retry::Asked,
    proposals::{
        Proposals,
        offer::{Attempt, Offer},
    },
    reads::Reads,
    replica::Replica,
};
use crate::raft::{NodeId, Pace, ReadIndexError};

/// The deadlines of a keyspace's leases.
///
/// - The table of deadlines exists only while this node leads and has loaded the leases. It serves one term.
/// - A table that is in use has missed no change of a lease.
pub struct Leases {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    proposals: Arc<Proposals>,
    term: watch::Sender<Option<Arc<LeaseTerm>>>,
}

/// The lease table that this node keeps during one term as the leader.
struct LeaseTerm {
    term: u64,
    /// The deadlines of all leases. The state machine also takes this lock. No other lock is taken while it is held.
    deadlines: Mutex<Deadlines>,
    /// Wakes the expiry task when the empty lease table gets its first lease.
    granted: Notify,
    /// Ensures that a lease checkpoint comes before its removal in the log. Locked for writing while checkpoints are
    /// chosen and committed, and for reading while checkpoints are removed.
    checkpoint_order: RwLock<()>,
}

impl LeaseTerm {
    fn new(term: u64, pace: Pace) -> Self {
        LeaseTerm {
            term,
            deadlines: Mutex::new(Deadlines::new(Instant::now(), pace)),
            granted: Notify::new(),
            checkpoint_order: RwLock::new(()),
        }
    }
}

impl Leases {
    pub(super) fn new(proposals: Arc<Proposals>) -> Self {
        Self {
            replica: proposals.replica.clone(),
            reads: proposals.reads.clone(),
            proposals,
            term: watch::Sender::default(),
        }
    }

    /// Returns the number of leases, or `None` if this node is not the leader.
    pub fn lease_count(&self) -> Option<usize> {
        let leases = self.term.borrow().clone()?;
        Some(leases.deadlines.lock().len())
    }

    /// Renews leases or reads their remaining TTL, on the leader. Retries with each new leader until `deadline`.
    pub async fn lease_times(
        &self,
        query: &LeaseQuery,
        deadline: Instant,
    ) -> Result<LeaseTimes, GroupError> {
        if self.replica.version() < mvcc::LEASES {
            self.reads.linearizable(deadline).await?;
            let (published, _) = self.replica.read();
            if published.version < mvcc::LEASES {
                // The keyspace's state machine version does not support leases yet.
                return Ok(LeaseTimes {
                    times: vec![Time::default(); query.ids.len()],
                    revision: published.revisions.current,
                    term: published.term,
                });
            }
        }
        let mut retry = self.replica.leader_retry(deadline);
        loop {
            match retry
                .ask(|leader| self.ask_lease_times(leader, query))
                .await
            {
                Asked::Answered(Ok(times)) => return Ok(times),
                Asked::Answered(Err(other)) => retry.hint(other),
                Asked::Deposed | Asked::NoLeader => {}
                Asked::OutOfTime => return Err(GroupError::NoLeader),
                Asked::Stopped(why) => return Err(GroupError::Stopped(why)),
            }
            if !retry.again().await {
                return Err(GroupError::NoLeader);
            }
        }
    }

    /// Sends a lease query to `leader` once. The error names the node to ask next, if one is known.
    async fn ask_lease_times(
        &self,
        leader: NodeId,
        query: &LeaseQuery,
    ) -> Result<LeaseTimes, Option<NodeId>> {
        let other = |node: NodeId| Some(node).filter(|node| *node != 0 && *node != leader);
        if self.replica.leads(leader) {
            return self.lease_times_here(query).await.map_err(|e| match e {
                ReadIndexError::NotLeader(node) => node.and_then(other),
                _ => None,
            });
        }
        if self.replica.is_dead(leader) {
            return Err(None);
        }
        let question = peer::Forward {
            id: 0,
            group_id: self.replica.id(),
            request: Some(forward::Request::Leases(query.clone())),
            ..Default::default()
        };
        let answer = self.replica.transport.forward(leader, question).await;
        match answer.ok().and_then(|answer| answer.reply) {
            Some(Reply::Leases(times)) if times.times.len() == query.ids.len() => Ok(times),
            Some(Reply::Error(error)) => Err(other(error.leader)),
            _ => Err(None),
        }
    }

    /// Answers a keep-alive or a TTL query, if this node is the leader.
    pub(super) async fn lease_times_here(
        &self,
        query: &LeaseQuery,
    ) -> Result<LeaseTimes, ReadIndexError> {
        let leader = self.replica.leadership().borrow().leader;
        if leader != Some(self.replica.node_id) {
            return Err(ReadIndexError::NotLeader(leader));
        }
        let answer = async {
            let leases = self.lease_term().await;
            if query.renew {
                // Renew before the quorum confirms the leader, so that the lease cannot expire during that wait.
                leases.deadlines.lock().renew(&query.ids, Instant::now());
            }
            self.confirm_term(&leases).await?;
            if query.renew && self.replica.read().0.is_sealed {
                // A restore has replaced this group, so the caller must ask the group that has taken over the
                // keyspace's name.
                return Err(ReadIndexError::NotLeader(None));
            }
            let times = if query.renew {
                self.renew(&leases, &query.ids).await?
            } else {
                let (deadlines, now) = (leases.deadlines.lock(), Instant::now());
                let times = query.ids.iter().map(|id| deadlines.time(*id, now));
                times.collect()
            };
            Ok(LeaseTimes {
                times,
                revision: self.replica.read().0.revisions.current,
                term: leases.term,
            })
        };
        // The answer may need a commit, so the timeout allows for the sync time of the disks.
        let answer = tokio::time::timeout(self.replica.raft.read_round_max(), answer).await;
        answer.unwrap_or(Err(ReadIndexError::NoQuorum))
    }

    /// Waits until this node leads and has loaded the leases.
    async fn lease_term(&self) -> Arc<LeaseTerm> {
        if let Some(leases) = self.term.borrow().clone() {
            return leases;
        }
        let mut term = self.term.subscribe();
        let loaded = term.wait_for(Option::is_some).await;
        let loaded = loaded.ok().and_then(|leases| leases.clone());
        loaded.expect("the sender lives in the group")
    }

    /// Confirms with a quorum that this node still leads in the term of `leases`, and waits until that table has all
    /// committed changes.
    async fn confirm_term(&self, leases: &LeaseTerm) -> Result<(), ReadIndexError> {
        let index = self.reads.leader_index().await?;
        let mut published = self.replica.shared().watch();
        let applied = published.until(|now| now.index >= Some(index)).await;
        // A lease table gets no updates once the leadership has ended. It may then lack a revocation of its own term
        // that a follower has already confirmed to a client.
        let current = self.term.borrow().clone();
        let is_current = current.is_some_and(|it| std::ptr::eq(&*it, leases));
        match applied {
            Ok(applied) if applied.term == leases.term && is_current => Ok(()),
            _ => Err(ReadIndexError::NotLeader(None)),
        }
    }

    /// Renews leases. Waits for their pending revocations and removes their checkpoints, so that the answer also holds
    /// under a later leader.
    async fn renew(&self, leases: &LeaseTerm, ids: &[i64]) -> Result<Vec<Time>, ReadIndexError> {
        let mut published = self.replica.shared().watch();
        let renewed = loop {
            let renewed = leases.deadlines.lock().renew(ids, Instant::now());
            if !renewed.is_expiring {
                break renewed;
            }
            let applied = published.changed().await;
            applied.map_err(|_| ReadIndexError::NotLeader(None))?;
        };
        if !renewed.outdated.is_empty() {
            let _order = leases.checkpoint_order.read().await;
            let removal = Op::LeaseCheckpoint(LeaseCheckpoint {
                leases: renewed.outdated.clone(),
            });
            if !self.propose_as_leader(leases, removal, true).await {
                return Err(ReadIndexError::NotLeader(None));
            }
            let mut deadlines = leases.deadlines.lock();
            deadlines.checkpoints_removed(&renewed.outdated, Instant::now());
        }
        Ok(renewed.times)
    }

    /// Proposes a lease command on this node, without forwarding and without the limit on proposals in flight. It is
    /// appended only in the term of `leases`. Returns whether the command was applied.
    async fn propose_as_leader(&self, leases: &LeaseTerm, op: Op, may_share: bool) -> bool {
        let command = Command {
            min_version: mvcc::LEASES,
            op: Some(op),
            ..Default::default()
        };
        let command = command.encode_to_vec().into();
        let offer = Offer {
            command,
            may_share,
            cost: None,
        };
        let attempt = self.proposals.offer_here(&offer, leases.term).await;
        matches!(attempt, Attempt::Done(_))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use holdfast_proto::{command::Settings, etcdserverpb::LeaseGrantRequest};

    use super::*;
    use crate::{
        group::tests::{alone, late},
        raft::scripted,
    };

    async fn depose_and_elect(group: &crate::group::Group) {
        let term = group.leadership().borrow().term + 1;
        let heartbeat = peer::AppendRequest {
            group_id: group.id(),
            vote: Some(scripted::vote(2, term)),
            ..Default::default()
        };
        group.raft().handle_heartbeat(heartbeat).await.unwrap();
        let election = || group.raft().election_state().0;
        scripted::until("later term", || election().ballot.term >= term).await;
        group.raft().campaign(&election()).await.unwrap();
        scripted::until_led(&group.replica.raft, term + 1).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_lease_ends_although_no_term_lasts_for_a_second() {
        let dir = tempfile::tempdir().unwrap();
        let log = scripted::open_log(&dir.path().join("log"));
        let group = alone(1, &log, dir.path()).await;
        let raise = Op::SetSettings(Settings {
            version: mvcc::LEASES,
            ..Default::default()
        });
        let grant = Op::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 2 });
        let began = Instant::now();
        for op in [raise, grant] {
            group.propose(scripted::command(op), late()).await.unwrap();
        }
        let elections = async {
            while mvcc::lease(&group.read().1, 1).unwrap().is_some() {
                depose_and_elect(&group).await;
                tokio::time::sleep(Duration::from_millis(700)).await;
            }
        };
        scripted::within_a_minute("end of the lease", elections).await;
        assert!(began.elapsed() >= Duration::from_secs(2));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_table_that_gets_no_more_changes_is_not_confirmed() {
        let dir = tempfile::tempdir().unwrap();
        let log = scripted::open_log(&dir.path().join("log"));
        let group = alone(1, &log, dir.path()).await;
        let leases = group.leases.lease_term().await;
        assert!(group.leases.confirm_term(&leases).await.is_ok());
        group.leases.term.send_replace(None);
        assert!(group.leases.confirm_term(&leases).await.is_err());
    }
}
