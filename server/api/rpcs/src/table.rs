//! The table of all methods of the client port, by service.

use holdfast_config::AuditKind::{self, Admin, Auth, Read, Status, Write};

use crate::{
    Answer::{self, Large, Small, Stream},
    Declaration, Forwarding,
    Handler::{
        Campaign, KeepAlive, Lock, MemberList, Nodes, Observe, Proclaim, Reflection, Unlock, Watch,
    },
    Proxy::{self, Download, Own, Unary},
    Rpc,
    Span::{self, Brief, Lasting},
    When::{self, AsTxn, InBatches, Never, NoReplica, NotRestoredHere, Unserved},
    Who::{self, Anyone, Observer, Rescuer, Root, RootObserver, User, Watcher},
};

const fn row(
    who: Who,
    audit: AuditKind,
    forwarding: Forwarding,
    proxy: Proxy,
    span: Span,
    json_routes: &'static [&'static str],
) -> Declaration {
    Declaration {
        who,
        audit,
        forwarding,
        proxy,
        span,
        json_routes,
    }
}

const fn forward(when: When, answer: Answer) -> Forwarding {
    Forwarding { when, answer }
}

const LOCAL: Forwarding = forward(Never, Small);

/// Returns the row of a method.
// Inlined, so that a caller computes only the column that it reads.
#[inline]
#[rustfmt::skip]
pub const fn declared(rpc: Rpc) -> Declaration {
    match rpc {
        Rpc::KvRange       => row(User, Read,  forward(Unserved, Large),  Unary,    Brief, &["kv/range"]),
        Rpc::KvPut         => row(User, Write, forward(Unserved, Small),  Unary,    Brief, &["kv/put"]),
        // It is audited as a read until the KV service finds a write in it.
        Rpc::KvTxn         => row(User, Read,  forward(Unserved, Large),  Unary,    Brief, &["kv/txn"]),
        Rpc::KvDeleteRange => row(User, Write, forward(Unserved, Small),  Unary,    Brief, &["kv/deleterange"]),
        Rpc::KvRangeStream => row(User, Read,  forward(Unserved, Stream), Download, Brief, &[]),
        Rpc::KvCompact     => row(Root, Admin, forward(Unserved, Small),  Unary,    Brief, &["kv/compaction"]),

        // The service relays each watch itself.
        Rpc::Watch => row(Watcher, Read, LOCAL, Own(Watch), Lasting, &["watch"]),

        Rpc::LeaseGrant =>
            row(User, Write, forward(Unserved, Small),  Unary,          Brief,   &["lease/grant"]),
        Rpc::LeaseRevoke =>
            row(User, Write, forward(Unserved, Small),  Unary,          Brief,   &["lease/revoke", "kv/lease/revoke"]),
        Rpc::LeaseKeepAlive =>
            row(User, Write, forward(InBatches, Small), Own(KeepAlive), Lasting, &["lease/keepalive"]),
        Rpc::LeaseTimeToLive =>
            row(User, Read,  forward(Unserved, Large),  Unary,          Brief,   &["lease/timetolive", "kv/lease/timetolive"]),
        Rpc::LeaseLeases =>
            row(User, Read,  forward(Unserved, Large),  Unary,          Brief,   &["lease/leases", "kv/lease/leases"]),

        Rpc::Lock       => row(User, Write, forward(AsTxn, Small),    Own(Lock),   Lasting, &["lock/lock"]),
        Rpc::LockUnlock => row(User, Write, forward(AsTxn, Small),    Own(Unlock), Brief,   &["lock/unlock"]),

        Rpc::ElectionCampaign =>
            row(User, Write, forward(AsTxn, Small),     Own(Campaign), Lasting, &["election/campaign"]),
        Rpc::ElectionProclaim =>
            row(User, Write, forward(AsTxn, Small),     Own(Proclaim), Brief,   &["election/proclaim"]),
        Rpc::ElectionResign =>
            row(User, Write, forward(AsTxn, Small),     Unary,         Brief,   &["election/resign"]),
        Rpc::ElectionLeader =>
            row(User, Read,  forward(AsTxn, Small),     Unary,         Brief,   &["election/leader"]),
        Rpc::ElectionObserve =>
            row(User, Read,  forward(AsTxn, Stream),    Own(Observe),  Lasting, &["election/observe"]),

        Rpc::SessionsRegister => row(User, Status, forward(Unserved, Small), Unary, Brief, &[]),

        Rpc::Authenticate             => row(Anyone,       Auth, LOCAL, Unary, Brief, &["auth/authenticate"]),
        Rpc::AuthStatus               => row(RootObserver, Auth, LOCAL, Unary, Brief, &["auth/status"]),
        Rpc::AuthUserGet              => row(Observer,     Auth, LOCAL, Unary, Brief, &["auth/user/get"]),
        Rpc::AuthRoleGet              => row(Observer,     Auth, LOCAL, Unary, Brief, &["auth/role/get"]),
        Rpc::AuthEnable               => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/enable"]),
        Rpc::AuthDisable              => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/disable"]),
        Rpc::AuthUserAdd              => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/user/add"]),
        Rpc::AuthUserList             => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/user/list"]),
        Rpc::AuthUserDelete           => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/user/delete"]),
        Rpc::AuthUserChangePassword   => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/user/changepw"]),
        Rpc::AuthUserGrantRole        => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/user/grant"]),
        Rpc::AuthUserRevokeRole       => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/user/revoke"]),
        Rpc::AuthRoleAdd              => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/role/add"]),
        Rpc::AuthRoleList             => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/role/list"]),
        Rpc::AuthRoleDelete           => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/role/delete"]),
        Rpc::AuthRoleGrantPermission  => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/role/grant"]),
        Rpc::AuthRoleRevokePermission => row(Root,         Auth, LOCAL, Unary, Brief, &["auth/role/revoke"]),

        Rpc::ClusterMemberList    => row(Observer, Status, LOCAL, Own(MemberList), Brief, &["cluster/member/list"]),
        Rpc::ClusterMemberAdd     => row(Root,     Admin,  LOCAL, Unary,           Brief, &["cluster/member/add"]),
        Rpc::ClusterMemberRemove  => row(Root,     Admin,  LOCAL, Unary,           Brief, &["cluster/member/remove"]),
        Rpc::ClusterMemberUpdate  => row(Root,     Admin,  LOCAL, Unary,           Brief, &["cluster/member/update"]),
        Rpc::ClusterMemberPromote => row(Root,     Admin,  LOCAL, Unary,           Brief, &["cluster/member/promote"]),

        Rpc::MaintenanceStatus =>
            row(RootObserver, Status, LOCAL,                      Unary,    Brief, &["maintenance/status"]),
        Rpc::MaintenanceAlarm =>
            row(Observer,     Status, LOCAL,                      Unary,    Brief, &["maintenance/alarm"]),
        Rpc::MaintenanceDefragment =>
            row(Root,         Admin,  LOCAL,                      Unary,    Brief, &["maintenance/defragment"]),
        Rpc::MaintenanceHash =>
            row(Root,         Admin,  forward(NoReplica, Small),  Unary,    Brief, &["maintenance/hash"]),
        Rpc::MaintenanceHashKV =>
            row(Root,         Admin,  forward(NoReplica, Small),  Unary,    Brief, &["maintenance/hashkv"]),
        Rpc::MaintenanceSnapshot =>
            row(Rescuer,      Admin,  forward(NoReplica, Stream), Download, Brief, &["maintenance/snapshot"]),
        Rpc::MaintenanceMoveLeader =>
            row(Root,         Admin,  LOCAL,                      Unary,    Brief, &["maintenance/transfer-leadership"]),
        Rpc::MaintenanceDowngrade =>
            row(Root,         Admin,  LOCAL,                      Unary,    Brief, &["maintenance/downgrade"]),

        Rpc::AdminNodes             => row(Observer, Status, LOCAL, Own(Nodes), Brief,   &[]),
        Rpc::AdminGroups            => row(Observer, Status, LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminWatchGroups       => row(Observer, Status, LOCAL, Download,   Lasting, &[]),
        Rpc::AdminPeers             => row(Observer, Status, LOCAL, Unary,      Brief,   &["holdfast/report/peers"]),
        Rpc::AdminWarnings          => row(Observer, Status, LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminTransferLeader    => row(Root,     Admin,  LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminDebugCreateGroups => row(Root,     Admin,  LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminDebugDropGroups   => row(Root,     Admin,  LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminDebugStopGroups   => row(Root,     Admin,  LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminDebugStartGroups  => row(Root,     Admin,  LOCAL, Unary,      Brief,   &[]),

        Rpc::BackupsAccounts      => row(Rescuer, Admin, LOCAL,                           Unary, Brief, &[]),
        Rpc::BackupsBeginRestore  => row(Root,    Admin, forward(NotRestoredHere, Small), Unary, Brief, &[]),
        Rpc::BackupsRestore       => row(Root,    Admin, forward(NotRestoredHere, Small), Unary, Brief, &[]),
        Rpc::BackupsRaiseRevision => row(Root,    Admin, forward(Unserved, Small),        Unary, Brief, &[]),
        Rpc::BackupsArchiveId     => row(Root,    Admin, LOCAL,                           Unary, Brief, &[]),
        Rpc::BackupsLoad          => row(Root,    Admin, forward(NotRestoredHere, Small), Unary, Brief, &[]),
        Rpc::BackupsReplay        => row(Root,    Write, forward(Unserved, Small),        Unary, Brief, &[]),
        Rpc::BackupsSetAside      => row(Root,    Admin, forward(Unserved, Small),        Unary, Brief, &[]),
        Rpc::BackupsLocation      => row(Root,    Admin, LOCAL,                           Unary, Brief, &[]),

        Rpc::KeyspacesList     => row(Observer, Status, LOCAL, Unary, Brief, &[]),
        Rpc::KeyspacesDescribe => row(Observer, Status, LOCAL, Unary, Brief, &[]),
        Rpc::KeyspacesHistory  => row(Observer, Status, LOCAL, Unary, Brief, &[]),
        Rpc::KeyspacesCreate   => row(Root,     Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::KeyspacesAlter    => row(Root,     Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::KeyspacesDrop     => row(Root,     Admin,  LOCAL, Unary, Brief, &[]),

        Rpc::MembershipJoin           => row(Anyone,       Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::MembershipListMembers    => row(Observer,     Status, LOCAL, Unary, Brief, &[]),
        Rpc::MembershipListFeatures   => row(Observer,     Status, LOCAL, Unary, Brief, &[]),
        Rpc::MembershipListEvents     => row(RootObserver, Status, LOCAL, Unary, Brief, &["holdfast/report/events"]),
        Rpc::MembershipAddMember      => row(Root,         Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::MembershipDrainMember    => row(Root,         Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::MembershipRemoveMember   => row(Root,         Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::MembershipPauseAutopilot => row(Root,         Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::MembershipEnableFeature  => row(Root,         Admin,  LOCAL, Unary, Brief, &[]),

        Rpc::MonitorWatchPeers =>
            row(Observer,     Status, LOCAL,                    Download, Lasting, &["holdfast/report/watch-peers"]),
        Rpc::MonitorActivity =>
            row(Observer,     Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/activity"]),
        Rpc::MonitorBudgets =>
            row(Observer,     Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/budgets"]),
        Rpc::MonitorListDrills =>
            row(Observer,     Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/drills"]),
        Rpc::MonitorSizes =>
            row(User,         Read,   forward(Unserved, Small), Unary,    Brief,   &["holdfast/sizes"]),
        Rpc::MonitorClients =>
            row(RootObserver, Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/clients"]),
        Rpc::MonitorListIncidents =>
            row(RootObserver, Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/incidents"]),
        Rpc::MonitorGetIncident =>
            row(RootObserver, Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/incident"]),
        Rpc::MonitorAddNote =>
            row(Root,         Admin,  LOCAL,                    Unary,    Brief,   &["holdfast/note"]),
        Rpc::MonitorRecordDrill =>
            row(Root,         Admin,  LOCAL,                    Unary,    Brief,   &[]),

        Rpc::PlacementOverview => row(Observer, Status, LOCAL, Unary, Brief, &["holdfast/report/overview"]),
        Rpc::PlacementExplain  => row(Observer, Status, LOCAL, Unary, Brief, &[]),
        Rpc::PlacementWhatIf   => row(Observer, Status, LOCAL, Unary, Brief, &["holdfast/report/what-if"]),

        Rpc::ReportsHistory =>
            row(Observer, Status, LOCAL,                    Unary, Brief, &["holdfast/report/history"]),
        Rpc::ReportsListKeys =>
            row(User,     Read,   forward(Unserved, Small), Unary, Brief, &["holdfast/keys"]),

        Rpc::DrillsAnnounce => row(Root, Admin, LOCAL, Unary, Brief, &[]),

        Rpc::RolloutsListSwitches => row(Observer, Status, LOCAL, Unary, Brief, &[]),
        Rpc::RolloutsSetSwitch    => row(Root,     Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::RolloutsRecordStep   => row(Root,     Admin,  LOCAL, Unary, Brief, &[]),

        Rpc::TokensRotateSecret => row(Root, Auth, LOCAL, Unary, Brief, &[]),

        Rpc::UsersSetDefaultKeyspace => row(Root,     Auth, LOCAL, Unary, Brief, &[]),
        Rpc::UsersGetDefaultKeyspace => row(Observer, Auth, LOCAL, Unary, Brief, &[]),

        Rpc::HealthCheck => row(Anyone, Status, LOCAL, Unary,    Brief,   &[]),
        Rpc::HealthWatch => row(Anyone, Status, LOCAL, Download, Lasting, &[]),

        Rpc::ServerReflectionInfo => row(Anyone, Status, LOCAL, Own(Reflection), Lasting, &[]),
    }
}
