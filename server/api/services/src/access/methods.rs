//! Lists who may call each gRPC method while authentication is on. An unlisted method is refused for every caller.

use holdfast_config::AuditKind::{self, Admin, Auth, Read, Status, Write};

use self::Who::{Anyone, Observer, Rescuer, Root, RootObserver, User, Watcher};

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Who {
    /// No identity is needed.
    Anyone,
    /// Any caller may open the stream. Each watch is checked when it is created, because etcd clients expect the
    /// refusal there.
    Watcher,
    /// Any authenticated user. The service then checks the permissions for the keys.
    User,
    /// A user with the role `root`.
    Root,
    /// Any authenticated user. The node's copy of the auth policy may be stale, so the call works without a quorum.
    Observer,
    /// A user with the role `root`. The node's copy of the auth policy may be stale, so the call works without a
    /// quorum.
    RootObserver,
    /// A user with the role `root`. The node's copy of the auth policy may be stale only while no quorum confirms it,
    /// so that the data can be saved then.
    Rescuer,
    /// Any caller, and no quorum is needed. An unauthenticated caller learns only the addresses of the nodes.
    Seeker,
}

/// A gRPC method's path, who may call the method, and its category in the audit log.
pub(super) type Method = (&'static str, Who, AuditKind);

const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

/// All gRPC methods, the most frequent first. Txn is audited as a read until the KV service finds a write in it.
const METHODS: &[Method] = &[
    ("/etcdserverpb.KV/Range", User, Read),
    ("/etcdserverpb.KV/Put", User, Write),
    ("/etcdserverpb.KV/Txn", User, Read),
    ("/etcdserverpb.KV/DeleteRange", User, Write),
    ("/etcdserverpb.KV/RangeStream", User, Read),
    ("/etcdserverpb.KV/Compact", Root, Admin),
    ("/etcdserverpb.Watch/Watch", Watcher, Read),
    ("/etcdserverpb.Lease/LeaseGrant", User, Write),
    ("/etcdserverpb.Lease/LeaseRevoke", User, Write),
    ("/etcdserverpb.Lease/LeaseKeepAlive", User, Write),
    ("/etcdserverpb.Lease/LeaseTimeToLive", User, Read),
    ("/etcdserverpb.Lease/LeaseLeases", User, Read),
    ("/v3lockpb.Lock/Lock", User, Write),
    ("/v3lockpb.Lock/Unlock", User, Write),
    ("/v3electionpb.Election/Campaign", User, Write),
    ("/v3electionpb.Election/Proclaim", User, Write),
    ("/v3electionpb.Election/Resign", User, Write),
    ("/v3electionpb.Election/Leader", User, Read),
    ("/v3electionpb.Election/Observe", User, Read),
    ("/holdfast.v1.Sessions/Register", User, Status),
    ("/etcdserverpb.Auth/Authenticate", Anyone, Auth),
    ("/etcdserverpb.Auth/AuthStatus", RootObserver, Auth),
    ("/etcdserverpb.Auth/UserGet", Observer, Auth),
    ("/etcdserverpb.Auth/RoleGet", Observer, Auth),
    ("/etcdserverpb.Auth/AuthEnable", Root, Auth),
    ("/etcdserverpb.Auth/AuthDisable", Root, Auth),
    ("/etcdserverpb.Auth/UserAdd", Root, Auth),
    ("/etcdserverpb.Auth/UserList", Root, Auth),
    ("/etcdserverpb.Auth/UserDelete", Root, Auth),
    ("/etcdserverpb.Auth/UserChangePassword", Root, Auth),
    ("/etcdserverpb.Auth/UserGrantRole", Root, Auth),
    ("/etcdserverpb.Auth/UserRevokeRole", Root, Auth),
    ("/etcdserverpb.Auth/RoleAdd", Root, Auth),
    ("/etcdserverpb.Auth/RoleList", Root, Auth),
    ("/etcdserverpb.Auth/RoleDelete", Root, Auth),
    ("/etcdserverpb.Auth/RoleGrantPermission", Root, Auth),
    ("/etcdserverpb.Auth/RoleRevokePermission", Root, Auth),
    (MEMBER_LIST, Observer, Status),
    ("/etcdserverpb.Cluster/MemberAdd", Root, Admin),
    ("/etcdserverpb.Cluster/MemberRemove", Root, Admin),
    ("/etcdserverpb.Cluster/MemberUpdate", Root, Admin),
    ("/etcdserverpb.Cluster/MemberPromote", Root, Admin),
    ("/etcdserverpb.Maintenance/Status", RootObserver, Status),
    ("/etcdserverpb.Maintenance/Alarm", Observer, Status),
    ("/etcdserverpb.Maintenance/Defragment", Root, Admin),
    ("/etcdserverpb.Maintenance/Hash", Root, Admin),
    ("/etcdserverpb.Maintenance/HashKV", Root, Admin),
    ("/etcdserverpb.Maintenance/Snapshot", Rescuer, Admin),
    ("/etcdserverpb.Maintenance/MoveLeader", Root, Admin),
    ("/etcdserverpb.Maintenance/Downgrade", Root, Admin),
    ("/holdfast.v1.Admin/Nodes", Observer, Status),
    ("/holdfast.v1.Admin/Groups", Observer, Status),
    ("/holdfast.v1.Admin/WatchGroups", Observer, Status),
    ("/holdfast.v1.Admin/Peers", Observer, Status),
    ("/holdfast.v1.Admin/Warnings", Observer, Status),
    ("/holdfast.v1.Admin/TransferLeader", Root, Admin),
    ("/holdfast.v1.Admin/DebugCreateGroups", Root, Admin),
    ("/holdfast.v1.Admin/DebugDropGroups", Root, Admin),
    ("/holdfast.v1.Admin/DebugStopGroups", Root, Admin),
    ("/holdfast.v1.Admin/DebugStartGroups", Root, Admin),
    ("/holdfast.v1.Backups/Accounts", Rescuer, Admin),
    ("/holdfast.v1.Backups/BeginRestore", Root, Admin),
    ("/holdfast.v1.Backups/Restore", Root, Admin),
    ("/holdfast.v1.Backups/RaiseRevision", Root, Admin),
    ("/holdfast.v1.Backups/ArchiveId", Root, Admin),
    ("/holdfast.v1.Backups/Load", Root, Admin),
    ("/holdfast.v1.Backups/Location", Root, Admin),
    ("/holdfast.v1.Keyspaces/List", Observer, Status),
    ("/holdfast.v1.Keyspaces/Describe", Observer, Status),
    ("/holdfast.v1.Keyspaces/History", Observer, Status),
    ("/holdfast.v1.Keyspaces/Create", Root, Admin),
    ("/holdfast.v1.Keyspaces/Alter", Root, Admin),
    ("/holdfast.v1.Keyspaces/Drop", Root, Admin),
    ("/holdfast.v1.Membership/Join", Anyone, Admin),
    ("/holdfast.v1.Membership/ListMembers", Observer, Status),
    ("/holdfast.v1.Membership/ListFeatures", Observer, Status),
    ("/holdfast.v1.Membership/ListEvents", RootObserver, Status),
    ("/holdfast.v1.Membership/AddMember", Root, Admin),
    ("/holdfast.v1.Membership/DrainMember", Root, Admin),
    ("/holdfast.v1.Membership/RemoveMember", Root, Admin),
    ("/holdfast.v1.Membership/PauseAutopilot", Root, Admin),
    ("/holdfast.v1.Membership/EnableFeature", Root, Admin),
    ("/holdfast.v1.Monitor/WatchPeers", Observer, Status),
    ("/holdfast.v1.Monitor/Activity", Observer, Status),
    ("/holdfast.v1.Monitor/Budgets", Observer, Status),
    ("/holdfast.v1.Monitor/ListDrills", Observer, Status),
    ("/holdfast.v1.Monitor/Sizes", User, Read),
    ("/holdfast.v1.Monitor/Clients", RootObserver, Status),
    ("/holdfast.v1.Monitor/ListIncidents", RootObserver, Status),
    ("/holdfast.v1.Monitor/GetIncident", RootObserver, Status),
    ("/holdfast.v1.Monitor/AddNote", Root, Admin),
    ("/holdfast.v1.Monitor/RecordDrill", Root, Admin),
    ("/holdfast.v1.Placement/Overview", Observer, Status),
    ("/holdfast.v1.Placement/Explain", Observer, Status),
    ("/holdfast.v1.Placement/WhatIf", Observer, Status),
    ("/holdfast.v1.Reports/History", Observer, Status),
    ("/holdfast.v1.Reports/ListKeys", User, Read),
    ("/holdfast.v1.Drills/Announce", Root, Admin),
    ("/holdfast.v1.Tokens/RotateSecret", Root, Auth),
    ("/holdfast.v1.Users/SetDefaultKeyspace", Root, Auth),
    ("/holdfast.v1.Users/GetDefaultKeyspace", Observer, Auth),
    ("/grpc.health.v1.Health/Check", Anyone, Status),
    ("/grpc.health.v1.Health/Watch", Anyone, Status),
    (
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        Anyone,
        Status,
    ),
];

/// Marks a request that has come through the JSON gateway.
#[derive(Clone, Copy)]
pub(crate) struct ViaGateway;

pub(super) fn find<B>(request: &http::Request<B>) -> Option<Method> {
    let path = request.uri().path();
    let (path, who, kind) = *METHODS.iter().find(|(known, ..)| *known == path)?;
    // Patroni 4.0.6 signs in only after it has listed the members.
    if path == MEMBER_LIST && request.extensions().get::<ViaGateway>().is_some() {
        return Some((path, Who::Seeker, kind));
    }
    Some((path, who, kind))
}
