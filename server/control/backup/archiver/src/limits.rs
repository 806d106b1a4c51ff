//! Bounds of backups and restores.

use std::time::Duration;

pub(crate) use holdfast_consensus::limits::REQUEST_TIMEOUT_DEFAULT;
pub(crate) use holdfast_keyspace::limits::*;

/// Snapshots that one node streams to clients. At the bound: the request is refused at once.
pub const SNAPSHOTS_RUNNING_MAX: usize = 8;
/// Longest wait for a client to read the next chunk of a snapshot. At the bound: the stream ends with an error.
pub const SNAPSHOT_STALL_MAX: Duration = Duration::from_secs(60);
/// After each snapshot chunk, all snapshots of the node pause for the chunk's duration times this factor.
pub const SNAPSHOT_PAUSE_FACTOR: u32 = 3;
/// Longest pause after a snapshot chunk.
pub const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Interval at which a node checks which keyspaces it leads and must therefore archive.
pub const BACKUP_TICK: Duration = Duration::from_millis(500);
/// Shortest interval between two uploads of changes, unless the archive is far behind.
pub const BACKUP_CHANGES_EVERY: Duration = Duration::from_secs(1);
/// Shortest interval at which a leader records a timestamp for its current revision. These timestamps measure the
/// backup lag, and are used for the revisions that have no timestamp in the log.
pub const BACKUP_MARK_EVERY: Duration = Duration::from_millis(20);
/// The resolution of the timestamps in the archive. A restore by time can miss the writes of one such interval.
pub const BACKUP_TIME_STEP_MS: u64 = 10;
/// Revision timestamps that wait for upload. At the bound: every second timestamp is discarded.
pub const BACKUP_MARKS_MAX: usize = 4096;
/// Revisions in one upload of changes. At the bound: the next upload follows at once.
pub const BACKUP_REVISIONS_MAX: i64 = 200_000;
/// Listings and uploads of changes that one node runs at the same time. At the bound: the next one waits.
pub const BACKUP_UPLOADS_MAX: usize = 16;
/// Change objects in the archive after the last base backup. At the bound: a new base is written.
pub const BACKUP_CHANGE_OBJECTS_MAX: usize = 20_000;
/// After a large base, one change object is allowed per this many bytes of the base. A restore reads about this many
/// bytes in the time of one request.
pub const BACKUP_BASE_BYTES_PER_CHANGE_OBJECT: u64 = 128 << 10;
/// A new base backup is written when the archived changes exceed both this size and the size of the last base.
pub const BACKUP_CHANGE_BYTES_MIN: u64 = 256 << 20;
/// Longest wait for one write to an upload, or for its completion. Completion sends up to 30 MiB, which takes 126 s at
/// 2 Mbit/s. At the bound: the upload fails.
pub const BACKUP_STALL_MAX: Duration = holdfast_backup::limits::TRANSFER_TIME_MAX;
/// Pause before a failed backup attempt is repeated.
pub const BACKUP_RETRY_AFTER: Duration = Duration::from_secs(2);
/// Pause after a failed base backup, if an earlier base exists.
pub const BACKUP_BASE_RETRY_AFTER: Duration = Duration::from_secs(30);
/// Time by which a backup may be overdue. Beyond: a warning, which is repeated at this interval.
pub const BACKUP_LAG_MAX: Duration = Duration::from_secs(60);
/// Longest wait for all members to publish their backup settings. At the bound: the published settings are used. It
/// covers three slow syncs.
pub const BACKUP_SETTINGS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Longest wait of a starting node for a quorum of `system`. At the bound: the backup settings in its replica are used.
pub const BACKUP_QUORUM_WAIT_MAX: Duration = Duration::from_secs(5);
/// The number of latest archived revisions that a new leader compares with its replica, unless they are compacted.
pub const BACKUP_COMPARED_REVISIONS_MIN: i64 = 1_000;
/// Interval at which a leader checks the listing of a backup history. A node lists at most one per [`BACKUP_TICK`].
pub const BACKUP_CHECK_EVERY: Duration = Duration::from_secs(30);
/// Longest interval between two verifications of a history. A shorter `backup.interval_ms` replaces it.
pub const BACKUP_VERIFY_EVERY_MAX: Duration = Duration::from_secs(6 * 3_600);
/// Time by which a verification may be overdue. Beyond: the backup is not healthy.
pub const BACKUP_VERIFY_DELAY_MAX: Duration = Duration::from_secs(3_600);
/// Objects that a verification reads at the same time. At the bound: the next one waits.
pub const BACKUP_VERIFY_READS_MAX: usize = 4;
/// Shortest interval between two repairs of a backup, by a new history or a new base. A fault that returns sooner stays
/// reported, so repairs do not fill the backup storage.
pub const BACKUP_REPAIR_PAUSE_MIN: Duration = Duration::from_secs(120);

/// How long a replaced keyspace is kept. Beyond: it is dropped.
pub const KEPT_FOR: Duration = Duration::from_secs(24 * 3_600);
/// How long a node must have known a replaced keyspace, on its monotonic clock, before it drops it.
pub const KEPT_SEEN_FOR_MIN: Duration = Duration::from_secs(3_600);

/// Bytes of the text that says from which backup a keyspace was restored. Beyond: the restore is refused.
pub const RESTORE_ORIGIN_BYTES_MAX: usize = 256;

/// Shortest interval between two updates of the revisions in the newest catalog.
pub const CATALOG_ADVANCE_EVERY_MIN: Duration = Duration::from_secs(5);
/// The interval between two updates of a catalog's revisions is at least this time per keyspace. So the bytes per
/// second do not grow with the size of the catalog.
pub const CATALOG_ADVANCE_PAUSE_PER_KEYSPACE: Duration = Duration::from_millis(30);
/// In a bucket, the interval between catalog updates grows with the catalog's age, because a bucket may keep each
/// version. That growth ends at this interval.
pub const CATALOG_ADVANCE_IN_BUCKET_EVERY_MAX: Duration = Duration::from_secs(120);
/// In a bucket, the interval between catalog updates is at least the catalog's age divided by this, until it reaches
/// [`CATALOG_ADVANCE_IN_BUCKET_EVERY_MAX`].
pub const CATALOG_ADVANCE_AGE_FRACTION: u32 = 10;
/// Timeout for reading the marker file of the archive. At the bound: the node reports it cannot write backups.
pub const BACKUP_PROBE_TIME_MAX: Duration = Duration::from_secs(20);
/// How long a node may miss another node's upload in a shared directory, because NFS caches a listing for up to 60 s.
/// Beyond: the node reports that it finds another archive.
pub const BACKUP_LISTING_AGE_MAX: Duration = Duration::from_secs(65);
