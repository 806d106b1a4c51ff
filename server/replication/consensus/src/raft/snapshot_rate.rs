//! Limits the rate at which a node sends snapshots. All transfers of all groups share one limit.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The bandwidth limit that all outgoing snapshots of a node share. Transfers are served in the order of their
/// requests.
#[derive(Debug)]
pub struct SnapshotRate {
    bytes_per_second_max: u64,
    /// The earliest time at which the next chunk may be sent.
    next: Mutex<Instant>,
}

impl SnapshotRate {
    /// Creates a limit of `bytes_per_second_max`, but at least one byte per second.
    pub fn new(bytes_per_second_max: u64) -> Self {
        Self {
            bytes_per_second_max: bytes_per_second_max.max(1),
            next: Mutex::new(Instant::now()),
        }
    }

    /// Blocks the thread until `bytes` may be sent. Each transfer has its own thread. Idle time earns no credit, so
    /// there are no bursts.
    pub(super) fn wait_for(&self, bytes: usize) {
        let takes = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second_max as f64);
        let now = Instant::now();
        let starts = {
            let mut next = self.next.lock();
            let starts = (*next).max(now);
            *next = starts + takes;
            starts
        };
        // Sleep outside the lock, so that other transfers can reserve their slots meanwhile.
        std::thread::sleep(starts - now);
    }
}
