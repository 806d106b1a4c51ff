//! Restores the users and roles of a backup, and warns if data that required authentication no longer does.
//!
//! An import only adds users and permissions, so it is safe to repeat. It runs after the keys are loaded, because the
//! command may have no credentials to continue with once authentication is on.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args as ClapArgs;
use holdfast_backup::{Accounts, Contents};
use holdfast_client::{
    Bytes, Client, ErrorKind, Password,
    proto::{
        authpb::{Permission, permission::Type},
        etcdserverpb::KeyspacePermission,
        v1::{
            BackupAccounts,
            backup_accounts::{Role, User},
        },
    },
};
use serde_json::json;

use crate::{
    args::Global,
    exit::{Code, Failure, warn},
    output::{Format, Screen},
};

const ROOT: &str = "root";

#[derive(Clone, Copy, Debug, ClapArgs)]
#[group(multiple = false)]
pub struct UserFlags {
    /// Also add the users and roles of the backup, and enable authentication if it was enabled [default when all
    /// keyspaces of a Holdfast cluster are restored into a new one]
    #[arg(long)]
    users: bool,
    /// Like --users, but restore no keyspace
    #[arg(long)]
    pub users_only: bool,
    /// Do not restore the users and roles of the backup
    #[arg(long)]
    pub no_users: bool,
}

/// The users, roles and authentication state that a backup records.
pub struct Saved {
    /// The users and roles of the backup, if it has any.
    pub accounts: Option<BackupAccounts>,
    /// Whether authentication was on. `None` for a backup from an older version, which does not record this.
    pub was_protected: Option<bool>,
    /// Whether the restore covers all keyspaces of a Holdfast cluster.
    pub is_whole: bool,
}

impl UserFlags {
    /// Returns whether `--users` or `--users-only` was given.
    pub fn are_required(self) -> bool {
        self.users || self.users_only
    }
}

impl Saved {
    /// Wraps the users and roles of a backup. `is_whole` is true if the restore covers all keyspaces.
    pub fn of(accounts: BackupAccounts, is_whole: bool) -> Self {
        let is_empty = accounts.users.is_empty() && accounts.roles.is_empty();
        Self {
            was_protected: Some(accounts.is_enabled),
            accounts: (!is_empty).then_some(accounts),
            is_whole,
        }
    }

    /// Reads the users and the authentication state from the keyspace headers of a backup.
    pub fn of_headers(contents: &[Contents], is_whole: bool) -> Self {
        let headers = || contents.iter().map(|it| &it.header);
        match headers().find_map(|header| header.accounts.clone()) {
            Some(accounts) => Self::of(accounts, is_whole),
            None => Self {
                accounts: None,
                was_protected: headers().filter_map(|header| header.was_protected).max(),
                is_whole,
            },
        }
    }

    /// Converts the users and roles of an etcd snapshot. Their permissions are granted in `keyspace`.
    pub fn of_etcd(etcd: &Accounts, keyspace: &str) -> Self {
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
        });
        let accounts = BackupAccounts {
            is_enabled: etcd.is_enabled,
            users: users.collect(),
            roles: roles.collect(),
        };
        Self::of(accounts, false)
    }
}

/// Returns whether a cluster has authentication on. Returns `None` if that is unknown, as with etcd before 3.5.
async fn is_protected(client: &Client) -> Option<bool> {
    match client.auth_status().await {
        Ok(status) => Some(status.enabled),
        Err(error) => matches!(error.kind(), ErrorKind::Denied(_)).then_some(true),
    }
}

/// Returns whether a cluster has authentication on, and users besides `root`.
pub async fn has_own_users(client: &Client) -> Result<bool, Failure> {
    Ok(is_protected(client).await == Some(true)
        && client.user_list().await?.iter().any(|name| name != ROOT))
}

/// Warns if a mirror copies protected keys to a cluster without authentication.
pub async fn warn_if_mirror_opens(source: &Client, destination: &Client, global: &Global) {
    let is_source_protected = is_protected(source).await.unwrap_or(global.user.is_some());
    if is_source_protected && is_protected(destination).await != Some(true) {
        warn(
            "warning: authentication is on in the source and off in the destination, so every client can read and \
             change the copied keys; `snapshot restore --users-only` imports the users of a snapshot",
        );
    }
}

/// Fetches the users and roles for a snapshot of all keyspaces. Returns `None` if the node's version cannot export
/// them.
pub async fn for_snapshot(
    client: &Client,
    needs_quorum: bool,
) -> holdfast_client::Result<Option<BackupAccounts>> {
    let accounts = if needs_quorum {
        client.accounts().await
    } else {
        client.accounts_without_quorum().await
    };
    match accounts {
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => {
            warn(
                "warning: the snapshot has no users or roles, because the node runs an older version",
            );
            Ok(None)
        }
        accounts => accounts.map(Some),
    }
}

/// The users and roles that a restore will add, and its warning about authentication.
pub struct Import {
    accounts: Option<BackupAccounts>,
    is_alone: bool,
    /// Printed if the restore does not switch authentication on.
    warning: Option<&'static str>,
}

impl Import {
    /// Decides which users and roles to import. Changes nothing.
    pub async fn plan(client: &Client, saved: Saved, flags: UserFlags) -> Result<Self, Failure> {
        if flags.are_required() && saved.accounts.is_none() {
            return Err(Failure::usage(
                "this backup has no users or roles; a snapshot of Holdfast has them only if it was saved with --all",
            ));
        }
        let is_open = is_protected(client).await != Some(true);
        let mut accounts = saved.accounts.filter(|_| !flags.no_users);
        if accounts.is_some() && !flags.are_required() {
            // A cluster in use must not get back a user or a permission that was removed since the backup.
            if !saved.is_whole {
                accounts = None;
            } else if has_own_users(client).await? {
                warn(
                    "this cluster has its own users, so those of the backup are left out; pass --users to add them",
                );
                accounts = None;
            }
        }
        let warning = match saved.was_protected.filter(|_| is_open) {
            Some(true) => Some(
                "warning: authentication was on where this backup was made, and it is off here, so every client can \
                 read and change the restored keys; restore the users with --users-only, or add users and run `auth enable`",
            ),
            None if is_open => Some(
                "warning: this backup of an older version has no users, and authentication is off here; if it was on, \
                 add the users again and run `auth enable`",
            ),
            _ => None,
        };
        let enables = accounts.as_ref().is_some_and(|it| it.is_enabled);
        if enables && is_open && !flags.users_only {
            warn(
                "authentication is switched on when the restore is complete; until then every client can use the keys",
            );
        }
        Ok(Self {
            accounts,
            is_alone: flags.users_only,
            warning,
        })
    }

    /// Imports the users and roles if the keyspaces were loaded successfully. `loaded` is the exit code of that load.
    pub async fn finish(
        self,
        client: &Client,
        loaded: Code,
        screen: &mut Screen,
    ) -> Result<Code, Failure> {
        let warn_if_open = || self.warning.into_iter().for_each(warn);
        let Some(accounts) = self.accounts.as_ref().filter(|_| loaded == Code::Ok) else {
            warn_if_open();
            return Ok(loaded);
        };
        if let Err(failure) = import(client, accounts).await {
            warn(failure);
            warn_if_open();
            let why = "the users and roles are incomplete; run the command again with --users-only";
            return Err(Failure::Stopped(Code::EffectUnknown, why.into()));
        }
        let (users, roles) = (accounts.users.len(), accounts.roles.len());
        let state = if accounts.is_enabled {
            "; authentication is on"
        } else {
            ""
        };
        let line = format!("{users} users and {roles} roles were imported{state}");
        if !self.is_alone {
            warn(line);
        } else if screen.format == Format::Json {
            screen
                .json(&json!({ "users": users, "roles": roles, "enabled": accounts.is_enabled }))?;
        } else {
            screen.line(line)?;
        }
        Ok(Code::Ok)
    }
}

/// The permissions of a role: the access type for each keyspace, start key and range end.
type Rights = BTreeMap<(String, Bytes, Bytes), Type>;

/// Merges the permissions that cover the same range. etcd can store several of them and allows what any of them allows,
/// but a grant replaces the permission for its range.
fn rights<'a>(permissions: impl IntoIterator<Item = &'a KeyspacePermission>) -> Rights {
    let mut rights = Rights::new();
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
        let held = rights.entry((keyspace.clone(), key, end)).or_insert(access);
        if *held != access {
            *held = Type::Readwrite;
        }
    }
    rights
}

/// Adds the users and roles to the cluster. An existing user keeps its password, and an existing role its permissions.
async fn import(client: &Client, accounts: &BackupAccounts) -> Result<(), Failure> {
    let users = BTreeSet::from_iter(client.user_list().await?);
    let mut roles = BTreeSet::from_iter(client.role_list().await?);
    for Role { name, permissions } in &accounts.roles {
        let mut present = Vec::new();
        if roles.insert(name.clone()) {
            client.role_add(name).await?;
        } else {
            present = client.role_get(name).await?;
        }
        let held = rights(&present);
        let mut missing = rights(present.iter().chain(permissions));
        missing.retain(|range, access| held.get(range) != Some(&*access));
        if !held.is_empty() && !missing.is_empty() {
            warn(format_args!(
                "role {name:?} exists, and gains the permissions that it has in the backup"
            ));
        }
        for ((keyspace, key, range_end), access) in missing {
            let permission = Permission {
                perm_type: access.into(),
                key,
                range_end,
            };
            let client = client.keyspace(&keyspace)?;
            client.role_grant_permission(name, permission).await?;
        }
    }
    for user in &accounts.users {
        let name = &user.name;
        if users.contains(name) {
            warn(format_args!("user {name:?} exists, and keeps its password"));
        } else if user.password_hash.is_empty() {
            client.user_add(name, Password::None).await?;
        } else {
            let password = Password::Hash(&user.password_hash);
            client.user_add(name, password).await?;
        }
        let keyspace = &user.default_keyspace;
        if !keyspace.is_empty()
            && client.user_default_keyspace(name).await?.as_ref() != Some(keyspace)
        {
            // A user without roles is new, or is left from an interrupted import. So setting its default keyspace moves
            // no working client to another keyspace.
            if client.user_get(name).await?.is_empty() {
                client
                    .user_set_default_keyspace(name, Some(keyspace))
                    .await?;
            } else {
                warn(format_args!(
                    "user {name:?} does not get the default keyspace {keyspace:?} that it has in the backup"
                ));
            }
        }
        // Skip roles that do not exist, because they allow nothing. Only the role `root` works without being created.
        let granted = user.roles.iter();
        for role in granted.filter(|role| *role == ROOT || roles.contains(*role)) {
            client.user_grant_role(name, role).await?;
        }
    }
    if accounts.is_enabled {
        client.auth_enable().await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_of_etcd_keeps_all_that_its_permissions_allow() {
        let permission = |access: Type, key: &'static str, end: &'static str| KeyspacePermission {
            keyspace: "shop".into(),
            perm: Some(Permission {
                perm_type: access.into(),
                key: key.into(),
                range_end: end.into(),
            }),
        };
        let of_etcd = [
            permission(Type::Read, "app", ""),
            permission(Type::Read, "app", "apq"),
            permission(Type::Write, "app", "apq"),
            permission(Type::Read, "app", ""),
            permission(Type::Write, "", "\0"),
            permission(Type::Read, "", ""),
            permission(Type::Read, "z", "a"),
        ];
        let expected = [
            ("\0", "\0", Type::Write),
            ("app", "", Type::Read),
            ("app", "apq", Type::Readwrite),
        ];
        let expected = expected.map(|(key, end, it)| (("shop".into(), key.into(), end.into()), it));
        assert_eq!(rights(&of_etcd), Rights::from(expected));
    }
}
