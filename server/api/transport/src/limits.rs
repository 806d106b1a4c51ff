//! Bounds of the connections between nodes. Each comment says what happens at the bound.

use std::time::Duration;

pub(crate) use holdfast_consensus::limits::{READ_INDEX_MAX, SNAPSHOT_WINDOW_CHUNKS_MAX};
pub(crate) use holdfast_controller::limits::{HANDOVER_MS_MAX, PLACED_WITHIN};
pub(crate) use holdfast_keyspace::limits::MEMBERS_CHANGE_MAX;
pub(crate) use holdfast_net::limits::*;

const MIB: u64 = 1024 * 1024;

/// Requests in one batch to a peer. At the bound: cut.
pub const FORWARD_BATCH_REQUESTS_MAX: usize = 256;
/// Bytes of the requests in one batch to a peer, unless a single request is larger. At the bound: cut.
pub const FORWARD_BATCH_BYTES_MAX: u64 = 2 * MIB;
/// Batches of a link that are on their way to the send buffer of its stream. At the bound the link waits,
/// and its batches become larger.
pub const PEER_BATCHES_QUEUED_MAX: usize = 4;
/// Heartbeats waiting for one peer. At the bound the heartbeat fails, and the next one follows.
pub const HEARTBEAT_QUEUE_MAX: usize = 4096;
/// Forwarded requests of one stream that are being worked on. At the bound: wait.
pub const FORWARDS_WORKING_MAX: usize = 16 * 1024;

/// Largest message between nodes, in bytes. A larger one is refused by the receiver's transport;
/// the bounds above keep every message below it, but for answers to forwarded writes.
pub const PEER_MESSAGE_BYTES_MAX: u64 = 32 * MIB;
/// Answer to a forwarded write, in bytes. Beyond: whoever asked is told that the outcome is not known.
pub const FORWARDED_ANSWER_BYTES_MAX: u64 = 1024 * MIB;

/// Interval between two HTTP/2 pings to a peer.
pub const PEER_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Time in which a peer must answer a ping; then its connection is given up.
pub const PEER_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two looks at whether a peer can be reached.
pub const PEER_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time in which a peer must answer such a look.
pub const PEER_PROBE_MAX: Duration = Duration::from_secs(2);
/// Time after which a peer that does not answer is told of.
pub const PEER_LOST_AFTER: Duration = Duration::from_secs(3);
/// Longest wait for a connection to a peer, and for the first answer on a stream of requests to it.
pub const PEER_CONNECT_MAX: Duration = Duration::from_secs(1);
/// How long groups of a node take an attempt to reach a peer that failed for their own. A peer that comes
/// back is found so much later at most.
pub const PEER_ATTEMPT_SHARED_FOR: Duration = Duration::from_millis(30);
/// Bytes on their way to a peer that it has not yet read, for each stream. At the bound: wait.
pub const PEER_STREAM_WINDOW_BYTES: u32 = 8 * MIB as u32;
/// The same for each connection, all its streams together. At the bound: wait. A stream whose
/// reader hangs keeps its own window and no more, so this is the number of such streams beside which
/// the others of a connection still pass; an append stream that hangs is given up besides. Memory is
/// taken only by what has arrived and waits to be read.
pub const PEER_CONNECTION_WINDOW_BYTES: u32 = 64 * PEER_STREAM_WINDOW_BYTES;

/// Longest wait for the answer to an introduction. At the bound it is sent again.
pub const HELLO_WAIT_MAX: Duration = Duration::from_secs(2);
/// Longest time that a node whose memory enough members know waits for the others to object.
pub const HELLO_GRACE: Duration = Duration::from_millis(500);
/// Longest wait for the process at a member's address, while another one introduces itself as that member. At the bound
/// the address counts as silent, unless it has answered recently.
pub const CALL_BACK_MAX: Duration = Duration::from_secs(1);
/// How long an answer at a member's address counts. It outlasts one interval and one unanswered exchange of rosters.
pub const ANSWER_REMEMBERED_FOR: Duration = Duration::from_secs(4);
/// How long a node that is not a recognized member counts as present after its last message.
pub const STRANGER_REMEMBERED_FOR: Duration = Duration::from_secs(2);
/// Terms of a group whose first index is remembered. At the bound, the oldest is forgotten.
pub const TERMS_REMEMBERED_MAX: usize = 64;
/// How many nodes that are not recognized members are remembered. At the bound, further ones are ignored.
pub const STRANGERS_REMEMBERED_MAX: usize = 64;

/// Interval between two exchanges of rosters with a peer.
pub const GOSSIP_INTERVAL: Duration = Duration::from_secs(1);
/// The same while the peer is not recognized, or the cluster does not serve.
pub const GOSSIP_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Longest time that a node takes to answer a request to join. At the bound: the other node asks again.
pub const JOIN_ANSWER_MAX: Duration = Duration::from_secs(2);
/// Time between two questions to a peer which groups it leads: so much later is known that a group has a leader.
pub const LEADERS_ASKED_EVERY: Duration = Duration::from_millis(500);

/// Bytes that a node may send on a relayed stream before they are read. At the bound: wait. All streams of a
/// connection fit into its window together, so a slow one holds up no other.
pub const WATCH_RELAY_WINDOW_BYTES: u32 = 500 * 1024;
/// The window of a connection for relayed streams.
pub const WATCH_RELAY_CONNECTION_WINDOW_BYTES: u32 =
    WATCH_RELAY_WINDOW_BYTES * STREAMS_PER_CONNECTION_MAX;

/// Clients that the warning about certificates that could join names. At the bound: further ones are left out.
pub const SUSPECT_CLIENTS_MAX: usize = 8;
/// That warning names a client for this long after its last new connection.
pub const SUSPECT_CLIENT_KEPT_FOR: Duration = Duration::from_secs(24 * 3600);
