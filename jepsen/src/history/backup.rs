//! What the continuous backup of a run gave back: `restores.json`.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Key, KeyspaceId, Version, is_unnamed};

/// Revisions that are restored besides the newest state, for each keyspace.
pub const RANDOM_RESTORES: usize = 3;

/// The backup of one keyspace at the end of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Backup {
    /// The keyspace of the load.
    #[serde(default, skip_serializing_if = "is_unnamed")]
    pub keyspace: KeyspaceId,
    /// The last revision of the live keyspace.
    pub revision: i64,
    /// The revision at which the live keyspace is compacted; -1 or 0 if it never was.
    pub compact_revision: i64,
    /// `holdfast recover` has run, so the keyspace has begun a second history in the archive.
    pub is_recovered: bool,
    /// What `holdfastctl restore --list` has shown.
    pub periods: Vec<Period>,
    /// The newest state, then the random revisions.
    pub restores: Vec<Restore>,
}

/// Consecutive revisions that the archive offers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// The argument for `--history`.
    pub history: String,
    /// The revision of a base.
    pub first_revision: i64,
    /// The end of the changes that follow the base without a gap.
    pub last_revision: i64,
}

impl Period {
    /// Whether it offers this revision.
    pub fn has(&self, revision: i64) -> bool {
        (self.first_revision..=self.last_revision).contains(&revision)
    }
}

/// One call of `holdfastctl restore`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restore {
    /// The argument of `--at`. `None` asks for the newest state.
    pub asked: Option<i64>,
    /// The restored state, or the error of the command.
    pub outcome: Result<Restored, String>,
}

/// The contents of a restored keyspace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Restored {
    /// The revision that the command says it has restored.
    pub revision: i64,
    /// The keys under the prefix of the run.
    pub entries: Vec<Entry>,
    /// Describes each key under that prefix whose name or value no workload writes.
    pub unreadable: Vec<String>,
    /// Describes each key that differs from the live keyspace at this revision. `None` if the revision is compacted.
    pub live_differences: Option<Vec<String>>,
}

/// A restored key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// What the key is to its workload.
    pub name: Name,
    /// An empty value is an empty list.
    pub version: Version,
    /// The number of its lease in the history, or 0.
    pub lease: u64,
}

/// A key of any workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Name {
    /// A register, list, account or counter.
    Key(Key),
    /// A set, and one of its elements.
    Element(u64, i64),
    /// A key of the workload `watch`.
    Watched(Key),
    /// A lease, and which of its two keys.
    Leased(u64, usize),
    /// The key that the probes of leases write.
    Probe,
    /// The key that this lock protects.
    Guarded(Key),
    /// A lock, and the lease of a client that holds it or waits for it.
    Contender(Key, u64),
}

impl Name {
    /// The lease to which the key is attached, or 0.
    pub fn lease(self) -> u64 {
        match self {
            Name::Leased(lease, _) | Name::Contender(_, lease) => lease,
            _ => 0,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Key(key) => write!(f, "key {key}"),
            Name::Element(set, element) => write!(f, "element {element} of set {set}"),
            Name::Watched(key) => write!(f, "watched key {key}"),
            Name::Leased(lease, part) => write!(f, "key {part} of lease {lease}"),
            Name::Probe => f.write_str("the key of the probes"),
            Name::Guarded(lock) => write!(f, "the key that lock {lock} protects"),
            Name::Contender(lock, lease) => write!(f, "the key of lease {lease} in lock {lock}"),
        }
    }
}
