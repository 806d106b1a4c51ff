//! The table of all methods of the client port, by service.

use holdfast_config::AuditKind::{self, Admin, Auth, Read, Status, Write};

use crate::{
    Answer::{self, Large, Small, Stream},
    Declaration, Forwarding,
    Handler::{
        Campaign, KeepAlive, Lock, MemberList, Nodes, Observe, Proclaim, Reflection, Unlock, Watch,
    },
    Proxy::{self, Download, Own, Unary},
    Repeat::{self, OfCampaign, OfLock, OfRange, OfTxn, Once, Onlooker, Safe, WithId},
    Resend::{Always, ByAlarm, ByTxn, Idempotent, IfNoEffect, WithRetryId},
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

const fn forward(when: When, repeat: Repeat, answer: Answer) -> Forwarding {
    Forwarding {
        when,
        repeat,
        answer,
    }
}

const LOCAL: Forwarding = forward(Never, Once, Small);

/// Returns the row of a method.
// Inlined, so that a caller computes only the column that it reads.
#[inline]
#[rustfmt::skip]
pub const fn declared(rpc: Rpc) -> Declaration {
    match rpc {
        Rpc::KvRange       => row(User, Read,  forward(Unserved, OfRange, Large),  Unary(Always),      Brief, &["kv/range"]),
        Rpc::KvPut         => row(User, Write, forward(Unserved, WithId, Small),   Unary(WithRetryId), Brief, &["kv/put"]),
        // It is audited as a read until the KV service finds a write in it.
        Rpc::KvTxn         => row(User, Read,  forward(Unserved, OfTxn, Large),    Unary(ByTxn),       Brief, &["kv/txn"]),
        Rpc::KvDeleteRange => row(User, Write, forward(Unserved, WithId, Small),   Unary(WithRetryId), Brief, &["kv/deleterange"]),
        Rpc::KvRangeStream => row(User, Read,  forward(Unserved, OfRange, Stream), Download,           Brief, &[]),
        Rpc::KvCompact     => row(Root, Admin, forward(Unserved, WithId, Small),   Unary(WithRetryId), Brief, &["kv/compaction"]),

        // The service relays each watch itself.
        Rpc::Watch => row(Watcher, Read, LOCAL, Own(Watch), Lasting, &["watch"]),

        Rpc::LeaseGrant =>
            row(User, Write, forward(Unserved, WithId, Small), Unary(WithRetryId), Brief,   &["lease/grant"]),
        Rpc::LeaseRevoke =>
            row(User, Write, forward(Unserved, WithId, Small), Unary(WithRetryId), Brief,   &["lease/revoke", "kv/lease/revoke"]),
        Rpc::LeaseKeepAlive =>
            row(User, Write, forward(InBatches, Safe, Small),  Own(KeepAlive),     Lasting, &["lease/keepalive"]),
        Rpc::LeaseTimeToLive =>
            row(User, Read,  forward(Unserved, Safe, Large),   Unary(Always),      Brief,   &["lease/timetolive", "kv/lease/timetolive"]),
        Rpc::LeaseLeases =>
            row(User, Read,  forward(Unserved, Safe, Large),   Unary(Always),      Brief,   &["lease/leases", "kv/lease/leases"]),

        Rpc::Lock       => row(User, Write, forward(AsTxn, OfLock, Small),    Own(Lock),   Lasting, &["lock/lock"]),
        Rpc::LockUnlock => row(User, Write, forward(AsTxn, Once, Small),      Own(Unlock), Brief,   &["lock/unlock"]),

        Rpc::ElectionCampaign =>
            row(User, Write, forward(AsTxn, OfCampaign, Small),    Own(Campaign),     Lasting, &["election/campaign"]),
        Rpc::ElectionProclaim =>
            row(User, Write, forward(AsTxn, Once, Small),          Own(Proclaim),     Brief,   &["election/proclaim"]),
        // It names the revision that created its key, so a late copy cannot end a later leadership.
        Rpc::ElectionResign =>
            row(User, Write, forward(AsTxn, Once, Small),          Unary(Idempotent), Brief,   &["election/resign"]),
        Rpc::ElectionLeader =>
            row(User, Read,  forward(AsTxn, Onlooker, Small),      Unary(Always),     Brief,   &["election/leader"]),
        Rpc::ElectionObserve =>
            row(User, Read,  forward(AsTxn, Onlooker, Stream),     Own(Observe),      Lasting, &["election/observe"]),

        // A registration is safe to repeat, because an unused client id is eventually evicted.
        Rpc::SessionsRegister => row(User, Status, forward(Unserved, Safe, Small), Unary(Always), Brief, &[]),

        Rpc::Authenticate             => row(Anyone,       Auth, LOCAL, Unary(Always),     Brief, &["auth/authenticate"]),
        Rpc::AuthStatus               => row(RootObserver, Auth, LOCAL, Unary(Always),     Brief, &["auth/status"]),
        Rpc::AuthUserGet              => row(Observer,     Auth, LOCAL, Unary(Always),     Brief, &["auth/user/get"]),
        Rpc::AuthRoleGet              => row(Observer,     Auth, LOCAL, Unary(Always),     Brief, &["auth/role/get"]),
        Rpc::AuthEnable               => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/enable"]),
        Rpc::AuthDisable              => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/disable"]),
        Rpc::AuthUserAdd              => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/user/add"]),
        Rpc::AuthUserList             => row(Root,         Auth, LOCAL, Unary(Always),     Brief, &["auth/user/list"]),
        Rpc::AuthUserDelete           => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/user/delete"]),
        Rpc::AuthUserChangePassword   => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/user/changepw"]),
        Rpc::AuthUserGrantRole        => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/user/grant"]),
        Rpc::AuthUserRevokeRole       => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/user/revoke"]),
        Rpc::AuthRoleAdd              => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/role/add"]),
        Rpc::AuthRoleList             => row(Root,         Auth, LOCAL, Unary(Always),     Brief, &["auth/role/list"]),
        Rpc::AuthRoleDelete           => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/role/delete"]),
        Rpc::AuthRoleGrantPermission  => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/role/grant"]),
        Rpc::AuthRoleRevokePermission => row(Root,         Auth, LOCAL, Unary(IfNoEffect), Brief, &["auth/role/revoke"]),

        Rpc::ClusterMemberList    => row(Observer, Status, LOCAL, Own(MemberList),   Brief, &["cluster/member/list"]),
        Rpc::ClusterMemberAdd     => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief, &["cluster/member/add"]),
        Rpc::ClusterMemberRemove  => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief, &["cluster/member/remove"]),
        Rpc::ClusterMemberUpdate  => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief, &["cluster/member/update"]),
        Rpc::ClusterMemberPromote => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief, &["cluster/member/promote"]),

        Rpc::MaintenanceStatus =>
            row(RootObserver, Status, LOCAL,                            Unary(Always),     Brief, &["maintenance/status"]),
        Rpc::MaintenanceAlarm =>
            row(Observer,     Status, LOCAL,                            Unary(ByAlarm),    Brief, &["maintenance/alarm"]),
        Rpc::MaintenanceDefragment =>
            row(Root,         Admin,  LOCAL,                            Unary(IfNoEffect), Brief, &["maintenance/defragment"]),
        Rpc::MaintenanceHash =>
            row(Root,         Admin,  forward(NoReplica, Safe, Small),  Unary(Always),     Brief, &["maintenance/hash"]),
        Rpc::MaintenanceHashKV =>
            row(Root,         Admin,  forward(NoReplica, Safe, Small),  Unary(Always),     Brief, &["maintenance/hashkv"]),
        Rpc::MaintenanceSnapshot =>
            row(Rescuer,      Admin,  forward(NoReplica, Safe, Stream), Download,          Brief, &["maintenance/snapshot"]),
        Rpc::MaintenanceMoveLeader =>
            row(Root,         Admin,  LOCAL,                            Unary(IfNoEffect), Brief, &["maintenance/transfer-leadership"]),
        Rpc::MaintenanceDowngrade =>
            row(Root,         Admin,  LOCAL,                            Unary(IfNoEffect), Brief, &["maintenance/downgrade"]),

        Rpc::AdminNodes             => row(Observer, Status, LOCAL, Own(Nodes),        Brief,   &[]),
        Rpc::AdminGroups            => row(Observer, Status, LOCAL, Unary(IfNoEffect), Brief,   &[]),
        Rpc::AdminWatchGroups       => row(Observer, Status, LOCAL, Download,          Lasting, &[]),
        Rpc::AdminPeers             => row(Observer, Status, LOCAL, Unary(IfNoEffect), Brief,   &["holdfast/report/peers"]),
        Rpc::AdminWarnings          => row(Observer, Status, LOCAL, Unary(IfNoEffect), Brief,   &[]),
        Rpc::AdminTransferLeader    => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief,   &[]),
        Rpc::AdminDebugCreateGroups => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief,   &[]),
        Rpc::AdminDebugDropGroups   => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief,   &[]),
        Rpc::AdminDebugStopGroups   => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief,   &[]),
        Rpc::AdminDebugStartGroups  => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief,   &[]),

        Rpc::BackupsAccounts      => row(Rescuer, Admin, LOCAL,                                 Unary(IfNoEffect), Brief, &[]),
        Rpc::BackupsBeginRestore  => row(Root,    Admin, forward(NotRestoredHere, Once, Small), Unary(IfNoEffect), Brief, &[]),
        Rpc::BackupsRestore       => row(Root,    Admin, forward(NotRestoredHere, Once, Small), Unary(IfNoEffect), Brief, &[]),
        Rpc::BackupsRaiseRevision => row(Root,    Admin, forward(Unserved, Safe, Small),        Unary(IfNoEffect), Brief, &[]),
        Rpc::BackupsArchiveId     => row(Root,    Admin, LOCAL,                                 Unary(IfNoEffect), Brief, &[]),
        Rpc::BackupsLoad          => row(Root,    Admin, forward(NotRestoredHere, Safe, Small), Unary(IfNoEffect), Brief, &[]),
        Rpc::BackupsLocation      => row(Root,    Admin, LOCAL,                                 Unary(IfNoEffect), Brief, &[]),

        Rpc::KeyspacesList     => row(Observer, Status, LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::KeyspacesDescribe => row(Observer, Status, LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::KeyspacesHistory  => row(Observer, Status, LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::KeyspacesCreate   => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::KeyspacesAlter    => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::KeyspacesDrop     => row(Root,     Admin,  LOCAL, Unary(IfNoEffect), Brief, &[]),

        Rpc::MembershipJoin           => row(Anyone,       Admin,  LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::MembershipListMembers    => row(Observer,     Status, LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::MembershipListFeatures   => row(Observer,     Status, LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::MembershipListEvents     => row(RootObserver, Status, LOCAL, Unary(IfNoEffect), Brief, &["holdfast/report/events"]),
        Rpc::MembershipAddMember      => row(Root,         Admin,  LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::MembershipDrainMember    => row(Root,         Admin,  LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::MembershipRemoveMember   => row(Root,         Admin,  LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::MembershipPauseAutopilot => row(Root,         Admin,  LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::MembershipEnableFeature  => row(Root,         Admin,  LOCAL, Unary(IfNoEffect), Brief, &[]),

        Rpc::MonitorWatchPeers =>
            row(Observer,     Status, LOCAL,                          Download,          Lasting, &["holdfast/report/watch-peers"]),
        Rpc::MonitorActivity =>
            row(Observer,     Status, LOCAL,                          Unary(IfNoEffect), Brief,   &["holdfast/report/activity"]),
        Rpc::MonitorBudgets =>
            row(Observer,     Status, LOCAL,                          Unary(IfNoEffect), Brief,   &["holdfast/report/budgets"]),
        Rpc::MonitorListDrills =>
            row(Observer,     Status, LOCAL,                          Unary(IfNoEffect), Brief,   &["holdfast/report/drills"]),
        Rpc::MonitorSizes =>
            row(User,         Read,   forward(Unserved, Safe, Small), Unary(IfNoEffect), Brief,   &["holdfast/sizes"]),
        Rpc::MonitorClients =>
            row(RootObserver, Status, LOCAL,                          Unary(IfNoEffect), Brief,   &["holdfast/report/clients"]),
        Rpc::MonitorListIncidents =>
            row(RootObserver, Status, LOCAL,                          Unary(IfNoEffect), Brief,   &["holdfast/report/incidents"]),
        Rpc::MonitorGetIncident =>
            row(RootObserver, Status, LOCAL,                          Unary(IfNoEffect), Brief,   &["holdfast/report/incident"]),
        Rpc::MonitorAddNote =>
            row(Root,         Admin,  LOCAL,                          Unary(IfNoEffect), Brief,   &["holdfast/note"]),
        Rpc::MonitorRecordDrill =>
            row(Root,         Admin,  LOCAL,                          Unary(IfNoEffect), Brief,   &[]),

        Rpc::PlacementOverview => row(Observer, Status, LOCAL, Unary(IfNoEffect), Brief, &["holdfast/report/overview"]),
        Rpc::PlacementExplain  => row(Observer, Status, LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::PlacementWhatIf   => row(Observer, Status, LOCAL, Unary(IfNoEffect), Brief, &["holdfast/report/what-if"]),

        Rpc::ReportsHistory =>
            row(Observer, Status, LOCAL,                          Unary(IfNoEffect), Brief, &["holdfast/report/history"]),
        Rpc::ReportsListKeys =>
            row(User,     Read,   forward(Unserved, Safe, Small), Unary(IfNoEffect), Brief, &["holdfast/keys"]),

        Rpc::DrillsAnnounce => row(Root, Admin, LOCAL, Unary(IfNoEffect), Brief, &[]),

        Rpc::TokensRotateSecret => row(Root, Auth, LOCAL, Unary(IfNoEffect), Brief, &[]),

        Rpc::UsersSetDefaultKeyspace => row(Root,     Auth, LOCAL, Unary(IfNoEffect), Brief, &[]),
        Rpc::UsersGetDefaultKeyspace => row(Observer, Auth, LOCAL, Unary(IfNoEffect), Brief, &[]),

        Rpc::HealthCheck => row(Anyone, Status, LOCAL, Unary(Always), Brief,   &[]),
        Rpc::HealthWatch => row(Anyone, Status, LOCAL, Download,      Lasting, &[]),

        Rpc::ServerReflectionInfo => row(Anyone, Status, LOCAL, Own(Reflection), Lasting, &[]),
    }
}
