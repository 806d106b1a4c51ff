//! The list of planted bugs: their names, what each one breaks, and which one is active.

use std::{collections::BTreeMap, sync::OnceLock};

/// Defines [`Bug`] from a table of variants, names and descriptions.
macro_rules! bugs {
    ($($bug:ident = $name:literal: $breaks:literal,)*) => {
        /// A bug that can be planted to test the harness.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = $breaks] $bug,)*
        }

        impl Bug {
            /// All bugs, sorted by name.
            const ALL: [Bug; [$($name),*].len()] = [$(Bug::$bug),*];

            /// Returns the name that selects this bug in `HOLDFAST_PLANTED_BUG`.
            fn name(self) -> &'static str {
                match self {
                    $(Bug::$bug => $name,)*
                }
            }

            /// Describes the wrong behaviour that this bug causes.
            fn breaks(self) -> &'static str {
                match self {
                    $(Bug::$bug => $breaks,)*
                }
            }
        }
    };
}

bugs! {
    AckBeforeFsync = "ack-before-fsync": "entries are acknowledged before they are synced",
    ApplySkippedOnRestart = "apply-skipped-on-restart":
        "the entry after the checkpoint is treated as applied after a restart",
    ArbiterPassesBlindly = "arbiter-passes-blindly": "an arbiter passes its leadership to a node that reaches no quorum",
    AttemptLostInItsTerm = "attempt-lost-in-its-term":
        "a write counts as lost when another entry of its own term is applied",
    AuthorityFallsBack = "authority-falls-back":
        "a host that names a keyspace which does not run on this node reaches `default`",
    BackupLosesDelete = "backup-loses-delete":
        "a set of changes lacks the deletes that follow another event of their revision",
    BackupSkipsRevision = "backup-skips-revision":
        "a new leader continues the backup one revision after the end of the archive",
    CommandIgnoresItsTerm = "command-ignores-its-term": "a leader appends a command that is bound to another term",
    CompareOnStaleState = "compare-on-stale-state":
        "comparisons of a transaction are decided on local state, before replication",
    CopyTakenTwice = "copy-taken-twice": "a leader appends each copy of a command",
    DeposedLeaderReads = "deposed-leader-reads":
        "a node that believes it is the leader answers reads without asking a quorum",
    DuplicateOnForwardTimeout = "duplicate-on-forward-timeout":
        "a write of unknown outcome is proposed again without a retry id",
    ElectionWithoutLogCheck = "election-without-log-check":
        "votes are granted to candidates that lack committed entries",
    ElectionsIgnoreSyncTime = "elections-ignore-sync-time": "the times of an election assume fast disks",
    EntrySkipped = "entry-skipped": "applying leaves out an entry between two reads of the log, and does not notice",
    EventLostAtFailover = "event-lost-at-failover": "the first events after an election are not sent to one watch",
    EventRepeatedOnResume = "event-repeated-on-resume": "a watch from a revision starts one revision early",
    EventsOutOfOrder = "events-out-of-order": "revisions that are read together are sent newest first",
    FollowerCommitsBeforeSync = "follower-commits-before-sync":
        "a follower counts itself for a commit before it has synced the entry",
    FollowerCommitsBeyondOwnLog = "follower-commits-beyond-own-log":
        "a follower commits entries that only other voters have",
    FollowerCommitsOldTerm = "follower-commits-old-term": "a follower commits an earlier leader's entry by counting copies",
    FollowerCommitsUnannounced = "follower-commits-unannounced": "a follower commits without the notice of its leader",
    FollowerCountsOtherTerms = "follower-counts-other-terms":
        "notices of other terms count for the commit of a follower",
    FoundsAlthoughClaimed = "founds-although-claimed": "empty founders found a cluster although a running one claims them",
    FullDiskIgnoresRank = "full-disk-ignores-rank": "a leader with a full disk hands over to a voter that reaches fewer voters",
    HealedByAnyCluster = "healed-by-any-cluster": "a directory with data gives way to another cluster with the same name",
    LastCopySetAside = "last-copy-set-aside": "a directory gives way to a quorum of old copies",
    LeaderIgnoresStalledCommits = "leader-ignores-stalled-commits":
        "a leader stays as long as its heartbeats pass, even if its entries do not",
    LeaderReturnedLagging = "leader-returned-lagging":
        "leadership returns at once to a home node that lacks entries, and its log counts as complete",
    LearnerCommits = "learner-commits": "learners count for the commit of a follower",
    LeaseClockIgnoresDistance = "lease-clock-ignores-distance":
        "the clock of the leases stops between two confirmations by distant voters",
    LeaseEndsEarly = "lease-ends-early": "a new leader gives existing leases no time to live",
    LeaseEndsLate = "lease-ends-late": "a new leader gives each lease half a minute",
    LeaseRestartsAtEachElection = "lease-restarts-at-each-election":
        "each new leader gives a lease its full time again, even if it was not renewed",
    LeaseRevived = "lease-revived": "a new leader renews leases that have ended, as if it had not loaded them yet",
    LockWithTwoHolders = "lock-with-two-holders": "every waiter takes the lock when its holder leaves",
    LogPurgedPastDurable = "log-purged-past-durable": "the log is purged up to what is applied, durable or not",
    MovingBytesExcuseBacklog = "moving-bytes-excuse-backlog": "a leader with a thin link stays, however old its backlog grows",
    NeededVoterReplaced = "needed-voter-replaced": "a member gets a new id although a keyspace has no quorum without it",
    NoticeBeforeSync = "notice-before-sync": "a leader tells followers that it has synced an entry before it has",
    OldVotersGoOn = "old-voters-go-on": "replaced voters are not informed, and continue with the other old voters",
    OneLogCapsAllNotices = "one-log-caps-all-notices":
        "a read index covers notices only up to the shortest reported log",
    OneQuorumProvesAll = "one-quorum-proves-all": "a node that one group's quorum has confirmed votes in all groups",
    OnlyFirstOperationChecked = "only-first-operation-checked":
        "only the first operation of a transaction needs a permission",
    PastReadSeesNextRevision = "past-read-sees-next-revision": "a read at a past revision sees one revision more",
    QuarantineIgnored = "quarantine-ignored": "a node that is told to quarantine its replica keeps serving it",
    QuorumReadIgnoresMembership = "quorum-read-ignores-membership":
        "voters with another membership count for a read from the nearest quorum",
    QuorumReadOfCommits = "quorum-read-of-commits":
        "a read from the nearest quorum waits for commit indexes instead of the ends of the logs",
    QuorumReadOfHalf = "quorum-read-of-half": "half of the voters confirm a read on a follower",
    ReadAwaitsDiscardedEntry = "read-awaits-discarded-entry":
        "a read index is an announced entry that a later leader has discarded",
    ReadBeforeFirstCommit = "read-before-first-commit": "a leader gives read indexes before its first commit",
    ReadConfirmedByLaterTerm = "read-confirmed-by-later-term":
        "a voter that has voted in a later term confirms a read index",
    ReadIndexCoversAllSynced = "read-index-covers-all-synced":
        "a leader's read index waits for all that the leader has synced, even if no follower has received it",
    ReadIndexMissesNotices = "read-index-misses-notices": "a leader's read index lacks what only followers have committed",
    ReadIndexNotAwaited = "read-index-not-awaited": "reads do not wait until the read index is applied",
    RecoveryKeepsClusterId = "recovery-keeps-cluster-id": "a recovered cluster keeps its former id",
    RestoreSetsRevisionsBack = "restore-sets-revisions-back":
        "a restored keyspace continues at the revision of its backup",
    RetryTableLostOnSnapshot = "retry-table-lost-on-snapshot": "snapshots leave the retry table out",
    SerializableGoesBack = "serializable-goes-back":
        "serializable reads use a state that each thread keeps for a while",
    ServingQuorumGivesWay = "serving-quorum-gives-way": "nodes that serve give their data up when they hear of a recovery",
    SnapshotKeepsAttempts = "snapshot-keeps-attempts": "a write that a snapshot contains later counts as lost",
    SnapshotWithoutTombstones = "snapshot-without-tombstones": "snapshots leave deletions out",
    StaleAfterRejoin = "stale-after-rejoin":
        "reads use the read index of an earlier round when the leader does not answer",
    StaleCachedValue = "stale-cached-value": "a deletion leaves the old value in the cache of latest values",
    StartNeedsCluster = "start-needs-cluster": "a node votes in no group until a quorum of the cluster has confirmed it",
    StrangerMovesAddress = "stranger-moves-address": "a member's address is taken from any node that uses its id",
    TicketOfAnyIssuer = "ticket-of-any-issuer": "a node takes another node's command for its own",
    TornBatch = "torn-batch": "the applied position is written to the checkpoint before its data",
    TruncateIgnored = "truncate-ignored": "a follower keeps entries that conflict with the leader's",
    TwoReplacementsAtOnce = "two-replacements-at-once": "all lost voters of a keyspace are replaced at the same time",
    TxnNotAtomic = "txn-not-atomic": "a compaction removes what a transaction wrote after its first write",
    UnknownClientTrusted = "unknown-client-trusted":
        "a request with an unknown client id is treated as a new client's request",
    UnknownOperationSkipped = "unknown-operation-skipped":
        "one node of three does not know the operations of version 2 and skips them",
    UnsettledVotersCount = "unsettled-voters-count":
        "notices and reads from the nearest quorum go on while the voters change",
    VoteForUnconfirmedPeer = "vote-for-unconfirmed-peer": "a node votes for members that have not confirmed its data",
    VoteNotPersisted = "vote-not-persisted": "votes and terms are not on disk",
    VoteWithLostLog = "vote-with-lost-log":
        "a node votes and serves with any log, even one that lacks what it has acknowledged",
    VoterBeforeCaughtUp = "voter-before-caught-up":
        "a node that joins counts as caught up when only the beginning of the state has arrived",
    WatchOutlivesPermission = "watch-outlives-permission": "a watch continues after its permission was revoked",
    WipedVoterVotes = "wiped-voter-votes": "a node with an empty data directory votes under its former id",
    WriteRepeatedTooEarly = "write-repeated-too-early":
        "a write is sent again when a new leader is known, before the log shows that the first attempt is lost",
}

/// The environment variable that names the active bug.
const VARIABLE: &str = "HOLDFAST_PLANTED_BUG";

static ACTIVE: OnceLock<Bug> = OnceLock::new();

/// The environment variable names a planted bug that does not exist.
#[derive(Debug, thiserror::Error)]
#[error("{VARIABLE}: there is no planted bug `{0}`; there are {list}", list = names().join(", "))]
pub struct UnknownBug(String);

impl Bug {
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
