//! The bounds of the checks.

use std::time::Duration;

/// After work, a node rests this many times as long as the work took. That is 1 % of a core, and leaves a margin to
/// the promised 2 % for costs that are estimated or not counted.
pub const REST_PER_WORK: u32 = 100;
/// The estimated CPU time to send or to answer one message. It also bounds the rate of checks of tiny ranges.
pub const MESSAGE_CPU: Duration = Duration::from_micros(150);
/// The longest rest that a peer can ask for, so that one wrong answer does not end all checks.
pub const REST_MAX: Duration = Duration::from_secs(60);

/// Records in one range. A range is read in a few milliseconds, so it holds memory tables only briefly.
pub const RANGE_RECORDS_MAX: usize = 2048;
/// Bytes in one range. The last record may exceed it.
pub const RANGE_BYTES_MAX: usize = 1 << 20;

/// How long a replica waits to apply an index. After that, it is left out of this check.
pub const APPLY_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long the leader waits for the answer of a peer.
pub const ANSWER_WAIT_MAX: Duration = Duration::from_secs(3);
/// A replica that lacks more entries is not asked, because the wait for it would delay all checks.
pub const LAG_ENTRIES_MAX: u64 = 4096;

/// The pause between two passes over a group that changes.
pub const PASS_PAUSE_MIN: Duration = Duration::from_secs(2);
/// The pause between two passes over a group that does not change.
pub const PASS_PAUSE_MAX: Duration = Duration::from_secs(600);

/// How long a rebuild waits for a quorum to tell whether automatic actions are paused. Then the local copy decides.
pub const PAUSE_LOOKUP_WAIT_MAX: Duration = Duration::from_secs(10);
/// Bytes of the copy of a quarantined replica. The rest is left out.
pub const COPY_BYTES_MAX: usize = 64 << 20;
/// Copies that a node keeps. The oldest are removed.
pub const COPIES_MAX: usize = 4;

/// The time between two comparisons of the wall clocks.
pub const CLOCK_COMPARISON_INTERVAL: Duration = Duration::from_secs(5);
/// A node warns if its clock differs by more from those of most peers.
pub const CLOCK_OFFSET_MAX: Duration = Duration::from_secs(1);
