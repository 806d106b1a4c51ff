//! What an operator asks a restore to do.

use holdfast_backup::archive::At;

/// The flags of a restore. Each field has the name of its flag.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The keyspace in the backup, or `None` for all.
    pub keyspace: Option<String>,
    /// `--as`: the name of the restored keyspace, if it is not the one in the backup.
    pub name: Option<String>,
    /// The point to restore from an archive.
    pub at: At,
    /// The age from which `at` was computed, if it was given as one.
    pub age_ms: Option<u64>,
    /// A new cluster runs this restore before it serves.
    pub is_first: bool,
    /// Ids of histories or of a cluster.
    pub history: Vec<String>,
    /// An earlier state may stand in for a time that the archive does not cover.
    pub allow_earlier: bool,
    /// What is left may be restored from an archive that lacks objects.
    pub allow_incomplete: bool,
    /// A keyspace that has data may be replaced.
    pub replace: bool,
    /// The replaced keyspace is not kept.
    pub no_undo: bool,
    /// Clients may renew the restored leases.
    pub keep_leases: bool,
    /// How far above the backup the revisions continue. 0 lets the cluster choose.
    pub revision_bump: i64,
    /// Settings that the nodes cannot satisfy may be reset, except for a limit on zones.
    pub default_settings: bool,
    /// The data may go to zones that its setting `zones` excludes, if it cannot be restored otherwise.
    pub lift_zones: bool,
    /// Whether the users are restored.
    pub users: Users,
    /// Users that exist may gain roles and permissions.
    pub grant_existing: bool,
}

/// Whether a restore adds the users and roles of its backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Users {
    /// Only if all keyspaces are restored, into a cluster without users of its own.
    #[default]
    IfNew,
    /// Always.
    Also,
    /// Always, and no keyspace.
    Only,
    /// Never.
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
