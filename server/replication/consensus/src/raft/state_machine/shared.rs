//! The state that readers and snapshots share with the state machine.
//!
//! A reader takes the published position and a view of the store under one lock. So both belong to the same state,
//! even while a snapshot replaces it. A snapshot that is being read pins its revision, and garbage collection keeps
//! the versions that it may need.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
};

use holdfast_mvcc as mvcc;
use holdfast_store::state::{StateStore, View};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::raft::{lease_observer::LeaseObserver, type_config::LogId};

/// How far the state of a group has got, as readers may see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    /// Index of the last applied entry; `None` before the first.
    pub index: Option<u64>,
    /// Term of that entry.
    pub term: u64,
    /// Revisions of the keyspace after it.
    pub revisions: mvcc::Revisions,
    /// Version that the state has been raised to.
    pub version: u32,
    /// A restore has begun and is not finished.
    pub is_restoring: bool,
}

impl Published {
    pub(super) fn at(applied: Option<LogId>, machine: &mvcc::StateMachine) -> Self {
        Self {
            index: applied.map(|id| id.index),
            term: applied.map_or(0, |id| id.leader_id.term),
            revisions: machine.revisions(),
            version: machine.version(),
            is_restoring: machine.is_restoring(),
        }
    }
}

/// Follows how far the state of a group gets. What it gives are copies: whoever still held the lock of what is
/// published when it looks at the state again would wait behind the state machine, which waits for that lock.
pub struct Following(watch::Receiver<Published>);

/// The state of a group is gone.
#[derive(Debug)]
pub struct Gone;

impl Following {
    /// The present state, which is no change any more.
    pub fn now(&mut self) -> Published {
        *self.0.borrow_and_update()
    }

    /// Waits until more was applied than [`Self::now`] has told.
    pub async fn changed(&mut self) -> Result<(), Gone> {
        self.0.changed().await.map_err(|_| Gone)
    }

    /// Waits until the state satisfies `wanted`.
    pub async fn until(&mut self, wanted: impl Fn(Published) -> bool) -> Result<Published, Gone> {
        let reached = self.0.wait_for(|now| wanted(*now)).await;
        reached.map(|now| *now).map_err(|_| Gone)
    }
}

/// What readers share with the state machine of a group.
pub struct SharedState {
    pub(super) store: Arc<StateStore>,
    /// Its lock is taken before those of the store.
    pub(super) published: watch::Sender<Published>,
    /// Revisions at which snapshots and states are being read, with the number of them. Versions that a
    /// snapshot may still need are not removed.
    pins: Mutex<BTreeMap<i64, usize>>,
    pub(super) snapshots_installed: AtomicU64,
    /// Learns of granted and ended leases while this node leads.
    pub leases: LeaseObserver,
    /// The revision that the state must reach before clients may see it; 0 once it has.
    restored_revision: AtomicI64,
}

impl SharedState {
    /// Of a group whose state is this.
    pub(super) fn new(store: Arc<StateStore>, published: Published) -> Self {
        Self {
            store,
            published: watch::Sender::new(published),
            pins: Mutex::default(),
            snapshots_installed: AtomicU64::new(0),
            leases: LeaseObserver::default(),
            restored_revision: AtomicI64::new(0),
        }
    }

    /// The present state: what is published, and a view that holds at least that much.
    ///
    /// The two are of one state: while the lock of `published` is held here, no snapshot takes the
    /// place of the state in `install`.
    pub fn read(&self) -> (Published, View) {
        let published = self.published.borrow();
        (*published, self.store.view())
    }

    /// As [`Self::read`], for a read that takes its time: what it may see stays until it is done.
    pub fn read_pinned(self: &Arc<Self>) -> (Published, View, Pin) {
        // The pin comes first. A garbage collection that did not see it works towards a compact revision that was
        // published before, and so towards none that is later than the one read after it.
        let pin = self.pin(self.read().0.revisions.compact);
        let (published, view) = self.read();
        (published, view, pin)
    }

    /// Says that the group was created for a restore, which ends at this revision.
    pub fn expect_restore(&self, revision: i64) {
        self.restored_revision.store(revision, Ordering::Relaxed);
    }

    /// The revision at which its restore ends. 0 if there is none, and possibly after its end.
    pub fn expected_restore(&self) -> i64 {
        self.restored_revision.load(Ordering::Acquire)
    }

    /// Whether this replica still lacks the end of its restore. Clients must not see it before.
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

    /// Version that the state has been raised to.
    pub fn version(&self) -> u32 {
        self.published.borrow().version
    }

    /// Index of the last applied entry that readers can see.
    pub fn applied_index(&self) -> Option<u64> {
        self.published.borrow().index
    }

    /// Follows the progress of applying.
    pub fn watch(&self) -> Following {
        Following(self.published.subscribe())
    }

    /// The store behind, for its figures.
    pub fn store(&self) -> &StateStore {
        &self.store
    }

    /// Snapshots installed from other nodes since the start.
    pub fn snapshots_installed(&self) -> u64 {
        self.snapshots_installed.load(Ordering::Relaxed)
    }

    /// Keeps `revision` readable. The caller must hold a pin that is not higher, or pin the compact revision.
    pub fn pin(self: &Arc<Self>, revision: i64) -> Pin {
        *self.pins.lock().entry(revision).or_default() += 1;
        Pin {
            shared: self.clone(),
            revision,
        }
    }

    pub(super) fn lowest_pin(&self) -> Option<i64> {
        self.pins.lock().keys().next().copied()
    }
}

/// Holds back the removal of versions while a snapshot at `revision` is read, or the state by somebody
/// who takes his time.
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
    use std::sync::{atomic::AtomicBool, mpsc};

    use super::*;
    use crate::raft::scripted;

    /// As a read does that has waited for what it is to show.
    #[test]
    fn whoever_has_waited_for_the_state_may_look_at_it_again_while_it_goes_on() {
        let dir = tempfile::tempdir().unwrap();
        let (ended, machine_ended) = mpsc::channel();
        let at = |index| Published {
            index: Some(index),
            term: 1,
            revisions: mvcc::Revisions::default(),
            version: 1,
            is_restoring: false,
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
