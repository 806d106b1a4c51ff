//! The thresholds of findings. The alert rules have the same ones.

/// A certificate with less time left is a finding.
pub const CERTIFICATE_SECONDS_MIN: i64 = 14 * 24 * 3600;
/// A mean sync of the log that takes longer is a finding.
pub const SYNC_US_MAX: u64 = 250_000;
/// A keyspace that uses more of its quota is a finding.
pub const QUOTA_SHARE_MAX: f64 = 0.8;
/// A budget that burns faster in both windows is a finding. At this rate, an hour takes a fiftieth of 30 days.
pub const BURN_RATE_MAX: f64 = 14.4;
/// A link that is down for longer is a finding. After a restart, the peers connect at slightly different times.
pub const LINK_DOWN_MS_MAX: u64 = 3000;
/// A link is a finding if it had a late round trip in more of the last 10 seconds. One outage stays below this.
pub const LATE_SECONDS_MAX: u32 = 3;
