//! Tells the leader's lease table which leases the state machine has granted and ended.
//!
//! The observer is called after the records are in the store. So an observer that is set before a scan of the
//! store learns of every change that the scan can miss.

use holdfast_mvcc as mvcc;
use holdfast_mvcc::{Lease, Write};
use parking_lot::Mutex;

/// The id of a lease and its new state: `None` if it has ended.
pub type LeaseChange = (i64, Option<Lease>);

type Callback = Box<dyn Fn(&[LeaseChange]) + Send>;

/// Holds at most one callback for changes of leases. The callback runs on the state machine's thread, so it must be
/// fast.
#[derive(Default)]
pub struct LeaseObserver(Mutex<Option<Callback>>);

impl LeaseObserver {
    /// Replaces the observer.
    pub fn set(&self, callback: Option<Callback>) {
        *self.0.lock() = callback;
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
            callback(&changes);
        }
        Ok(())
    }
}
