//! The contents of a backup that was read and checked.

use holdfast_backup::Contents;
use holdfast_proto::v1::{BackupAccounts, KeyspaceSettings};

/// The contents of a backup of any kind.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    /// The id of the cluster that wrote the backup, if the backup is an archive.
    pub cluster: Option<String>,
    /// The keyspaces to restore.
    pub keyspaces: Vec<Saved>,
    /// The keyspaces of an archive that are not restored, each with the reason.
    pub left_out: Vec<(String, String)>,
    /// The users and roles, if the backup has any.
    pub accounts: Option<BackupAccounts>,
    /// The users that an earlier run of this restore may have created.
    pub imported_users: Vec<String>,
    /// Whether authentication was on. Backups of older versions do not record that.
    pub was_protected: Option<bool>,
    /// Whether one keyspace is restored from a snapshot file.
    pub is_single_snapshot: bool,
    /// The problems that occurred while the backup was read.
    pub warnings: Vec<String>,
}

/// One keyspace in a backup.
#[derive(Clone, Debug, Default)]
pub struct Saved {
    /// The name that the restored keyspace gets in the cluster.
    pub target: String,
    /// The keyspace's name in the backup, its revision and its size.
    pub contents: Contents,
    /// The index of the source that has the keyspace's records. `None` if the keyspace was never written.
    pub source: Option<usize>,
    /// The id of the keyspace's history, if the backup is an archive.
    pub history: Option<String>,
    /// The last revision of the keyspace's backup history.
    pub archived_through: i64,
    /// Names the restored state. The cluster records this text, and a repeat of the command produces the same text.
    pub origin: String,
    /// The highest revision that the target keyspace is known to have had, and the time of that revision.
    pub seen: (i64, u64),
    /// The keyspace's settings at the restored time.
    pub settings: KeyspaceSettings,
    /// The keyspace's last known settings, the newest last. Their `zones` still limit where the data may be stored.
    pub later_settings: Vec<KeyspaceSettings>,
    /// Whether this is a kept keyspace, which an earlier restore has replaced.
    pub is_kept: bool,
    /// Why the saved state differs from the state at the requested time, if it does.
    pub remark: Option<String>,
}

impl Backup {
    pub(crate) fn set_accounts(&mut self, accounts: BackupAccounts) {
        let is_empty = accounts.users.is_empty() && accounts.roles.is_empty();
        self.was_protected = Some(accounts.is_enabled);
        self.accounts = (!is_empty).then_some(accounts);
    }

    /// Reads the users from the keyspace headers, or at least whether authentication was on.
    pub(crate) fn set_accounts_of<'a>(
        &mut self,
        contents: impl Iterator<Item = &'a Contents> + Clone,
    ) {
        let mut headers = contents.map(|it| &it.header);
        self.was_protected = headers.clone().filter_map(|it| it.was_protected).max();
        if let Some(accounts) = headers.find_map(|it| it.accounts.clone()) {
            self.set_accounts(accounts);
        }
    }
}
