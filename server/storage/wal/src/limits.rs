//! Bounds of the Raft log.
//!
//! The comment of each bound says what happens when it is reached.

use std::time::Duration;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

// ---- segments -----------------------------------------------------------------------------------

/// Bytes of a segment file, which is allocated as a whole. A batch that does not fit goes to the next segment.
pub const LOG_SEGMENT_BYTES_DEFAULT: u64 = 16 * MIB;
/// Files of purged segments that are kept for reuse. Further files are deleted.
pub const LOG_FREE_SEGMENTS_MAX: usize = 4;
/// Bytes of entries that one command copies to the end of the log to free an old segment, unless one entry is larger.
/// At the bound: a new command starts.
pub const LOG_MOVE_BYTES_MAX: u64 = MIB;

// ---- writing ------------------------------------------------------------------------------------

/// Bytes of queued commands, for all groups. At the bound: callers wait. A larger command waits for an empty queue.
pub const LOG_QUEUE_BYTES_MAX: u32 = 32 * MIB as u32;
/// Queued commands, for all groups. At the bound: callers wait.
pub const LOG_QUEUE_COMMANDS_MAX: usize = 16 * 1024;
/// Bytes of one write and its sync, unless one command is larger. At the bound: a new batch starts.
pub const LOG_BATCH_BYTES_MAX: u32 = 4 * MIB as u32;
/// Longest time that a saved commit position waits to share another write.
pub const LOG_MARK_DELAY_MAX: Duration = Duration::from_millis(100);

// ---- reading ------------------------------------------------------------------------------------

/// Bytes of recent entries cached for replication and applying, for all groups. At the bound: the oldest are evicted,
/// and later read from disk. Entries that are not yet written count against the queue instead.
pub const LOG_CACHE_BYTES_MAX: u64 = 64 * MIB;
/// Appends whose entries are cached, however small they are. At the bound: the oldest are evicted.
pub const LOG_CACHED_APPENDS_MAX: usize = 256 * 1024;
/// Bytes that one disk read covers. A longer record is read alone. At the bound: a new read starts.
pub const LOG_READ_SPAN_BYTES_MAX: usize = MIB as usize;
/// Bytes of other groups' records that one read may span. A longer gap starts a new read.
pub const LOG_READ_GAP_BYTES_MAX: usize = 32 * KIB as usize;
