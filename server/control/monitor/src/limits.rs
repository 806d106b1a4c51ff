//! Bounds and intervals of the monitor. Each comment says what happens at the bound.

use std::time::Duration;

// ---- requests -----------------------------------------------------------------------------------

/// Interval in which the counters of requests are read.
pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The period over which load is averaged.
pub const LOAD_WINDOW: Duration = Duration::from_secs(5);
/// Shortest wait that clients notice. A client that gives up sooner has not met a failure.
pub const NOTICED_WAIT_MIN: Duration = Duration::from_millis(100);
/// Longest wait for the activity of another node. At the bound: it is shown as not answering.
pub const ACTIVITY_WAIT_MAX: Duration = Duration::from_millis(700);
/// Oldest size of a keyspace that is shown. At the bound: the next question reads the sizes again.
pub const SIZE_AGE_MAX: Duration = Duration::from_secs(10);
/// Work of one call that counts sizes by prefix, in bytes. At the bound: the client continues with another call.
pub const SIZES_COST_BYTES_MAX: usize = 128 << 20;
/// The space from which the sizes below a prefix are estimated, if the caller allows it. Less is counted quickly.
pub const SIZES_ESTIMATED_FROM_BYTES: u64 = 4 << 20;
/// Time between two looks at the failure detector, for a client that watches the peers.
pub const PEERS_POLL_INTERVAL: Duration = Duration::from_millis(40);
/// Longest time between two messages to that client.
pub const PEERS_HEARTBEAT: Duration = Duration::from_millis(400);
/// Length of its stream. At the bound: the stream ends, so the client's permission is checked again.
pub const PEERS_STREAM_MAX: Duration = Duration::from_secs(60);
/// Connections that a node lists. At the bound: those with the fewest requests are left out.
pub const CONNECTIONS_LISTED_MAX: usize = 500;
/// Characters of a user agent. At the bound: it is cut.
pub const AGENT_CHARACTERS_MAX: usize = 100;

// ---- budgets ------------------------------------------------------------------------------------

/// Days that an error budget covers, including today.
pub const BUDGET_DAYS: u32 = 30;
/// Interval in which a node writes its counts, if they have changed. A crash loses the counts of one interval.
pub const TALLY_INTERVAL: Duration = Duration::from_secs(5);
/// Records of counts: one per day and member, for the largest cluster. At the bound: the oldest are removed.
pub const TALLY_RECORDS_MAX: usize = 1_000;

// ---- incidents ----------------------------------------------------------------------------------

/// Shortest stall that counts as a fault.
pub const STALL_MIN: Duration = Duration::from_millis(500);
/// Time after the start of a node in which it takes no stall for a fault. Starting keeps nodes busy.
pub const START_GRACE: Duration = Duration::from_secs(3);
/// Shortest silence that counts as a fault of a node that was never heard. Nodes do not all start at once.
pub const UNMET_SILENCE_MIN: Duration = Duration::from_secs(30);
/// Time for which an observation stays open after its last fault, to count the requests that end late.
pub const OBSERVATION_LINGER: Duration = Duration::from_secs(1);
/// Faults that are at most this far apart belong to one incident.
pub const INCIDENT_GAP_MS_MAX: u64 = 10_000;
/// Interval in which a node writes its changed observations.
pub const OBSERVATION_INTERVAL: Duration = Duration::from_millis(500);
/// The same if only its counts of requests have changed.
pub const OBSERVED_REQUESTS_INTERVAL: Duration = Duration::from_secs(10);
/// Observations of all nodes. At the bound: the oldest are removed.
pub const OBSERVATIONS_MAX: usize = 1_000;
/// Observations of a node that wait to be written. At the bound: the oldest are lost.
pub const OBSERVATIONS_QUEUED_MAX: usize = 20;
/// Faults in one observation. At the bound: the oldest that is over is removed, except the first.
pub const FAULTS_MAX: usize = 100;
/// Keyspaces in one observation or drill. At the bound: an observation ignores further ones, and a drill is refused.
pub const RECORD_KEYSPACES_MAX: usize = 2_000;
/// Shortest and longest pause between two probes of a keyspace that has stopped.
pub const PROBE_PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));
/// Entries in the timeline of an incident. At the bound: the middle is left out.
pub const TIMELINE_ENTRIES_MAX: usize = 200;
/// Notes of all incidents. At the bound: the oldest are removed.
pub const NOTES_MAX: usize = 1_000;
/// Characters in a note. Beyond: refused.
pub const NOTE_CHARACTERS_MAX: usize = 4_000;
/// Longest wait for a write in the background. At the bound: it is tried again.
pub const WRITE_WAIT_MAX: Duration = Duration::from_secs(5);

// ---- drills and traces --------------------------------------------------------------------------

/// Scenarios on the scoreboard. At the bound: the one that was drilled longest ago is removed.
pub const SCENARIOS_MAX: usize = 50;
/// Characters in the name of a scenario, and in the summary of a result. Beyond: refused.
pub const DRILL_CHARACTERS_MAX: usize = 300;
/// Longest wait of a stopping node for its last spans. At the bound: they are lost.
pub const TRACES_FLUSH_MAX: Duration = Duration::from_secs(1);
