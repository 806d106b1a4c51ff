//! Bounds of the state store.
//!
//! Each says what happens at it: the producer waits, the request is refused, or the work is cut into batches.

use std::time::Duration;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const GIB: u64 = 1024 * MIB;

// ---- requests of clients ------------------------------------------------------------------------

/// Largest value that `limits.request_bytes_max` accepts: one request is one Raft entry, and while
/// it is written and replicated no other entry of its group passes it.
pub const REQUEST_BYTES_CEILING: u64 = 16 * MIB;
/// What the wire may carry beyond a request, in bytes, before the connection itself refuses: so
/// that a request slightly too large gets etcd's status and not a transport error.
pub const REQUEST_OVERHEAD_BYTES_MAX: u64 = 512 * KIB;

// ---- between nodes ------------------------------------------------------------------------------

/// Bytes of records in one chunk of a snapshot, unless a single record is larger. At the bound: cut.
pub const SNAPSHOT_CHUNK_BYTES: u64 = MIB;
/// Largest chunk of a snapshot, in bytes: one that was full but for a byte when the largest record came,
/// with its encoding. A larger one is refused when appended, and damage when read.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize =
    (SNAPSHOT_CHUNK_BYTES + REQUEST_BYTES_CEILING + REQUEST_OVERHEAD_BYTES_MAX) as usize;
/// Bytes of the id of a snapshot. A longer one is refused.
pub const SNAPSHOT_ID_BYTES_MAX: usize = 1024;

/// Records that a scan copies out of a memory table at first, while it holds the table's lock.
pub const TABLE_SCAN_FIRST_RECORDS: usize = 2;
/// The same, of a scan that has gone on for a while. At the bound: the lock is let go in between.
pub const TABLE_SCAN_RECORDS_MAX: usize = 128;

// ---- state --------------------------------------------------------------------------------------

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

/// Bytes from which on a value that was read keeps the block of lsm-tree's cache that it lies in. A smaller
/// one is copied, so that it does not hold the memory of the values around it.
pub const LSM_SHARED_VALUE_BYTES_MIN: usize = 4 * KIB as usize;
/// Bytes from which on a value that was read keeps its page of sled. A smaller one is copied.
pub const SLED_SHARED_VALUE_BYTES_MIN: usize = 32 * KIB as usize;
/// Longest wait for the lock of a sled database just closed: sled's own threads let go of it a moment
/// after the last handle is dropped. At the bound: the database is not opened.
pub const SLED_LOCK_WAIT_MAX: Duration = Duration::from_secs(5);

// ---- failure detection --------------------------------------------------------------------------

/// Time between two checks that the state disk makes progress, while applying waits for it.
pub const STATE_PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(50);

// ---- reads ------------------------------------------------------------------------------------

/// The cache of latest values gets one part in so many of `storage.cache_bytes`. The engine gets the rest.
pub const VALUE_CACHE_FRACTION: u64 = 4;
/// Bytes of a key and its value in the cache of latest values. A larger one is read from the store.
pub const CACHED_VALUE_BYTES_MAX: usize = 32 * KIB as usize;
/// Records that a block of an LSM table should hold. Large records compress well only in a large block.
pub const LSM_BLOCK_RECORDS: u64 = 8;
/// Smallest block of an LSM table, before compression. A point read decompresses one block.
pub const LSM_BLOCK_BYTES_MIN: u64 = 4 * KIB;
/// Bytes at which a block ends, however large its records are.
pub const LSM_BLOCK_BYTES_MAX: u64 = 64 * KIB;
