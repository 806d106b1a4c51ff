//! Bounds of watches.

use std::time::Duration;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Bytes of recent events that a keyspace keeps for its watchers. At the bound: the oldest are dropped, and a
/// stream that still needs them reads them from the store.
pub const WATCH_RING_BYTES_MAX: usize = 4 * MIB;
/// Time for which a keyspace keeps recent events, so that an idle keyspace keeps none.
pub const WATCH_RING_AGE_MAX: Duration = Duration::from_secs(2);
/// Bytes of events that are read from the store, or given to a stream, at a time. At the bound: cut after the
/// current revision.
pub const WATCH_BATCH_BYTES_MAX: usize = 256 * KIB;
/// Changes that are read from the store at a time, watched or not. At the bound: cut after the current revision.
pub const WATCH_BATCH_CHANGES_MAX: usize = 4096;
/// Events that a stream selects at a time, summed over its watches. At the bound: cut after the current revision.
pub const WATCH_SELECTED_EVENTS_MAX: usize = 64 * 1024;
/// Bytes of the watched events of one revision, which must be in memory together. Beyond: the watches that
/// match them end as if that revision was compacted.
pub const WATCH_REVISION_BYTES_MAX: usize = 256 * MIB;
/// Streams of one node that read history at a time. Each read is followed by a pause of its own length, so together
/// they take one core at most. At the bound: wait in turn.
pub const WATCH_HISTORY_READS_MAX: usize = 2;
/// After an event that many watches get, the next events gather for this time per watch, and then share responses.
pub const WATCH_PAUSE_PER_WATCH: Duration = Duration::from_micros(30);
/// Longest time for which events gather.
pub const WATCH_PAUSE_MAX: Duration = Duration::from_millis(10);
/// Shortest pause of the hub or of a history read. Timers cannot wait for less.
pub const WATCH_PAUSE_MIN: Duration = Duration::from_millis(1);
