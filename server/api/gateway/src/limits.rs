//! The bounds of the JSON gateway, and of the memory for request bodies.

use std::time::Duration;

/// Time in which one JSON request must arrive. At the bound: refused with `DeadlineExceeded`.
pub const JSON_ARRIVAL_MAX: Duration = Duration::from_secs(30);
/// Bytes of a JSON request for each byte of the largest gRPC message. Base64 alone needs 4/3. At the bound: refused.
pub const JSON_EXPANSION_MAX: usize = 2;
/// Elements of a JSON request, unless transactions may be larger than by default. Each object, list and comma counts.
/// A parsed element can take some hundred bytes. At the bound: refused.
pub const JSON_ELEMENTS_DEFAULT: usize = 64 << 10;
/// Elements that a JSON request may have for each operation of `limits.txn_ops_max`, which applies to three lists.
pub const JSON_ELEMENTS_PER_OPERATION: usize = 64;
/// Large JSON requests that are parsed at a time, each on a blocking thread. At the bound: wait.
pub const JSON_PARSERS_MAX: usize = 2;
/// Bytes of all large request bodies of a node, from their arrival to their answer. At the bound: refused.
pub const BODY_MEMORY_BYTES_MAX: usize = 128 << 20;
/// Bytes of a request that is not large. It needs no share of that memory, and is parsed on the event loop.
pub const BODY_SMALL_BYTES_MAX: usize = 16 << 10;
/// Bytes of a response that is converted to JSON in one piece. At the bound: cut.
pub const JSON_WHOLE_BYTES_MAX: usize = 1 << 20;
/// Bytes of JSON that are sent together when a response is converted in pieces.
pub const JSON_CHUNK_BYTES: usize = 64 << 10;
