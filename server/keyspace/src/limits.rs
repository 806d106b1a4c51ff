//! Bounds of keyspaces and their placement.
//!
//! Each says what happens at it: the producer waits, the request is refused, or the work is cut into batches.

use std::time::Duration;

pub(crate) use holdfast_consensus::limits::REQUEST_TIMEOUT_DEFAULT;
pub(crate) use holdfast_host::limits::SICK_AFTER;

// ---- connections --------------------------------------------------------------------------------

/// Characters of the name of a keyspace (RFC 1035, 2.3.4). Beyond: refused.
pub const KEYSPACE_NAME_CHARACTERS_MAX: usize = 63;
/// Characters of the owner of a keyspace: a line. Beyond: refused.
pub const KEYSPACE_OWNER_CHARACTERS_MAX: usize = 256;
/// Characters of a zone that a keyspace names. Beyond: refused.
pub const KEYSPACE_ZONE_CHARACTERS_MAX: usize = 256;
/// Zones in the failover order of a keyspace. Beyond: refused.
pub const KEYSPACE_FAILOVER_ZONES_MAX: usize = 32;
/// Time between two looks at which keyspaces are due for automatic compaction.
pub const AUTO_COMPACTION_TICK: Duration = Duration::from_secs(1);
/// Shortest time between two automatic compactions of a keyspace that keeps a number of revisions.
pub const AUTO_COMPACTION_BY_REVISION_EVERY: Duration = Duration::from_secs(10);
/// Automatic compactions of a keyspace within the period that it keeps.
pub const AUTO_COMPACTIONS_PER_PERIOD: u32 = 10;
/// Automatic compactions that a node proposes at the same time. At the bound: wait.
pub const AUTO_COMPACTIONS_RUNNING_MAX: usize = 16;
/// Voters of a keyspace: more make writes slower and nothing safer. Beyond: refused.
pub const KEYSPACE_REPLICAS_MAX: u32 = 9;
/// Starts of groups are waited for so long, so that what is asked for meanwhile starts together. Beyond: they go on,
/// and other keyspaces come and go beside them.
pub const GROUP_STARTS_AWAITED_MAX: Duration = Duration::from_secs(1);
/// Time between two looks at where the leaders of keyspaces are.
pub const PLACEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// The same while some are on their way.
pub const PLACEMENT_BUSY_INTERVAL: Duration = Duration::from_millis(200);
/// A change of the members of a group is waited for so long. Beyond: it goes on, and the next look tells.
pub const MEMBERS_CHANGE_MAX: Duration = Duration::from_secs(10);
/// A node that is to leave a group is waited for so long until it has stopped it. Beyond: it is removed all the same.
pub const MEMBER_STOPS_WITHIN: Duration = Duration::from_secs(3);
/// A node that does not tell within this time what it leads tells nothing in that look.
pub const PLACED_WITHIN: Duration = Duration::from_millis(500);
/// Decisions of placement that are kept on record. At the bound: the oldest go.
pub const PLACEMENT_RECORDS_MAX: usize = 1000;
/// Revisions of the system keyspace that are kept beside the present one. At the bound: it is compacted.
pub const SYSTEM_REVISIONS_MAX: i64 = 1_000;

// ---- shutdown -----------------------------------------------------------------------------------

/// Longest time that a node which was asked to stop spends on handing its leaderships over, in
/// milliseconds. At the bound it stops without.
pub const HANDOVER_MS_MAX: u64 = 2_000;
