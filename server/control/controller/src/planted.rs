//! A planted bug that moves leaders home too soon.

use std::time::Duration;

use holdfast_placement::Policy;

/// Placement that moves leaders home at the first sign of life, whatever they lack.
pub(crate) fn hasty() -> Policy {
    Policy {
        home_wait: Duration::ZERO,
        home_wait_max: Duration::ZERO,
        lag_entries_max: u64::MAX,
        retry_wait: Duration::ZERO,
        retry_wait_max: Duration::ZERO,
        ..Policy::default()
    }
}
