//! The limits of this crate, and what happens when one is reached.

use std::time::Duration;

/// Encoded size of all users, roles and permissions: about 8,000 users. At the bound: additions are refused.
pub const POLICY_BYTES_MAX: usize = 1 << 20;
/// How far the time of issue in a token may be ahead of this node's clock. etcd 3.5 allows nothing, and later versions
/// anything. At the bound: the token is refused.
pub const ISSUER_AHEAD_MAX: Duration = Duration::from_secs(10);
/// The highest auth revision that a restore may request. It must fit into a token's JSON number. At the bound: refused.
pub const RAISED_REVISION_MAX: u64 = 100_000_000_000_000;
/// Length of the name of a user or a role. At the bound: refused.
pub const NAME_BYTES_MAX: usize = 512;
/// Length of a password. bcrypt reads no more. At the bound: refused.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// Passwords that wait to be hashed. At the bound: the one that has waited longest is refused.
pub const HASHES_WAITING_MAX: usize = 256;
/// Verified tokens that a node caches. At the bound: a token is evicted. It is verified again at its next use, and
/// loses the lifetime that its earlier uses had added.
pub const TOKENS_REMEMBERED_MAX: usize = 16_384;
/// How long a request above the client's rate limit is delayed. At the bound: the request is refused.
pub const RATE_DELAY_MAX: Duration = Duration::from_secs(1);
/// Bytes of audit lines that are not written yet. At the bound: lines are dropped and counted.
pub const AUDIT_QUEUE_BYTES_MAX: usize = 16 << 20;
/// Keys in one audit line. At the bound: further keys are only counted.
pub const AUDIT_KEYS_MAX: usize = 256;
/// Bytes of one key or name in an audit line. At the bound: the text is truncated.
pub const AUDIT_TEXT_BYTES_MAX: usize = 1024;
