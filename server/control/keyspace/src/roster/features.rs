//! The features that an operator enables after an upgrade. Until then, the previous version can run the cluster again.
//!
//! A new cluster has all of them.

use holdfast_proto::v1::Roster;

/// The members are a record in the system keyspace.
pub const MEMBERS: &str = "members";
/// Keyspaces use the commands that restore a backup.
pub const RESTORE: &str = "restore";
/// Nodes can rename a group, so a restore loads it beside the keyspace that it replaces.
pub const REPLACE: &str = "replace";

/// The cluster has used authentication. The first `auth enable` sets it, so it is not in [`ALL`].
///
/// A node has its roster before it has a replica of anything. So it knows from its start that it must ask for the users.
pub const AUTH: &str = "auth";

/// Names and descriptions. Each feature needs those before it.
pub const ALL: &[(&str, &str)] = &[
    (MEMBERS, "nodes join, leave and heal while the cluster runs"),
    (RESTORE, "backups can be restored into this cluster"),
    (
        REPLACE,
        "a keyspace serves until a restore has loaded its replacement",
    ),
];

/// The version of the state machine that the program before these features knows.
const STATE_VERSION_WITHOUT_RESTORE: u32 = 4;

/// The names of all features.
pub fn names() -> Vec<String> {
    ALL.iter().map(|(name, _)| (*name).to_owned()).collect()
}

/// The names of all features that this program can work with.
pub fn known() -> Vec<String> {
    [names(), vec![AUTH.to_owned()]].concat()
}

/// The latest version that the state of a keyspace may be raised to.
pub fn state_version(roster: &Roster) -> u32 {
    if roster.has_feature(RESTORE) {
        holdfast_mvcc::VERSION
    } else {
        STATE_VERSION_WITHOUT_RESTORE
    }
}
