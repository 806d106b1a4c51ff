//! The bounds of lease streams. It also re-exports the lease bounds of `holdfast-consensus`.

use std::time::Duration;

pub use holdfast_consensus::limits::lease::*;

/// Keep-alives of one stream that go to the leader together. At the bound: cut.
pub const KEEP_ALIVE_BATCH_MAX: usize = 1024;
/// Such batches of one stream that are in flight or not sent yet. At the bound: wait.
pub const KEEP_ALIVE_BATCHES_MAX: usize = 4;
/// Time between two checks of a keep-alive stream that asked for a leader. Two failed checks in a row end it.
pub const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
