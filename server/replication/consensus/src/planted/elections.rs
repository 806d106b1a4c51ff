//! Planted bugs in watches and leases that are triggered by an election.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_mvcc::Lease;
use holdfast_planted::planted;

/// The term in which this process last sent events.
static TERM: AtomicU64 = AtomicU64::new(0);
static INHERITED: AtomicBool = AtomicBool::new(false);

/// Returns true for the first call after the term has changed.
pub(crate) fn is_new_term(term: u64) -> bool {
    let before = TERM.fetch_max(term, Ordering::Relaxed);
    before != 0 && before < term
}

/// Gives a wrong TTL to a lease that a new leader loads from the state, if such a bug is enabled.
pub(crate) fn inherited(mut lease: Lease) -> Lease {
    INHERITED.store(true, Ordering::Relaxed);
    planted!(LeaseEndsEarly => lease.ttl_seconds = 0);
    planted!(LeaseEndsLate => lease.remaining_seconds = 30);
    lease
}

/// Returns whether this process has loaded leases as a new leader.
pub(crate) fn has_inherited() -> bool {
    INHERITED.load(Ordering::Relaxed)
}
