//! Bounds of connections and certificates. Each comment says what happens at the bound.

use std::time::Duration;

/// Longest time in which a connection must finish its handshake. At the bound: closed.
pub const CONNECTION_SETTLES_MAX: Duration = Duration::from_secs(10);
/// Connections that were told to go and are not closed yet. At the bound the new one is closed.
pub const EVICTIONS_MAX: usize = 8;
/// Interval between two HTTP/2 pings to a client that is silent.
pub const CLIENT_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// Time in which a client must answer a ping; then its connection is given up.
pub const CLIENT_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two looks at the TLS files.
pub const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// A certificate that ends within this time is a warning.
pub const CERTIFICATE_WARNS_BEFORE: Duration = Duration::from_secs(14 * 24 * 3600);
/// A warning about TLS that still holds is logged again after this time.
pub const WARNING_REPEATS_AFTER: Duration = Duration::from_secs(3600);

/// HTTP/2 streams (concurrent requests) of one client connection. At the bound the client's own
/// HTTP/2 stack waits for a stream to end.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 4096;
/// Requests of one connection that were given up before the server looked at them. At the bound the
/// connection is closed. All that a connection may carry may run out of time together; h2's own 20
/// would then break the connection, and with it the requests that still have time.
pub const STREAMS_GIVEN_UP_MAX: usize = STREAMS_PER_CONNECTION_MAX as usize;
/// Bytes of metadata on the wire. It is above what the API accepts, so that too much gets a status. Beyond: the
/// stream or the connection ends.
pub const METADATA_WIRE_BYTES_MAX: u32 = 1024 * 1024;
