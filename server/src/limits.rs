//! The bounds of the client API and the node. It also re-exports the bounds of the other server crates.
//!
//! A node has no unbounded queue, buffer, batch or cache. Each crate defines its bounds in its own `limits.rs`.
//! `relations` checks all of them against each other at compile time. A name ends with its unit and `_MAX` or `_MIN`.
//! Its documentation says what happens at the bound:
//!
//! - **wait**: the producer is blocked until there is room.
//! - **refuse**: the request fails at once with `ResourceExhausted`, or with etcd's status if etcd has one. It has no
//!   partial effect.
//! - **cut**: the work is split and continues in the next batch.
//!
//! A bound that operators can change is a setting of [`crate::config::Config`]. Its constant ends with `_DEFAULT`, and
//! the accepted range is defined next to it.

pub mod lease;
mod relations;
pub mod watch;

use std::time::Duration;

pub use holdfast_config::limits::*;
pub use holdfast_consensus::limits::*;
pub use holdfast_detector::limits::*;
pub use holdfast_gateway::limits::*;
pub use holdfast_host::limits::*;
pub use holdfast_identity::limits::*;
pub use holdfast_keyspace::limits::*;
pub use holdfast_net::limits::*;
pub use holdfast_store::limits::*;
pub use holdfast_transport::limits::*;
pub use holdfast_wal::limits::*;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

// ---- client requests ----------------------------------------------------------------------------

/// Bytes that a client may send on one stream before the server reads them. At the bound: wait.
pub const CLIENT_STREAM_WINDOW_BYTES: u32 = MIB as u32;
/// Bytes that a client may send on one connection before the server reads them. At the bound: wait.
/// h2 also charges each small unread frame up to 256 bytes, and closes the connection when these charges exceed half
/// of this window. This size lets one stream fill its window with frames of 7 bytes: Go clients send each keep-alive
/// in its own frame, and all of them at once after they reconnect. It also lets every stream send its request in many
/// small frames.
pub const CLIENT_CONNECTION_WINDOW_BYTES: u32 = 2 * 256 * (CLIENT_STREAM_WINDOW_BYTES / 7);

/// Bytes of the metadata of one request, counted as HTTP/2 counts them. At the bound: refused.
pub const METADATA_BYTES_MAX: usize = 16 * KIB as usize;

/// Bytes of metadata on the wire, on a connection that was opened while authentication is on. Any caller can make
/// the node hold them. Beyond: the stream or the connection ends.
pub const METADATA_WIRE_WITH_USERS_BYTES_MAX: u32 = 2 * METADATA_BYTES_MAX as u32;
/// Bytes of the whole body of a request or stream whose caller has no valid user while authentication is on. At the
/// bound: refused.
pub const UNVERIFIED_BODY_BYTES_MAX: usize = 8 * KIB as usize;
/// Bytes of one read from the connection of such a caller. Larger reads would make hyper's buffer grow. At the bound:
/// cut.
pub const UNVERIFIED_READ_BYTES_MAX: usize = 8 * KIB as usize;
/// Bytes that such a connection passes on while the gate decides about one of its requests. At the bound: wait.
pub const UNVERIFIED_AHEAD_BYTES_MAX: usize = 16 * KIB as usize;
/// Reads and requests of such callers that go on in one round of the event loop. At the bound: wait.
pub const UNVERIFIED_TURNS_MAX: usize = 4;
/// Time in which no byte of a large gRPC message arrives. At the bound: refused with `DeadlineExceeded`.
pub const BODY_STALL_MAX: Duration = Duration::from_secs(30);

/// How much before its deadline a request is answered, at most; of short times a twentieth. At the
/// bound: what is not done is given up.
pub const DEADLINE_MARGIN_MAX: Duration = Duration::from_millis(10);
/// A request for a keyspace that exists and does not run on the node yet waits so long. Beyond: refused.
pub const KEYSPACE_START_WAIT_MAX: Duration = Duration::from_secs(2);
/// Bytes by which a restored key with its value may exceed the largest request. Beyond: the restore is refused.
pub const RESTORE_RECORD_OVERHEAD_BYTES: u64 = 64;
/// Names of zones and nodes whose loss is played through at once. Beyond: refused.
pub const WHAT_IF_LOST_MAX: usize = 256;
/// Longest time that a leadership is handed over in on request. At the bound: the request fails.
pub const HAND_OVER_REQUEST_MAX: Duration = Duration::from_secs(5);

// ---- HTTP and the JSON gateway ------------------------------------------------------------------

/// Time that an HTTP/1 connection may wait for the head of its next request. It is longer than the 90 s after which
/// Go's client closes an idle connection. At the bound: closed.
pub const HTTP_IDLE_MAX: Duration = Duration::from_secs(120);
/// Bytes of the head of an HTTP/1 request, and of a connection's buffers. At the bound: refused with 431.
pub const HTTP_HEAD_BYTES_MAX: usize = 64 * KIB as usize;
/// Bytes of an HTTP/2 body that are discarded after its request was answered. At the bound: the stream is reset.
pub const HTTP2_DRAIN_BYTES_MAX: usize = 16 * KIB as usize;

// ---- reads --------------------------------------------------------------------------------------

/// Reads of more than single keys, and hashes, that are worked on at a time: they take a thread and
/// the processor. At the bound: wait for a place in turn, as long as the client does.
pub const READS_WORKING_MAX: usize = 16;
/// Such reads that wait to be worked on. At the bound: refused at once.
pub const READS_FOR_A_PLACE_MAX: usize = 16 * 1024;
/// Such reads that wait for memory and leave their places to others. At the bound: the next keep theirs.
pub const READS_FOR_MEMORY_MAX: usize = 64;
/// Records that such a read walks between two looks at whether anybody still waits for it.
pub const WALK_RECORDS_MAX: usize = 256;
/// Memory for the answers of all such reads of a node, in bytes, until they are sent; each counts
/// twice, as it is encoded. At the bound one of them may go beyond it, because it could be larger than
/// the bound itself; the others wait, and are refused when none was given back for [`REQUEST_TIMEOUT_DEFAULT`].
pub const READ_MEMORY_BYTES_MAX: usize = 256 * MIB as usize;
/// Keys of a read that is answered at once by whoever has it, and not counted. More: with the large ones.
pub const SMALL_READ_KEYS_MAX: usize = 8;
/// Bytes of an answer that are not counted, so that small ones never wait.
pub const READ_FREE_BYTES_MAX: usize = MIB as usize;
/// Bytes by which an answer takes up more of that memory.
pub const READ_STEP_BYTES: usize = MIB as usize;
/// Bytes of a large answer that its connection gets at a time. At the bound: cut.
pub const RESPONSE_SLICE_BYTES: usize = 64 * KIB as usize;
/// Bytes of the keys and values of a `Range` that is answered from memory. At the bound: read and sent in chunks.
pub const RANGE_WHOLE_BYTES_MAX: usize = 8 * MIB as usize;
/// Bytes after which such a chunk, or one of `RangeStream`, ends. With one more value of the default size it stays
/// below the 4 MiB that gRPC clients accept by default.
pub const LISTING_CHUNK_BYTES: usize = 256 * KIB as usize;
/// Time for which a response in chunks holds back garbage collection. At the bound: it fails if its revision is
/// compacted.
pub const LISTING_PIN_MAX: Duration = Duration::from_secs(60);

// ---- forwarded client requests ------------------------------------------------------------------

/// Requests for keyspaces without a replica on this node that it has forwarded and whose answers are not sent
/// yet. At the bound: refused at once.
pub const PASSED_REQUESTS_MAX: usize = 4096;
/// Bytes of those that have no answer yet. At the bound: refused at once.
pub const PASSED_BYTES_MAX: usize = 64 * MIB as usize;
/// Time after which the nodes with a replica are asked again of which none could answer.
pub const PASSED_AGAIN_AFTER: Duration = Duration::from_millis(50);
/// Time that a node without a replica waits for the term and revision of a keyspace, if it can answer without them.
pub const REMOTE_HEADER_WAIT_MAX: Duration = Duration::from_secs(1);

// ---- leader checks ------------------------------------------------------------------------------

/// Time in which reads find no leader with a quorum before it counts as lost, if nothing else shows it.
pub const LEADER_SILENCE_MAX: Duration = Duration::from_secs(1);
/// Age up to which a read index proves that there is a leader, to requests that want one.
pub const LEADER_PROOF_AGE_MAX: Duration = Duration::from_millis(160);
/// Time after which a group without a leader is told of.
pub const LEADERLESS_TOLD_AFTER: Duration = Duration::from_secs(5);

// ---- connections and open files -----------------------------------------------------------------

/// Connections of clients to one node, however many files it may open. At the bound: one that has not
/// finished its handshake is closed, or else the new one.
pub const CLIENT_CONNECTIONS_MAX: u64 = 16 * 1024;
/// Connections of clients below which a node warns that the limit of its files is low.
pub const CLIENT_CONNECTIONS_FEW: u64 = 512;
/// Connections of clients that a node takes even where files could run out: it must stay within reach.
pub const CLIENT_CONNECTIONS_MIN: u64 = 16;
/// Connections with each other member, in each direction: five at work, and those that broke and whose
/// end has not noticed yet.
pub const CONNECTIONS_PER_PEER_MAX: u64 = 12;
/// Connections to the port of peers that belong to no member, if all members have all of theirs. At
/// the bound: as with clients, where a call that a member has signed counts as the handshake.
pub const PEER_PORT_STRANGERS_MAX: u64 = 16;
/// How long founders listen for a cluster that they belonged to, before they found one.
pub const FOUNDERS_WAIT: Duration = Duration::from_secs(1);
/// Time between two checks for a conflict with another cluster.
pub const CONFLICT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before a node asks for a member id again.
pub const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// The same after a refusal that only an operator can end.
pub const JOIN_REFUSED_INTERVAL: Duration = Duration::from_secs(3);
/// How long a node with damaged files asks for a new member id. At the bound: it exits.
pub const REJOIN_AFTER_DAMAGE_MAX: Duration = Duration::from_secs(10);

/// Age of the commit of this program. At the bound: a warning, because it lacks the fixes of its libraries.
pub const BUILD_AGE_MAX: Duration = Duration::from_secs(183 * 24 * 3600);

/// Time in which a client's socket accepts no byte. At the bound: closed.
pub const CLIENT_WRITE_STALL_MAX: Duration = Duration::from_secs(60);

/// Files that a node keeps open for itself: standard streams, sockets it listens on, events of the
/// runtime, the lock of its directory, and connections that were told to go.
pub const DESCRIPTORS_RESERVED: u64 = 32;
/// Files of the database of a node: those that it keeps open, and those that a compaction reads and writes.
pub const DESCRIPTORS_OF_STATE: u64 = LSM_OPEN_TABLES_MAX as u64 + 16;
/// Files of one group beside its log and its state: a snapshot that comes and one that goes to each of
/// some followers.
pub const DESCRIPTORS_PER_GROUP: u64 = 8;
/// Groups that have such files at the same time, and find some set aside. Others take from those of clients.
pub const DESCRIPTORS_GROUPS_MAX: u64 = 64;

// ---- groups and the data directory --------------------------------------------------------------

/// Groups of a node that start at the same time. At the bound: wait.
pub const GROUPS_STARTING_MAX: usize = 16;
/// Groups of a node that fetch a lost state from a peer at the same time. At the bound: wait.
pub const GROUPS_RESTORING_MAX: usize = 4;
/// A stop of a group is waited for so long, and a lost state by a start. Beyond: told; a stop goes on by itself.
pub const GROUP_CHANGE_MAX: Duration = Duration::from_secs(30);
/// The state machine of a group that stops goes on so long with what it was given. Beyond: given up.
pub const MACHINE_END_MAX: Duration = Duration::from_secs(5);
/// Entries in the log of the system keyspace. They stay in memory, and its snapshot is small.
pub const SYSTEM_LOG_ENTRIES_MAX: u64 = 5_000;

/// Longest time in which a peer confirms none of the entries that it was sent, before its stream is given
/// up. While a stream is open the log is not purged past what its peer has confirmed, so the log of a
/// leader may grow past its bounds by what is written in this time.
pub const APPEND_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Longest silence of the receiver of a snapshot. At the bound the transfer is resumed. A receiver that
/// gets on with installing is not silent, however long it takes.
pub const SNAPSHOT_STALL_MAX: Duration = Duration::from_secs(60);
/// Interval at which what peers have promised is written down. A crash of all nodes forgets as much.
pub const PROMISES_SAVED_EVERY: Duration = Duration::from_secs(2);

/// Time between two checks that the files of the data directory are still in place.
pub const FILES_CHECKED_EVERY: Duration = Duration::from_secs(1);
/// Time between two looks at the free space of the disk.
pub const ROOM_LOOK_EVERY: Duration = Duration::from_millis(250);

// ---- log output ---------------------------------------------------------------------------------

/// Bytes of lines that wait to be written to standard error. At the bound: lost, and counted.
pub const LOG_QUEUE_OUTPUT_BYTES_MAX: usize = MIB as usize;
/// Bytes of one line. At the bound: cut, and marked.
pub const LOG_LINE_BYTES_MAX: usize = 16 * KIB as usize;
/// Shortest time between two lines that tell how many others were lost.
pub const LOG_LOST_NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// Longest time that a process which ends waits for standard error. At the bound: lost.
pub const LOG_FLUSH_MAX: Duration = Duration::from_secs(1);
/// Time in which lines that are the same are counted together.
pub const LOG_REPEAT_WINDOW: Duration = Duration::from_secs(60);
/// Lines that are the same and logged one by one when a condition begins. At the bound: counted, and
/// summed up at the end of the window.
pub const LOG_REPEATS_MAX: u32 = 3;
/// Different lines that are told apart in a window. What comes beyond is counted together.
pub const LOG_REPEATS_TRACKED_MAX: usize = 1024;
/// Lines in a window that are not told apart and still logged. At the bound: counted, and summed up.
pub const LOG_UNTRACKED_LINES_MAX: u32 = 60;
/// Bytes of the line that a summary quotes. At the bound: cut.
pub const LOG_SUMMARY_BYTES_MAX: usize = 512;

// ---- shutdown -----------------------------------------------------------------------------------

/// Longest time that a server which takes no more requests waits for those under way.
pub const DRAIN_MAX: Duration = Duration::from_secs(2);
/// The same for peers: their streams have no end of their own, and the groups behind have stopped.
pub const PEER_DRAIN_MAX: Duration = Duration::from_millis(100);
/// Longest time that a node takes to stop from the first signal on, in milliseconds. At the bound its
/// process ends by force, with exit code 5: the log has what the checkpoint lacks.
pub const STOP_MS_MAX: u64 = 10_000;
