//! Maps HTTP paths to gRPC methods: etcd's paths, and those of Holdfast's methods that the console uses.

use std::collections::HashMap;

use http::Uri;
use prost_reflect::{DescriptorPool, MethodDescriptor};

/// For each service, pairs of a path below `/v3/` and a method.
const ROUTES: &[(&str, &[(&str, &str)])] = &[
    (
        "etcdserverpb.KV",
        &[
            ("kv/range", "Range"),
            ("kv/put", "Put"),
            ("kv/deleterange", "DeleteRange"),
            ("kv/txn", "Txn"),
            ("kv/compaction", "Compact"),
        ],
    ),
    ("etcdserverpb.Watch", &[("watch", "Watch")]),
    (
        "etcdserverpb.Lease",
        &[
            ("lease/grant", "LeaseGrant"),
            ("lease/keepalive", "LeaseKeepAlive"),
            ("lease/revoke", "LeaseRevoke"),
            ("lease/timetolive", "LeaseTimeToLive"),
            ("lease/leases", "LeaseLeases"),
            ("kv/lease/revoke", "LeaseRevoke"),
            ("kv/lease/timetolive", "LeaseTimeToLive"),
            ("kv/lease/leases", "LeaseLeases"),
        ],
    ),
    (
        "etcdserverpb.Cluster",
        &[
            ("cluster/member/add", "MemberAdd"),
            ("cluster/member/remove", "MemberRemove"),
            ("cluster/member/update", "MemberUpdate"),
            ("cluster/member/list", "MemberList"),
            ("cluster/member/promote", "MemberPromote"),
        ],
    ),
    (
        "etcdserverpb.Maintenance",
        &[
            ("maintenance/alarm", "Alarm"),
            ("maintenance/status", "Status"),
            ("maintenance/defragment", "Defragment"),
            ("maintenance/hash", "Hash"),
            ("maintenance/hashkv", "HashKV"),
            ("maintenance/snapshot", "Snapshot"),
            ("maintenance/transfer-leadership", "MoveLeader"),
            ("maintenance/downgrade", "Downgrade"),
        ],
    ),
    (
        "etcdserverpb.Auth",
        &[
            ("auth/status", "AuthStatus"),
            ("auth/authenticate", "Authenticate"),
            ("auth/enable", "AuthEnable"),
            ("auth/disable", "AuthDisable"),
            ("auth/user/add", "UserAdd"),
            ("auth/user/get", "UserGet"),
            ("auth/user/list", "UserList"),
            ("auth/user/delete", "UserDelete"),
            ("auth/user/changepw", "UserChangePassword"),
            ("auth/user/grant", "UserGrantRole"),
            ("auth/user/revoke", "UserRevokeRole"),
            ("auth/role/add", "RoleAdd"),
            ("auth/role/get", "RoleGet"),
            ("auth/role/list", "RoleList"),
            ("auth/role/delete", "RoleDelete"),
            ("auth/role/grant", "RoleGrantPermission"),
            ("auth/role/revoke", "RoleRevokePermission"),
        ],
    ),
    (
        "v3lockpb.Lock",
        &[("lock/lock", "Lock"), ("lock/unlock", "Unlock")],
    ),
    (
        "v3electionpb.Election",
        &[
            ("election/campaign", "Campaign"),
            ("election/proclaim", "Proclaim"),
            ("election/leader", "Leader"),
            ("election/observe", "Observe"),
            ("election/resign", "Resign"),
        ],
    ),
    ("holdfast.v1.Admin", &[("holdfast/report/peers", "Peers")]),
    (
        "holdfast.v1.Membership",
        &[("holdfast/report/events", "ListEvents")],
    ),
    (
        "holdfast.v1.Placement",
        &[
            ("holdfast/report/overview", "Overview"),
            ("holdfast/report/what-if", "WhatIf"),
        ],
    ),
    (
        "holdfast.v1.Monitor",
        &[
            ("holdfast/report/activity", "Activity"),
            ("holdfast/report/budgets", "Budgets"),
            ("holdfast/report/clients", "Clients"),
            ("holdfast/report/drills", "ListDrills"),
            ("holdfast/report/incident", "GetIncident"),
            ("holdfast/report/incidents", "ListIncidents"),
            ("holdfast/report/watch-peers", "WatchPeers"),
            ("holdfast/sizes", "Sizes"),
            ("holdfast/note", "AddNote"),
        ],
    ),
    (
        "holdfast.v1.Reports",
        &[
            ("holdfast/report/history", "History"),
            ("holdfast/keys", "ListKeys"),
        ],
    ),
];

/// Returns whether a route is a report, which changes nothing and shows no keys.
pub fn only_reports(route: &str) -> bool {
    route.starts_with("holdfast/report/")
}

/// Returns the gRPC path and the descriptor for each route.
pub(super) fn resolve(pool: &DescriptorPool) -> HashMap<&'static str, (Uri, MethodDescriptor)> {
    let mut resolved = HashMap::new();
    for (service, routes) in ROUTES {
        let descriptor = pool.get_service_by_name(service);
        let descriptor = descriptor.expect("every service with routes is compiled in");
        for (route, name) in *routes {
            let method = descriptor.methods().find(|method| method.name() == *name);
            let method = method.expect("every route names a method");
            let uri = format!("/{service}/{name}").parse();
            resolved.insert(*route, (uri.expect("names are valid in a path"), method));
        }
    }
    resolved
}
