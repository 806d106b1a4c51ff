//! The state of the target cluster that a restore plan is based on.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_backup::archive::{catalog::predecessor_in, cluster_of, group_of};
use holdfast_proto::v1::{BackupAccounts, Keyspace, KeyspaceSettings};

pub(crate) const ROOT: &str = "root";

/// The state of the running cluster at one moment. It must be read before the archive is read.
#[derive(Clone, Debug, Default)]
pub struct Live {
    /// The current time, in milliseconds since 1970.
    pub now_ms: u64,
    /// The cluster's id in an archive. `None` if the cluster's version does not report it.
    pub cluster: Option<String>,
    /// All keyspaces, by name.
    pub keyspaces: BTreeMap<String, LiveKeyspace>,
    /// The zones that have a member.
    pub zones: BTreeSet<String>,
    /// How many members may vote, if that is known.
    pub voters: Option<usize>,
    /// Whether the feature `rights` is not enabled, so that roles cannot have rights.
    pub lacks_rights: bool,
    /// The users and roles.
    pub accounts: BackupAccounts,
    /// Whether authentication has never been on.
    pub has_always_been_open: bool,
    /// Whether the cluster can keep a keyspace that a restore replaces.
    pub can_keep_replaced: bool,
}

/// One keyspace of the cluster.
#[derive(Clone, Debug, Default)]
pub struct LiveKeyspace {
    /// The keyspace's record in the registry.
    pub record: Keyspace,
    /// The keyspace's revision, from a linearizable read. `None` if unknown, and 1 while the keyspace has no data.
    pub revision: Option<i64>,
    /// The backup history that the keyspace's leader writes, if the leader has reported one.
    pub history: Option<String>,
}

impl LiveKeyspace {
    pub(crate) fn may_have_data(&self) -> bool {
        self.revision != Some(1)
    }

    pub(crate) fn settings(&self) -> KeyspaceSettings {
        self.record.settings.clone().unwrap_or_default()
    }

    pub(crate) fn writes(&self, history: &str) -> bool {
        self.history.as_deref() == Some(history)
    }
}

impl Live {
    /// Returns whether this cluster wrote the backup history with the given id.
    pub(crate) fn is_own(&self, history: &str) -> bool {
        self.cluster.as_deref() == Some(cluster_of(history))
    }

    /// Returns the keyspace with this name, if its group has written the history.
    pub(crate) fn writer_of(&self, keyspace: &str, history: &str) -> Option<&LiveKeyspace> {
        let keyspace = self.keyspaces.get(keyspace)?;
        let is_writer = self.is_own(history) && keyspace.record.group_id == group_of(history);
        is_writer.then_some(keyspace)
    }

    /// Returns whether some keyspace was restored from a history that `cluster` has written.
    pub(crate) fn descends_from(&self, cluster: &str) -> bool {
        let mut origins = self.keyspaces.values().map(|it| &it.record.restored_from);
        origins.any(|origin| predecessor_in(origin) == Some(cluster))
    }

    /// Returns whether authentication is on, with users besides `root`.
    pub(crate) fn has_own_users(&self) -> bool {
        self.accounts.is_enabled && self.accounts.users.iter().any(|it| it.name != ROOT)
    }
}

/// Returns the description of the source backup, which a keyspace records when it is restored from an archive.
pub(crate) fn origin(history: &str, revision: i64) -> String {
    format!("revision {revision} of history {history}")
}

/// Like [`origin`], for a keyspace that an undo restores from the kept keyspace `name`.
pub(crate) fn origin_of_undo(name: &str) -> String {
    format!("the kept keyspace {name}")
}

/// Returns whether an [`origin`] names the last revision of a history. Older versions wrote no number then.
pub(crate) fn is_end_of(origin: &str, history: &str, last_revision: i64) -> bool {
    origin == self::origin(history, last_revision)
        || origin == format!("the newest state of history {history}")
}
