//! Bounds of leases.
//!
//! A lease never ends before its time to live (TTL) has passed since its last answered keep-alive was sent.
//! It can end later:
//!
//! - With a steady leader, by [`TICK`] and the time that its revocation waits and takes to commit. Leases that
//!   run out together are revoked in batches of [`EXPIRY_BATCH_MAX`].
//! - By the time in which no leader could answer keep-alives.
//! - With each change of the leader, by the TTL, but at most by twice [`CHECKPOINT_INTERVAL`].

use std::time::Duration;

/// Leases of one keyspace. The leader keeps each in memory, and a snapshot copies them. At the bound: grants are
/// refused. The leader checks it once a [`TICK`], so it is a soft bound.
pub const LEASES_MAX: usize = 2_000_000;

/// Longest pause between two confirmations of a leader that has leases.
pub const TICK: Duration = Duration::from_millis(200);
/// Shortest pause between two confirmations while nothing is due. Leases that run out within it share a batch.
pub const TICK_MIN: Duration = Duration::from_millis(20);
/// How far the clock of leases runs after a confirmation. At the bound: it stops until the next one.
pub const CLOCK_STEP_MAX: Duration = Duration::from_millis(500);
/// A lease that was not renewed for this long gets a checkpoint, if at least as much time remains.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

/// Leases that the leader checks and revokes between two confirmations. At the bound: cut.
pub const EXPIRY_BATCH_MAX: usize = 2048;
/// Bytes of the keys of an expired lease that shares a log entry with others. Beyond: it gets its own entry.
pub const SHARED_EXPIRY_BYTES_MAX: usize = 4096;
/// Leases that a new leader loads while it holds the lock of their table. At the bound: cut.
pub const LOAD_BATCH_MAX: usize = 1024;

const _: () = assert!(2 * TICK.as_millis() < CLOCK_STEP_MAX.as_millis());
// A client that renews after a third of the shortest TTL must survive one step without an answer.
const _: () = assert!(
    CLOCK_STEP_MAX.as_millis() < holdfast_mvcc::LEASE_TTL_SECONDS_MIN as u128 * 1000 * 2 / 3
);
