//! Bounds of the settings: defaults, and the ranges that are accepted.

pub(crate) use holdfast_store::limits::{REQUEST_BYTES_CEILING, SNAPSHOT_CHUNK_BYTES};
pub(crate) use holdfast_wal::limits::LOG_SEGMENT_BYTES_DEFAULT;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const GIB: u64 = 1024 * MIB;

// ---- requests of clients ------------------------------------------------------------------------

/// Largest request of a client, in encoded bytes. etcd's default. Beyond it: refused with
/// `InvalidArgument` and etcd's message `etcdserver: request is too large`.
pub const REQUEST_BYTES_DEFAULT: u64 = 3 * MIB / 2;
/// Smallest value that `limits.request_bytes_max` accepts.
pub const REQUEST_BYTES_MIN: u64 = KIB;

/// Operations in one list of a transaction. etcd's default. Beyond it: refused with
/// `InvalidArgument` and etcd's message `etcdserver: too many operations in txn request`.
pub const TXN_OPS_DEFAULT: usize = 128;
/// Largest value that `limits.txn_ops_max` accepts: a transaction is applied in one step, during
/// which no other entry of its group is.
pub const TXN_OPS_CEILING: usize = 16 * 1024;

/// Threads that serve requests on one node. Beyond: the configuration is refused.
pub const WORKER_THREADS_MAX: u64 = 1024;

// ---- connections --------------------------------------------------------------------------------

/// Largest value that `placement.dead_after_ms` accepts: a week.
pub const DEAD_AFTER_MS_CEILING: u64 = 7 * 24 * 3_600_000;

// ---- proposals and reads ------------------------------------------------------------------------

/// Proposals of one group that are under way on this node. At the bound: refused at once.
pub const PROPOSALS_IN_FLIGHT_DEFAULT: usize = 4096;
/// Largest value that `limits.proposals_in_flight_max` accepts.
pub const PROPOSALS_IN_FLIGHT_CEILING: usize = 1024 * 1024;
/// Encoded bytes of the proposals of one group that are under way on this node. At the bound:
/// refused at once. Keeps a burst of large values from filling memory long before the count does.
pub const PROPOSALS_IN_FLIGHT_BYTES_DEFAULT: u64 = 64 * MIB;

/// Linearizable reads of one group that wait for their read index. At the bound: refused at once.
/// They cost little while they wait, because they share the rounds. Who gives up leaves its place.
pub const READS_WAITING_DEFAULT: usize = 16 * 1024;

/// Clients in the retry table of a keyspace. At the bound the one idle for longest gives way: its
/// requests are refused until it registers again. A client takes about 1 KiB of memory on every node.
pub const RETRY_CLIENTS_DEFAULT: usize = 4096;
/// Largest value that `limits.retry_clients_max` accepts: the index of the table is in memory.
pub const RETRY_CLIENTS_CEILING: usize = 256 * 1024;
/// Bytes of the records of the retry table of a keyspace. At the bound the clients idle for longest give way.
pub const RETRY_BYTES_DEFAULT: u64 = 64 * MIB;
/// Smallest value that `limits.retry_bytes_max` accepts.
pub const RETRY_BYTES_MIN: u64 = MIB;
/// Largest value that `limits.retry_bytes_max` accepts: a snapshot copies the table.
pub const RETRY_BYTES_CEILING: u64 = GIB;

// ---- between nodes ------------------------------------------------------------------------------

/// Requests queued for one peer before they are packed into batches. At the bound: refused at once.
pub const FORWARD_QUEUE_REQUESTS_DEFAULT: usize = 8192;

/// Entries in one append message to a peer. At the bound: cut.
pub const APPEND_ENTRIES_DEFAULT: u64 = 512;
/// Largest value that `raft.max_payload_entries` accepts.
pub const APPEND_ENTRIES_CEILING: u64 = 65_536;

/// Bytes of snapshots that a node sends per second, all receivers together. At the bound: wait.
/// Keeps the catch-up of one node from starving the replication of the others.
pub const SNAPSHOT_BYTES_PER_SECOND_DEFAULT: u64 = 64 * MIB;

// ---- the log ------------------------------------------------------------------------------------

/// Smallest value that `storage.log_segment_bytes` accepts.
pub const LOG_SEGMENT_BYTES_MIN: u64 = MIB;
/// Largest value that `storage.log_segment_bytes` accepts: allocation of a segment must stay short.
pub const LOG_SEGMENT_BYTES_CEILING: u64 = GIB;

/// Entries of a group that stay in the log behind its checkpoint, for followers that were away. At
/// the bound: purged, and a follower that needs them gets a snapshot.
pub const LOG_ENTRIES_DEFAULT: u64 = 200_000;
/// Bytes of a group that stay in the log behind its checkpoint. At the bound: as above.
pub const LOG_BYTES_DEFAULT: u64 = 256 * MIB;

/// Segments more than two groups with full logs that the log of a node may have, unless
/// `storage.log_bytes_max` says otherwise: the active one, the prepared one, those kept to be used again,
/// and some that are partly live.
pub const LOG_BUDGET_SLACK_SEGMENTS: u64 = 8;

// ---- state --------------------------------------------------------------------------------------

/// Bytes of the memory tables of all groups. When they are full they go to the database while others fill;
/// when those are full too, applying waits.
pub const TABLE_BYTES_DEFAULT: u64 = 32 * MIB;
/// Smallest value that `storage.table_bytes_max` accepts.
pub const TABLE_BYTES_MIN: u64 = 4 * MIB;
/// Bytes of pages that the database of a node keeps in memory. At the bound: the least used go.
pub const CACHE_BYTES_DEFAULT: u64 = 64 * MIB;
/// Smallest value that `storage.cache_bytes` accepts.
pub const CACHE_BYTES_MIN: u64 = 4 * MIB;

/// Bytes that stay free on the disk, and at most a quarter of it. At the bound: what grows the data is
/// refused. What was acknowledged still goes down, and deletions and compactions pass.
pub const RESERVE_BYTES_DEFAULT: u64 = 256 * MIB;
