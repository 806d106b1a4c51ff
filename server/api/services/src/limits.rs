//! The bounds of the client API. It also re-exports the bounds of the crates below it.
//!
//! Each comment says what happens at the bound: the producer waits, the request is refused, or the work is cut into
//! batches.

pub mod lease;
pub mod watch;

use std::time::Duration;

pub use holdfast_archiver::limits::*;
pub use holdfast_config::limits::*;
pub use holdfast_consensus::limits::*;
pub use holdfast_controller::limits::*;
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

/// Age of the commit of this program. At the bound: a warning, because it lacks the fixes of its libraries.
pub const BUILD_AGE_MAX: Duration = Duration::from_secs(183 * 24 * 3600);
/// Time in which a client's socket accepts no byte. At the bound: closed.
pub const CLIENT_WRITE_STALL_MAX: Duration = Duration::from_secs(60);
