//! The task that keeps the time of leases while this node leads.
//!
//! ```text
//!   elected ─▶ first entry of the term applied ─▶ load the leases ─┐
//!        ┌─────────────────────────────────────────────────────────┘
//!        └─▶ wait ─▶ a quorum confirms ─▶ advance the clock ─▶ propose checkpoints and revocations ─▶ wait …
//! ```
//!
//! Without leases it has no timer and sends nothing. Its proposals are never forwarded: a later leader has other
//! deadlines.

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Instant,
};

use futures_util::future::join_all;
use holdfast_mvcc as mvcc;
use holdfast_mvcc::StateError;
use holdfast_proto::command::{LeaseCheckpoint, LeaseExpire, command::Op};
use holdfast_store::state::{self, View};
use tokio::task::spawn_blocking;

use super::LeaseTerm;
use crate::{
    group::Group,
    limits::lease::{LEASES_MAX, LOAD_BATCH_MAX, SHARED_EXPIRY_BYTES_MAX, TICK, TICK_MIN},
    raft::{LeaseChange, SharedState},
};

/// Runs until the group stops or is dropped.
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
        group.raft.shared().leases.set(None);
        group.leases.term.send_replace(None);
        group.leases.is_full.store(false, Ordering::Relaxed);
        if !is_open {
            return;
        }
    }
}

/// Returns when a restore begins, so that the time of its leases starts only at its end. `None` if none can begin.
async fn restore_begins(group: &Weak<Group>) -> Option<()> {
    let mut published = group.upgrade()?.raft.shared().watch();
    if published.now().is_restoring {
        return None;
    }
    let decided = published.until(|now| now.is_restoring || now.revisions.current > 1);
    decided.await.ok()?.is_restoring.then_some(())
}

/// Keeps the time during one term. Returns only when the group is gone.
async fn lead(group: &Weak<Group>, term: u64) -> Option<()> {
    let mut published = group.upgrade()?.raft.shared().watch();
    // After this, all checkpoints of earlier leaders are in the state.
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

/// Builds the table from the state, and makes it follow the state machine. `None` if the runtime ends.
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
    /// Advances the clock and proposes what is due. False if no quorum has confirmed this leader.
    async fn tick_leases(&self, leases: &LeaseTerm) -> bool {
        if self.confirm_term(leases.term).await.is_err() {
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
            // If this fails, a later leader gives these leases more time.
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

    /// Revokes leases, each in its own revision. Those with few keys share log entries.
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

/// If the store fails here, the state machine meets the same failure and reports it.
fn is_small(view: &View, id: i64) -> bool {
    mvcc::is_small_lease(view, id, SHARED_EXPIRY_BYTES_MAX).unwrap_or(false)
}
