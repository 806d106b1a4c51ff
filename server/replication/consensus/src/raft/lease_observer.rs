//! Tells a group which leases the state machine has granted, changed and ended.
//!
//! The observer is called after the records are in the store. So an observer that is set before a scan of the
//! store learns of every change that the scan can miss.

use holdfast_mvcc as mvcc;
use holdfast_mvcc::{Lease, Write};
use parking_lot::Mutex;

/// What the state machine has done to the leases.
#[derive(Clone, Copy)]
pub enum LeaseEvent<'a> {
    /// The ids of changed leases, each with its new state: `None` if it has ended.
    Applied(&'a [(i64, Option<Lease>)]),
    /// A snapshot has replaced the state, so any lease may have changed.
    Skipped,
}

type Callback = Box<dyn Fn(LeaseEvent<'_>) + Send>;

/// Holds at most one callback for changes of leases. The callback runs on the state machine's thread, so it must be
/// fast.
#[derive(Default)]
pub struct LeaseObserver(Mutex<Option<Callback>>);

impl LeaseObserver {
    /// Replaces the observer.
    pub fn set(&self, callback: Callback) {
        *self.0.lock() = Some(callback);
    }

    /// Reports that a snapshot has replaced the state.
    pub(super) fn skipped(&self) {
        if let Some(callback) = &*self.0.lock() {
            callback(LeaseEvent::Skipped);
        }
    }

    /// Writes records with `write`, then reports the changed leases among them to the observer.
    pub(super) fn around<E>(
        &self,
        writes: Vec<Write>,
        write: impl FnOnce(Vec<Write>) -> Result<(), E>,
    ) -> Result<(), E> {
        let changes: Vec<_> = writes.iter().filter_map(mvcc::lease_written).collect();
        write(writes)?;
        if !changes.is_empty()
            && let Some(callback) = &*self.0.lock()
        {
            callback(LeaseEvent::Applied(&changes));
        }
        Ok(())
    }
}
