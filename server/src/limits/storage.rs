//! Bounds of the Raft log and the state store.

use super::*;

// ---- the log ---------------------------------------------------------------------------------

/// Size of a segment file of the log, in bytes; it is allocated as a whole. A batch that does not
/// fit goes to the next segment.
pub const LOG_SEGMENT_BYTES_DEFAULT: u64 = 16 * MIB;
/// Smallest value that `storage.log_segment_bytes` accepts.
pub const LOG_SEGMENT_BYTES_MIN: u64 = MIB;
/// Largest value that `storage.log_segment_bytes` accepts: allocation of a segment must stay short.
pub const LOG_SEGMENT_BYTES_CEILING: u64 = GIB;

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

/// Entries of a group that stay in the log behind its checkpoint, for followers that were away. At
/// the bound: purged, and a follower that needs them gets a snapshot.
pub const LOG_ENTRIES_DEFAULT: u64 = 200_000;
/// The same for the system keyspace, whose entries stay in memory and whose snapshot is small.
pub const SYSTEM_LOG_ENTRIES_MAX: u64 = 5_000;
/// Bytes of a group that stay in the log behind its checkpoint. At the bound: as above.
pub const LOG_BYTES_DEFAULT: u64 = 256 * MIB;
/// How many times as much stays while a follower is being sent a snapshot and will need what comes after it. At the
/// bound: purged, and the follower gets another snapshot.
pub const LOG_FOR_SNAPSHOTS_FACTOR: u64 = 4;

/// Segments more than two groups with full logs that the log of a node may have, unless
/// `storage.log_bytes_max` says otherwise: the active one, the prepared one, those kept to be used again,
/// and some that are partly live.
pub const LOG_BUDGET_SLACK_SEGMENTS: u64 = 8;
/// Interval between two looks at the size of a node's log.
pub const LOG_BUDGET_INTERVAL: Duration = Duration::from_secs(1);
/// A segment of which at most one part in so many is live is emptied by writing that part again. At the
/// bound: the groups that hold it are purged instead.
pub const LOG_VACATE_FRACTION: u64 = 8;
/// Longest time that a log is over its budget before that is told, and between two times.
pub const LOG_OVER_BUDGET_MAX: Duration = Duration::from_secs(60);

/// Bytes of the log that one read from the disk covers; a longer record is read alone. At the bound: cut.
pub const LOG_READ_SPAN_BYTES_MAX: usize = MIB as usize;
/// Bytes of records of other groups that are read over; longer ones are jumped.
pub const LOG_READ_GAP_BYTES_MAX: usize = 32 * KIB as usize;
/// Bytes of entries that one command moves out of an old segment, unless one is longer. At the bound: cut.
pub const LOG_MOVE_BYTES_MAX: u64 = MIB;

// ---- state -----------------------------------------------------------------------------------

/// Bytes of the memory tables of all groups. When they are full they go to the database while others fill;
/// when those are full too, applying waits.
pub const TABLE_BYTES_DEFAULT: u64 = 32 * MIB;
/// Smallest value that `storage.table_bytes_max` accepts.
pub const TABLE_BYTES_MIN: u64 = 4 * MIB;
/// Runs of ascending records that a received snapshot may consist of. At the bound: the rest is collected.
pub const LOAD_RUNS_MAX: u32 = 8;
/// Bytes of a received snapshot that are collected before they go to the engine, unless one chunk is
/// larger. At the bound: cut.
pub const LOAD_BYTES_MAX: u64 = 4 * MIB;
/// Records of a state that nobody uses that are deleted in one batch. At the bound: the next is begun.
pub const SWEPT_RECORDS_MAX: usize = 32_768;
/// Tables of groups that hold something and were not cut yet. At the bound: all are cut.
pub const FILLING_TABLES_MAX: usize = 4096;
/// How often the copy of a state into another database tells how far it is.
pub const IMPORT_TOLD_EVERY: Duration = Duration::from_secs(5);
/// Runs of unmerged tables in an LSM tree, each looked at by every read. At the bound: a batch waits.
pub const LSM_RUNS_MAX: usize = 12;
/// Unmerged runs while no merge fits on the disk. At the bound: a batch fails as on a full disk.
pub const LSM_RUNS_CEILING: usize = 128;
/// Unmerged runs in an LSM tree at which they are merged into the next level: fewer cost more merging,
/// more cost more looks of every read.
pub const LSM_TABLES_MERGED_AT: u8 = 8;
/// Records that a merge takes between two rests: some milliseconds of work.
pub const LSM_MERGED_BETWEEN_RESTS: usize = 4096;
/// How long a merge rests, as a multiple of the time that it has worked, while batches come in and no more lies
/// unmerged than what it merges. Less as more gathers; not at all before a batch would wait.
pub const LSM_MERGING_REST_FACTOR_MAX: f64 = 4.0;
/// Time after the last batch within which a merge rests: later there is nobody to give way to.
pub const LSM_MERGING_RESTS_WITHIN: Duration = Duration::from_secs(10);
/// Niceness of the thread that merges, as of nice(2). What serves goes first; a batch that waits for
/// [`LSM_RUNS_MAX`] bounds how far it falls behind.
pub const LSM_MERGING_NICENESS: i32 = 5;
/// Size of a level of an LSM tree, as a multiple of the level above it.
pub const LSM_LEVEL_RATIO: u64 = 10;
/// Bytes of unmerged tables that one merge takes. At the bound: the rest waits for the next merge.
pub const LSM_MERGE_INPUT_BYTES_MAX: u64 = 384 * MIB;
/// Full tables that one step of a merge replaces. Beyond: the step is committed, which frees them.
pub const LSM_MERGE_STEP_TABLES: u64 = 4;
/// Tables of the next level that a merged table overlaps. At the bound: a new table starts.
pub const LSM_OVERLAPPED_TABLES_MAX: usize = 16;
/// Space that a merge leaves free on the disk, in full tables. At the bound: the merge is given up.
pub const LSM_MERGE_LEAVES_TABLES: u64 = 2;
/// Full tables that fit on a disk. On a smaller disk, tables are smaller.
pub const LSM_TABLES_PER_DISK_MIN: u64 = 64;
/// Time between two checks whether a postponed merge can run.
pub const LSM_MERGE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a merge that was given up is begun again although there is no more room than then.
pub const LSM_MERGED_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Records that a merge reads for each tombstone. Below: the merge runs at once.
pub const LSM_RECORDS_PER_TOMBSTONE_MAX: u64 = 5;
/// Tombstones that are worth a cleanup merge although they are a small share of its records.
pub const LSM_CLEANUP_TOMBSTONES_MIN: u64 = 4096;
/// Bytes that cleanup merges write in a burst. At the bound: they wait.
pub const LSM_CLEANUP_BURST_BYTES: u64 = GIB;
/// Bytes that cleanup merges write each second on average.
pub const LSM_CLEANUP_BYTES_PER_SECOND: u64 = MIB;
/// Free space, and at most half of the disk, below which any tombstone is worth a cleanup merge.
pub const LSM_LOW_SPACE_BYTES: u64 = GIB;
/// Files of tables that an LSM tree keeps open. At the bound: the least used is closed.
pub const LSM_OPEN_TABLES_MAX: usize = 48;
/// Records that are counted for a figure of how much of a table is whose. At the bound: the rest is shared out.
pub const SIZE_COUNTED_RECORDS_MAX: usize = 500;
/// Size of a table that a compaction writes, and of the least that is merged. At the bound: the next is begun.
pub const LSM_TABLE_BYTES: u64 = 32 * MIB;
/// Bytes of pages that the database of a node keeps in memory. At the bound: the least used go.
pub const CACHE_BYTES_DEFAULT: u64 = 64 * MIB;
/// Smallest value that `storage.cache_bytes` accepts.
pub const CACHE_BYTES_MIN: u64 = 4 * MIB;

/// Bytes that stay free on the disk, and at most a quarter of it. At the bound: what grows the data is
/// refused. What was acknowledged still goes down, and deletions and compactions pass.
pub const RESERVE_BYTES_DEFAULT: u64 = 256 * MIB;
/// Time between two checks that the files of the data directory are still in place.
pub const FILES_CHECKED_EVERY: Duration = Duration::from_secs(1);
/// Time between two looks at the free space of the disk.
pub const ROOM_LOOK_EVERY: Duration = Duration::from_millis(250);
/// Shortest time between two attempts to hand a leadership over because the disk is nearly full.
pub const ROOM_HAND_OVER_EVERY: Duration = Duration::from_secs(10);

/// Bytes from which on a value that was read keeps the block of lsm-tree's cache that it lies in. A smaller
/// one is copied, so that it does not hold the memory of the values around it.
pub const LSM_SHARED_VALUE_BYTES_MIN: usize = 4 * KIB as usize;
/// Bytes from which on a value that was read keeps its page of sled. A smaller one is copied.
pub const SLED_SHARED_VALUE_BYTES_MIN: usize = 32 * KIB as usize;
/// Longest wait for the lock of a sled database just closed: sled's own threads let go of it a moment
/// after the last handle is dropped. At the bound: the database is not opened.
pub const SLED_LOCK_WAIT_MAX: Duration = Duration::from_secs(5);
