//! Switches for deliberate bugs, which tests must detect. Each returns `false` without the feature `planted-bugs`.

use holdfast_planted::planted;

/// Returns whether the planted bug is active that omits the retry table from snapshots.
pub(crate) fn omits_retry_table() -> bool {
    planted!(RetryTableLostOnSnapshot => return true);
    false
}

/// Returns whether the planted bug is active that omits tombstones from snapshots.
pub(crate) fn omits_tombstones() -> bool {
    planted!(SnapshotWithoutTombstones => return true);
    false
}

/// Returns whether the planted bug is active in which garbage collection drops all but the first write of a
/// transaction.
pub(crate) fn splits_transactions() -> bool {
    planted!(TxnNotAtomic => return true);
    false
}

/// Returns whether the planted bug is active that treats an unknown client id as a new client.
pub(crate) fn trusts_unknown_clients() -> bool {
    planted!(UnknownClientTrusted => return true);
    false
}
