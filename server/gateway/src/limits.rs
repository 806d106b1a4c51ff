//! The bounds of the JSON gateway.

use std::time::Duration;

/// Time in which one JSON request must arrive. At the bound: refused with `DeadlineExceeded`.
pub const JSON_ARRIVAL_MAX: Duration = Duration::from_secs(30);
/// Bytes of a JSON request for each byte of the largest gRPC message. Base64 alone needs 4/3. At the bound: refused.
pub const JSON_EXPANSION_MAX: usize = 2;
/// Bytes of a response that is converted to JSON in one piece. At the bound: cut.
pub const JSON_WHOLE_BYTES_MAX: usize = 1 << 20;
/// Bytes of JSON that are sent together when a response is converted in pieces.
pub const JSON_CHUNK_BYTES: usize = 64 << 10;
