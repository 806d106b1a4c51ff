//! Changes of users, roles and permissions, with etcd's rules.

use std::fmt;

use bytes::Bytes;
use holdfast_proto::{
    authpb::{Permission, permission::Type},
    etcdserverpb::KeyspacePermission,
    registry::{PolicyRecord, RoleRecord, UserRecord},
    v1::{Right, RightKind},
};
use prost::Message;

use crate::{Mode, ROOT, Refusal, Use, UsesKeys, limits};

/// One change of the auth policy: its users, roles or settings.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "each is named like its call")]
pub enum Change {
    Enable,
    Disable,
    RotateSecret,
    /// Raises the auth revision above `above`. The operator's JWT key may have signed tokens of another cluster with
    /// lower revisions. So with such a key, the change must invalidate all tokens (`ends_tokens`).
    RaiseRevision {
        above: u64,
        ends_tokens: bool,
    },
    AddUser {
        user: String,
        password_hash: String,
    },
    DeleteUser {
        user: String,
    },
    SetPassword {
        user: String,
        password_hash: String,
    },
    /// An internal change that no RPC makes. Unlike `SetPassword`, it also works for a `root` that has no password.
    ResetRootPassword {
        password_hash: String,
    },
    /// An empty keyspace name clears the user's default keyspace.
    SetDefaultKeyspace {
        user: String,
        keyspace: String,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    AddRole {
        role: String,
    },
    DeleteRole {
        role: String,
    },
    GrantPermission {
        role: String,
        keyspace: String,
        permission: Permission,
    },
    RevokePermission {
        role: String,
        keyspace: String,
        key: Bytes,
        end: Bytes,
    },
    GrantRight {
        role: String,
        right: Right,
    },
    RevokeRight {
        role: String,
        right: Right,
    },
}

fn refuse_if(condition: bool, refusal: Refusal) -> Result<(), Refusal> {
    if condition { Err(refusal) } else { Ok(()) }
}

fn new_secret() -> Bytes {
    Bytes::copy_from_slice(&rand::random::<[u8; 32]>())
}

fn end_tokens_before(record: &mut PolicyRecord, revision: u64) {
    for user in record.users.values_mut() {
        user.tokens_from = revision;
    }
}

pub(crate) fn has_default_keyspaces(record: &PolicyRecord) -> bool {
    let mut users = record.users.values();
    users.any(|user| !user.default_keyspace.is_empty())
}

fn user_mut<'a>(record: &'a mut PolicyRecord, name: &str) -> Result<&'a mut UserRecord, Refusal> {
    record.users.get_mut(name).ok_or(Refusal::UserNotFound)
}

fn role_mut<'a>(record: &'a mut PolicyRecord, name: &str) -> Result<&'a mut RoleRecord, Refusal> {
    record.roles.get_mut(name).ok_or(Refusal::RoleNotFound)
}

/// Returns the keyspace, key and range end, which identify and order the permissions of a role.
pub(crate) fn place(given: &KeyspacePermission) -> (&str, &[u8], &[u8]) {
    match &given.perm {
        Some(perm) => (&given.keyspace, &perm.key, &perm.range_end),
        None => (&given.keyspace, b"", b""),
    }
}

fn is_valid(right: &Right) -> bool {
    match right.kind() {
        RightKind::Unspecified => false,
        RightKind::Own => !right.keyspace.is_empty(),
        // These rights apply to the whole cluster. Naming a keyspace would look like a restriction, but have no effect.
        RightKind::Monitor | RightKind::Backup | RightKind::Operate => right.keyspace.is_empty(),
    }
}

/// Returns the index of `right` in a role's sorted rights, or the index at which to insert it.
fn search(rights: &[Right], right: &Right) -> Result<usize, usize> {
    rights.binary_search_by_key(&(right.kind, &right.keyspace), |held| {
        (held.kind, &held.keyspace)
    })
}

impl Change {
    /// Applies changes in their order, within the limit on the size of the record. An error names the refused change.
    pub fn apply_all<'a>(
        changes: &'a [Self],
        record: &mut PolicyRecord,
    ) -> Result<(), (&'a Self, Refusal)> {
        let revision = record.revision;
        for change in changes {
            change.apply(record).map_err(|why| (change, why))?;
        }
        // The size limit applies only to additions, because revoking a permission must always work.
        match changes.iter().rfind(|it| it.adds()) {
            Some(last)
                if record.revision > revision
                    && record.encoded_len() > limits::POLICY_BYTES_MAX =>
            {
                Err((last, Refusal::PolicyTooLarge))
            }
            _ => Ok(()),
        }
    }

    /// Returns the keyspace that the change names, if it names one.
    pub fn keyspace(&self) -> Option<&str> {
        let name = match self {
            Self::SetDefaultKeyspace { keyspace, .. }
            | Self::GrantPermission { keyspace, .. }
            | Self::RevokePermission { keyspace, .. } => keyspace,
            Self::GrantRight { right, .. } | Self::RevokeRight { right, .. } => &right.keyspace,
            _ => return None,
        };
        (!name.is_empty()).then_some(name)
    }

    fn adds(&self) -> bool {
        match self {
            Self::AddUser { .. }
            | Self::AddRole { .. }
            | Self::GrantRole { .. }
            | Self::GrantPermission { .. }
            | Self::GrantRight { .. } => true,
            Self::SetDefaultKeyspace { keyspace, .. } => !keyspace.is_empty(),
            _ => false,
        }
    }

    /// Applies this change to a policy record. If the change is refused, the record must not be stored.
    pub fn apply(&self, record: &mut PolicyRecord) -> Result<(), Refusal> {
        if record.secret.is_empty() {
            record.secret = new_secret();
        }
        let (next, is_enabled) = (record.revision + 1, record.is_enabled);
        match self {
            Self::Enable => {
                let root = record.users.get(ROOT).ok_or(Refusal::NoRootUser)?;
                refuse_if(
                    !root.roles.iter().any(|role| role == ROOT),
                    Refusal::NoRootRole,
                )?;
                record.is_enabled = true;
                return Ok(());
            }
            Self::Disable if !is_enabled => return Ok(()),
            Self::Disable => {
                refuse_if(has_default_keyspaces(record), Refusal::HasDefaultKeyspaces)?;
                record.is_enabled = false;
                end_tokens_before(record, next);
            }
            Self::RaiseRevision { above, ends_tokens } => {
                refuse_if(
                    *above >= limits::RAISED_REVISION_MAX,
                    Refusal::InvalidManagement,
                )?;
                let raised = next.max(above + 1);
                record.revision = raised;
                if *ends_tokens || !is_enabled {
                    end_tokens_before(record, raised);
                }
                return Ok(());
            }
            Self::RotateSecret => {
                record.secret = new_secret();
                // Tokens issued before this change become invalid, even on open streams or if signed with the
                // operator's key.
                end_tokens_before(record, next);
            }
            Self::AddUser {
                user,
                password_hash,
            } => {
                refuse_if(user.is_empty(), Refusal::UserEmpty)?;
                refuse_if(user.len() > limits::NAME_BYTES_MAX, Refusal::NameTooLong)?;
                refuse_if(record.users.contains_key(user), Refusal::UserExists)?;
                let added = UserRecord {
                    password_hash: password_hash.clone(),
                    roles: Vec::new(),
                    tokens_from: next,
                    default_keyspace: String::new(),
                };
                record.users.insert(user.clone(), added);
            }
            Self::DeleteUser { user } => {
                refuse_if(is_enabled && user == ROOT, Refusal::InvalidManagement)?;
                record.users.remove(user).ok_or(Refusal::UserNotFound)?;
            }
            Self::SetPassword {
                user,
                password_hash,
            } => {
                let user = user_mut(record, user)?;
                // As in etcd, a user who was added without a password never gets one.
                if !user.password_hash.is_empty() {
                    user.password_hash.clone_from(password_hash);
                }
                user.tokens_from = next;
            }
            Self::ResetRootPassword { password_hash } => {
                let root = user_mut(record, ROOT)?;
                root.password_hash.clone_from(password_hash);
                root.tokens_from = next;
            }
            Self::SetDefaultKeyspace { user, keyspace } => {
                let user = user_mut(record, user)?;
                if user.default_keyspace == *keyspace {
                    return Ok(());
                }
                user.default_keyspace.clone_from(keyspace);
            }
            Self::GrantRole { user, role } => {
                let is_known = role == ROOT || record.roles.contains_key(role);
                let roles = &mut user_mut(record, user)?.roles;
                refuse_if(!is_known, Refusal::RoleNotFound)?;
                match roles.binary_search(role) {
                    Ok(_) => return Ok(()),
                    Err(at) => roles.insert(at, role.clone()),
                }
            }
            Self::RevokeRole { user, role } => {
                refuse_if(
                    is_enabled && user == ROOT && role == ROOT,
                    Refusal::InvalidManagement,
                )?;
                let roles = &mut user_mut(record, user)?.roles;
                roles.remove(roles.binary_search(role).or(Err(Refusal::RoleNotGranted))?);
            }
            Self::AddRole { role } => {
                refuse_if(role.is_empty(), Refusal::RoleEmpty)?;
                refuse_if(role.len() > limits::NAME_BYTES_MAX, Refusal::NameTooLong)?;
                refuse_if(record.roles.contains_key(role), Refusal::RoleExists)?;
                record.roles.insert(role.clone(), RoleRecord::default());
            }
            Self::DeleteRole { role } => {
                refuse_if(is_enabled && role == ROOT, Refusal::InvalidManagement)?;
                record.roles.remove(role).ok_or(Refusal::RoleNotFound)?;
                for user in record.users.values_mut() {
                    user.roles.retain(|held| held != role);
                }
            }
            Self::GrantPermission {
                role,
                keyspace,
                permission,
            } => {
                let Permission {
                    key,
                    range_end: end,
                    ..
                } = permission;
                let has_keys = !key.is_empty() && (end.is_empty() || end == "\0" || end > key);
                refuse_if(!has_keys, Refusal::InvalidManagement)?;
                let permissions = &mut role_mut(record, role)?.permissions;
                let granted = KeyspacePermission {
                    keyspace: keyspace.clone(),
                    perm: Some(permission.clone()),
                };
                // Permissions with the same key stay in the order in which they were granted, as in etcd.
                let start = (keyspace.as_str(), &key[..]);
                let first = permissions.partition_point(|it| (place(it).0, place(it).1) < start);
                let after = permissions.partition_point(|it| (place(it).0, place(it).1) <= start);
                match (first..after).find(|at| place(&permissions[*at]) == place(&granted)) {
                    Some(at) => permissions[at] = granted,
                    None => permissions.insert(after, granted),
                }
            }
            Self::RevokePermission {
                role,
                keyspace,
                key,
                end,
            } => {
                let permissions = &mut role_mut(record, role)?.permissions;
                let at = permissions
                    .iter()
                    .position(|held| place(held) == (keyspace, key, end));
                permissions.remove(at.ok_or(Refusal::PermissionNotGranted)?);
            }
            Self::GrantRight { role, right } => {
                refuse_if(!is_valid(right), Refusal::InvalidRight)?;
                let rights = &mut role_mut(record, role)?.rights;
                match search(rights, right) {
                    Ok(_) => return Ok(()),
                    Err(at) => rights.insert(at, right.clone()),
                }
            }
            Self::RevokeRight { role, right } => {
                let rights = &mut role_mut(record, role)?.rights;
                let at = search(rights, right).or(Err(Refusal::RightNotGranted))?;
                rights.remove(at);
            }
        }
        record.revision = next;
        Ok(())
    }
}

/// Visits the keys of a permission that the change grants or revokes.
impl UsesKeys for Change {
    fn uses<'a>(&'a self, visit: &mut dyn FnMut(Use<'a>)) {
        let (kind, key, end) = match self {
            Self::GrantPermission { permission, .. } => (
                permission.perm_type(),
                &permission.key,
                &permission.range_end,
            ),
            Self::RevokePermission { key, end, .. } => (Type::Readwrite, key, end),
            _ => return,
        };
        if kind != Type::Write {
            visit(Use::new(Mode::Read, key, end));
        }
        if kind != Type::Read {
            visit(Use::new(Mode::Write, key, end));
        }
    }
}

/// Describes the change for the audit log and the cluster events. It shows neither a password nor a key.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Enable => write!(f, "enable authentication"),
            Self::Disable => write!(f, "disable authentication"),
            Self::RaiseRevision { above, .. } => write!(f, "raise the auth revision above {above}"),
            Self::RotateSecret => write!(f, "rotate the secret of tokens"),
            Self::AddUser { user, .. } => write!(f, "add user {user}"),
            Self::DeleteUser { user } => write!(f, "delete user {user}"),
            Self::SetPassword { user, .. } => write!(f, "change the password of user {user}"),
            Self::ResetRootPassword { .. } => write!(f, "reset the password of user {ROOT}"),
            Self::SetDefaultKeyspace { user, keyspace } => {
                write!(f, "set the default keyspace of user {user} to {keyspace:?}")
            }
            Self::GrantRole { user, role } => write!(f, "grant role {role} to user {user}"),
            Self::RevokeRole { user, role } => write!(f, "revoke role {role} from user {user}"),
            Self::AddRole { role } => write!(f, "add role {role}"),
            Self::DeleteRole { role } => write!(f, "delete role {role}"),
            Self::GrantPermission {
                role, permission, ..
            } => {
                write!(
                    f,
                    "grant {} to role {role}",
                    permission.perm_type().as_str_name()
                )
            }
            Self::RevokePermission { role, .. } => {
                write!(f, "revoke a permission from role {role}")
            }
            Self::GrantRight { role, right } => write!(f, "grant right {right} to role {role}"),
            Self::RevokeRight { role, right } => write!(f, "revoke right {right} from role {role}"),
        }
    }
}
