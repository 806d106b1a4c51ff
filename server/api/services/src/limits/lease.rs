//! The bounds of lease streams. It also re-exports the lease bounds of `holdfast-consensus`.

use std::time::Duration;

pub use holdfast_consensus::limits::lease::*;

/// Keep-alives of one stream that are sent to the leader in one batch. At the bound: a new batch begins.
pub const KEEP_ALIVE_BATCH_MAX: usize = 1024;
/// Keep-alive batches of one stream that are being renewed or whose responses are unsent. At the bound: wait.
pub const KEEP_ALIVE_BATCHES_MAX: usize = 4;
/// Time between two leader checks on a keep-alive stream that requires a leader. Two failed checks in a row end the
/// stream.
pub const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long a waiter for a lock lets another call with the same lease own their key, before it writes the key again.
pub const LOCK_RECLAIM_AFTER: Duration = Duration::from_millis(300);
/// How long a lock call waits before it deletes a key that it took over from another call with the same lease, plus the
/// distance. If that other call still waits for the lock, it takes the key back within this time.
pub const LOCK_SHARED_KEPT_FOR: Duration = Duration::from_secs(1);
/// Time between two attempts to remove a waiter that gave up.
pub const LOCK_LEAVE_PAUSE: Duration = Duration::from_millis(200);
/// How long a node tries to remove a waiter that gave up. At the bound: its key stays until its lease ends.
pub const LOCK_LEAVE_MAX: Duration = Duration::from_secs(600);
/// How long a stopping node delays the error for a waiter, in order to remove it first. At the bound: it answers. It is
/// fixed because a stop has a fixed time.
pub const LOCK_LEAVE_AT_STOP_MAX: Duration = Duration::from_millis(1_500);
