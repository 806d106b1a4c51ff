//! Sets the default keyspace of a user, and warns if the user's clients cannot use that keyspace.

use holdfast_client::{Client, Effect, ErrorKind, Result, proto::etcdserverpb::KeyspacePermission};

use super::ROOT;
use crate::exit::{Failure, warn};

/// Sets the default keyspace of a user who was just added. If that is refused, the user is deleted again, because its
/// clients would use `default`.
pub async fn give_to_new(
    client: &Client,
    user: &str,
    keyspace: &str,
) -> std::result::Result<(), Failure> {
    let Err(error) = client
        .admin()
        .user_set_default_keyspace(user, Some(keyspace))
        .await
    else {
        warn_if_unusable(client, user).await;
        return Ok(());
    };
    if error.effect() != Effect::None || client.admin().user_delete(user).await.is_err() {
        return Err(Failure::from(error).after(format_args!(
            "user {user:?} was added; set its default keyspace with `holdfastctl user set-default-keyspace`"
        )));
    }
    Err(error.into())
}

/// Warns if the user has a default keyspace that cannot work: the keyspace does not exist, authentication is off, or
/// none of the user's roles has a permission in it.
pub async fn warn_if_unusable(client: &Client, user: &str) {
    // The command has already changed the user, so it succeeds even if this check fails.
    let _ = check(client, user).await;
}

async fn check(client: &Client, user: &str) -> Result<()> {
    let Some(keyspace) = client.admin().user_default_keyspace(user).await? else {
        return Ok(());
    };
    let described = client.admin().describe_keyspace(&keyspace).await;
    if described.is_err_and(|error| matches!(error.kind(), ErrorKind::KeyspaceNotFound(_))) {
        warn(format_args!(
            "warning: keyspace {keyspace:?} does not exist; the requests of this user fail until you create it"
        ));
    }
    if !client.admin().auth_status().await?.enabled {
        warn("warning: a default keyspace has no effect until you run `auth enable`");
    }
    let roles = client.admin().user_get(user).await?;
    for role in &roles {
        let reaches = |all: Vec<KeyspacePermission>| all.iter().any(|it| it.keyspace == keyspace);
        if role == ROOT || reaches(client.admin().role_get(role).await?) {
            return Ok(());
        }
    }
    if !roles.is_empty() {
        warn(format_args!(
            "warning: no role of this user has a permission in its default keyspace; grant one with \
             `holdfastctl --keyspace {keyspace} role grant-permission`"
        ));
    }
    Ok(())
}
