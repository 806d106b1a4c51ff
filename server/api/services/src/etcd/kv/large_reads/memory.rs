//! The memory budget of large reads. A read that does not fit blocks its thread until another response is sent.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};

use super::WalkError;
use crate::limits;

/// How often a read that waits for memory checks whether it was cancelled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The memory budget that the responses of all large reads share.
pub(super) struct Memory {
    bytes_max: usize,
    /// The most bytes of one response, also of the one that may exceed the budget.
    pub(super) answer_bytes_max: usize,
    pub(super) used: Mutex<Used>,
    pub(super) freed: Condvar,
}

/// The current use of the memory budget for reads.
///
/// - `bytes` is the sum of all reservations. It exceeds the limit only while one read has the sole right to exceed it.
#[derive(Default)]
pub(super) struct Used {
    pub(super) bytes: usize,
    /// The number of reads that wait for memory. Each blocks a thread.
    pub(super) waiting: usize,
    /// When memory was last released.
    freed: Option<Instant>,
    pub(super) beyond: bool,
}

impl Used {
    /// Reserves `bytes` if they fit the limit, or if this read can be the single read that exceeds it. Returns whether
    /// they were reserved.
    fn take(&mut self, bytes: usize, bytes_max: usize, beyond: &Cell<bool>) -> bool {
        let fits = self.bytes + bytes <= bytes_max;
        let may = fits || beyond.get() || !self.beyond;
        if may {
            if !fits {
                self.beyond = true;
                beyond.set(true);
            }
            self.bytes += bytes;
        }
        may
    }

    pub(super) fn give_back(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.freed = Some(Instant::now());
    }
}

impl Memory {
    pub(super) fn new(bytes_max: usize, answer_bytes_max: usize) -> Self {
        Self {
            bytes_max,
            answer_bytes_max,
            used: Mutex::default(),
            freed: Condvar::new(),
        }
    }

    /// Returns whether one more read may release its concurrency permit while it waits for memory.
    pub(super) fn has_few_waiting(&self) -> bool {
        self.used.lock().waiting < limits::READS_FOR_MEMORY_MAX
    }

    /// Reserves `bytes` without waiting. Returns whether it succeeded.
    pub(super) fn reserve_now(&self, bytes: usize, beyond: &Cell<bool>) -> bool {
        self.used.lock().take(bytes, self.bytes_max, beyond)
    }

    /// Blocks until `bytes` are reserved. Fails if the request is cancelled, or if no memory was released for a whole
    /// request timeout, which means that clients are not reading their responses.
    pub(super) fn reserve(
        &self,
        bytes: usize,
        beyond: &Cell<bool>,
        is_given_up: impl Fn() -> bool,
    ) -> Result<(), WalkError> {
        let begun = Instant::now();
        let mut used = self.used.lock();
        used.waiting += 1;
        let reserved = loop {
            if used.take(bytes, self.bytes_max, beyond) {
                break Ok(());
            }
            self.freed.wait_for(&mut used, POLL_INTERVAL);
            if is_given_up() {
                break Err(WalkError::GivenUp);
            }
            let since = used.freed.map_or(begun, |freed| freed.max(begun));
            if since.elapsed() > limits::REQUEST_TIMEOUT_DEFAULT {
                break Err(WalkError::NoMemory);
            }
        };
        used.waiting -= 1;
        reserved
    }
}
