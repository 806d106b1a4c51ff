//! The bounds of the node. It also re-exports the bounds of the other server crates.
//!
//! A node has no unbounded queue, buffer, batch or cache. Each crate defines its bounds in its own `limits.rs`.
//! `relations` checks all of them against each other at compile time. A name ends with its unit and `_MAX` or `_MIN`.
//! Its documentation says what happens at the bound:
//!
//! - **wait**: the producer is blocked until there is capacity.
//! - **refuse**: the request fails at once with `ResourceExhausted`, or with etcd's status if etcd has one. It has no
//!   partial effect.
//! - **cut**: the work is split and continues in the next batch.
//!
//! A cluster must work with round trips of 700 ms and syncs of 3 s. So each duration is one of these:
//!
//! - A wait for other nodes is "plus the distance": measured round trips are added (`Reporter::patience`).
//! - A fixed wait for other nodes or for a sync says why it may be fixed.
//! - Other durations are fixed because they are no deadline for a peer or a sync: intervals, pauses, retention, and
//!   waits for clients, for backup storage or for this process.
//!
//! A bound that operators can change is a setting of [`crate::config::Config`]. Its constant ends with `_DEFAULT`, and
//! the accepted range is defined next to it.

mod relations;

use std::time::Duration;

pub use holdfast_api::limits::*;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// The bytes of writes in flight that all keyspaces led by one node may have together, while several of them receive
/// writes. A write to a quiet keyspace waits behind about this many bytes. A smaller limit would shrink a busy
/// keyspace's batches. At the bound: further writes wait.
pub const WRITE_BUDGET_BYTES_MAX: u64 = 128 * KIB;

// ---- connections and open files -----------------------------------------------------------------

/// Client connections to one node, regardless of its limit of open files. At the bound: a connection that has not
/// finished its handshake is closed. If there is none, the new connection is closed.
pub const CLIENT_CONNECTIONS_MAX: u64 = 16 * 1024;
/// A node logs a warning if its limit of open files allows fewer client connections than this.
pub const CLIENT_CONNECTIONS_FEW: u64 = 512;
/// Client connections that a node accepts even if file descriptors could run out, so that it stays reachable.
pub const CLIENT_CONNECTIONS_MIN: u64 = 16;
/// Connections to and from each other member, per direction: seven in use, plus broken ones that are not yet detected.
pub const CONNECTIONS_PER_PEER_MAX: u64 = 14;
/// Connections to the peer port from non-members, in addition to those reserved for members. At the bound: an
/// unverified connection is closed, or else the new one. A connection is verified once it carries a call with a
/// member's identity.
pub const PEER_PORT_UNVERIFIED_MAX: u64 = 16;
/// How long new nodes wait before they found a cluster, so that a cluster that they belonged to can contact them. The
/// time is fixed because no round-trip time to that cluster is known. A later contact is reported as a conflict.
pub const FOUNDERS_WAIT: Duration = Duration::from_secs(1);
/// If the program runs as `etcd`: how long a majority of the founders waits for the other founders, in each of the two
/// rounds of introductions. A founder that arrives later joins with a new member id.
pub const LAST_FOUNDERS_WAIT: Duration = Duration::from_secs(3);
/// Claims (roster messages) that a recovered node has in flight to the address of one lost member. This many let it
/// keep sending for a whole connection timeout. At the bound: the next claim waits.
pub const CLAIMS_IN_FLIGHT_MAX: usize = 16;
/// How long a node with damaged files asks for a new member id. At the bound: it exits. A fixed time is safe, because
/// the next start asks again.
pub const REJOIN_AFTER_DAMAGE_MAX: Duration = Duration::from_secs(10);
/// File descriptors reserved for the process itself: standard streams, listening sockets, the runtime's event queues,
/// the lock of the data directory, and connections that are being closed.
pub const DESCRIPTORS_RESERVED: u64 = 32;
/// File descriptors reserved for the state store: its open tables, and the files of a merge and of a scan for garbage.
pub const DESCRIPTORS_OF_STATE: u64 = LSM_OPEN_TABLES_MAX as u64 + 28;
/// File descriptors reserved for the snapshots of one group: one incoming, and one outgoing to each of several
/// followers.
pub const DESCRIPTORS_PER_GROUP: u64 = 8;
/// The most groups for which snapshot file descriptors are reserved. Further groups take descriptors that are meant for
/// clients.
pub const DESCRIPTORS_GROUPS_MAX: u64 = 64;

// ---- groups and the data directory --------------------------------------------------------------

/// The largest etcd database that a node imports with its usual caches. A larger one is imported within
/// [`IMPORT_MEMORY_BYTES_MAX`], and the node restarts before it serves.
pub const IMPORT_WITH_CACHES_BYTES_MAX: u64 = 48 * MIB;
/// The memory limit that determines the cache sizes during the import of a large etcd database.
pub const IMPORT_MEMORY_BYTES_MAX: u64 = 256 * MIB;
/// The most groups that a node starts at the same time. At the bound: further groups wait.
pub const GROUPS_STARTING_MAX: usize = 16;
/// The most groups of a node that fetch a lost state from a peer at the same time. At the bound: further groups wait.
pub const GROUPS_RESTORING_MAX: usize = 4;
/// How long a caller waits for a group to stop, or for a starting group to fetch its lost state. At the bound: the call
/// fails, but a stop continues in the background. The time covers ten slow syncs.
pub const GROUP_CHANGE_MAX: Duration = Duration::from_secs(30);
/// How long a stopping group waits for its state machine to apply the committed entries. At the bound: the stop
/// continues without them. They are applied at the next start.
pub const MACHINE_END_MAX: Duration = Duration::from_secs(5);
/// Entries kept in the log of the system keyspace. The bound is low because they stay in memory, and the keyspace's
/// snapshot is small.
pub const SYSTEM_LOG_ENTRIES_MAX: u64 = 5_000;
/// How long a peer may acknowledge no entries before the leader closes its append stream. An open stream prevents
/// purging entries that its peer has not acknowledged. So a leader's log may exceed its bounds by the writes of this
/// period. The time covers three slow syncs, and is extended while data still reaches the peer.
pub const APPEND_SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long the receiver of a snapshot may be silent. At the bound: the transfer is interrupted and resumed.
pub const SNAPSHOT_STALL_MAX: Duration = Duration::from_secs(60);
/// The interval at which a node saves the log positions that its peers have acknowledged. A crash of all nodes loses
/// the records of one interval.
pub const ACKED_SAVED_EVERY: Duration = Duration::from_secs(2);
/// Time between two checks that the files of the data directory are still in place.
pub const FILES_CHECKED_EVERY: Duration = Duration::from_secs(1);
/// How long obsolete files stay after another program has begun to copy the data directory. That suffices for 8 GiB at
/// 10 MiB/s. At the bound, or once half of the free disk space is used: they are deleted, and the copy fails.
pub const LIVE_COPY_TIME_MAX: Duration = Duration::from_mins(15);
/// The copies of the data directory that a node recognizes when they are written back. At the bound: the oldest is
/// forgotten.
pub const LIVE_COPIES_MAX: usize = 64;
/// Time between two heartbeats of the event loop. A stall is measured from the last heartbeat.
pub const EVENT_LOOP_BEAT_INTERVAL: Duration = holdfast_host::limits::TICK_GRAIN;
/// Time between two checks of the free disk space.
pub const DISK_SPACE_CHECKED_EVERY: Duration = Duration::from_millis(250);

// ---- log output ---------------------------------------------------------------------------------

/// Bytes of log lines that wait to be written to standard error. At the bound: lines are dropped and counted.
pub const LOG_QUEUE_OUTPUT_BYTES_MAX: usize = MIB as usize;
/// Bytes of one log line. At the bound: the line is truncated and marked.
pub const LOG_LINE_BYTES_MAX: usize = 16 * KIB as usize;
/// Shortest time between two notices of how many log lines were dropped.
pub const LOG_LOST_NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// How long an exiting process waits to write its queued log lines. At the bound: they are lost.
pub const LOG_FLUSH_MAX: Duration = Duration::from_secs(1);
/// The period in which identical log lines are counted as repeats.
pub const LOG_REPEAT_WINDOW: Duration = Duration::from_secs(60);
/// The most identical log lines that are written individually in one time window. At the bound: further repeats are
/// counted, and summarized at the end of the window.
pub const LOG_REPEATS_MAX: u32 = 3;
/// Distinct log lines whose repeats are counted separately in one window. Further lines share one counter.
pub const LOG_REPEATS_TRACKED_MAX: usize = 1024;
/// The most log lines with untracked repeats that are written in one time window. At the bound: further lines are
/// counted and summarized.
pub const LOG_UNTRACKED_LINES_MAX: u32 = 60;
/// Bytes of a repeated log line that its summary quotes. At the bound: the quote is truncated.
pub const LOG_SUMMARY_BYTES_MAX: usize = 512;

// ---- start --------------------------------------------------------------------------------------

/// How long a starting node with data looks for a quorum before it accepts clients. At the bound: it accepts them, for
/// serializable reads, status and snapshots. A fixed time is safe, because other requests then wait for the quorum.
pub const START_QUORUM_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a node with `cluster.force_new` looks for a quorum. After this time, it removes the other members. A fixed
/// time is safe, because running members answer within a few round trips.
pub const FORCE_WAIT: Duration = Duration::from_secs(5);
/// How long a starting node catches up with its quorum before it accepts clients. At the bound: it accepts them, and
/// forwards their requests while it is far behind. So a fixed time is safe.
pub const START_CATCH_UP_MAX: Duration = Duration::from_secs(4);

// ---- shutdown -----------------------------------------------------------------------------------

/// How long a stopping node or group waits for requests in flight. At the bound: their outcome is unknown. The time is
/// fixed because a stop must end within [`STOP_MS_MAX`].
pub const DRAIN_MAX: Duration = Duration::from_secs(2);
/// How long the peer server waits at shutdown. It is short because peer streams never end by themselves, and the groups
/// have already stopped.
pub const PEER_DRAIN_MAX: Duration = Duration::from_millis(100);
/// Longest duration of a shutdown, from the first signal. At the bound: the process exits with code 5. No data is lost,
/// because the log has the writes after the last checkpoint. The time is fixed because supervisors wait for a fixed
/// time.
pub const STOP_MS_MAX: u64 = 10_000;
