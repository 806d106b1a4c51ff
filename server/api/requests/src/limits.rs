//! The limits that all services share. This module also re-exports the limits of the crates that it uses.
//!
//! Each comment says what happens at the bound: the producer waits, the request is refused, or the work is cut into
//! batches.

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
pub use holdfast_standing::limits::*;
pub use holdfast_store::limits::*;
pub use holdfast_transport::limits::*;
pub use holdfast_wal::limits::*;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

// ---- client requests ----------------------------------------------------------------------------

/// Size of one request's metadata, counted as HTTP/2 counts header lists. At the bound: refused.
pub const METADATA_BYTES_MAX: usize = 16 * KIB as usize;
/// Bytes in the whole request body of an unauthenticated caller while authentication is on. At the bound: refused.
pub const UNVERIFIED_BODY_BYTES_MAX: usize = 8 * KIB as usize;
/// Bytes in one socket read from an unauthenticated connection. Larger reads would make hyper's buffer grow. At the
/// bound: the rest is read later.
pub const UNVERIFIED_READ_BYTES_MAX: usize = 8 * KIB as usize;
/// Bytes read from an unauthenticated connection while the access check of one of its requests runs. At the bound:
/// wait.
pub const UNVERIFIED_AHEAD_BYTES_MAX: usize = 16 * KIB as usize;
/// Socket reads and requests of unauthenticated callers that may proceed in one round of the event loop. At the bound:
/// the others wait.
pub const UNVERIFIED_TURNS_MAX: usize = 4;
/// Longest pause while a large gRPC request message arrives. At the bound: refused with `DeadlineExceeded`.
pub const BODY_STALL_MAX: Duration = Duration::from_secs(30);
/// How long a request waits for an existing keyspace to start on this node. Time for round trips is added. At the
/// bound: refused.
pub const KEYSPACE_START_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long before the client's deadline the node abandons a request and responds. For a short timeout, the margin is a
/// twentieth of the timeout.
pub const DEADLINE_MARGIN_MAX: Duration = Duration::from_millis(10);
/// Longest time for a leadership transfer that a client requested. At the bound: the request fails. It covers seven
/// long round trips. With slow syncs, the transfer can end after the request.
pub const HAND_OVER_REQUEST_MAX: Duration = Duration::from_secs(5);

// ---- reads --------------------------------------------------------------------------------------

/// Large reads (ranges and hashes) that run at a time. Each uses a thread and CPU. At the bound: wait in a queue until
/// the client's deadline.
pub const READS_WORKING_MAX: usize = 16;
/// The memory that the allocator keeps for each thread that runs large reads. Fewer reads run at a time if their
/// threads would keep more than the memory budget for responses.
pub const READ_THREAD_BYTES: usize = 2 * MIB as usize;
/// Large reads that wait for their turn to run. At the bound: refused at once.
pub const READS_FOR_A_PLACE_MAX: usize = 16 * 1024;
/// Requests that wait for memory for their responses. At the bound: refused at once.
pub const READS_FOR_MEMORY_MAX: usize = 4096;
/// Reads that have few keys or are tried as small reads at the same time, in addition to the running large reads. At
/// the bound: wait in a separate queue.
pub const READ_TRIALS_MAX: usize = 4;
/// Records that a read may scan while it is tried as a small read. At the bound, or at [`READ_MEDIUM_BYTES_MAX`]: it
/// starts again as a large read.
pub const READ_TRIAL_RECORDS_MAX: usize = 16 * 1024;
/// Records that a large read scans between two checks for cancellation.
pub const WALK_RECORDS_MAX: usize = 256;
/// Keys in a read that runs directly on the request's task. A read of more keys is handled as a large read.
pub const SMALL_READ_KEYS_MAX: usize = 8;
/// Bytes of a version that a read may load from the engine on the request's task. Loading a megabyte can take
/// milliseconds, in which the thread serves no other call. At the bound: the read starts again on a thread.
pub const SMALL_READ_VALUE_BYTES_MAX: usize = 128 * KIB as usize;
/// Bytes of each response that do not count against the memory budget for reads, so that small responses never wait.
pub const READ_FREE_BYTES_MAX: usize = 2 * holdfast_mvcc::SHORT_ANSWER_BYTES_MAX;
/// The size limit of a medium response. Such a response may use a larger part of the memory budget than larger ones.
pub const READ_MEDIUM_BYTES_MAX: usize = MIB as usize;
/// Minimum bytes that a large read reserves from the memory budget at a time.
pub const READ_STEP_BYTES: usize = 64 * KIB as usize;
/// Bytes of a large response that are passed to the connection at a time.
pub const RESPONSE_SLICE_BYTES: usize = 64 * KIB as usize;
/// The largest `Range` response that is built whole in memory is the memory budget for responses divided by this
/// number. At the bound: read and sent in chunks.
pub const RANGE_WHOLE_FRACTION: usize = 32;

// ---- forwarded client requests ------------------------------------------------------------------

/// Requests that this node has forwarded and whose responses are not completely sent. At the bound: refused at once.
pub const PASSED_REQUESTS_MAX: usize = 4096;
/// Forwarded requests whose response can be large. At the bound: refused at once, so that slow readers leave capacity
/// for writes and keep-alives.
pub const PASSED_READS_MAX: usize = PASSED_REQUESTS_MAX / 4 * 3;
/// Forwarded reads that may be large and get a full HTTP/2 flow control window. Together they cannot fill the window of
/// their connection. At the bound: a read uses another connection, with a small window for each stream.
pub const PASSED_WIDE_READS_MAX: usize =
    (PEER_CONNECTION_WINDOW_BYTES / PEER_STREAM_WINDOW_BYTES) as usize / 4 * 3;
const _: () = assert!(
    PASSED_REQUESTS_MAX * NARROW_WINDOW_BYTES as usize <= PEER_CONNECTION_WINDOW_BYTES as usize
);
/// Bytes of a forwarded response that a node reads before it answers its client. If the replica fails within them,
/// another one is asked. At the bound: the rest is passed on as it arrives.
pub const PASSED_READ_AHEAD_BYTES: usize = 8 * 1024;
/// The bytes of a large forwarded response that are buffered: in the small HTTP/2 window of the peer connection, and in
/// the client's connection.
pub const PASSED_BUFFERED_BYTES: usize = 512 * KIB as usize;
/// How many retry ids a node tries for one forwarded write, if the retry table keeps evicting them. At the bound: the
/// write is sent once without an id.
pub const PASSED_REGISTRATIONS_MAX: usize = 3;
/// How long a forwarded request waits before its link is probed, and between two looks at the result.
pub const PASSED_PROBE_AFTER: Duration = Duration::from_millis(500);
/// Delay before forwarding is retried after every replica has failed to answer.
pub const PASSED_AGAIN_AFTER: Duration = Duration::from_millis(50);
/// Time that a node without a replica waits for the term and revision of a keyspace, if it can answer without them.
/// Time for round trips is added.
pub const REMOTE_HEADER_WAIT_MAX: Duration = Duration::from_secs(1);

// ---- leader checks ------------------------------------------------------------------------------

/// How long a node waits for a quorum to confirm the leader before it treats the leader as lost. Time for round trips
/// is added.
pub const LEADER_SILENCE_MAX: Duration = Duration::from_secs(1);
/// After this time without a quorum of `system`, a node that sees no leader stops waiting to confirm its copy of the
/// auth policy. The time is longer than a failover. It need not grow with the round-trip time, because the leader must
/// also count as lost.
pub const QUORUM_LOST_AFTER: Duration = Duration::from_secs(2);
/// Delay before a node tries again to save its rights and to confirm a revocation. It need not grow with the round-trip
/// time, because no request waits for the retry.
pub const RIGHTS_SAVED_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// Maximum age of a read index that still proves to a `hasleader` request that a leader exists. If the latest is older,
/// the request waits for a new read index.
pub const LEADER_PROOF_AGE_MAX: Duration = Duration::from_millis(160);

// ---- age of the build, and stalled clients ------------------------------------------------------

/// Age of the commit from which this program was built. At the bound: a warning, because the build lacks recent fixes
/// in its dependencies.
pub const BUILD_AGE_MAX: Duration = Duration::from_secs(183 * 24 * 3600);
