//! Maps each request message to its unary gRPC method, so that [`crate::call`] can run all of them.

use std::{future::Future, sync::Arc};

pub use holdfast_proto::repeat::Class;
use holdfast_proto::{
    etcdserverpb::{
        self as etcd, AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse,
        DefragmentRequest, DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse,
        HashKvRequest, HashKvResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse, MemberListRequest, MemberListResponse, MoveLeaderRequest,
        MoveLeaderResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest,
        StatusResponse, TxnRequest, TxnResponse, auth_client::AuthClient,
        cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
        maintenance_client::MaintenanceClient,
    },
    metadata::MAX_STALENESS,
    repeat::Content,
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
        rollouts_client::RolloutsClient, sessions_client::SessionsClient,
        tokens_client::TokensClient, users_client::UsersClient,
    },
};
use tonic::{Request, Response, Status, metadata::MetadataValue};

use crate::{channel::Channel, route::Route};

/// A request message and the unary method that takes it.
pub(crate) trait Rpc: Clone + Send + Sync + 'static {
    type Response: Send + 'static;

    fn class(&self) -> Class;

    /// Returns the size of the encoded request, or 0 for a kind of request that is always small.
    fn size_bytes(&self) -> usize {
        0
    }

    /// Returns whether the request involves the keyspace's leader, so that sending it to the leader is fastest.
    fn needs_leader(&self) -> bool {
        false
    }

    /// Returns whether the request brings its own retry id.
    fn has_retry_id(&self) -> bool {
        false
    }

    /// Returns whether the response must get a small flow-control window.
    fn is_narrow(&self) -> bool {
        false
    }

    /// Returns the route of a relayed request, if the request does not use the route of its caller's keyspace.
    fn route(&self) -> Option<&Arc<Route>> {
        None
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
    ($request:ty => $response:ty, $client:ident.$method:ident, $rpc:ident $(, leader: $needs_leader:expr)?) => {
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
                holdfast_proto::Rpc::$rpc.class(Content::Message(self))
            }

            fn size_bytes(&self) -> usize {
                prost::Message::encoded_len(self)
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

rpc!(RangeRequest => RangeResponse, KvClient.range, KvRange, leader: |range| !range.serializable);
rpc!(PutRequest => PutResponse, KvClient.put, KvPut, leader: |_| true);
rpc!(DeleteRangeRequest => DeleteRangeResponse, KvClient.delete_range, KvDeleteRange, leader: |_| true);
rpc!(TxnRequest => TxnResponse, KvClient.txn, KvTxn, leader: |_| true);
rpc!(CompactionRequest => CompactionResponse, KvClient.compact, KvCompact);
rpc!(LeaseGrantRequest => LeaseGrantResponse, LeaseClient.lease_grant, LeaseGrant, leader: |_| true);
rpc!(LeaseRevokeRequest => LeaseRevokeResponse, LeaseClient.lease_revoke, LeaseRevoke, leader: |_| true);
rpc!(LeaseTimeToLiveRequest => LeaseTimeToLiveResponse, LeaseClient.lease_time_to_live, LeaseTimeToLive, leader: |_| true);
rpc!(LeaseLeasesRequest => LeaseLeasesResponse, LeaseClient.lease_leases, LeaseLeases);
rpc!(AlarmRequest => AlarmResponse, MaintenanceClient.alarm, MaintenanceAlarm);
rpc!(DefragmentRequest => DefragmentResponse, MaintenanceClient.defragment, MaintenanceDefragment);
rpc!(MemberListRequest => MemberListResponse, ClusterClient.member_list, ClusterMemberList);
rpc!(etcd::MemberAddRequest => etcd::MemberAddResponse, ClusterClient.member_add, ClusterMemberAdd);
rpc!(etcd::MemberRemoveRequest => etcd::MemberRemoveResponse, ClusterClient.member_remove, ClusterMemberRemove);
rpc!(etcd::MemberUpdateRequest => etcd::MemberUpdateResponse, ClusterClient.member_update, ClusterMemberUpdate);
rpc!(etcd::MemberPromoteRequest => etcd::MemberPromoteResponse, ClusterClient.member_promote, ClusterMemberPromote);
rpc!(etcd::AuthEnableRequest => etcd::AuthEnableResponse, AuthClient.auth_enable, AuthEnable);
rpc!(etcd::AuthDisableRequest => etcd::AuthDisableResponse, AuthClient.auth_disable, AuthDisable);
rpc!(v1::RotateSecretRequest => v1::RotateSecretResponse, TokensClient.rotate_secret, TokensRotateSecret);
rpc!(v1::RaiseAuthRevisionRequest => v1::RaiseAuthRevisionResponse, TokensClient.raise_auth_revision, TokensRaiseAuthRevision);
rpc!(v1::SetDefaultKeyspaceRequest => v1::SetDefaultKeyspaceResponse, UsersClient.set_default_keyspace, UsersSetDefaultKeyspace);
rpc!(v1::GetDefaultKeyspaceRequest => v1::GetDefaultKeyspaceResponse, UsersClient.get_default_keyspace, UsersGetDefaultKeyspace);
rpc!(v1::GrantRightRequest => v1::GrantRightResponse, UsersClient.grant_right, UsersGrantRight);
rpc!(v1::RevokeRightRequest => v1::RevokeRightResponse, UsersClient.revoke_right, UsersRevokeRight);
rpc!(v1::ListRightsRequest => v1::ListRightsResponse, UsersClient.list_rights, UsersListRights);
rpc!(etcd::AuthStatusRequest => etcd::AuthStatusResponse, AuthClient.auth_status, AuthStatus);
rpc!(etcd::AuthenticateRequest => etcd::AuthenticateResponse, AuthClient.authenticate, Authenticate);
rpc!(etcd::AuthUserAddRequest => etcd::AuthUserAddResponse, AuthClient.user_add, AuthUserAdd);
rpc!(etcd::AuthUserGetRequest => etcd::AuthUserGetResponse, AuthClient.user_get, AuthUserGet);
rpc!(etcd::AuthUserListRequest => etcd::AuthUserListResponse, AuthClient.user_list, AuthUserList);
rpc!(etcd::AuthUserDeleteRequest => etcd::AuthUserDeleteResponse, AuthClient.user_delete, AuthUserDelete);
rpc!(etcd::AuthUserChangePasswordRequest => etcd::AuthUserChangePasswordResponse, AuthClient.user_change_password, AuthUserChangePassword);
rpc!(etcd::AuthUserGrantRoleRequest => etcd::AuthUserGrantRoleResponse, AuthClient.user_grant_role, AuthUserGrantRole);
rpc!(etcd::AuthUserRevokeRoleRequest => etcd::AuthUserRevokeRoleResponse, AuthClient.user_revoke_role, AuthUserRevokeRole);
rpc!(etcd::AuthRoleAddRequest => etcd::AuthRoleAddResponse, AuthClient.role_add, AuthRoleAdd);
rpc!(etcd::AuthRoleGetRequest => etcd::AuthRoleGetResponse, AuthClient.role_get, AuthRoleGet);
rpc!(etcd::AuthRoleListRequest => etcd::AuthRoleListResponse, AuthClient.role_list, AuthRoleList);
rpc!(etcd::AuthRoleDeleteRequest => etcd::AuthRoleDeleteResponse, AuthClient.role_delete, AuthRoleDelete);
rpc!(etcd::AuthRoleGrantPermissionRequest => etcd::AuthRoleGrantPermissionResponse, AuthClient.role_grant_permission, AuthRoleGrantPermission);
rpc!(etcd::AuthRoleRevokePermissionRequest => etcd::AuthRoleRevokePermissionResponse, AuthClient.role_revoke_permission, AuthRoleRevokePermission);
rpc!(v1::ListMembersRequest => v1::ListMembersResponse, MembershipClient.list_members, MembershipListMembers);
rpc!(v1::AddMemberRequest => v1::AddMemberResponse, MembershipClient.add_member, MembershipAddMember);
rpc!(v1::DrainMemberRequest => v1::DrainMemberResponse, MembershipClient.drain_member, MembershipDrainMember);
rpc!(v1::RemoveMemberRequest => v1::RemoveMemberResponse, MembershipClient.remove_member, MembershipRemoveMember);
rpc!(v1::PlanDepartureRequest => v1::PlanDepartureResponse, MembershipClient.plan_departure, MembershipPlanDeparture);
rpc!(v1::ListEventsRequest => v1::ListEventsResponse, MembershipClient.list_events, MembershipListEvents);
rpc!(v1::PauseAutopilotRequest => v1::PauseAutopilotResponse, MembershipClient.pause_autopilot, MembershipPauseAutopilot);
rpc!(v1::ListFeaturesRequest => v1::ListFeaturesResponse, MembershipClient.list_features, MembershipListFeatures);
rpc!(v1::EnableFeatureRequest => v1::EnableFeatureResponse, MembershipClient.enable_feature, MembershipEnableFeature);
rpc!(v1::ActivityRequest => v1::ActivityResponse, MonitorClient.activity, MonitorActivity);
rpc!(v1::BudgetsRequest => v1::BudgetsResponse, MonitorClient.budgets, MonitorBudgets);
rpc!(v1::ListIncidentsRequest => v1::ListIncidentsResponse, MonitorClient.list_incidents, MonitorListIncidents);
rpc!(v1::GetIncidentRequest => v1::GetIncidentResponse, MonitorClient.get_incident, MonitorGetIncident);
rpc!(v1::AddNoteRequest => v1::AddNoteResponse, MonitorClient.add_note, MonitorAddNote);
rpc!(v1::RecordDrillRequest => v1::RecordDrillResponse, MonitorClient.record_drill, MonitorRecordDrill);
rpc!(v1::AnnounceDrillRequest => v1::AnnounceDrillResponse, DrillsClient.announce, DrillsAnnounce);
rpc!(v1::SetSwitchRequest => v1::SetSwitchResponse, RolloutsClient.set_switch, RolloutsSetSwitch);
rpc!(v1::ListSwitchesRequest => v1::ListSwitchesResponse, RolloutsClient.list_switches, RolloutsListSwitches);
rpc!(v1::RecordStepRequest => v1::RecordStepResponse, RolloutsClient.record_step, RolloutsRecordStep);
rpc!(v1::ListDrillsRequest => v1::ListDrillsResponse, MonitorClient.list_drills, MonitorListDrills);
rpc!(StatusRequest => StatusResponse, MaintenanceClient.status, MaintenanceStatus);
rpc!(HashKvRequest => HashKvResponse, MaintenanceClient.hash_kv, MaintenanceHashKV);
rpc!(MoveLeaderRequest => MoveLeaderResponse, MaintenanceClient.move_leader, MaintenanceMoveLeader);
rpc!(NodesRequest => NodesResponse, AdminClient.nodes, AdminNodes);
rpc!(DebugCreateGroupsRequest => DebugCreateGroupsResponse, AdminClient.debug_create_groups, AdminDebugCreateGroups);
rpc!(DebugDropGroupsRequest => DebugDropGroupsResponse, AdminClient.debug_drop_groups, AdminDebugDropGroups);
rpc!(CreateKeyspaceRequest => CreateKeyspaceResponse, KeyspacesClient.create, KeyspacesCreate);
rpc!(ListKeyspacesRequest => ListKeyspacesResponse, KeyspacesClient.list, KeyspacesList);
rpc!(DescribeKeyspaceRequest => DescribeKeyspaceResponse, KeyspacesClient.describe, KeyspacesDescribe);
rpc!(AlterKeyspaceRequest => AlterKeyspaceResponse, KeyspacesClient.alter, KeyspacesAlter);
rpc!(DropKeyspaceRequest => DropKeyspaceResponse, KeyspacesClient.drop, KeyspacesDrop);
rpc!(PlacementHistoryRequest => PlacementHistoryResponse, KeyspacesClient.history, KeyspacesHistory);
rpc!(OverviewRequest => OverviewResponse, PlacementClient.overview, PlacementOverview);
rpc!(ExplainRequest => ExplainResponse, PlacementClient.explain, PlacementExplain);
rpc!(WhatIfRequest => WhatIfResponse, PlacementClient.what_if, PlacementWhatIf);
rpc!(GroupsRequest => GroupsResponse, AdminClient.groups, AdminGroups);
rpc!(PeersRequest => PeersResponse, AdminClient.peers, AdminPeers);
rpc!(WarningsRequest => WarningsResponse, AdminClient.warnings, AdminWarnings);
rpc!(RegisterRequest => RegisterResponse, SessionsClient.register, SessionsRegister);
rpc!(TransferLeaderRequest => TransferLeaderResponse, AdminClient.transfer_leader, AdminTransferLeader);
rpc!(v1::BackupAccountsRequest => v1::BackupAccounts, BackupsClient.accounts, BackupsAccounts);
rpc!(BeginRestoreRequest => BeginRestoreResponse, BackupsClient.begin_restore, BackupsBeginRestore);
rpc!(v1::RestoreRequest => v1::RestoreResponse, BackupsClient.restore, BackupsRestore);
rpc!(v1::RaiseRevisionRequest => v1::RaiseRevisionResponse, BackupsClient.raise_revision, BackupsRaiseRevision);
rpc!(v1::ArchiveIdRequest => v1::ArchiveIdResponse, BackupsClient.archive_id, BackupsArchiveId);
rpc!(LoadRequest => LoadResponse, BackupsClient.load, BackupsLoad);
rpc!(v1::ReplayRequest => v1::ReplayResponse, BackupsClient.replay, BackupsReplay);
rpc!(v1::SetAsideRequest => v1::SetAsideResponse, BackupsClient.set_aside, BackupsSetAside);
rpc!(v1::RestoresRequest => v1::RestoreLog, BackupsClient.restores, BackupsRestores);
rpc!(v1::RecordRestoresRequest => v1::RecordRestoresResponse, BackupsClient.record_restores, BackupsRecordRestores);
rpc!(BackupLocationRequest => BackupLocationResponse, BackupsClient.location, BackupsLocation);

/// Returns `Class::Read` for a transaction without writes, and `Class::Write` otherwise.
pub fn class_of_txn(txn: &TxnRequest) -> Class {
    holdfast_proto::Rpc::KvTxn.class(Content::Message(txn))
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
