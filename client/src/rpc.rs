//! Maps each request message to its unary gRPC method and its retry class, so that [`crate::call`] can run all of them.

use std::future::Future;

use holdfast_proto::{
    etcdserverpb::{
        self as etcd, AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse,
        DefragmentRequest, DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse,
        HashKvRequest, HashKvResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse, MemberListRequest, MemberListResponse, MoveLeaderRequest,
        MoveLeaderResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
        StatusRequest, StatusResponse, TxnRequest, TxnResponse, auth_client::AuthClient,
        cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
        maintenance_client::MaintenanceClient, request_op::Request as Op,
    },
    metadata::MAX_STALENESS,
    v1::{
        self, AlterKeyspaceRequest, AlterKeyspaceResponse, BackupLocationRequest,
        BackupLocationResponse, BeginRestoreRequest, BeginRestoreResponse, CreateKeyspaceRequest,
        CreateKeyspaceResponse, DebugCreateGroupsRequest, DebugCreateGroupsResponse,
        DebugDropGroupsRequest, DebugDropGroupsResponse, DescribeKeyspaceRequest,
        DescribeKeyspaceResponse, DropKeyspaceRequest, DropKeyspaceResponse, ExplainRequest,
        ExplainResponse, GroupsRequest, GroupsResponse, ListKeyspacesRequest,
        ListKeyspacesResponse, LoadRequest, LoadResponse, NodesRequest, NodesResponse,
        OverviewRequest, OverviewResponse, PeersRequest, PeersResponse, PlacementHistoryRequest,
        PlacementHistoryResponse, RegisterRequest, RegisterResponse, TransferLeaderRequest,
        TransferLeaderResponse, WarningsRequest, WarningsResponse, WhatIfRequest, WhatIfResponse,
        admin_client::AdminClient, backups_client::BackupsClient, drills_client::DrillsClient,
        keyspaces_client::KeyspacesClient, membership_client::MembershipClient,
        monitor_client::MonitorClient, placement_client::PlacementClient,
        sessions_client::SessionsClient, tokens_client::TokensClient, users_client::UsersClient,
    },
};
use tonic::{Request, Response, Status, metadata::MetadataValue};

use crate::channel::Channel;

/// The retry class of a request, which says when it is safe to send it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The request changes nothing, so it can always be retried.
    Read,
    /// The request changes data. It can be retried safely if the cluster supports retry ids.
    Write,
    /// The request changes something and has no retry id. It is retried only if it had no effect.
    Once,
    /// The request changes something, but a repeat changes nothing more. It can be retried, but its effect after a
    /// failure is unknown.
    Idempotent,
}

/// A request message and the unary method that takes it.
pub(crate) trait Rpc: Clone + Send + Sync + 'static {
    type Response: Send + 'static;

    fn class(&self) -> Class;

    /// Returns whether the request involves the keyspace's leader, so that sending it to the leader is fastest.
    fn needs_leader(&self) -> bool {
        false
    }

    /// Returns whether the request brings its own retry id.
    fn has_retry_id(&self) -> bool {
        false
    }

    /// Returns the keyspace's Raft term from a response, or 0 if the response has none.
    fn term(_: &Self::Response) -> u64 {
        0
    }

    fn send(
        channel: Channel,
        request: Request<Self>,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send;
}

/// A request that a node refuses without a quorum, instead of answering from its own replica.
#[derive(Clone)]
pub(crate) struct Confirmed<R>(pub R);

impl<R: Rpc> Rpc for Confirmed<R> {
    type Response = R::Response;

    fn class(&self) -> Class {
        self.0.class()
    }

    fn send(
        channel: Channel,
        mut request: Request<Self>,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send {
        let current = MetadataValue::from_static("0ms");
        request.metadata_mut().insert(MAX_STALENESS, current);
        R::send(channel, request.map(|confirmed| confirmed.0))
    }
}

macro_rules! rpc {
    ($request:ty => $response:ty, $client:ident.$method:ident, $class:expr $(, leader: $needs_leader:expr)?) => {
        impl Rpc for $request {
            type Response = $response;

            $(
                fn needs_leader(&self) -> bool {
                    let needs_leader: fn(&Self) -> bool = $needs_leader;
                    needs_leader(self)
                }

                fn term(response: &Self::Response) -> u64 {
                    response.header.as_ref().map_or(0, |header| header.raft_term)
                }
            )?

            fn class(&self) -> Class {
                let class: fn(&Self) -> Class = $class;
                class(self)
            }

            async fn send(
                channel: Channel,
                request: Request<Self>,
            ) -> Result<Response<Self::Response>, Status> {
                // Set no limit on the response size, because the server limits it.
                $client::new(channel)
                    .max_decoding_message_size(usize::MAX)
                    .$method(request)
                    .await
            }
        }
    };
}

rpc!(RangeRequest => RangeResponse, KvClient.range, |_| Class::Read, leader: |range| !range.serializable);
rpc!(PutRequest => PutResponse, KvClient.put, |_| Class::Write, leader: |_| true);
rpc!(DeleteRangeRequest => DeleteRangeResponse, KvClient.delete_range, |_| Class::Write, leader: |_| true);
rpc!(TxnRequest => TxnResponse, KvClient.txn, class_of_txn, leader: |_| true);
rpc!(CompactionRequest => CompactionResponse, KvClient.compact, |_| Class::Write);
rpc!(LeaseGrantRequest => LeaseGrantResponse, LeaseClient.lease_grant, |_| Class::Write, leader: |_| true);
rpc!(LeaseRevokeRequest => LeaseRevokeResponse, LeaseClient.lease_revoke, |_| Class::Write, leader: |_| true);
rpc!(LeaseTimeToLiveRequest => LeaseTimeToLiveResponse, LeaseClient.lease_time_to_live, |_| Class::Read, leader: |_| true);
rpc!(LeaseLeasesRequest => LeaseLeasesResponse, LeaseClient.lease_leases, |_| Class::Read);
// The action 0 lists alarms.
rpc!(AlarmRequest => AlarmResponse, MaintenanceClient.alarm, |alarm| if alarm.action == 0 { Class::Read } else { Class::Once });
rpc!(DefragmentRequest => DefragmentResponse, MaintenanceClient.defragment, |_| Class::Read);
rpc!(MemberListRequest => MemberListResponse, ClusterClient.member_list, |_| Class::Read);
rpc!(etcd::MemberAddRequest => etcd::MemberAddResponse, ClusterClient.member_add, |_| Class::Once);
rpc!(etcd::MemberRemoveRequest => etcd::MemberRemoveResponse, ClusterClient.member_remove, |_| Class::Once);
rpc!(etcd::MemberUpdateRequest => etcd::MemberUpdateResponse, ClusterClient.member_update, |_| Class::Once);
rpc!(etcd::MemberPromoteRequest => etcd::MemberPromoteResponse, ClusterClient.member_promote, |_| Class::Once);
rpc!(etcd::AuthEnableRequest => etcd::AuthEnableResponse, AuthClient.auth_enable, |_| Class::Idempotent);
rpc!(etcd::AuthDisableRequest => etcd::AuthDisableResponse, AuthClient.auth_disable, |_| Class::Idempotent);
rpc!(v1::RotateSecretRequest => v1::RotateSecretResponse, TokensClient.rotate_secret, |_| Class::Idempotent);
rpc!(v1::SetDefaultKeyspaceRequest => v1::SetDefaultKeyspaceResponse, UsersClient.set_default_keyspace, |_| Class::Idempotent);
rpc!(v1::GetDefaultKeyspaceRequest => v1::GetDefaultKeyspaceResponse, UsersClient.get_default_keyspace, |_| Class::Read);
rpc!(etcd::AuthStatusRequest => etcd::AuthStatusResponse, AuthClient.auth_status, |_| Class::Read);
rpc!(etcd::AuthenticateRequest => etcd::AuthenticateResponse, AuthClient.authenticate, |_| Class::Read);
rpc!(etcd::AuthUserAddRequest => etcd::AuthUserAddResponse, AuthClient.user_add, |_| Class::Once);
rpc!(etcd::AuthUserGetRequest => etcd::AuthUserGetResponse, AuthClient.user_get, |_| Class::Read);
rpc!(etcd::AuthUserListRequest => etcd::AuthUserListResponse, AuthClient.user_list, |_| Class::Read);
rpc!(etcd::AuthUserDeleteRequest => etcd::AuthUserDeleteResponse, AuthClient.user_delete, |_| Class::Once);
rpc!(etcd::AuthUserChangePasswordRequest => etcd::AuthUserChangePasswordResponse, AuthClient.user_change_password, |_| Class::Once);
rpc!(etcd::AuthUserGrantRoleRequest => etcd::AuthUserGrantRoleResponse, AuthClient.user_grant_role, |_| Class::Idempotent);
rpc!(etcd::AuthUserRevokeRoleRequest => etcd::AuthUserRevokeRoleResponse, AuthClient.user_revoke_role, |_| Class::Once);
rpc!(etcd::AuthRoleAddRequest => etcd::AuthRoleAddResponse, AuthClient.role_add, |_| Class::Once);
rpc!(etcd::AuthRoleGetRequest => etcd::AuthRoleGetResponse, AuthClient.role_get, |_| Class::Read);
rpc!(etcd::AuthRoleListRequest => etcd::AuthRoleListResponse, AuthClient.role_list, |_| Class::Read);
rpc!(etcd::AuthRoleDeleteRequest => etcd::AuthRoleDeleteResponse, AuthClient.role_delete, |_| Class::Once);
rpc!(etcd::AuthRoleGrantPermissionRequest => etcd::AuthRoleGrantPermissionResponse, AuthClient.role_grant_permission, |_| Class::Idempotent);
rpc!(etcd::AuthRoleRevokePermissionRequest => etcd::AuthRoleRevokePermissionResponse, AuthClient.role_revoke_permission, |_| Class::Once);
rpc!(v1::ListMembersRequest => v1::ListMembersResponse, MembershipClient.list_members, |_| Class::Read);
rpc!(v1::AddMemberRequest => v1::AddMemberResponse, MembershipClient.add_member, |_| Class::Idempotent);
rpc!(v1::DrainMemberRequest => v1::DrainMemberResponse, MembershipClient.drain_member, |_| Class::Idempotent);
rpc!(v1::RemoveMemberRequest => v1::RemoveMemberResponse, MembershipClient.remove_member, |_| Class::Idempotent);
rpc!(v1::ListEventsRequest => v1::ListEventsResponse, MembershipClient.list_events, |_| Class::Read);
rpc!(v1::PauseAutopilotRequest => v1::PauseAutopilotResponse, MembershipClient.pause_autopilot, |_| Class::Idempotent);
rpc!(v1::ListFeaturesRequest => v1::ListFeaturesResponse, MembershipClient.list_features, |_| Class::Read);
rpc!(v1::EnableFeatureRequest => v1::EnableFeatureResponse, MembershipClient.enable_feature, |_| Class::Idempotent);
rpc!(v1::ActivityRequest => v1::ActivityResponse, MonitorClient.activity, |_| Class::Read);
rpc!(v1::BudgetsRequest => v1::BudgetsResponse, MonitorClient.budgets, |_| Class::Read);
rpc!(v1::ListIncidentsRequest => v1::ListIncidentsResponse, MonitorClient.list_incidents, |_| Class::Read);
rpc!(v1::GetIncidentRequest => v1::GetIncidentResponse, MonitorClient.get_incident, |_| Class::Read);
rpc!(v1::AddNoteRequest => v1::AddNoteResponse, MonitorClient.add_note, |_| Class::Once);
rpc!(v1::RecordDrillRequest => v1::RecordDrillResponse, MonitorClient.record_drill, |_| Class::Idempotent);
rpc!(v1::AnnounceDrillRequest => v1::AnnounceDrillResponse, DrillsClient.announce, |_| Class::Idempotent);
rpc!(v1::ListDrillsRequest => v1::ListDrillsResponse, MonitorClient.list_drills, |_| Class::Read);
rpc!(StatusRequest => StatusResponse, MaintenanceClient.status, |_| Class::Read);
rpc!(HashKvRequest => HashKvResponse, MaintenanceClient.hash_kv, |_| Class::Read);
rpc!(MoveLeaderRequest => MoveLeaderResponse, MaintenanceClient.move_leader, |_| Class::Once);
rpc!(NodesRequest => NodesResponse, AdminClient.nodes, |_| Class::Read);
rpc!(DebugCreateGroupsRequest => DebugCreateGroupsResponse, AdminClient.debug_create_groups, |_| Class::Once);
rpc!(DebugDropGroupsRequest => DebugDropGroupsResponse, AdminClient.debug_drop_groups, |_| Class::Once);
rpc!(CreateKeyspaceRequest => CreateKeyspaceResponse, KeyspacesClient.create, |_| Class::Once);
rpc!(ListKeyspacesRequest => ListKeyspacesResponse, KeyspacesClient.list, |_| Class::Read);
rpc!(DescribeKeyspaceRequest => DescribeKeyspaceResponse, KeyspacesClient.describe, |_| Class::Read);
rpc!(AlterKeyspaceRequest => AlterKeyspaceResponse, KeyspacesClient.alter, |_| Class::Once);
rpc!(DropKeyspaceRequest => DropKeyspaceResponse, KeyspacesClient.drop, |_| Class::Once);
rpc!(PlacementHistoryRequest => PlacementHistoryResponse, KeyspacesClient.history, |_| Class::Read);
rpc!(OverviewRequest => OverviewResponse, PlacementClient.overview, |_| Class::Read);
rpc!(ExplainRequest => ExplainResponse, PlacementClient.explain, |_| Class::Read);
rpc!(WhatIfRequest => WhatIfResponse, PlacementClient.what_if, |_| Class::Read);
rpc!(GroupsRequest => GroupsResponse, AdminClient.groups, |_| Class::Read);
rpc!(PeersRequest => PeersResponse, AdminClient.peers, |_| Class::Read);
rpc!(WarningsRequest => WarningsResponse, AdminClient.warnings, |_| Class::Read);
// Registration is safe to retry, because the cluster eventually evicts unused client ids.
rpc!(RegisterRequest => RegisterResponse, SessionsClient.register, |_| Class::Read);
rpc!(TransferLeaderRequest => TransferLeaderResponse, AdminClient.transfer_leader, |_| Class::Once);
rpc!(v1::BackupAccountsRequest => v1::BackupAccounts, BackupsClient.accounts, |_| Class::Read);
rpc!(BeginRestoreRequest => BeginRestoreResponse, BackupsClient.begin_restore, |begin| if begin.check_only { Class::Read } else { Class::Once });
rpc!(v1::RestoreRequest => v1::RestoreResponse, BackupsClient.restore, |restore| if restore.begin.as_ref().is_some_and(|it| it.check_only) { Class::Read } else { Class::Once });
// Safe to retry: a repeat finds the revision already raised.
rpc!(v1::RaiseRevisionRequest => v1::RaiseRevisionResponse, BackupsClient.raise_revision, |_| Class::Idempotent);
rpc!(v1::ArchiveIdRequest => v1::ArchiveIdResponse, BackupsClient.archive_id, |_| Class::Read);
// Safe to retry: a repeat writes the same records.
rpc!(LoadRequest => LoadResponse, BackupsClient.load, |_| Class::Idempotent);
rpc!(BackupLocationRequest => BackupLocationResponse, BackupsClient.location, |_| Class::Read);

/// Returns `Class::Read` for a transaction without writes, and `Class::Write` otherwise.
pub fn class_of_txn(txn: &TxnRequest) -> Class {
    fn reads(ops: &[RequestOp]) -> bool {
        ops.iter().all(|op| match &op.request {
            Some(Op::RequestRange(_)) => true,
            Some(Op::RequestTxn(txn)) => reads(&txn.success) && reads(&txn.failure),
            Some(Op::RequestPut(_) | Op::RequestDeleteRange(_)) | None => false,
        })
    }
    if reads(&txn.success) && reads(&txn.failure) {
        Class::Read
    } else {
        Class::Write
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The client reports that a failed read had no effect, which would be wrong for these requests.
    #[test]
    fn the_requests_of_a_restore_are_not_reads() {
        assert_eq!(LoadRequest::default().class(), Class::Idempotent);
        let raise = v1::RaiseRevisionRequest::default();
        assert_eq!(raise.class(), Class::Idempotent);
    }
}
