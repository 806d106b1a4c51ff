//! The errors of authentication and authorization. etcd clients match on these messages.

use crate::limits;

/// An authentication or authorization error. It does not depend on which node handles the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the message says it")]
pub enum Refusal {
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    WrongPassword,
    #[error("auth: authentication failed, password was given for no password user")]
    HasNoPassword,
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    #[error("etcdserver: user name already exists")]
    UserExists,
    #[error("etcdserver: user name not found")]
    UserNotFound,
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    #[error("etcdserver: role name already exists")]
    RoleExists,
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    #[error("etcdserver: invalid auth management")]
    InvalidManagement,
    #[error("etcdserver: too many requests")]
    TooManyHashes,
    #[error("holdfast: hashedPassword must be a bcrypt hash in base64")]
    BadHash,
    #[error(
        "holdfast: a password has at most {} bytes",
        limits::PASSWORD_BYTES_MAX
    )]
    PasswordTooLong,
    #[error("holdfast: a name has at most {} bytes", limits::NAME_BYTES_MAX)]
    NameTooLong,
    #[error(
        "holdfast: users, roles and permissions have at most {} bytes together; delete some",
        limits::POLICY_BYTES_MAX
    )]
    PolicyTooLarge,
    #[error(
        "holdfast: without authentication, users with a default keyspace would silently use `default`; first run \
         `holdfastctl user set-default-keyspace NAME --clear` for each"
    )]
    HasDefaultKeyspaces,
    #[error(
        "holdfast: the default keyspace of this user has changed; restart the client, because its revisions and \
         leases belong to the old keyspace"
    )]
    DefaultKeyspaceChanged,
    #[error("holdfast: a right is monitor, backup, operate or own, and only own takes a name")]
    InvalidRight,
    #[error("holdfast: the role does not have this right")]
    RightNotGranted,
}
