//! The bounds of the node. It also re-exports the bounds of the other server crates.
//!
//! A node has no unbounded queue, buffer, batch or cache. Each crate defines its bounds in its own `limits.rs`.
//! `relations` checks all of them against each other at compile time. A name ends with its unit and `_MAX` or `_MIN`.
//! Its documentation says what happens at the bound:
//!
//! - **wait**: the producer is blocked until there is room.
//! - **refuse**: the request fails at once with `ResourceExhausted`, or with etcd's status if etcd has one. It has no
//!   partial effect.
//! - **cut**: the work is split and continues in the next batch.
//!
//! A bound that operators can change is a setting of [`crate::config::Config`]. Its constant ends with `_DEFAULT`, and
//! the accepted range is defined next to it.

mod relations;

use std::time::Duration;

pub use holdfast_api::limits::*;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

// ---- connections and open files -----------------------------------------------------------------

/// Connections of clients to one node, however many files it may open. At the bound: one that has not
/// finished its handshake is closed, or else the new one.
pub const CLIENT_CONNECTIONS_MAX: u64 = 16 * 1024;
/// Connections of clients below which a node warns that the limit of its files is low.
pub const CLIENT_CONNECTIONS_FEW: u64 = 512;
/// Connections of clients that a node takes even where files could run out: it must stay within reach.
pub const CLIENT_CONNECTIONS_MIN: u64 = 16;
/// Connections with each other member, in each direction: five at work, and those that broke and whose
/// end has not noticed yet.
pub const CONNECTIONS_PER_PEER_MAX: u64 = 12;
/// Connections to the port of peers that belong to no member, if all members have all of theirs. At
/// the bound: as with clients, where a call that a member has signed counts as the handshake.
pub const PEER_PORT_STRANGERS_MAX: u64 = 16;
/// How long founders listen for a cluster that they belonged to, before they found one.
pub const FOUNDERS_WAIT: Duration = Duration::from_secs(1);
/// Time between two checks for a conflict with another cluster.
pub const CONFLICT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before a node asks for a member id again.
pub const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// The same after a refusal that only an operator can end.
pub const JOIN_REFUSED_INTERVAL: Duration = Duration::from_secs(3);
/// How long a node with damaged files asks for a new member id. At the bound: it exits.
pub const REJOIN_AFTER_DAMAGE_MAX: Duration = Duration::from_secs(10);
/// Files that a node keeps open for itself: standard streams, sockets it listens on, events of the
/// runtime, the lock of its directory, and connections that were told to go.
pub const DESCRIPTORS_RESERVED: u64 = 32;
/// Files of the database of a node: those that it keeps open, and those that a compaction reads and writes.
pub const DESCRIPTORS_OF_STATE: u64 = LSM_OPEN_TABLES_MAX as u64 + 16;
/// Files of one group beside its log and its state: a snapshot that comes and one that goes to each of
/// some followers.
pub const DESCRIPTORS_PER_GROUP: u64 = 8;
/// Groups that have such files at the same time, and find some set aside. Others take from those of clients.
pub const DESCRIPTORS_GROUPS_MAX: u64 = 64;

// ---- groups and the data directory --------------------------------------------------------------

/// Groups of a node that start at the same time. At the bound: wait.
pub const GROUPS_STARTING_MAX: usize = 16;
/// Groups of a node that fetch a lost state from a peer at the same time. At the bound: wait.
pub const GROUPS_RESTORING_MAX: usize = 4;
/// A stop of a group is waited for so long, and a lost state by a start. Beyond: told; a stop goes on by itself.
pub const GROUP_CHANGE_MAX: Duration = Duration::from_secs(30);
/// The state machine of a group that stops goes on so long with what it was given. Beyond: given up.
pub const MACHINE_END_MAX: Duration = Duration::from_secs(5);
/// Entries in the log of the system keyspace. They stay in memory, and its snapshot is small.
pub const SYSTEM_LOG_ENTRIES_MAX: u64 = 5_000;
/// Longest time in which a peer confirms none of the entries that it was sent, before its stream is given
/// up. While a stream is open the log is not purged past what its peer has confirmed, so the log of a
/// leader may grow past its bounds by what is written in this time.
pub const APPEND_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Longest silence of the receiver of a snapshot. At the bound the transfer is resumed. A receiver that
/// gets on with installing is not silent, however long it takes.
pub const SNAPSHOT_STALL_MAX: Duration = Duration::from_secs(60);
/// Interval at which what peers have promised is written down. A crash of all nodes forgets as much.
pub const PROMISES_SAVED_EVERY: Duration = Duration::from_secs(2);
/// Time between two checks that the files of the data directory are still in place.
pub const FILES_CHECKED_EVERY: Duration = Duration::from_secs(1);
/// Time between two looks at the free space of the disk.
pub const ROOM_LOOK_EVERY: Duration = Duration::from_millis(250);

// ---- log output ---------------------------------------------------------------------------------

/// Bytes of lines that wait to be written to standard error. At the bound: lost, and counted.
pub const LOG_QUEUE_OUTPUT_BYTES_MAX: usize = MIB as usize;
/// Bytes of one line. At the bound: cut, and marked.
pub const LOG_LINE_BYTES_MAX: usize = 16 * KIB as usize;
/// Shortest time between two lines that tell how many others were lost.
pub const LOG_LOST_NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// Longest time that a process which ends waits for standard error. At the bound: lost.
pub const LOG_FLUSH_MAX: Duration = Duration::from_secs(1);
/// Time in which lines that are the same are counted together.
pub const LOG_REPEAT_WINDOW: Duration = Duration::from_secs(60);
/// Lines that are the same and logged one by one when a condition begins. At the bound: counted, and
/// summed up at the end of the window.
pub const LOG_REPEATS_MAX: u32 = 3;
/// Different lines that are told apart in a window. What comes beyond is counted together.
pub const LOG_REPEATS_TRACKED_MAX: usize = 1024;
/// Lines in a window that are not told apart and still logged. At the bound: counted, and summed up.
pub const LOG_UNTRACKED_LINES_MAX: u32 = 60;
/// Bytes of the line that a summary quotes. At the bound: cut.
pub const LOG_SUMMARY_BYTES_MAX: usize = 512;

// ---- shutdown -----------------------------------------------------------------------------------

/// Longest time that a server which takes no more requests waits for those under way.
pub const DRAIN_MAX: Duration = Duration::from_secs(2);
/// The same for peers: their streams have no end of their own, and the groups behind have stopped.
pub const PEER_DRAIN_MAX: Duration = Duration::from_millis(100);
/// Longest time that a node takes to stop from the first signal on, in milliseconds. At the bound its
/// process ends by force, with exit code 5: the log has what the checkpoint lacks.
pub const STOP_MS_MAX: u64 = 10_000;
