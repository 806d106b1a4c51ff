//! Bounds of groups: replication, reads, snapshots and failover.
//!
//! Each says what happens at it: the producer waits, the request is refused, or the work is cut into batches.

pub mod lease;
pub mod watch;

use std::time::Duration;

pub(crate) use holdfast_host::limits::SICK_AFTER;
pub(crate) use holdfast_store::limits::{LOAD_BYTES_MAX, SNAPSHOT_CHUNK_BYTES};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

// ---- connections --------------------------------------------------------------------------------

/// Shortest time between two counts of the data of a keyspace that is past its limit.
pub const KEYSPACE_COUNTED_EVERY: Duration = Duration::from_secs(1);

// ---- proposals and reads ------------------------------------------------------------------------

/// Longest time that a node works on a request whose client set no deadline, and that a request of
/// any client waits for a leader. etcd allows itself 5 s and twice its election timeout. At the
/// bound: refused with etcd's `request timed out`.
pub const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(7);
/// The same time if this node knows of no leader, holds it for dead, or leads and hears no quorum.
pub const LEADER_LOSS_SHOWN_AFTER: Duration = Duration::from_millis(200);
/// Time between two looks at whether a leader that is waited for is lost.
pub const LEADER_LOSS_LOOK_EVERY: Duration = Duration::from_millis(20);
/// Time after which a leader that waits for a quorum to confirm a read asks it again, and again, beside two
/// round trips.
pub const READ_BEAT_EVERY: Duration = Duration::from_millis(50);
/// Longest wait of a leader for such a confirmation. At the bound the read asks anew who leads.
pub const READ_INDEX_MAX: Duration = Duration::from_secs(2);
/// Longest round of reads: at the bound all its callers have given up. It ends with
/// `etcdserver: no leader`.
pub const READ_ROUND_MAX: Duration = REQUEST_TIMEOUT_DEFAULT;

/// Memory that all groups of a node take to remember the newest versions of keys that were written last. At
/// the bound: some are forgotten, and sought in the store when they are written again. A key of 16 bytes takes
/// about 48, so it holds a million of them.
pub const NEWEST_VERSIONS_BYTES_MAX: usize = 48 * MIB as usize;
/// Memory of the filter that tells which keys were never written, of all groups of a node. At the bound: it
/// takes more and more keys for written, whose versions are then sought in the store.
pub const WRITTEN_KEYS_BYTES: usize = 4 * MIB as usize;
/// Versions that a group walks after a start to learn its keys for that filter. At the bound: it goes without.
pub const LEARNING_RECORDS_MAX: usize = 8_000_000;
/// Versions that it reads at a time. At the bound: others get the processor and the disk.
pub const LEARNING_PIECE_RECORDS_MAX: usize = 4096;
/// How long they have them.
pub const LEARNING_PAUSE: Duration = Duration::from_millis(20);
/// Longest key whose newest version is remembered, in bytes: that of a longer one is sought in the store.
pub const NEWEST_KEY_BYTES_MAX: usize = KIB as usize;

// ---- between nodes ------------------------------------------------------------------------------

/// Bytes of the entries in one append message to a peer, unless one entry is larger. At the bound: cut.
pub const APPEND_BYTES_MAX: u64 = 4 * MIB;
/// Silences of a peer in a row each of which may be twice as long as the one before. A link that
/// carries the largest append message in the longest of them is wide enough.
pub const APPEND_SILENCES_DOUBLED_MAX: u32 = 3;

/// First pause before a peer that could not be reached is tried again; each is twice the one before.
pub const PEER_RETRY_MIN: Duration = Duration::from_millis(40);
/// The longest such pause: a peer that comes back is found within it.
pub const PEER_RETRY_MAX: Duration = Duration::from_millis(160);

/// Chunks of a snapshot that were sent and are not acknowledged. At the bound: wait.
pub const SNAPSHOT_WINDOW_CHUNKS_MAX: usize = 8;
/// Times in a row that one transfer of a snapshot is resumed and gets nowhere before it is begun anew.
pub const SNAPSHOT_RESUMES_MAX: u32 = 10;
/// Longest wait for a checkpoint before its purge is put off.
pub const CHECKPOINT_WAIT_MAX: Duration = Duration::from_secs(60);

/// Commands that share an entry of the log because they arrive together. At the bound: cut.
pub const ENTRY_COMMANDS_MAX: usize = 128;
/// Their bytes. At the bound: cut.
pub const ENTRY_SHARED_BYTES_MAX: u64 = 64 * KIB;
/// Entries applied before their answers go out. At the bound: cut.
pub const APPLY_CHUNK_ENTRIES_MAX: usize = 256;
/// Bytes that the entries of one chunk may write and answer before their answers go out and room in the memory
/// tables is awaited again, unless a single entry does more. At the bound: cut.
pub const APPLY_CHUNK_BYTES_MAX: u64 = MIB;
/// Bytes that a command may scan on a runtime thread. At the bound: it starts again on a blocking thread.
pub const APPLY_SCAN_BYTES_MAX: usize = MIB as usize;
/// Bytes of the records in one step of a large range deletion. At the bound: wait for room in the memory tables.
pub const DELETE_STEP_BYTES_MAX: usize = 256 * KIB as usize;
/// Records looked at in one step of removing superseded versions, between which entries are applied.
pub const GC_STEP_RECORDS_MAX: usize = 512;

// ---- the log ------------------------------------------------------------------------------------

/// How many times as much stays while a follower is being sent a snapshot and will need what comes after it. At the
/// bound: purged, and the follower gets another snapshot.
pub const LOG_FOR_SNAPSHOTS_FACTOR: u64 = 4;

/// Interval between two looks at the size of a node's log.
pub const LOG_BUDGET_INTERVAL: Duration = Duration::from_secs(1);
/// A segment of which at most one part in so many is live is emptied by writing that part again. At the
/// bound: the groups that hold it are purged instead.
pub const LOG_VACATE_FRACTION: u64 = 8;
/// Longest time that a log is over its budget before that is told, and between two times.
pub const LOG_OVER_BUDGET_MAX: Duration = Duration::from_secs(60);

// ---- state --------------------------------------------------------------------------------------

/// Shortest time between two attempts to hand a leadership over because the disk is nearly full.
pub const ROOM_HAND_OVER_EVERY: Duration = Duration::from_secs(10);

// ---- failover -----------------------------------------------------------------------------------

/// Waits of the consensus library below this end at once: its runtime counts in milliseconds.
pub const TIMER_WAIT_MIN: Duration = Duration::from_micros(100);
/// Heartbeats of a leader that may be missed before its followers ask whether it leads.
pub const HEARTBEATS_MISSED_MAX: u32 = 2;
/// How late a heartbeat may be beside that.
pub const HEARTBEAT_DELAY_MAX: Duration = Duration::from_millis(500);
/// Time in which an election finds a leader, beside two round trips, or else is held to have found none. A
/// leader that has won is heard within it; before, nobody stands against it.
pub const ELECTION_SETTLES_WITHIN: Duration = Duration::from_millis(120);
/// Longest wait for a vote that is on its way to the disk before this node stands for election. At the
/// bound it does not.
pub const CAMPAIGN_BEGINS_WITHIN: Duration = Duration::from_millis(200);
/// Longest time that a vote of a candidate for itself takes to reach the disk. At the bound others stand.
pub const CAMPAIGN_SYNC_MAX: Duration = Duration::from_millis(500);
/// Longest time that a campaign waits for others of its node before other nodes stand.
pub const CAMPAIGN_QUEUED_MAX: Duration = Duration::from_secs(1);
/// Campaigns under way on a node. At the bound: wait.
pub const CAMPAIGNS_MAX: usize = 32;
/// Time that a voter which is better placed has to stand before the next one does, beside four round trips.
pub const CAMPAIGN_TURN_MIN: Duration = Duration::from_millis(60);
/// The longest such time, for voters that stood in vain.
pub const CAMPAIGN_TURN_MAX: Duration = Duration::from_secs(1);
/// Turns of others that a voter waits for at most.
pub const CAMPAIGN_TURNS_MAX: u32 = 8;
/// Groups in one message of a survey. At the bound: cut.
pub const SURVEY_GROUPS_MAX: usize = 1024;
/// Longest wait for the answer of a voter to a survey, beside four round trips. It is doubled for each
/// survey in a row that the voter did not answer.
pub const SURVEY_WAIT_MIN: Duration = Duration::from_millis(60);
/// The longest such wait.
pub const SURVEY_WAIT_MAX: Duration = Duration::from_secs(2);
/// Pause between two surveys of a group, doubled each time, beside a round trip.
pub const SURVEY_PAUSE_MIN: Duration = Duration::from_millis(4);
/// The longest such pause.
pub const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Longest time between two looks at the groups of a node: one for all of them.
pub const FAILOVER_LOOK_EVERY: Duration = Duration::from_secs(1);
/// A look that comes so late shows that the node did not run: it makes sure that it still leads.
pub const FAILOVER_OVERSLEPT_MIN: Duration = Duration::from_millis(200);
/// Time after which a leader that reaches no quorum refuses requests.
pub const POWERLESS_AFTER: Duration = Duration::from_millis(200);
/// Time after which a leader whose transfer found nobody says that it leads no longer.
pub const HAND_OVER_STUCK_AFTER: Duration = Duration::from_secs(1);
/// Leaderships that a sick node hands over at a time. At the bound: wait.
pub const HAND_OVERS_MAX: usize = 16;
/// A node whose parts all get on within this time is well: it may lead.
pub const WELL_STALL_MAX: Duration = Duration::from_millis(300);
/// If it still leads after this time, the others stand against it.
pub const SICK_OVERDUE_AFTER: Duration = Duration::from_millis(1_600);
/// Shortest time between two attempts to hand over because of that.
pub const SICK_HAND_OVER_EVERY: Duration = Duration::from_secs(2);
/// Time between two looks at a stall that goes on.
pub const SICK_LOOK_EVERY: Duration = Duration::from_millis(100);

/// Entries that a voter may lack and still be handed the leadership: it gets them within the transfer.
/// Beyond: another voter is chosen, or none.
pub const HAND_OVER_LAG_ENTRIES_MAX: u64 = 1_000;
