//! Bounds of the checks of the machine.
//!
//! Each says what happens at it: the producer waits, the request is refused, or the work is cut into batches.

use std::time::Duration;

// ---- connections --------------------------------------------------------------------------------

/// Longest time that a read from the disk is repeated while descriptors or memory are short. At the bound: the
/// read fails, and its group stops on this node.
pub const READ_RETRY_MAX: Duration = Duration::from_secs(10);
/// Time between two attempts of a read that failed because descriptors or memory were short.
pub const READ_RETRY_PAUSE: Duration = Duration::from_millis(20);

// ---- failure detection --------------------------------------------------------------------------

/// State machines at work at a time whose progress is watched. At the bound: not watched.
pub const APPLIES_WATCHED_MAX: usize = 64;

// ---- failover -----------------------------------------------------------------------------------

/// A leader of which a part has not got on for so long hands over.
pub const SICK_AFTER: Duration = Duration::from_millis(800);
