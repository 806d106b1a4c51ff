//! The background task that expires leases while this node is the leader.
//!
//! ```text
//!   elected ─▶ first entry of the term applied ─▶ load the leases ─┐
//!        ┌─────────────────────────────────────────────────────────┘
//!        └─▶ wait ─▶ a quorum confirms ─▶ advance the clock ─▶ propose checkpoints and revocations ─▶ wait …
//! ```
//!
//! Without leases, the task has no timer and sends nothing. Its proposals are never forwarded, because a later leader
//! has other deadlines.

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Instant,
};

use futures_util::future::join_all;
use holdfast_host::task::spawn_blocking;
use holdfast_mvcc as mvcc;
use holdfast_mvcc::StateError;
use holdfast_proto::command::{LeaseCheckpoint, LeaseExpire, command::Op};
use holdfast_store::state::{self, View};

use super::LeaseTerm;
use crate::{
    group::Group,
    limits::lease::{LEASES_MAX, LOAD_BATCH_MAX, SHARED_EXPIRY_BYTES_MAX, TICK, TICK_MIN},
    raft::{LeaseChange, SharedState},
};

/// Expires leases whenever this node is the leader. Runs until the group stops or is dropped.
pub(in crate::group) async fn run(group: Weak<Group>) {
    let Some((me, mut leadership)) = group.upgrade().map(|g| (g.node_id, g.leadership())) else {
        return;
    };
    loop {
        let now = leadership.borrow_and_update().clone();
        if now.stopped.is_some() {
            return;
        }
        let is_open = tokio::select! {
            biased;
            changed = leadership.changed() => changed.is_ok(),
            None = lead(&group, now.term), if now.leader == Some(me) => false,
            Some(()) = restore_begins(&group), if now.leader == Some(me) => true,
        };
        let Some(group) = group.upgrade() else {
            return;
        };
        // Withdraw the table first, so that a table that is in use has missed no change.
        group.leases.term.send_replace(None);
        group.raft.shared().leases.set(None);
        group.leases.is_full.store(false, Ordering::Relaxed);
        if !is_open {
            return;
        }
    }
}

/// Waits until a restore begins, so that the caller can delay the TTL of restored leases until its end. Returns `None`
/// if no restore can begin any more.
async fn restore_begins(group: &Weak<Group>) -> Option<()> {
    let mut published = group.upgrade()?.raft.shared().watch();
    if published.now().is_restoring {
        return None;
    }
    let decided = published.until(|now| now.is_restoring || now.revisions.current > 1);
    decided.await.ok()?.is_restoring.then_some(())
}

/// Loads the leases and expires them during one term as the leader. Returns only when the group is gone.
async fn lead(group: &Weak<Group>, term: u64) -> Option<()> {
    let mut published = group.upgrade()?.raft.shared().watch();
    // Once an entry of this term is applied, the state has all lease checkpoints of earlier leaders.
    let is_ready = published.until(|now| now.term >= term && !now.is_restoring);
    is_ready.await.ok()?;
    let leases = loop {
        let shared = group.upgrade()?.raft.shared().clone();
        match load(&shared, term).await? {
            Ok(leases) => break leases,
            Err(error) => {
                tracing::error!(%error, "the leader cannot read the leases; trying again")
            }
        }
        drop(shared);
        tokio::time::sleep(TICK).await;
    };
    let current = Some(leases.clone());
    group.upgrade()?.leases.term.send_replace(current);
    loop {
        if published.now().is_sealed {
            // A sealed keyspace keeps the keys of its leases, so that a restore can be undone.
            return std::future::pending().await;
        }
        let next_due = leases.deadlines.lock().next_due(Instant::now());
        match next_due {
            None => leases.granted.notified().await,
            Some(pause) if pause.is_zero() => {}
            Some(pause) => tokio::time::sleep(pause.clamp(TICK_MIN, TICK)).await,
        }
        if !group.upgrade()?.tick_leases(&leases).await {
            tokio::time::sleep(TICK_MIN).await;
        }
    }
}

/// Builds the lease table from the store, and subscribes it to the state machine. Returns `None` if the runtime shuts
/// down.
async fn load(
    shared: &SharedState,
    term: u64,
) -> Option<Result<Arc<LeaseTerm>, StateError<state::StateError>>> {
    let leases = Arc::new(LeaseTerm::new(term));
    let observer = leases.clone();
    let observe = move |changes: &[LeaseChange]| {
        let mut deadlines = observer.deadlines.lock();
        if deadlines.len() == 0 {
            observer.granted.notify_one();
        }
        for &(id, lease) in changes {
            deadlines.apply(id, lease, Instant::now());
        }
    };
    shared.leases.set(Some(Box::new(observe)));
    let (_, view) = shared.read();
    let scan = move || {
        let mut found = mvcc::leases(&view).peekable();
        while found.peek().is_some() {
            let batch: Result<Vec<_>, _> = found.by_ref().take(LOAD_BATCH_MAX).collect();
            let (mut deadlines, now) = (leases.deadlines.lock(), Instant::now());
            for (id, lease) in batch? {
                deadlines.load(id, lease, now);
            }
        }
        leases.deadlines.lock().finish_loading();
        Ok(leases)
    };
    spawn_blocking(scan).await.ok()
}

impl Group {
    /// Advances the clock of the leases, and proposes due checkpoints and revocations. Returns false if no quorum
    /// confirmed this leader.
    async fn tick_leases(&self, leases: &LeaseTerm) -> bool {
        if self.confirm_term(leases).await.is_err() {
            return false;
        }
        let order = leases.checkpoint_order.write().await;
        let due = {
            let mut deadlines = leases.deadlines.lock();
            let is_full = deadlines.len() >= LEASES_MAX;
            self.leases.is_full.store(is_full, Ordering::Relaxed);
            deadlines.tick(Instant::now())
        };
        if !due.checkpoints.is_empty() {
            // A failed checkpoint is safe: a later leader only gives these leases more time.
            let leases = due.checkpoints;
            let checkpoint = Op::LeaseCheckpoint(LeaseCheckpoint { leases });
            self.propose_as_leader(checkpoint, true).await;
        }
        drop(order);
        if !due.expired.is_empty() {
            self.expire(due.expired).await;
        }
        true
    }

    /// Revokes expired leases, each in its own revision. Leases with few keys share log entries.
    async fn expire(&self, expired: Vec<LeaseExpire>) {
        let (_, view) = self.read();
        let sized = spawn_blocking(move || {
            let sized = expired.into_iter().map(|e| (e, is_small(&view, e.id)));
            sized.collect::<Vec<_>>()
        });
        let sized = sized.await.unwrap_or_default().into_iter();
        let revoke = |(lease, is_small)| self.propose_as_leader(Op::LeaseExpire(lease), is_small);
        join_all(sized.map(revoke)).await;
    }
}

/// Returns whether a lease has so few keys that its revocation may share a log entry. A read error is ignored, because
/// the state machine meets the same error and reports it.
fn is_small(view: &View, id: i64) -> bool {
    mvcc::is_small_lease(view, id, SHARED_EXPIRY_BYTES_MAX).unwrap_or(false)
}
