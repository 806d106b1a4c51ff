//! Bounds of the Raft log.
//!
//! Each says what happens at it: the producer waits, the request is refused, or the work is cut into batches.

use std::time::Duration;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

// ---- the log ------------------------------------------------------------------------------------

/// Size of a segment file of the log, in bytes; it is allocated as a whole. A batch that does not
/// fit goes to the next segment.
pub const LOG_SEGMENT_BYTES_DEFAULT: u64 = 16 * MIB;

/// Bytes of commands of all groups that wait to be written to the log. At the bound: wait. One command
/// that is larger waits for an empty queue.
pub const LOG_QUEUE_BYTES_MAX: u32 = 32 * MIB as u32;
/// Commands of all groups that wait to be written to the log. At the bound: wait.
pub const LOG_QUEUE_COMMANDS_MAX: usize = 16 * 1024;
/// Bytes of one write to the log and its sync, unless a single command is larger. At the bound: cut.
pub const LOG_BATCH_BYTES_MAX: u32 = 4 * MIB as u32;
/// Bytes of recent entries of all groups that stay in memory for replication and applying. At the
/// bound the oldest leave, and are read from disk. Entries that are not written yet come on top; the
/// bound of the queue is theirs.
pub const LOG_CACHE_BYTES_MAX: u64 = 64 * MIB;
/// Appends whose entries stay in memory, however small they are. At the bound the oldest leave.
pub const LOG_CACHED_APPENDS_MAX: usize = 256 * 1024;
/// Files of purged segments that are kept to be used again. More are deleted.
pub const LOG_FREE_SEGMENTS_MAX: usize = 4;
/// Longest time that a committed mark waits for another write to the log to ride with.
pub const LOG_MARK_DELAY_MAX: Duration = Duration::from_millis(100);

/// Bytes of the log that one read from the disk covers; a longer record is read alone. At the bound: cut.
pub const LOG_READ_SPAN_BYTES_MAX: usize = MIB as usize;
/// Bytes of records of other groups that are read over; longer ones are jumped.
pub const LOG_READ_GAP_BYTES_MAX: usize = 32 * KIB as usize;
/// Bytes of entries that one command moves out of an old segment, unless one is longer. At the bound: cut.
pub const LOG_MOVE_BYTES_MAX: u64 = MIB;
