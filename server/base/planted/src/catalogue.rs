//! The list of planted bugs: their names, what each one breaks, and which one is active.

use std::{collections::BTreeMap, sync::OnceLock};

/// A bug that can be planted to test the harness. `Bug::breaks` describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "`Bug::breaks` describes each")]
pub enum Bug {
    AckBeforeFsync,
    ApplySkippedOnRestart,
    AuthorityFallsBack,
    BackupLosesDelete,
    BackupSkipsRevision,
    CompareOnStaleState,
    DeposedLeaderReads,
    DuplicateOnForwardTimeout,
    ElectionWithoutLogCheck,
    EntrySkipped,
    EventLostAtFailover,
    EventRepeatedOnResume,
    EventsOutOfOrder,
    LeaderReturnedLagging,
    LeaseEndsEarly,
    LeaseEndsLate,
    LeaseRevived,
    LockWithTwoHolders,
    LogPurgedPastDurable,
    OldVotersGoOn,
    OnlyFirstOperationChecked,
    QuarantineIgnored,
    ReadIndexNotAwaited,
    RecoveryKeepsClusterId,
    RestoreSetsRevisionsBack,
    RetryTableLostOnSnapshot,
    SerializableGoesBack,
    SnapshotWithoutTombstones,
    StaleAfterRejoin,
    StaleCachedValue,
    TornBatch,
    TruncateIgnored,
    TwoReplacementsAtOnce,
    TxnNotAtomic,
    UnknownClientTrusted,
    UnknownOperationSkipped,
    VoteNotPersisted,
    VoteWithLostLog,
    VoterBeforeCaughtUp,
    WatchOutlivesPermission,
    WipedVoterVotes,
}

/// The environment variable that names the active bug.
const VARIABLE: &str = "HOLDFAST_PLANTED_BUG";

static ACTIVE: OnceLock<Bug> = OnceLock::new();

/// The environment variable names a planted bug that does not exist.
#[derive(Debug, thiserror::Error)]
#[error("{VARIABLE}: there is no planted bug `{0}`; there are {list}", list = names().join(", "))]
pub struct UnknownBug(String);

impl Bug {
    /// All bugs, sorted by name.
    const ALL: [Bug; 41] = [
        Bug::AckBeforeFsync,
        Bug::ApplySkippedOnRestart,
        Bug::AuthorityFallsBack,
        Bug::BackupLosesDelete,
        Bug::BackupSkipsRevision,
        Bug::CompareOnStaleState,
        Bug::DeposedLeaderReads,
        Bug::DuplicateOnForwardTimeout,
        Bug::ElectionWithoutLogCheck,
        Bug::EntrySkipped,
        Bug::EventLostAtFailover,
        Bug::EventRepeatedOnResume,
        Bug::EventsOutOfOrder,
        Bug::LeaderReturnedLagging,
        Bug::LeaseEndsEarly,
        Bug::LeaseEndsLate,
        Bug::LeaseRevived,
        Bug::LockWithTwoHolders,
        Bug::LogPurgedPastDurable,
        Bug::OldVotersGoOn,
        Bug::OnlyFirstOperationChecked,
        Bug::QuarantineIgnored,
        Bug::ReadIndexNotAwaited,
        Bug::RecoveryKeepsClusterId,
        Bug::RestoreSetsRevisionsBack,
        Bug::RetryTableLostOnSnapshot,
        Bug::SerializableGoesBack,
        Bug::SnapshotWithoutTombstones,
        Bug::StaleAfterRejoin,
        Bug::StaleCachedValue,
        Bug::TornBatch,
        Bug::TruncateIgnored,
        Bug::TwoReplacementsAtOnce,
        Bug::TxnNotAtomic,
        Bug::UnknownClientTrusted,
        Bug::UnknownOperationSkipped,
        Bug::VoteNotPersisted,
        Bug::VoteWithLostLog,
        Bug::VoterBeforeCaughtUp,
        Bug::WatchOutlivesPermission,
        Bug::WipedVoterVotes,
    ];

    /// Returns the name that selects this bug in `HOLDFAST_PLANTED_BUG`.
    fn name(self) -> &'static str {
        match self {
            Bug::AckBeforeFsync => "ack-before-fsync",
            Bug::ApplySkippedOnRestart => "apply-skipped-on-restart",
            Bug::AuthorityFallsBack => "authority-falls-back",
            Bug::BackupLosesDelete => "backup-loses-delete",
            Bug::BackupSkipsRevision => "backup-skips-revision",
            Bug::CompareOnStaleState => "compare-on-stale-state",
            Bug::DeposedLeaderReads => "deposed-leader-reads",
            Bug::DuplicateOnForwardTimeout => "duplicate-on-forward-timeout",
            Bug::ElectionWithoutLogCheck => "election-without-log-check",
            Bug::EntrySkipped => "entry-skipped",
            Bug::EventLostAtFailover => "event-lost-at-failover",
            Bug::EventRepeatedOnResume => "event-repeated-on-resume",
            Bug::EventsOutOfOrder => "events-out-of-order",
            Bug::LeaderReturnedLagging => "leader-returned-lagging",
            Bug::LeaseEndsEarly => "lease-ends-early",
            Bug::LeaseEndsLate => "lease-ends-late",
            Bug::LeaseRevived => "lease-revived",
            Bug::LockWithTwoHolders => "lock-with-two-holders",
            Bug::LogPurgedPastDurable => "log-purged-past-durable",
            Bug::OldVotersGoOn => "old-voters-go-on",
            Bug::OnlyFirstOperationChecked => "only-first-operation-checked",
            Bug::QuarantineIgnored => "quarantine-ignored",
            Bug::ReadIndexNotAwaited => "read-index-not-awaited",
            Bug::RecoveryKeepsClusterId => "recovery-keeps-cluster-id",
            Bug::RestoreSetsRevisionsBack => "restore-sets-revisions-back",
            Bug::RetryTableLostOnSnapshot => "retry-table-lost-on-snapshot",
            Bug::SerializableGoesBack => "serializable-goes-back",
            Bug::SnapshotWithoutTombstones => "snapshot-without-tombstones",
            Bug::StaleAfterRejoin => "stale-after-rejoin",
            Bug::StaleCachedValue => "stale-cached-value",
            Bug::TornBatch => "torn-batch",
            Bug::TruncateIgnored => "truncate-ignored",
            Bug::TwoReplacementsAtOnce => "two-replacements-at-once",
            Bug::TxnNotAtomic => "txn-not-atomic",
            Bug::UnknownClientTrusted => "unknown-client-trusted",
            Bug::UnknownOperationSkipped => "unknown-operation-skipped",
            Bug::VoteNotPersisted => "vote-not-persisted",
            Bug::VoteWithLostLog => "vote-with-lost-log",
            Bug::VoterBeforeCaughtUp => "voter-before-caught-up",
            Bug::WatchOutlivesPermission => "watch-outlives-permission",
            Bug::WipedVoterVotes => "wiped-voter-votes",
        }
    }

    /// Describes the wrong behaviour that this bug causes.
    fn breaks(self) -> &'static str {
        match self {
            Bug::AckBeforeFsync => "entries are acknowledged before they are synced",
            Bug::ApplySkippedOnRestart => {
                "the entry after the checkpoint is treated as applied after a restart"
            }
            Bug::AuthorityFallsBack => {
                "a host that names a keyspace which does not run on this node reaches `default`"
            }
            Bug::BackupLosesDelete => {
                "a set of changes lacks the deletes that follow another event of their revision"
            }
            Bug::BackupSkipsRevision => {
                "a new leader continues the backup one revision after the end of the archive"
            }
            Bug::CompareOnStaleState => {
                "comparisons of a transaction are decided on local state, before replication"
            }
            Bug::DeposedLeaderReads => {
                "a node that believes it is the leader answers reads without asking a quorum"
            }
            Bug::DuplicateOnForwardTimeout => {
                "a write of unknown outcome is proposed again without a retry id"
            }
            Bug::ElectionWithoutLogCheck => {
                "votes are granted to candidates that lack committed entries"
            }
            Bug::EntrySkipped => {
                "applying leaves out an entry between two reads of the log, and does not notice"
            }
            Bug::EventLostAtFailover => {
                "the first events after an election are not sent to one watch"
            }
            Bug::EventRepeatedOnResume => "a watch from a revision starts one revision early",
            Bug::EventsOutOfOrder => "revisions that are read together are sent newest first",
            Bug::LeaderReturnedLagging => {
                "leadership returns at once to a home node that lacks entries, and its log counts as complete"
            }
            Bug::LeaseEndsEarly => "a new leader gives existing leases no time to live",
            Bug::LeaseEndsLate => "a new leader gives each lease half a minute",
            Bug::LeaseRevived => {
                "a new leader renews leases that have ended, as if it had not loaded them yet"
            }
            Bug::LockWithTwoHolders => "every waiter takes the lock when its holder leaves",
            Bug::LogPurgedPastDurable => "the log is purged up to what is applied, durable or not",
            Bug::OldVotersGoOn => {
                "replaced voters are not informed, and continue with the other old voters"
            }
            Bug::QuarantineIgnored => {
                "a node that is told to quarantine its replica keeps serving it"
            }
            Bug::ReadIndexNotAwaited => "reads do not wait until the read index is applied",
            Bug::OnlyFirstOperationChecked => {
                "only the first operation of a transaction needs a permission"
            }
            Bug::WatchOutlivesPermission => "a watch continues after its permission was revoked",
            Bug::RecoveryKeepsClusterId => "a recovered cluster keeps its former id",
            Bug::RestoreSetsRevisionsBack => {
                "a restored keyspace continues at the revision of its backup"
            }
            Bug::RetryTableLostOnSnapshot => "snapshots leave the retry table out",
            Bug::SerializableGoesBack => {
                "serializable reads use a state that each thread keeps for a while"
            }
            Bug::SnapshotWithoutTombstones => "snapshots leave deletions out",
            Bug::StaleAfterRejoin => {
                "reads use the read index of an earlier round when the leader does not answer"
            }
            Bug::StaleCachedValue => {
                "a deletion leaves the old value in the cache of latest values"
            }
            Bug::TornBatch => "the applied position is written to the checkpoint before its data",
            Bug::TruncateIgnored => "a follower keeps entries that conflict with the leader's",
            Bug::TwoReplacementsAtOnce => {
                "all lost voters of a keyspace are replaced at the same time"
            }
            Bug::TxnNotAtomic => {
                "a compaction removes what a transaction wrote after its first write"
            }
            Bug::UnknownClientTrusted => {
                "a request with an unknown client id is treated as a new client's request"
            }
            Bug::UnknownOperationSkipped => {
                "one node of three does not know the operations of version 2 and skips them"
            }
            Bug::VoteNotPersisted => "votes and terms are not on disk",
            Bug::VoteWithLostLog => {
                "a node votes and serves with any log, even one that lacks what it has acknowledged"
            }
            Bug::VoterBeforeCaughtUp => {
                "a node that joins counts as caught up when only the beginning of the state has arrived"
            }
            Bug::WipedVoterVotes => "a node with an empty data directory votes under its former id",
        }
    }

    fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| bug.name() == name)
    }
}

fn names() -> [&'static str; Bug::ALL.len()] {
    Bug::ALL.map(Bug::name)
}

/// Returns the bug name from `HOLDFAST_PLANTED_BUG`. An empty value counts as unset.
fn named(environment: &BTreeMap<String, String>) -> Option<&str> {
    let name = environment.get(VARIABLE)?.as_str();
    Some(name).filter(|name| !name.is_empty())
}

/// Activates the bug that `HOLDFAST_PLANTED_BUG` names, for the rest of the process. Returns a warning for the log, or
/// `None` if no bug is named.
pub fn plant(environment: &BTreeMap<String, String>) -> Result<Option<String>, UnknownBug> {
    let Some(name) = named(environment) else {
        return Ok(None);
    };
    let bug = Bug::by_name(name).ok_or_else(|| UnknownBug(name.to_owned()))?;
    let active = *ACTIVE.get_or_init(|| bug);
    assert_eq!(active, bug, "one planted bug for each process");
    Ok(Some(format!(
        "PLANTED BUG {name}: {}; this node violates its guarantees on purpose and must not hold \
         real data",
        bug.breaks()
    )))
}

/// Returns whether `bug` is the active planted bug of this process.
pub fn is(bug: Bug) -> bool {
    ACTIVE.get() == Some(&bug)
}

/// Returns the line about planted bugs for the output of `holdfast --version`.
pub fn describe(environment: &BTreeMap<String, String>) -> String {
    let active = match named(environment) {
        None => "none".to_owned(),
        Some(name) if Bug::by_name(name).is_some() => name.to_owned(),
        Some(name) => format!("none, `{name}` is unknown"),
    };
    format!("planted bugs: compiled in; active: {active}")
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn environment(name: &str) -> BTreeMap<String, String> {
        BTreeMap::from([("HOLDFAST_PLANTED_BUG".to_owned(), name.to_owned())])
    }

    #[test]
    fn names_are_unique_and_sorted_and_each_says_what_it_breaks() {
        let names: Vec<_> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        assert!(names.is_sorted(), "{names:?}");
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
        let breaks: BTreeSet<_> = Bug::ALL.iter().map(|bug| bug.breaks()).collect();
        assert_eq!(breaks.len(), names.len());
    }

    /// This test activates no bug, so the other tests of this crate can run in the same process.
    #[test]
    fn an_unknown_name_is_refused_with_the_list() {
        let error = plant(&environment("no-such-bug")).unwrap_err().to_string();
        assert!(error.contains("`no-such-bug`"), "{error}");
        for bug in Bug::ALL {
            assert!(error.contains(bug.name()), "{error}");
            assert!(!is(bug), "{bug:?}");
        }
        assert!(plant(&environment("")).unwrap().is_none());
        assert!(plant(&BTreeMap::new()).unwrap().is_none());
    }

    #[test]
    fn the_version_says_what_is_active() {
        let said = |active: &str| format!("planted bugs: compiled in; active: {active}");
        assert_eq!(describe(&BTreeMap::new()), said("none"));
        assert_eq!(describe(&environment("torn-batch")), said("torn-batch"));
        let unknown = describe(&environment("torn"));
        assert_eq!(unknown, said("none, `torn` is unknown"));
    }
}
