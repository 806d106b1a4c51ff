//! Bounds of groups: replication, reads, snapshots and failover.
//!
//! Each comment says what happens at the bound: the producer waits, the request is refused, or the work is cut into
//! batches.

pub mod lease;
pub mod watch;

use std::time::Duration;

pub(crate) use holdfast_host::limits::SICK_AFTER;
pub(crate) use holdfast_store::limits::{LOAD_BYTES_MAX, SNAPSHOT_CHUNK_BYTES};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

// ---- requests and reads -------------------------------------------------------------------------

/// Timeout of a request whose client set no deadline, and longest wait of any request for a leader. etcd allows 5 s
/// plus twice its election timeout. At the bound: refused with etcd's `request timed out`.
pub const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(7);
/// Longest wait for a leader if this node knows of none, suspects it, or leads and hears no quorum.
pub const LEADER_LOSS_SHOWN_AFTER: Duration = Duration::from_millis(200);
/// Interval at which a waiting request checks whether the leader is lost.
pub const LEADER_LOSS_LOOK_EVERY: Duration = Duration::from_millis(20);
/// Interval at which a leader asks a quorum again to confirm a read, plus two round trips.
pub const READ_BEAT_EVERY: Duration = Duration::from_millis(50);
/// Longest wait of a leader for that confirmation. At the bound: the read looks for the leader again.
pub const READ_INDEX_MAX: Duration = Duration::from_secs(2);
/// Longest read round. At the bound: all its callers have given up, and it ends with `etcdserver: no leader`.
pub const READ_ROUND_MAX: Duration = REQUEST_TIMEOUT_DEFAULT;
/// Shortest interval between two counts of the data of a keyspace that is over its quota.
pub const KEYSPACE_COUNTED_EVERY: Duration = Duration::from_secs(1);

// ---- proposing and applying ---------------------------------------------------------------------

/// Concurrent commands that share one log entry. At the bound: cut.
pub const ENTRY_COMMANDS_MAX: usize = 128;
/// Bytes of the commands that share one log entry. At the bound: cut.
pub const ENTRY_SHARED_BYTES_MAX: u64 = 64 * KIB;
/// Commands in flight from which on the next ones wait to fill an entry.
pub const ENTRY_LINGER_IN_FLIGHT_MIN: usize = 8;
/// How long they wait. At the bound: the entry is proposed as it is.
pub const ENTRY_LINGER_MAX: Duration = Duration::from_millis(4);
/// Entries that are applied before their answers are sent. At the bound: cut.
pub const APPLY_CHUNK_ENTRIES_MAX: usize = 256;
/// Bytes of the writes and answers of one chunk, unless a single entry has more. At the bound: the answers are sent,
/// and applying waits for space in the memory tables.
pub const APPLY_CHUNK_BYTES_MAX: u64 = MIB;
/// Bytes that a command may scan on a runtime thread. At the bound: it starts again on a blocking thread.
pub const APPLY_SCAN_BYTES_MAX: usize = MIB as usize;
/// Bytes of the records in one step of a large range deletion. At the bound: wait for space in the memory tables.
pub const DELETE_STEP_BYTES_MAX: usize = 256 * KIB as usize;
/// Records that one step of garbage collection examines. Entries are applied between steps.
pub const GC_STEP_RECORDS_MAX: usize = 512;

// ---- version cache ------------------------------------------------------------------------------

/// Memory of the version cache, for all groups of a node. A key of 16 bytes takes about 48, so it holds a million
/// such keys. At the bound: some are evicted, and their next write seeks in the store.
pub const NEWEST_VERSIONS_BYTES_MAX: usize = 48 * MIB as usize;
/// Longest cached key, in bytes. Beyond: a write of the key seeks in the store.
pub const NEWEST_KEY_BYTES_MAX: usize = KIB as usize;
/// Keys missing from that cache that are worth a thread to read them ahead. Fewer are read while applying.
pub const READ_AHEAD_KEYS_MIN: usize = 8;
/// Keys that are read ahead for one entry. At the bound: the rest is read while applying.
pub const READ_AHEAD_KEYS_MAX: usize = 4096;
/// Threads that read ahead for one group. At the bound: each reads more keys.
pub const READ_AHEAD_THREADS_MAX: usize = 8;
/// Memory of the filter of written keys, for all groups of a node. As it fills, false positives cause more seeks.
pub const WRITTEN_KEYS_BYTES: usize = 16 * MIB as usize;
/// Versions that a group scans after a start to fill that filter. At the bound: the group does not use the filter.
pub const LEARNING_RECORDS_MAX: usize = 32_000_000;
/// Versions that the key scan reads at a time. At the bound: it pauses, so other work gets the CPU and the disk.
pub const LEARNING_PIECE_RECORDS_MAX: usize = 4096;
/// Pause between two pieces of the key scan.
pub const LEARNING_PAUSE: Duration = Duration::from_millis(20);

// ---- replication and snapshots ------------------------------------------------------------------

/// Bytes of the entries in one append message to a peer, unless one entry is larger. At the bound: cut.
pub const APPEND_BYTES_MAX: u64 = 4 * MIB;
/// Times in a row that the allowed silence of a peer doubles. A link is fast enough if it carries the largest append
/// message within the longest silence.
pub const APPEND_SILENCES_DOUBLED_MAX: u32 = 3;
/// First pause before an unreachable peer is tried again. Each further pause doubles.
pub const PEER_RETRY_MIN: Duration = Duration::from_millis(40);
/// Longest pause before an unreachable peer is tried again. A peer that returns is found within it.
pub const PEER_RETRY_MAX: Duration = Duration::from_millis(160);
/// Chunks of a snapshot that are sent but not acknowledged. At the bound: wait.
pub const SNAPSHOT_WINDOW_CHUNKS_MAX: usize = 8;
/// Times in a row that a snapshot transfer resumes without progress. At the bound: it starts over.
pub const SNAPSHOT_RESUMES_MAX: u32 = 10;

// ---- log and disk space -------------------------------------------------------------------------

/// Longest wait for a checkpoint. At the bound: the purge is postponed.
pub const CHECKPOINT_WAIT_MAX: Duration = Duration::from_secs(60);
/// Factor by which the retained log may grow while a follower receives a snapshot and needs the entries after it. At
/// the bound: the log is purged, and the follower gets another snapshot.
pub const LOG_FOR_SNAPSHOTS_FACTOR: u64 = 4;
/// Interval between two checks of the size of a node's log.
pub const LOG_BUDGET_INTERVAL: Duration = Duration::from_secs(1);
/// A segment is relocated if at most one part in this many is live. Beyond: the groups that hold it are purged.
pub const LOG_VACATE_FRACTION: u64 = 8;
/// Time that a log is over its budget before the node reports it, and the interval between reports.
pub const LOG_OVER_BUDGET_MAX: Duration = Duration::from_secs(60);
/// Shortest interval between two attempts to transfer a leadership because the disk is nearly full.
pub const ROOM_HAND_OVER_EVERY: Duration = Duration::from_secs(10);

// ---- elections ----------------------------------------------------------------------------------

/// Waits of openraft below this end at once, because its runtime counts in milliseconds.
pub const TIMER_WAIT_MIN: Duration = Duration::from_micros(100);
/// Heartbeats that followers may miss before they ask whether their leader still leads.
pub const HEARTBEATS_MISSED_MAX: u32 = 2;
/// Delay of a heartbeat that is tolerated in addition to the missed ones.
pub const HEARTBEAT_DELAY_MAX: Duration = Duration::from_millis(500);
/// Time in which the winner of an election is heard, plus two round trips. Until then, no voter campaigns against it.
/// At the bound: the election counts as failed.
pub const ELECTION_SETTLES_WITHIN: Duration = Duration::from_millis(120);
/// Longest wait for a pending vote to reach the disk before this node campaigns. At the bound: it does not campaign.
pub const CAMPAIGN_BEGINS_WITHIN: Duration = Duration::from_millis(200);
/// Longest time for a candidate's own vote to reach the disk. At the bound: other voters campaign.
pub const CAMPAIGN_SYNC_MAX: Duration = Duration::from_millis(500);
/// Longest wait of a campaign behind others on its node. At the bound: other voters campaign.
pub const CAMPAIGN_QUEUED_MAX: Duration = Duration::from_secs(1);
/// Concurrent campaigns on a node. At the bound: wait.
pub const CAMPAIGNS_MAX: usize = 32;
/// Length of a turn, plus four round trips: the time that a better candidate has before the next one campaigns.
pub const CAMPAIGN_TURN_MIN: Duration = Duration::from_millis(60);
/// Longest turn, for voters whose campaigns have failed.
pub const CAMPAIGN_TURN_MAX: Duration = Duration::from_secs(1);
/// Most turns of other voters that a voter waits for.
pub const CAMPAIGN_TURNS_MAX: u32 = 8;

// ---- failover -----------------------------------------------------------------------------------

/// Groups in one poll message. At the bound: cut.
pub const SURVEY_GROUPS_MAX: usize = 1024;
/// First timeout for a voter's answer to a poll, plus four round trips. It doubles for each poll in a row that the
/// voter did not answer.
pub const SURVEY_WAIT_MIN: Duration = Duration::from_millis(60);
/// Longest timeout for a voter's answer to a poll.
pub const SURVEY_WAIT_MAX: Duration = Duration::from_secs(2);
/// First pause between two polls of a group, plus a round trip. Each further pause doubles.
pub const SURVEY_PAUSE_MIN: Duration = Duration::from_millis(4);
/// Longest pause between two polls of a group.
pub const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Longest interval between two failover checks. One check covers all groups of a node.
pub const FAILOVER_LOOK_EVERY: Duration = Duration::from_secs(1);
/// A check that is this late shows that the node was paused. The node then verifies that it still leads.
pub const FAILOVER_OVERSLEPT_MIN: Duration = Duration::from_millis(200);
/// Time after which a leader that reaches no quorum refuses requests.
pub const POWERLESS_AFTER: Duration = Duration::from_millis(200);

// ---- leadership transfers and degraded nodes ----------------------------------------------------

/// Entries that a voter may lack and still receive the leadership. It gets them during the transfer. Beyond: another
/// voter is chosen, or none.
pub const HAND_OVER_LAG_ENTRIES_MAX: u64 = 1_000;
/// Time after which a leader whose transfer has not finished reports that it no longer leads.
pub const HAND_OVER_STUCK_AFTER: Duration = Duration::from_secs(1);
/// Leaderships that a degraded node transfers at a time. At the bound: wait.
pub const HAND_OVERS_MAX: usize = 16;
/// A node whose stalls are shorter than this is healthy and may lead.
pub const WELL_STALL_MAX: Duration = Duration::from_millis(300);
/// If a stalled node still leads after this time, the other voters campaign against it.
pub const SICK_OVERDUE_AFTER: Duration = Duration::from_millis(1_600);
/// Shortest interval between two attempts to transfer a leadership because of a stall.
pub const SICK_HAND_OVER_EVERY: Duration = Duration::from_secs(2);
/// A peer counts as not healthy for this long after its stall has ended.
pub const STALL_REMEMBERED: Duration = Duration::from_millis(500);
/// A replica is degraded after a stall of this length. That is before its leader hands over, so no write is waiting on
/// a node that cannot learn of its successor.
pub const DEGRADED_AFTER_STALL: Duration = Duration::from_millis(400);
/// A follower is degraded if it has not applied what was committed this long ago.
pub const DEGRADED_AFTER_LAG: Duration = Duration::from_secs(2);
/// A replica stays degraded for this long after its last symptom.
pub const DEGRADED_HOLD: Duration = Duration::from_secs(1);
/// Interval between two checks of an ongoing stall.
pub const SICK_LOOK_EVERY: Duration = Duration::from_millis(100);

/// Entries that a recovery appends to a log at once. At the bound: the rest follows in the next batch.
pub const RECOVERY_APPEND_ENTRIES_MAX: usize = 1_024;
