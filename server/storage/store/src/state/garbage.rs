//! The queue of unused generations (copies of a group's state) that wait for garbage collection.
//!
//! A generation enters the queue when it has no more readers. The thread in [`gc`](super::gc) removes its records.

use parking_lot::{Condvar, Mutex};

/// The queue of unused generations (copies of a group's state) that the garbage collection thread must remove.
#[derive(Default)]
pub(super) struct Garbage {
    state: Mutex<State>,
    /// Wakes the garbage collection thread. Used with the mutex `state`.
    work: Condvar,
}

#[derive(Default)]
struct State {
    pending: Vec<(u64, u32)>,
    closing: bool,
}

impl Garbage {
    pub(super) fn add(&self, group: u64, generation: u32) {
        self.state.lock().pending.push((group, generation));
        self.work.notify_one();
    }

    pub(super) fn close(&self) {
        self.state.lock().closing = true;
        self.work.notify_one();
    }

    pub(super) fn is_closing(&self) -> bool {
        self.state.lock().closing
    }

    pub(super) fn next(&self) -> Option<(u64, u32)> {
        let mut state = self.state.lock();
        loop {
            if state.closing {
                return None;
            }
            if let Some(next) = state.pending.pop() {
                return Some(next);
            }
            self.work.wait(&mut state);
        }
    }
}
