//! Bounds of backups and restores.

use std::time::Duration;

pub(crate) use holdfast_consensus::limits::REQUEST_TIMEOUT_DEFAULT;
pub(crate) use holdfast_keyspace::limits::*;

/// Snapshots that one node streams to clients. At the bound: the request is refused at once.
pub const SNAPSHOTS_RUNNING_MAX: usize = 8;
/// Longest wait for a client to read the next piece of a snapshot. At the bound: the stream ends with an error.
pub const SNAPSHOT_STALL_MAX: Duration = Duration::from_secs(60);
/// After each chunk of a snapshot, all snapshots of the node pause so many times as long as the chunk took.
pub const SNAPSHOT_PAUSE_FACTOR: u32 = 3;
/// Longest such pause.
pub const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Interval at which a node looks which keyspaces it leads, and so archives.
pub const BACKUP_TICK: Duration = Duration::from_millis(500);
/// Shortest interval between two sets of changes, unless the archive is far behind.
pub const BACKUP_CHANGES_EVERY: Duration = Duration::from_secs(1);
/// Shortest interval at which the time of a revision is noted. A restore to a time can lack the writes of one interval.
pub const BACKUP_MARK_EVERY: Duration = Duration::from_millis(20);
/// Noted times that wait for the archive. At the bound: every second one is forgotten.
pub const BACKUP_MARKS_MAX: usize = 4096;
/// Revisions in one set of changes. At the bound: the next set follows at once.
pub const BACKUP_REVISIONS_MAX: i64 = 200_000;
/// Listings and uploads of changes that one node runs at the same time. At the bound: the next one waits.
pub const BACKUP_UPLOADS_MAX: usize = 16;
/// Sets of changes after a base. At the bound: a new base is written.
pub const BACKUP_CHANGE_OBJECTS_MAX: usize = 20_000;
/// A new base is written when the changes are larger than the last base and than this.
pub const BACKUP_CHANGE_BYTES_MIN: u64 = 256 << 20;
/// Longest wait for one step of an upload. The last step sends up to 30 MiB, which takes 126 s at 2 Mbit/s. At the bound:
/// the upload fails.
pub const BACKUP_STALL_MAX: Duration = holdfast_backup::limits::TRANSFER_TIME_MAX;
/// Pause after a failure.
pub const BACKUP_RETRY_AFTER: Duration = Duration::from_secs(2);
/// Pause after a failed base while an earlier base exists.
pub const BACKUP_BASE_RETRY_AFTER: Duration = Duration::from_secs(30);
/// Time by which a backup may be overdue. Beyond: a warning, which is repeated at this interval.
pub const BACKUP_LAG_MAX: Duration = Duration::from_secs(60);
/// Longest wait for all members to enter their backup settings. At the bound: those that have are used.
pub const BACKUP_SETTINGS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Revisions at the end of a history that a new leader compares before it continues, unless they are compacted.
pub const BACKUP_COMPARED_REVISIONS_MIN: i64 = 1_000;
/// Interval at which a leader lists a history. A node lists at most one in each [`BACKUP_TICK`].
pub const BACKUP_CHECK_EVERY: Duration = Duration::from_secs(30);
/// Longest interval between two verifications of a history. A shorter `backup.interval_ms` replaces it.
pub const BACKUP_VERIFY_EVERY_MAX: Duration = Duration::from_secs(6 * 3_600);
/// Time by which a verification may be overdue. Beyond: the backup is not healthy.
pub const BACKUP_VERIFY_DELAY_MAX: Duration = Duration::from_secs(3_600);
/// Objects that a verification reads at the same time. At the bound: the next one waits.
pub const BACKUP_VERIFY_READS_MAX: usize = 4;
/// Shortest interval at which a leader starts a successor of a history, or mends it with a base. A fault that returns
/// sooner stays reported, and does not fill the store.
pub const BACKUP_MEND_PAUSE_MIN: Duration = Duration::from_secs(120);

/// Bytes of the text that says from which backup a keyspace was restored. Beyond: the restore is refused.
pub const RESTORE_ORIGIN_BYTES_MAX: usize = 256;
