//! Reads and adds the users and roles of a cluster, for snapshots, restores and the mirror.

use holdfast_client::{
    Client, ErrorKind, Password,
    proto::v1::{
        BackupAccounts,
        backup_accounts::{Role, User},
    },
};
use holdfast_restore::Addition;

use crate::exit::warn;

/// Returns whether a cluster has authentication on. Returns `None` if that is unknown, as with etcd before 3.5.
pub async fn is_protected(client: &Client) -> Option<bool> {
    match client.admin().auth_status().await {
        Ok(status) => Some(status.enabled),
        Err(error) => matches!(error.kind(), ErrorKind::Denied(_)).then_some(true),
    }
}

/// Fetches the users and roles for a snapshot of all keyspaces. Returns `None` if the node's version cannot export
/// them.
pub async fn for_snapshot(
    client: &Client,
    needs_quorum: bool,
) -> holdfast_client::Result<Option<BackupAccounts>> {
    let accounts = if needs_quorum {
        client.admin().accounts().await
    } else {
        client.admin().accounts_without_quorum().await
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

/// Returns the users and roles of a cluster. An older version gives no hashes of passwords.
pub async fn of_cluster(client: &Client) -> holdfast_client::Result<BackupAccounts> {
    match client.admin().accounts().await {
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => {}
        accounts => return accounts,
    }
    let Some(is_enabled) = is_protected(client).await else {
        return Ok(BackupAccounts::default());
    };
    let mut accounts = BackupAccounts {
        is_enabled,
        ..Default::default()
    };
    for name in client.admin().user_list().await? {
        let roles = client.admin().user_get(&name).await?;
        accounts.users.push(User {
            name,
            roles,
            ..Default::default()
        });
    }
    for name in client.admin().role_list().await? {
        let permissions = client.admin().role_get(&name).await?;
        accounts.roles.push(Role {
            name,
            permissions,
            rights: Vec::new(),
        });
    }
    Ok(accounts)
}

async fn raise_revision(client: &Client, above: u64) -> holdfast_client::Result<()> {
    match client.admin().auth_raise_revision(above).await {
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => {
            warn(
                "warning: the auth revision stays, because the node runs an older version; if auth.token has the key of \
                 the saved cluster, replace it, or revoked tokens can work again",
            );
            Ok(())
        }
        raised => raised,
    }
}

pub async fn add(client: &Client, additions: &[Addition]) -> holdfast_client::Result<()> {
    for addition in additions {
        match addition {
            Addition::Revision { above } => raise_revision(client, *above).await,
            Addition::Right { role, right } => {
                client.admin().role_grant_right(role, right.clone()).await
            }
            Addition::Role { role } => client.admin().role_add(role).await,
            Addition::Permission {
                role,
                keyspace,
                permission,
            } => {
                client
                    .keyspace(keyspace)?
                    .admin()
                    .role_grant_permission(role, permission.clone())
                    .await
            }
            Addition::User {
                user,
                password_hash,
            } if password_hash.is_empty() => client.admin().user_add(user, Password::None).await,
            Addition::User {
                user,
                password_hash,
            } => {
                client
                    .admin()
                    .user_add(user, Password::Hash(password_hash))
                    .await
            }
            Addition::DefaultKeyspace { user, keyspace } => {
                client
                    .admin()
                    .user_set_default_keyspace(user, Some(keyspace))
                    .await
            }
            Addition::Grant { user, role } => client.admin().user_grant_role(user, role).await,
            Addition::Enable => client.admin().auth_enable().await,
        }?;
    }
    Ok(())
}
