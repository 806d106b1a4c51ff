//! Bounds of the checks of the machine.
//!
//! The comment of each bound says what happens when it is reached.

use std::time::Duration;

// ---- repeated reads -----------------------------------------------------------------------------

/// Longest time that a read from the disk is repeated while descriptors or memory are short. At the bound: the
/// read fails, and its group stops on this node.
pub const READ_RETRY_MAX: Duration = Duration::from_secs(10);
/// Time between two attempts of a read that failed because descriptors or memory were short.
pub const READ_RETRY_PAUSE: Duration = Duration::from_millis(20);

// ---- stalls -------------------------------------------------------------------------------------

/// State machines whose progress is monitored at the same time. At the bound: further ones are not monitored.
pub const APPLIES_WATCHED_MAX: usize = 64;
/// A leader transfers its leadership when a part of its node has been stalled for this long.
pub const SICK_AFTER: Duration = Duration::from_millis(800);
/// A sync of the log that takes this long is slow.
pub const SLOW_SYNC_MIN: Duration = Duration::from_millis(300);
/// Slow syncs in a row after which the disk counts as stalled.
pub const SLOW_SYNCS_MIN: u64 = 4;
/// Time without a sync after which a slow disk no longer counts as stalled.
pub const SLOW_IDLE_MAX: Duration = Duration::from_secs(5);

// ---- stops --------------------------------------------------------------------------------------

/// Longest time that a supervisor waits for a node which was asked to stop, in milliseconds. At the
/// bound it is killed.
pub const NODE_STOP_MS_MAX: u64 = 12_000;
/// Signals this soon after the first one are the same request to stop.
///
/// `timeout` signals a process and then its process group, so the process gets two.
pub const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_millis(250);
