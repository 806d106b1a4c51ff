//! Bounds of watches.

use std::time::Duration;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Bytes of recent events that a keyspace keeps for its watchers. At the bound: the oldest are dropped, and a
/// stream that still needs them reads them from the store.
pub const WATCH_RING_BYTES_MAX: usize = 4 * MIB;
/// Time for which a keyspace keeps recent events, so that an idle keyspace keeps none.
pub const WATCH_RING_AGE_MAX: Duration = Duration::from_secs(2);
/// Bytes of events that are read from the store, or given to a stream, at a time. At the bound: the batch ends after
/// the current revision.
pub const WATCH_BATCH_BYTES_MAX: usize = 256 * KIB;
/// Changes that are read from the store at a time, watched or not. At the bound: the batch ends after the current
/// revision.
pub const WATCH_BATCH_CHANGES_MAX: usize = 4096;
/// Events that a stream selects at a time, summed over its watches. At the bound: the batch ends after the current
/// revision.
pub const WATCH_SELECTED_EVENTS_MAX: usize = 64 * 1024;
/// Most bytes of the watched events of one revision, which must be in memory together. The watches that match a larger
/// revision end as if it was compacted.
pub const WATCH_REVISION_BYTES_MAX: usize = 256 * MIB;
/// Most watch streams of one node that read history at a time. Each read is followed by a pause of its own length, so
/// together they take one core at most. At the bound: streams wait in a queue.
pub const WATCH_HISTORY_READS_MAX: usize = 2;
/// After an event that many watches receive, the hub pauses for this time per watch. The events that arrive meanwhile
/// then share responses.
pub const WATCH_PAUSE_PER_WATCH: Duration = Duration::from_micros(30);
/// Longest pause in which the watch hub collects events for shared responses.
pub const WATCH_PAUSE_MAX: Duration = Duration::from_millis(10);
/// Shortest pause of the watch hub or of a history read. Shorter pauses are skipped, because timers count in
/// milliseconds.
pub const WATCH_PAUSE_MIN: Duration = Duration::from_millis(1);
