//! Decides which users, roles and permissions a restore adds. It does no I/O.
//!
//! A restore only adds. An existing user keeps its password, and an existing role its permissions and rights.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_backup::Accounts;
use holdfast_proto::{
    authpb::{Permission, permission::Type},
    etcdserverpb::KeyspacePermission,
    v1::{
        BackupAccounts, Right,
        backup_accounts::{Role, User},
    },
};

use crate::{Backup, Error, Live, Request, Users, live::ROOT};

/// One change of the users and roles.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "each is named like its call")]
pub enum Addition {
    /// Raises the auth revision. It comes first, so that no older token is valid for an added user or right.
    Revision {
        above: u64,
    },
    Role {
        role: String,
    },
    Permission {
        role: String,
        keyspace: String,
        permission: Permission,
    },
    Right {
        role: String,
        right: Right,
    },
    /// Adds a user. The password hash is empty for a user without a password.
    User {
        user: String,
        password_hash: Bytes,
    },
    DefaultKeyspace {
        user: String,
        keyspace: String,
    },
    Grant {
        user: String,
        role: String,
    },
    Enable,
}

/// The part of a plan that restores users. It runs after the keys are loaded, because the restore may lack the
/// credentials to continue once authentication is on.
#[derive(Clone, Debug, Default)]
pub struct Import {
    /// The users and roles of the backup, if they are restored.
    pub accounts: Option<BackupAccounts>,
    /// The users, roles and permissions that the cluster lacks, in the order in which they can be added.
    pub additions: Vec<Addition>,
}

/// Decides which users and roles to restore. Adds to `warnings` the effects that may surprise an operator.
pub(crate) fn decide(
    backup: &Backup,
    live: &Live,
    request: &Request,
    warnings: &mut Vec<String>,
) -> Result<Import, Error> {
    let mut import = Import::default();
    if let Some(accounts) = wanted(backup, live, request, warnings)? {
        import.additions = additions(accounts, &live.accounts, warnings);
        if !import.additions.is_empty() {
            // The saved cluster may have issued tokens after this backup, and an older backup has no auth revision. The
            // time in milliseconds is above all these revisions, because users change less than once a millisecond.
            let above = accounts.revision.max(live.now_ms);
            import.additions.insert(0, Addition::Revision { above });
        }
        let is_right = |it: &Addition| matches!(it, Addition::Right { .. });
        if live.lacks_rights && import.additions.iter().any(is_right) {
            let why = "roles in this backup have rights, which need a feature; upgrade all nodes and run \
                       `holdfastctl feature enable rights`, or pass --no-users";
            return Err(Error::Refused(why.into()));
        }
        import.accounts = Some(accounts.clone());
        let is_widened = |user: &&User| {
            gains(user, &import.additions)
                && !is_half_imported(user, accounts, &backup.imported_users, live)
        };
        let widened: Vec<&str> = live
            .accounts
            .users
            .iter()
            .filter(is_widened)
            .map(|it| &*it.name)
            .collect();
        if !widened.is_empty() && !request.grant_existing {
            return Err(Error::Refused(format!(
                "the existing users {widened:?} would gain roles, rights or permissions that they have in the backup. \
                 --grant-existing allows that, and --dry-run then lists them; --no-users leaves all users out"
            )));
        }
    }
    let enables = import.additions.contains(&Addition::Enable);
    let warning = match backup.was_protected {
        _ if live.accounts.is_enabled || enables => None,
        Some(true) if !matches!(request.users, Users::No | Users::Only) && !request.is_first => {
            return Err(would_open(backup));
        }
        Some(true) => Some(
            "authentication was on where this backup was made, and it is off here, so every client can read and change \
             the restored keys; restore the users with --users-only, or add users and run `auth enable`",
        ),
        None => Some(
            "this backup of an older version has no users, and authentication is off here; if it was on, add the users \
             again and run `auth enable`",
        ),
        Some(false) => None,
    };
    warnings.extend(warning.map(str::to_owned));
    Ok(import)
}

/// Returns the refusal of a restore that would leave protected keys open to every client.
fn would_open(backup: &Backup) -> Error {
    let can_protect = backup.accounts.as_ref().is_some_and(|it| it.is_enabled);
    let remedy = if can_protect {
        "--users adds the backup's users and switches authentication on for the whole cluster"
    } else {
        "Add users and run `auth enable` first"
    };
    Error::Refused(format!(
        "authentication was on where this backup was made, and it is off here, so every client could read and change \
         the restored keys. {remedy}; --no-users restores the keys without protection"
    ))
}

/// Returns whether the snapshot of one keyspace becomes all the data of a new cluster. Only then may it decide who the
/// cluster's users are.
fn founds_cluster(backup: &Backup, saved: &BackupAccounts, live: &Live) -> bool {
    // An earlier run of this restore has decided so.
    if !backup.imported_users.is_empty() {
        return true;
    }
    // A cluster that has always been open cannot have saved a protected snapshot.
    let is_foreign = live.has_always_been_open && saved.is_enabled;
    // Any other may be the saved cluster, and may have deleted users since.
    if !is_foreign && live.accounts.revision > saved.revision {
        return false;
    }
    let is_target = |name: &str| backup.keyspaces.iter().any(|it| it.target == name);
    let mut used = live.keyspaces.iter().filter(|(_, it)| it.may_have_data());
    used.all(|(name, _)| is_foreign && is_target(name))
}

/// Returns the users and roles of the backup, if the restore adds them.
fn wanted<'a>(
    backup: &'a Backup,
    live: &Live,
    request: &Request,
    warnings: &mut Vec<String>,
) -> Result<Option<&'a BackupAccounts>, Error> {
    let Some(accounts) = &backup.accounts else {
        if request.users.are_required() {
            let why = "this backup has no users or roles; a snapshot has them only if its saver had the right backup, and before \
                       release 0.4 only with --all";
            return Err(Error::Usage(why.into()));
        }
        return Ok(None);
    };
    let why_not = match request.users {
        Users::Also | Users::Only => return Ok(Some(accounts)),
        Users::No => None,
        Users::IfNew if backup.is_single_snapshot && !founds_cluster(backup, accounts, live) => {
            let is_missing =
                |user: &User| live.accounts.users.iter().all(|it| it.name != user.name);
            accounts.users.iter().any(is_missing).then_some(
                "this cluster is in use, so the users of the snapshot are left out; pass --users to add them",
            )
        }
        Users::IfNew if !backup.is_single_snapshot && !request.is_whole() => None,
        // A restore must not bring back a user that a cluster in use has deleted since the backup.
        Users::IfNew if live.has_own_users() => Some(
            "this cluster has its own users, so those of the backup are left out; pass --users to add them",
        ),
        Users::IfNew => return Ok(Some(accounts)),
    };
    warnings.extend(why_not.map(str::to_owned));
    Ok(None)
}

/// Returns whether `additions` give an existing user more rights. A user with the role `root` already has all rights.
fn gains(user: &User, additions: &[Addition]) -> bool {
    let is_gain = |addition: &Addition| match addition {
        Addition::Grant { user: name, .. } => *name == user.name,
        Addition::Permission { role, .. } | Addition::Right { role, .. } => {
            user.roles.contains(role)
        }
        _ => false,
    };
    !user.roles.iter().any(|it| it == ROOT) && additions.iter().any(is_gain)
}

/// Returns whether an interrupted restore has created `user`. Password hashes are salted, so an equal hash proves a
/// copy.
fn is_half_imported(user: &User, saved: &BackupAccounts, recorded: &[String], live: &Live) -> bool {
    let is_same = |it: &User| it.name == user.name && it.password_hash == user.password_hash;
    // An older version does not record which users it restored. If authentication was never on, no rights need
    // protection.
    let may_be_unrecorded = live.has_always_been_open && saved.is_enabled;
    (recorded.contains(&user.name) || may_be_unrecorded) && saved.users.iter().any(is_same)
}

fn additions(
    saved: &BackupAccounts,
    live: &BackupAccounts,
    warnings: &mut Vec<String>,
) -> Vec<Addition> {
    let mut roles: BTreeMap<&str, &[KeyspacePermission]> = live
        .roles
        .iter()
        .map(|it| (&*it.name, &it.permissions[..]))
        .collect();
    let users: BTreeMap<&str, &User> = live.users.iter().map(|it| (&*it.name, it)).collect();
    let mut additions = Vec::new();
    for Role {
        name,
        permissions,
        rights,
    } in &saved.roles
    {
        let role = || name.clone();
        let present = *roles.entry(name).or_insert_with(|| {
            additions.push(Addition::Role { role: role() });
            &[]
        });
        let existing = live.roles.iter().find(|it| it.name == *name);
        for right in rights {
            if !existing.is_some_and(|it| it.rights.contains(right)) {
                additions.push(Addition::Right {
                    role: role(),
                    right: right.clone(),
                });
            }
        }
        let held = merged(present);
        for (range, access) in merged(present.iter().chain(permissions)) {
            if held.get(&range) != Some(&access) {
                let (keyspace, key, range_end) = range;
                let permission = Permission {
                    perm_type: access.into(),
                    key,
                    range_end,
                };
                additions.push(Addition::Permission {
                    role: role(),
                    keyspace,
                    permission,
                });
            }
        }
    }
    for User {
        name,
        password_hash,
        roles: granted,
        default_keyspace,
    } in &saved.users
    {
        let (user, present) = (|| name.clone(), users.get(name.as_str()));
        match present {
            None => additions.push(Addition::User {
                user: user(),
                password_hash: password_hash.clone(),
            }),
            Some(it) if it.password_hash == *password_hash => {}
            Some(_) => warnings.push(format!("user {name:?} exists, and keeps its password")),
        }
        let held = present.map_or(&[][..], |it| &it.roles);
        if !default_keyspace.is_empty()
            && present.is_none_or(|it| it.default_keyspace != *default_keyspace)
        {
            // A user without roles has no working client, so a new default keyspace redirects no client.
            if held.is_empty() {
                additions.push(Addition::DefaultKeyspace {
                    user: user(),
                    keyspace: default_keyspace.clone(),
                });
            } else {
                warnings.push(format!(
                    "user {name:?} does not get the default keyspace {default_keyspace:?} that it has in the backup"
                ));
            }
        }
        // A role that does not exist allows nothing. Only the role `root` works without being created.
        let exists = |role: &&String| *role == ROOT || roles.contains_key(role.as_str());
        for role in granted
            .iter()
            .filter(exists)
            .filter(|it| !held.contains(it))
        {
            additions.push(Addition::Grant {
                user: user(),
                role: role.clone(),
            });
        }
    }
    additions.extend((saved.is_enabled && !live.is_enabled).then_some(Addition::Enable));
    additions
}

/// The permissions of a role: the access type for each keyspace, start key and range end.
type Ranges = BTreeMap<(String, Bytes, Bytes), Type>;

/// Merges the permissions that cover the same range. etcd can store several of them and allows what any of them allows,
/// but a grant replaces the permission for its range.
fn merged<'a>(permissions: impl IntoIterator<Item = &'a KeyspacePermission>) -> Ranges {
    let mut ranges = Ranges::new();
    for KeyspacePermission { keyspace, perm } in permissions {
        let Some(perm) = perm else { continue };
        let (mut key, end) = (perm.key.clone(), perm.range_end.clone());
        // Older versions of etcd stored the range of all keys with an empty start key.
        if key.is_empty() && !end.is_empty() {
            key = Bytes::from_static(b"\0");
        }
        // Older versions of etcd also stored permissions for empty ranges. Skip these, because a grant would refuse
        // them.
        let has_keys = !key.is_empty() && (end.is_empty() || end == "\0" || end > key);
        let (true, Ok(access)) = (has_keys, Type::try_from(perm.perm_type)) else {
            continue;
        };
        let held = ranges.entry((keyspace.clone(), key, end)).or_insert(access);
        if *held != access {
            *held = Type::Readwrite;
        }
    }
    ranges
}

/// Returns the changes that add all of etcd's users and roles to a cluster without users.
pub fn all_of_etcd(etcd: &Accounts, keyspace: &str, now_ms: u64) -> Vec<Addition> {
    let (saved, none) = (of_etcd(etcd, keyspace), BackupAccounts::default());
    // The real auth revision is at least the time in milliseconds. Each user stores it, so its encoded length matters.
    let above = saved.revision.max(now_ms);
    let rest = additions(&saved, &none, &mut Vec::new());
    [vec![Addition::Revision { above }], rest].concat()
}

/// Converts the users and roles of an etcd snapshot. Their permissions are granted in `keyspace`.
pub(crate) fn of_etcd(etcd: &Accounts, keyspace: &str) -> BackupAccounts {
    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    let users = etcd.users.iter().map(|user| {
        let has_password = !user.options.is_some_and(|options| options.no_password);
        let password_hash = has_password.then(|| user.password.clone());
        User {
            name: text(&user.name),
            password_hash: password_hash.unwrap_or_default(),
            roles: user.roles.clone(),
            default_keyspace: String::new(),
        }
    });
    let in_keyspace = |permission: &Permission| KeyspacePermission {
        keyspace: keyspace.to_owned(),
        perm: Some(permission.clone()),
    };
    let roles = etcd.roles.iter().map(|role| Role {
        name: text(&role.name),
        permissions: role.key_permission.iter().map(in_keyspace).collect(),
        rights: Vec::new(),
    });
    BackupAccounts {
        is_enabled: etcd.is_enabled,
        revision: etcd.revision,
        users: users.collect(),
        roles: roles.collect(),
    }
}

#[cfg(test)]
mod tests;
