//! The state that readers and snapshots share with the state machine.
//!
//! A reader takes the published position and a view of the store under one lock. So both belong to the same state,
//! even while a snapshot replaces it. A snapshot that is being read pins its revision, and garbage collection keeps
//! the versions that it may need.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering},
    },
};

use holdfast_mvcc as mvcc;
use holdfast_store::state::{StateStore, View};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::raft::{awaited::Awaited, lease_observer::LeaseObserver, type_config::LogId};

/// What a replica has applied since it started.
#[derive(Default)]
pub struct AppliedCounts {
    /// Keys that were put, also by transactions.
    pub puts: AtomicU64,
    /// Keys that were deleted, also by the end of a lease.
    pub deletes: AtomicU64,
    /// Transactions, whichever branch they took.
    pub txns: AtomicU64,
}

/// The applied position of a group that is visible to readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    /// Index of the last applied entry; `None` before the first.
    pub index: Option<u64>,
    /// Term of the last applied entry.
    pub term: u64,
    /// The current revision and the compact revision of the keyspace.
    pub revisions: mvcc::Revisions,
    /// The state machine version of the keyspace.
    pub version: u32,
    /// A restore has begun and is not finished.
    pub is_restoring: bool,
    /// Set once a restore has replaced the keyspace. Its keys and leases then never change again.
    pub is_sealed: bool,
}

impl Published {
    pub(super) fn at(applied: Option<LogId>, machine: &mvcc::StateMachine) -> Self {
        Self {
            index: applied.map(|id| id.index),
            term: applied.map_or(0, |id| id.leader_id.term),
            revisions: machine.revisions(),
            version: machine.version(),
            is_restoring: machine.is_restoring(),
            is_sealed: machine.is_sealed(),
        }
    }
}

/// A subscription to the applied position of a group. It returns copies instead of lock guards. A caller that held a
/// guard while reading the state again could deadlock with the state machine.
pub struct Following(watch::Receiver<Published>);

/// The error that is returned after the state of a group has been dropped.
#[derive(Debug)]
pub struct Gone;

impl Following {
    /// Returns the current applied position, and marks it as seen.
    pub fn now(&mut self) -> Published {
        *self.0.borrow_and_update()
    }

    /// Waits until the applied position changes from the one that was last seen.
    pub async fn changed(&mut self) -> Result<(), Gone> {
        self.0.changed().await.map_err(|_| Gone)
    }

    /// Waits until the state satisfies `wanted`.
    pub async fn until(&mut self, wanted: impl Fn(Published) -> bool) -> Result<Published, Gone> {
        let reached = self.0.wait_for(|now| wanted(*now)).await;
        reached.map(|now| *now).map_err(|_| Gone)
    }
}

/// The applied state that readers share with the state machine of a group.
pub struct SharedState {
    pub(super) store: Arc<StateStore>,
    /// The applied position that readers may see. Lock order: this channel first, then the locks of the store.
    pub(super) published: watch::Sender<Published>,
    /// The pinned revisions, each with its number of pins. Garbage collection keeps the versions that are visible at a
    /// pinned revision.
    pins: Mutex<BTreeMap<i64, usize>>,
    pub(super) snapshots_installed: AtomicU64,
    /// The counts of applied operations, for the metrics.
    pub applied: AppliedCounts,
    /// The number of keys that were detached from a lease since the last check by garbage collection.
    pub(crate) detachments: AtomicUsize,
    /// Reports granted and ended leases to the lease table while this node is the leader.
    pub leases: LeaseObserver,
    /// The commands whose outcome this node learns from its own replica.
    pub(crate) awaited: Awaited,
    /// The last revision of a restore from a backup. Clients may not read until it is applied. After that, this is 0.
    restored_revision: AtomicI64,
    /// A restore has replaced this group, and the group now runs under a new name.
    is_kept: AtomicBool,
}

impl SharedState {
    /// Creates the shared state of a group whose store is at the position `published`.
    pub(super) fn new(store: Arc<StateStore>, published: Published) -> Self {
        Self {
            store,
            published: watch::Sender::new(published),
            pins: Mutex::default(),
            snapshots_installed: AtomicU64::new(0),
            applied: AppliedCounts::default(),
            detachments: AtomicUsize::new(0),
            leases: LeaseObserver::default(),
            awaited: Awaited::new(),
            restored_revision: AtomicI64::new(0),
            is_kept: AtomicBool::new(false),
        }
    }

    /// Returns the applied position that readers may see, and a view of the store that includes it.
    ///
    /// Both belong to the same state, because the lock of `published` keeps `install` from switching to a snapshot in
    /// between.
    pub fn read(&self) -> (Published, View) {
        let published = self.published.borrow();
        (*published, self.store.view())
    }

    /// Like [`Self::read`], for a long read. Garbage collection keeps the visible versions until the pin is dropped.
    pub fn read_pinned(self: &Arc<Self>) -> (Published, View, Pin) {
        // Pin before reading. A garbage collection that missed the pin collects up to a compact revision that was
        // published earlier. So it does not go beyond the compact revision that is read next.
        let pin = self.pin(self.read().0.revisions.compact);
        let (published, view) = self.read();
        (published, view, pin)
    }

    /// Records that the group was created for a restore from a backup, which ends at `revision`.
    pub fn expect_restore(&self, revision: i64) {
        self.restored_revision.store(revision, Ordering::Relaxed);
    }

    /// Returns the revision at which the group's restore ends. Returns 0 if there is no restore, and may return 0 after
    /// its end.
    pub fn expected_restore(&self) -> i64 {
        self.restored_revision.load(Ordering::Acquire)
    }

    /// Returns whether this replica has not applied its whole restore yet. Clients must not read it until then.
    pub fn awaits_restore(&self) -> bool {
        let revision = self.restored_revision.load(Ordering::Acquire);
        if revision == 0 {
            return false;
        }
        let awaits = self.published.borrow().revisions.current < revision;
        if !awaits {
            self.restored_revision.store(0, Ordering::Release);
        }
        awaits
    }

    /// Records that a restore has replaced this group, and that the group now runs under a new name.
    pub fn mark_as_kept(&self) {
        self.is_kept.store(true, Ordering::Relaxed);
    }

    /// Returns whether a restore has replaced this group, which now runs under a new name. It is then read-only.
    pub fn is_kept(&self) -> bool {
        self.is_kept.load(Ordering::Relaxed)
    }

    /// Returns whether another group has taken over this group's keyspace name. Clients must then not read this group.
    pub fn has_lost_its_name(&self) -> bool {
        self.published.borrow().is_sealed && !self.is_kept()
    }

    /// Returns the state machine version of the applied state.
    pub fn version(&self) -> u32 {
        self.published.borrow().version
    }

    /// Returns the index of the last applied entry that readers can see.
    pub fn applied_index(&self) -> Option<u64> {
        self.published.borrow().index
    }

    /// Returns the term of the last applied entry that readers can see.
    pub fn applied_term(&self) -> u64 {
        self.published.borrow().term
    }

    /// Subscribes to changes of the applied position.
    pub fn watch(&self) -> Following {
        Following(self.published.subscribe())
    }

    /// Returns the state store that holds the group's applied state.
    pub fn store(&self) -> &StateStore {
        &self.store
    }

    /// Returns whether the keyspace has never been written, as far as this replica has applied.
    pub fn is_unwritten(&self) -> bool {
        self.published.borrow().revisions.current == 1
    }

    /// Returns the number of snapshots from other nodes that were installed since the group started.
    pub fn snapshots_installed(&self) -> u64 {
        self.snapshots_installed.load(Ordering::Relaxed)
    }

    /// Keeps `revision` readable. The caller must already hold a pin at or below it, unless it is the compact revision.
    pub fn pin(self: &Arc<Self>, revision: i64) -> Pin {
        *self.pins.lock().entry(revision).or_default() += 1;
        Pin {
            shared: self.clone(),
            revision,
        }
    }

    /// Returns the garbage collection floor for the state `published`. The caller must read that state before this
    /// call.
    pub(crate) fn floor(&self, published: Published) -> mvcc::Floor {
        let pin = self.lowest_pin().unwrap_or(i64::MAX);
        mvcc::Floor {
            compact: published.revisions.compact.min(pin),
            settled: published.revisions.current.min(pin),
        }
    }

    pub(super) fn lowest_pin(&self) -> Option<i64> {
        self.pins.lock().keys().next().copied()
    }
}

/// Keeps garbage collection from removing the versions that are visible at `revision`. Snapshots, long reads and the
/// watch hub hold one.
pub struct Pin {
    shared: Arc<SharedState>,
    revision: i64,
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut pins = self.shared.pins.lock();
        if let Some(count) = pins.get_mut(&self.revision) {
            *count -= 1;
            if *count == 0 {
                pins.remove(&self.revision);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::raft::scripted;

    /// A linearizable read waits for an index and then reads the state. That must not deadlock with the state machine.
    #[test]
    fn reading_after_a_wait_does_not_deadlock_with_the_state_machine() {
        let dir = tempfile::tempdir().unwrap();
        let (ended, machine_ended) = mpsc::channel();
        let at = |index| Published {
            index: Some(index),
            term: 1,
            revisions: mvcc::Revisions::default(),
            version: 1,
            is_restoring: false,
            is_sealed: false,
        };
        let shared = Arc::new(SharedState::new(scripted::open_state(dir.path()), at(0)));
        let read = Arc::new(AtomicBool::new(false));
        std::thread::spawn({
            let (shared, read) = (shared.clone(), read.clone());
            move || {
                for index in 1.. {
                    shared.published.send_replace(at(index));
                    if read.load(Ordering::Relaxed) {
                        break;
                    }
                }
                ended.send(()).unwrap();
            }
        });
        let reader = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = { runtime }.build().unwrap();
            let mut state = shared.watch();
            for wanted in 1..100_000 {
                match runtime.block_on(state.until(|now| now.index >= Some(wanted))) {
                    Ok(_) => assert!(shared.applied_index() >= Some(wanted)),
                    Err(Gone) => unreachable!("the state is held here"),
                }
            }
            read.store(true, Ordering::Relaxed);
        });
        let ended = machine_ended.recv_timeout(std::time::Duration::from_secs(60));
        assert!(
            ended.is_ok(),
            "reader and state machine wait for each other"
        );
        reader.join().unwrap();
    }
}
