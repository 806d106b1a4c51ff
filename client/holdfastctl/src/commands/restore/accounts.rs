//! Takes over the users and roles of a snapshot of etcd. It is safe to repeat.

use holdfast_backup::Accounts;
use holdfast_client::{Client, Password};

use crate::exit::{Failure, warn};

/// Adds the accounts. Their permissions go to the keyspace of `client`.
///
/// A user who exists already keeps its password.
pub async fn import(client: &Client, accounts: &Accounts) -> Result<(), Failure> {
    let (users, roles) = (client.user_list().await?, client.role_list().await?);
    for role in &accounts.roles {
        let name = String::from_utf8_lossy(&role.name).into_owned();
        if roles.binary_search(&name).is_err() {
            client.role_add(&name).await?;
        }
        for permission in &role.key_permission {
            let mut permission = permission.clone();
            // Older versions of etcd wrote all keys in this way.
            if permission.key.is_empty() {
                permission.key = "\0".into();
            }
            client.role_grant_permission(&name, permission).await?;
        }
    }
    for user in &accounts.users {
        let name = String::from_utf8_lossy(&user.name).into_owned();
        if users.binary_search(&name).is_ok() {
            warn(format_args!("user {name:?} exists, and keeps its password"));
        } else if user.password.is_empty() {
            client.user_add(&name, Password::None).await?;
        } else {
            client
                .user_add(&name, Password::Hash(&user.password))
                .await?;
        }
        for role in &user.roles {
            client.user_grant_role(&name, role).await?;
        }
    }
    if accounts.is_enabled {
        client.auth_enable().await?;
    }
    warn(format_args!(
        "{} users and {} roles were taken over{}",
        accounts.users.len(),
        accounts.roles.len(),
        if accounts.is_enabled {
            "; authentication is on"
        } else {
            ""
        }
    ));
    Ok(())
}
