//! Bounds of connections and certificates. Each comment says what happens at the bound.

use std::time::Duration;

/// Longest time in which a connection must finish its handshake. At the bound: closed. It covers many long round trips.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// Connections that were evicted but are not closed yet. At the bound: a new connection is closed.
pub const EVICTIONS_MAX: usize = 8;
/// Interval between two HTTP/2 pings to a client that is silent.
pub const CLIENT_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// Time in which a client must answer a ping. At the bound: its connection is closed. It covers many long round trips.
pub const CLIENT_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which the TLS files are checked for changes.
pub const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// How long connections stay open after their CA has left the CA file. A file that is written in steps lacks a CA for a
/// moment. At the bound: they are closed.
pub const REMOVED_CA_CONNECTED_MAX: Duration = Duration::from_secs(10);
/// The interval at which valid, unchanged TLS files are verified again.
pub const TLS_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The node warns about a certificate that expires within this time.
pub const CERTIFICATE_WARNS_BEFORE: Duration = Duration::from_secs(14 * 24 * 3600);
/// A TLS warning that still applies is logged again after this time.
pub const WARNING_REPEATS_AFTER: Duration = Duration::from_secs(3600);

/// Calls of one client connection that can last for ever, such as watches, keep-alives and waits for locks. At the
/// bound: refused with `ResourceExhausted`.
pub const LASTING_STREAMS_PER_CONNECTION_MAX: usize = 120_000;
/// Long-lived calls, such as watches, on all client connections of a node. At the bound: refused with
/// `ResourceExhausted`.
pub const LASTING_STREAMS_PER_NODE_MAX: usize = 1_000_000;
/// HTTP/2 streams of one client connection that long-lived calls, such as watches, cannot take.
pub const SHORT_STREAMS_MIN: u32 = 8192;
/// HTTP/2 streams (concurrent requests) of one client connection. At the bound: the client's HTTP/2 library waits for a
/// short call to end.
pub const STREAMS_PER_CONNECTION_MAX: u32 =
    LASTING_STREAMS_PER_CONNECTION_MAX as u32 + SHORT_STREAMS_MIN;
/// HTTP/2 streams of a connection that has never had a valid user, while authentication is on. At the bound: refused
/// with `ResourceExhausted`.
pub const UNVERIFIED_STREAMS_MAX: usize = 4096;
/// How long the node waits for a stream's first message before it refuses the stream. h2 closes a connection on which
/// many messages arrive for streams that have ended.
pub const REFUSED_STREAM_WAIT_MAX: Duration = Duration::from_secs(1);
/// Requests of one connection that the client cancelled before the server accepted them. At the bound: the connection
/// is closed. All streams of a connection can time out together. h2's default of 20 would then close the connection,
/// and fail its other requests too.
pub const STREAMS_CANCELLED_MAX: usize = STREAMS_PER_CONNECTION_MAX as usize;
/// The size of a request's metadata on the wire. It exceeds the API's own limit, so that oversized metadata normally
/// gets a gRPC status. At the bound: the stream or the connection is closed.
pub const METADATA_WIRE_BYTES_MAX: u32 = 1024 * 1024;
/// How long a client address counts as used after its last new connection, even if none is open. At the bound: a
/// rolling restart lets a node give up that address.
pub const ADDRESS_USED_FOR: Duration = Duration::from_secs(300);
/// Client addresses whose use is recorded. A listener on `0.0.0.0` can be reached at many. At the bound: further ones
/// are not recorded.
pub const USED_ADDRESSES_MAX: usize = 64;
