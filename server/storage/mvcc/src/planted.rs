//! The planted bugs of the state machine. Each function returns `false` without the feature `planted-bugs`.

use holdfast_planted::planted;

/// Whether snapshots leave out the retry table.
pub(crate) fn omits_retry_table() -> bool {
    planted!(RetryTableLostOnSnapshot => return true);
    false
}

/// Whether snapshots leave out deletions.
pub(crate) fn omits_tombstones() -> bool {
    planted!(SnapshotWithoutTombstones => return true);
    false
}

/// Whether garbage collection drops every write of a transaction except its first.
pub(crate) fn splits_transactions() -> bool {
    planted!(TxnNotAtomic => return true);
    false
}

/// Whether a request with an unknown client id counts as the request of a new client.
pub(crate) fn trusts_unknown_clients() -> bool {
    planted!(UnknownClientTrusted => return true);
    false
}
