//! The section `[restore]`: the backup with which a new cluster begins.

use std::path::PathBuf;

use crate::setting::section;

section! {
    /// The backup with which a new cluster begins. A cluster that has data ignores it.
    pub struct RestoreConfig in "restore" {
        /// A backup that a new cluster restores before it serves clients: the directory or s3://BUCKET/PREFIX of an
        /// archive, or a snapshot file. Give it to every node. A cluster that has data ignores it.
        from: String = String::new(), Text, "restore-from", "the cluster starts empty";
        /// The time to restore from an archive, such as 2026-03-01T12:00:00Z.
        at: String = String::new(), Text, "restore-at", "the newest state";
        /// The history or the cluster to restore, if the archive has several. May be repeated.
        history: Vec<String> = Vec::new(), Names, "restore-history", "the only one";
        /// File with the private key of an encrypted backup.
        identity: PathBuf = PathBuf::new(), File, "restore-identity", "none";
        /// Restore the last state before restore.at if the archive does not cover that time.
        allow_earlier: bool = false, Switch, "restore-allow-earlier";
        /// Restore what is left of an archive that has lost objects for good. Never set it while the archive is copied.
        allow_incomplete: bool = false, Switch, "restore-allow-incomplete";
        /// Reset those settings of a keyspace that the nodes cannot satisfy, such as a home zone that is gone.
        default_settings: bool = false, Switch, "restore-default-settings";
        /// Lift the limit on the zones of a keyspace, if it cannot be restored within them.
        lift_zones: bool = false, Switch, "restore-lift-zones";
    }
}

impl RestoreConfig {
    /// Returns the field, value and remedy of each invalid setting. The others are checked when the node starts.
    pub(crate) fn problems(&self) -> Vec<(&'static str, String, &'static str)> {
        if self.from.trim().is_empty() && *self != Self::default() {
            let remedy = "must name the backup, because other settings of [restore] are given";
            return vec![("restore.from", self.from.clone(), remedy)];
        }
        Vec::new()
    }
}
