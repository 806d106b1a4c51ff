//! What each method acts on. The audit log shows that object, and its rules match it.

use crate::{Rpc, When, declared};

/// What a method acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Object {
    /// The keyspace that the request selects by its metadata, its host name or its user.
    SelectedKeyspace,
    /// The keyspace that the request's message names, if it names one.
    KeyspaceInMessage,
    /// The cluster, with its members and users. A keyspace that the request selects has no effect.
    Cluster,
}

/// Returns what a method acts on.
pub fn object(rpc: Rpc) -> Object {
    match rpc {
        Rpc::KeyspacesCreate
        | Rpc::KeyspacesDescribe
        | Rpc::KeyspacesAlter
        | Rpc::KeyspacesDrop
        | Rpc::AdminTransferLeader
        | Rpc::UsersSetDefaultKeyspace
        | Rpc::UsersGrantRight
        | Rpc::UsersRevokeRight => Object::KeyspaceInMessage,
        Rpc::Watch
        | Rpc::AuthRoleGrantPermission
        | Rpc::AuthRoleRevokePermission
        | Rpc::MaintenanceStatus
        | Rpc::MaintenanceAlarm
        | Rpc::MaintenanceMoveLeader => Object::SelectedKeyspace,
        _ if declared(rpc).forwarding.when == When::Never => Object::Cluster,
        _ => Object::SelectedKeyspace,
    }
}

/// Returns whether a method can read or change any key of its keyspace, without naming one.
pub fn covers_all_keys(rpc: Rpc) -> bool {
    matches!(
        rpc,
        Rpc::KvCompact
            | Rpc::MaintenanceSnapshot
            | Rpc::KeyspacesDrop
            | Rpc::BackupsBeginRestore
            | Rpc::BackupsRestore
            | Rpc::BackupsLoad
            | Rpc::BackupsReplay
            | Rpc::BackupsSetAside
    )
}
