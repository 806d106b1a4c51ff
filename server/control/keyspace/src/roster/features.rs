//! The features that an operator enables after an upgrade. Until then, the cluster can be downgraded to the previous
//! version.
//!
//! A new cluster has all of them.

use holdfast_proto::v1::Roster;

/// The feature that stores the members in the system keyspace, so that they can change at run time.
pub const MEMBERS: &str = "members";
/// The feature that allows the commands which restore a backup.
pub const RESTORE: &str = "restore";
/// The feature that allows renaming a group, so that a restore can load beside the keyspace that it replaces.
pub const REPLACE: &str = "replace";
/// The feature that allows giving a user a default keyspace.
pub const USER_KEYSPACES: &str = "user-keyspaces";
/// The feature that allows limiting a keyspace to some zones. An older placement controller would ignore that limit.
pub const KEYSPACE_ZONES: &str = "keyspace-zones";
/// The feature that allows arbiters and readers. An older node would drop the roles from the roster.
pub const ROLES: &str = "roles";
/// The feature that allows the state machine version that records the time of each revision.
pub const REVISION_TIMES: &str = "revision-times";
/// The feature that allows keeping a replaced keyspace. An older node would go on serving it under its former name.
pub const UNDO: &str = "undo";
/// The feature that allows storing large values apart from their keys, which raises the format of each data directory.
pub const VALUE_FILES: &str = holdfast_proto::roster::VALUE_FILES_FEATURE;
/// The feature that allows rights of roles. An older node would drop them with its next change of a user or a role.
pub const RIGHTS: &str = "rights";
/// The feature that allows a keyspace to serve with last-known rights. An older node would drop that setting with its
/// next change of the keyspace, and would not confirm revocations.
pub const STALE_RIGHTS: &str = "stale-rights";
/// The feature that allows the commands and records with which release 0.4 guards data. An older node would stop at
/// such a command, or drop such a record.
pub const GUARDS: &str = "guards";

/// The cluster has used authentication. The first `auth enable` sets it, so it is not in [`ALL`].
///
/// A node has its roster before it has any replica. So it knows from its start that it must load the users.
pub const AUTH: &str = holdfast_proto::roster::AUTH_FEATURE;

/// The name and description of each feature. Each feature needs those before it.
pub const ALL: &[(&str, &str)] = &[
    (MEMBERS, "nodes join, leave and heal while the cluster runs"),
    (RESTORE, "backups can be restored into this cluster"),
    (
        REPLACE,
        "a keyspace serves until a restore has loaded its replacement",
    ),
    (USER_KEYSPACES, "a user can have a default keyspace"),
    (
        KEYSPACE_ZONES,
        "a keyspace can name the zones that may hold its data",
    ),
    (ROLES, "a node can be an arbiter or a reader"),
    (REVISION_TIMES, "the log has the time of each revision"),
    (UNDO, "a restore keeps the keyspace that it replaces"),
    (VALUE_FILES, "large values are stored apart from their keys"),
    (RIGHTS, "a role can have rights below root"),
    (
        STALE_RIGHTS,
        "a keyspace that is cut off can serve with the rights that it last knew",
    ),
    (
        GUARDS,
        "the safeguards that all nodes must know are in force",
    ),
];

/// The state machine version of the last release without the feature `restore`.
const STATE_VERSION_WITHOUT_RESTORE: u32 = 4;

/// Returns the names of the features in [`ALL`].
pub fn names() -> Vec<String> {
    ALL.iter().map(|(name, _)| (*name).to_owned()).collect()
}

/// Returns the names of all features that this version supports, including [`AUTH`].
pub fn known() -> Vec<String> {
    [names(), vec![AUTH.to_owned()]].concat()
}

/// Returns the highest state machine version that the enabled features allow.
pub fn state_version(roster: &Roster) -> u32 {
    if roster.has_feature(GUARDS) {
        holdfast_mvcc::VERSION
    } else if roster.has_feature(REVISION_TIMES) {
        holdfast_mvcc::TIMES
    } else if roster.has_feature(RESTORE) {
        holdfast_mvcc::RESTORE
    } else {
        STATE_VERSION_WITHOUT_RESTORE
    }
}
