//! Bounds of HTTP on the client port.

use std::time::Duration;

use super::{KIB, MIB};

/// Time that an HTTP/1 connection may wait for the head of its next request. It is longer than the 90 s after which
/// Go's client closes an idle connection. At the bound: closed.
pub const HTTP_IDLE_MAX: Duration = Duration::from_secs(120);
/// Bytes of the head of an HTTP/1 request, and of a connection's buffers. At the bound: refused with 431.
pub const HTTP_HEAD_BYTES_MAX: usize = 64 * KIB as usize;
/// Time in which one JSON request must arrive. At the bound: refused with `DeadlineExceeded`.
pub const JSON_ARRIVAL_MAX: Duration = Duration::from_secs(30);
/// Bytes of a JSON request for each byte of the largest gRPC message. Base64 alone needs 4/3. At the bound: refused.
pub const JSON_EXPANSION_MAX: usize = 2;
/// Bytes of a response that is converted to JSON in one piece. At the bound: cut.
pub const JSON_WHOLE_BYTES_MAX: usize = MIB as usize;
/// Time in which a client's socket accepts no byte. At the bound: closed.
pub const CLIENT_WRITE_STALL_MAX: Duration = Duration::from_secs(60);
/// Time that a node without a replica waits for the term and revision of a keyspace, if it can answer without them.
pub const REMOTE_HEADER_WAIT_MAX: Duration = Duration::from_secs(1);
