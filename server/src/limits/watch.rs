//! Bounds of watches.

use std::time::Duration;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Watches of one stream. A watch counts once more for each [`WATCH_KEY_BYTES_PER_UNIT`] of its key and range end.
/// At the bound: a new watch is refused, and the stream goes on.
pub const WATCHES_PER_STREAM_MAX: usize = 250_000;
/// Watches of one node, counted in the same way. At the bound: a new watch is refused.
pub const WATCHES_PER_NODE_MAX: usize = 4 * WATCHES_PER_STREAM_MAX;
/// Key bytes that take about as much memory as a watch.
pub const WATCH_KEY_BYTES_PER_UNIT: usize = 512;
/// Requests of one stream that are answered together. At the bound: cut.
pub const WATCH_REQUESTS_AT_ONCE_MAX: usize = 256;
/// Progress requests of one stream that wait for their answer. At the bound: further ones are ignored.
pub const WATCH_PROGRESS_REQUESTS_MAX: usize = 1024;
/// Compacted watches of one stream whose cancellation is still answered. At the bound: the lowest id is forgotten.
pub const WATCH_COMPACTED_IDS_MAX: usize = 1024;

/// Bytes of recent events that a keyspace keeps for its watchers. At the bound: the oldest go, and a stream that
/// still needs them reads them from the store.
pub const WATCH_RING_BYTES_MAX: usize = 4 * MIB;
/// Time for which a keyspace keeps them, so that an idle one keeps none.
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
/// Longest such pause.
pub const WATCH_PAUSE_MAX: Duration = Duration::from_millis(10);
/// Shortest pause of the hub or of a history read. Timers cannot wait for less.
pub const WATCH_PAUSE_MIN: Duration = Duration::from_millis(1);

/// Time between two progress notifications of a watch without events.
pub const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two checks for a leader. A stream that asked for one ends after two failed checks in a row.
pub const WATCH_LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes that a node may send on a relayed stream before they are read. At the bound: wait. All streams of a
/// connection fit into its window together, so a slow one holds up no other.
pub const WATCH_RELAY_WINDOW_BYTES: u32 = 500 * KIB as u32;
/// The window of a connection for relayed streams.
pub const WATCH_RELAY_CONNECTION_WINDOW_BYTES: u32 =
    WATCH_RELAY_WINDOW_BYTES * super::STREAMS_PER_CONNECTION_MAX;
