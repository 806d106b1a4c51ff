//! The operator's request for a restore.

use holdfast_backup::archive::At;

/// The flags of a restore. Each field has the name of its flag.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The keyspace in the backup, or `None` for all.
    pub keyspace: Option<String>,
    /// `--as`: the name of the restored keyspace, if it is not the one in the backup.
    pub name: Option<String>,
    /// The time or revision to restore from an archive.
    pub at: At,
    /// The relative time from which `at` was computed, if the operator gave one.
    pub age_ms: Option<u64>,
    /// Whether this is the initial restore, which a new cluster runs before it serves.
    pub is_first: bool,
    /// The ids of the backup histories, or of the cluster, to restore from.
    pub history: Vec<String>,
    /// Whether an earlier state may be restored if the archive does not cover the requested time.
    pub allow_earlier: bool,
    /// Whether the remaining data may be restored from an archive that lacks objects.
    pub allow_incomplete: bool,
    /// Whether a keyspace that has data may be replaced.
    pub replace: bool,
    /// Whether the replaced keyspace is dropped instead of being kept for an undo.
    pub no_undo: bool,
    /// Whether clients may renew the restored leases.
    pub keep_leases: bool,
    /// How far above the backup's revision the restored keyspace continues. 0 lets the cluster choose.
    pub revision_bump: i64,
    /// Whether settings that the nodes cannot satisfy may be reset to their defaults. The `zones` limit is never reset.
    pub default_settings: bool,
    /// Whether the data may go to zones that its setting `zones` excludes, if it cannot be restored otherwise.
    pub lift_zones: bool,
    /// Whether the users are restored.
    pub users: Users,
    /// Whether existing users may gain roles and permissions.
    pub grant_existing: bool,
}

/// Whether a restore adds the users and roles of its backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Users {
    /// The users are restored only into a cluster without users of its own: with all keyspaces of a backup, or with the
    /// snapshot of one keyspace if the cluster has no other data.
    #[default]
    IfNew,
    /// The users and roles are always restored.
    Also,
    /// Only the users and roles are restored, and no keyspace.
    Only,
    /// The users and roles are never restored.
    No,
}

impl Users {
    pub(crate) fn are_required(self) -> bool {
        matches!(self, Self::Also | Self::Only)
    }
}

impl Request {
    /// Returns whether all keyspaces are restored, under their own names.
    pub(crate) fn is_whole(&self) -> bool {
        self.keyspace.is_none() && self.name.is_none()
    }
}
