//! Bounds of keyspaces and of the records in the registry.
//!
//! Each comment says what happens at the bound: the producer waits, the request is refused, or the work is cut into
//! batches.

use std::time::Duration;

pub(crate) use holdfast_consensus::limits::REQUEST_TIMEOUT_DEFAULT;
pub(crate) use holdfast_host::limits::SICK_AFTER;

// ---- names and settings -------------------------------------------------------------------------

/// Characters in the name of a keyspace (RFC 1035, 2.3.4). Beyond: refused.
pub const KEYSPACE_NAME_CHARACTERS_MAX: usize = 63;
/// Characters in the owner of a keyspace: enough for one line. Beyond: refused.
pub const KEYSPACE_OWNER_CHARACTERS_MAX: usize = 256;
/// Characters in a zone that a keyspace names. Beyond: refused.
pub const KEYSPACE_ZONE_CHARACTERS_MAX: usize = 256;
/// Zones in the failover order of a keyspace. Beyond: refused.
pub const KEYSPACE_FAILOVER_ZONES_MAX: usize = 32;
/// Voters of a keyspace. More would slow writes down and add no safety. Beyond: refused.
pub const KEYSPACE_REPLICAS_MAX: u32 = 9;
/// Keyspaces that one warning names. At the bound: it says that there are more.
pub const WARNED_KEYSPACES_MAX: usize = 10;

// ---- compaction ---------------------------------------------------------------------------------

/// Interval between two checks for keyspaces that are due for automatic compaction.
pub const AUTO_COMPACTION_TICK: Duration = Duration::from_secs(1);
/// Shortest interval between two automatic compactions of a keyspace that keeps a number of revisions.
pub const AUTO_COMPACTION_BY_REVISION_EVERY: Duration = Duration::from_secs(10);
/// Automatic compactions of a keyspace per retention period.
pub const AUTO_COMPACTIONS_PER_PERIOD: u32 = 10;
/// Automatic compactions that a node proposes concurrently. At the bound: wait.
pub const AUTO_COMPACTIONS_RUNNING_MAX: usize = 16;

// ---- starting groups and changing members -------------------------------------------------------

/// Longest wait of the reconciler for starting groups. Groups that are requested meanwhile start together. At the
/// bound: the starts continue in the background.
pub const GROUP_STARTS_AWAITED_MAX: Duration = Duration::from_secs(1);
/// Longest wait for a membership change. At the bound: the change continues, and placement sees its result later. So
/// the timeout need not adapt.
pub const MEMBERS_CHANGE_MAX: Duration = Duration::from_secs(10);

// ---- members and events -------------------------------------------------------------------------

/// Members of a cluster, without former ids that are being replaced. Beyond: refused.
pub const MEMBERS_MAX: usize = 32;
/// Characters in the URL of a member. Beyond: refused.
pub const MEMBER_URL_CHARACTERS_MAX: usize = 300;
/// Events that are kept. At the bound: the oldest are removed.
pub const EVENTS_MAX: usize = 1_000;
/// Events of a node that wait to be written. At the bound: the oldest stay only in the node's log.
pub const EVENTS_QUEUED_MAX: usize = 100;
/// Characters in the text of an event. At the bound: it is cut.
pub const EVENT_CHARACTERS_MAX: usize = 1_000;
/// Won elections that a node records as separate events in one interval. Beyond: they share one event.
pub const ELECTION_EVENTS_MAX: usize = 3;
/// Interval at which a node checks for elections and suspicions, and writes its events.
pub const EVENTS_INTERVAL: Duration = Duration::from_millis(500);

// ---- placement ----------------------------------------------------------------------------------

/// Placement decisions that are kept. At the bound: the oldest are removed.
pub const PLACEMENT_RECORDS_MAX: usize = 1000;

// ---- restores -----------------------------------------------------------------------------------

/// Revisions that a restore skips above those of the replaced keyspace, to cover its writes until it stops.
pub const RESTORE_REVISION_MARGIN: i64 = 10_000_000;
/// Elections of a group, after which its terms reach those of the next group. That takes 115 days at one election per
/// second. Beyond: the term of its keyspace can fall at the next restore.
pub const TERMS_PER_GROUP: u64 = 10_000_000;
/// Longest wait of a restore for its group to start on this node. At the bound: the client tries again, so the timeout
/// need not adapt.
pub const RESTORE_START_WAIT_MAX: Duration = Duration::from_secs(2);
/// Bytes of the locks that one message or one log entry carries to a restored keyspace. At the bound: the rest follows
/// in the next.
pub const LOCKS_PAGE_BYTES_MAX: usize = 256 << 10;
/// Leases and their keys that a node reads for one such message. At the bound: the rest follows in the next.
pub const LOCKS_PAGE_READS_MAX: usize = 20_000;
/// Longest wait for one such message, without the distance. At the bound: the restored keyspace asks again.
pub const LOCKS_PAGE_WAIT_MAX: Duration = Duration::from_secs(10);

/// Alarms of one keyspace that are raised by hand. At the bound: refused.
pub const RAISED_ALARMS_MAX: usize = 64;
