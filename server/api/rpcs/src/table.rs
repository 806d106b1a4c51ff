//! The table of all methods of the client port, by service.

use holdfast_config::AuditKind::{self, Admin, Auth, Read, Status, Write};
use holdfast_proto::v1::RightKind;

use crate::{
    Answer::{self, Large, Small, Stream},
    Declaration, Forwarding,
    Handler::{
        Campaign, KeepAlive, Lock, MemberList, Nodes, Observe, Proclaim, Reflection, Unlock, Watch,
    },
    Proxy::{self, Download, Own, Unary},
    Rights, Rpc,
    Span::{self, Brief, Lasting},
    When::{self, AsTxn, InBatches, Never, NoReplica, NotRestoredHere, Unserved},
    Who::{self, Anyone, Inspector, Observer, Rescuer, Root, RootObserver, User, Watcher},
};

const fn row(
    who: Who,
    rights: Rights,
    audit: AuditKind,
    forwarding: Forwarding,
    proxy: Proxy,
    span: Span,
    json_routes: &'static [&'static str],
) -> Declaration {
    Declaration {
        who,
        rights,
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

const NONE: Rights = &[];
/// The rights for monitoring calls. The right `operate` includes `monitor`.
const MONITOR: Rights = &[RightKind::Monitor, RightKind::Operate];
const BACKUP: Rights = &[RightKind::Backup];
const OPERATE: Rights = &[RightKind::Operate];
const OWN: Rights = &[RightKind::Own];
const BACKUP_OWN: Rights = &[RightKind::Backup, RightKind::Own];
const OPERATE_OWN: Rights = &[RightKind::Operate, RightKind::Own];
const ANY: Rights = &RightKind::ALL;

/// Returns the row of a method.
// Inlined, so that a caller computes only the column that it reads.
#[inline]
#[rustfmt::skip]
pub const fn declared(rpc: Rpc) -> Declaration {
    match rpc {
        Rpc::KvRange       => row(User, BACKUP, Read,  forward(Unserved, Large),  Unary,    Brief, &["kv/range"]),
        Rpc::KvPut         => row(User, NONE,   Write, forward(Unserved, Small),  Unary,    Brief, &["kv/put"]),
        // A transaction is audited as a read until the KV service finds a write in it.
        Rpc::KvTxn         => row(User, BACKUP, Read,  forward(Unserved, Large),  Unary,    Brief, &["kv/txn"]),
        Rpc::KvDeleteRange => row(User, NONE,   Write, forward(Unserved, Small),  Unary,    Brief, &["kv/deleterange"]),
        Rpc::KvRangeStream => row(User, BACKUP, Read,  forward(Unserved, Stream), Download, Brief, &[]),
        Rpc::KvCompact     => row(Root, OWN,    Admin, forward(Unserved, Small),  Unary,    Brief, &["kv/compaction"]),

        // The call is not forwarded: the Watch service itself relays the watches to a node with a replica.
        Rpc::Watch => row(Watcher, BACKUP, Read, LOCAL, Own(Watch), Lasting, &["watch"]),

        // The right `operate` suffices, because a drill probes each keyspace with leases that have no keys.
        Rpc::LeaseGrant =>
            row(User, OPERATE, Write, forward(Unserved, Small),  Unary,          Brief,   &["lease/grant"]),
        Rpc::LeaseRevoke =>
            row(User, OPERATE, Write, forward(Unserved, Small),  Unary,          Brief,   &["lease/revoke", "kv/lease/revoke"]),
        Rpc::LeaseKeepAlive =>
            row(User, NONE,    Write, forward(InBatches, Small), Own(KeepAlive), Lasting, &["lease/keepalive"]),
        Rpc::LeaseTimeToLive =>
            row(User, BACKUP,  Read,  forward(Unserved, Large),  Unary,          Brief,   &["lease/timetolive", "kv/lease/timetolive"]),
        Rpc::LeaseLeases =>
            row(User, BACKUP,  Read,  forward(Unserved, Large),  Unary,          Brief,   &["lease/leases", "kv/lease/leases"]),

        Rpc::Lock       => row(User, NONE, Write, forward(AsTxn, Small),    Own(Lock),   Lasting, &["lock/lock"]),
        Rpc::LockUnlock => row(User, NONE, Write, forward(AsTxn, Small),    Own(Unlock), Brief,   &["lock/unlock"]),

        Rpc::ElectionCampaign =>
            row(User, NONE,   Write, forward(AsTxn, Small),     Own(Campaign), Lasting, &["election/campaign"]),
        Rpc::ElectionProclaim =>
            row(User, NONE,   Write, forward(AsTxn, Small),     Own(Proclaim), Brief,   &["election/proclaim"]),
        Rpc::ElectionResign =>
            row(User, NONE,   Write, forward(AsTxn, Small),     Unary,         Brief,   &["election/resign"]),
        Rpc::ElectionLeader =>
            row(User, BACKUP, Read,  forward(AsTxn, Small),     Unary,         Brief,   &["election/leader"]),
        Rpc::ElectionObserve =>
            row(User, BACKUP, Read,  forward(AsTxn, Stream),    Own(Observe),  Lasting, &["election/observe"]),

        // The rights `own` and `operate` suffice, because a compaction and the probes of a drill need retry ids.
        Rpc::SessionsRegister => row(User, OPERATE_OWN, Status, forward(Unserved, Small), Unary, Brief, &[]),

        Rpc::Authenticate             => row(Anyone,       NONE, Auth, LOCAL, Unary, Brief, &["auth/authenticate"]),
        Rpc::AuthStatus               => row(RootObserver, NONE, Auth, LOCAL, Unary, Brief, &["auth/status"]),
        Rpc::AuthUserGet              => row(Observer,     NONE, Auth, LOCAL, Unary, Brief, &["auth/user/get"]),
        Rpc::AuthRoleGet              => row(Observer,     NONE, Auth, LOCAL, Unary, Brief, &["auth/role/get"]),
        Rpc::AuthEnable               => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/enable"]),
        Rpc::AuthDisable              => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/disable"]),
        Rpc::AuthUserAdd              => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/user/add"]),
        Rpc::AuthUserList             => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/user/list"]),
        Rpc::AuthUserDelete           => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/user/delete"]),
        Rpc::AuthUserChangePassword   => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/user/changepw"]),
        Rpc::AuthUserGrantRole        => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/user/grant"]),
        Rpc::AuthUserRevokeRole       => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/user/revoke"]),
        Rpc::AuthRoleAdd              => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/role/add"]),
        Rpc::AuthRoleList             => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/role/list"]),
        Rpc::AuthRoleDelete           => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/role/delete"]),
        Rpc::AuthRoleGrantPermission  => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/role/grant"]),
        Rpc::AuthRoleRevokePermission => row(Root,         NONE, Auth, LOCAL, Unary, Brief, &["auth/role/revoke"]),

        Rpc::ClusterMemberList    => row(Observer, NONE, Status, LOCAL, Own(MemberList), Brief, &["cluster/member/list"]),
        Rpc::ClusterMemberAdd     => row(Root,     NONE, Admin,  LOCAL, Unary,           Brief, &["cluster/member/add"]),
        Rpc::ClusterMemberRemove  => row(Root,     NONE, Admin,  LOCAL, Unary,           Brief, &["cluster/member/remove"]),
        Rpc::ClusterMemberUpdate  => row(Root,     NONE, Admin,  LOCAL, Unary,           Brief, &["cluster/member/update"]),
        Rpc::ClusterMemberPromote => row(Root,     NONE, Admin,  LOCAL, Unary,           Brief, &["cluster/member/promote"]),

        Rpc::MaintenanceStatus =>
            row(RootObserver, ANY,        Status, LOCAL,                      Unary,    Brief, &["maintenance/status"]),
        Rpc::MaintenanceAlarm =>
            row(Observer,     NONE,       Status, LOCAL,                      Unary,    Brief, &["maintenance/alarm"]),
        Rpc::MaintenanceDefragment =>
            row(Root,         NONE,       Admin,  LOCAL,                      Unary,    Brief, &["maintenance/defragment"]),
        Rpc::MaintenanceHash =>
            row(Root,         OPERATE,    Admin,  forward(NoReplica, Small),  Unary,    Brief, &["maintenance/hash"]),
        Rpc::MaintenanceHashKV =>
            row(Root,         OPERATE,    Admin,  forward(NoReplica, Small),  Unary,    Brief, &["maintenance/hashkv"]),
        Rpc::MaintenanceSnapshot =>
            row(Rescuer,      BACKUP_OWN, Admin,  forward(NoReplica, Stream), Download, Brief, &["maintenance/snapshot"]),
        Rpc::MaintenanceMoveLeader =>
            row(Root,         OPERATE,    Admin,  LOCAL,                      Unary,    Brief, &["maintenance/transfer-leadership"]),
        Rpc::MaintenanceDowngrade =>
            row(Root,         NONE,       Admin,  LOCAL,                      Unary,    Brief, &["maintenance/downgrade"]),

        Rpc::AdminNodes             => row(Observer, NONE,    Status, LOCAL, Own(Nodes), Brief,   &[]),
        Rpc::AdminGroups            => row(Observer, NONE,    Status, LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminWatchGroups       => row(Observer, NONE,    Status, LOCAL, Download,   Lasting, &[]),
        Rpc::AdminPeers             => row(Observer, NONE,    Status, LOCAL, Unary,      Brief,   &["holdfast/report/peers"]),
        Rpc::AdminWarnings          => row(Observer, NONE,    Status, LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminTransferLeader    => row(Root,     OPERATE, Admin,  LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminDebugCreateGroups => row(Root,     NONE,    Admin,  LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminDebugDropGroups   => row(Root,     NONE,    Admin,  LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminDebugStopGroups   => row(Root,     NONE,    Admin,  LOCAL, Unary,      Brief,   &[]),
        Rpc::AdminDebugStartGroups  => row(Root,     NONE,    Admin,  LOCAL, Unary,      Brief,   &[]),

        Rpc::BackupsAccounts      => row(Rescuer, BACKUP, Admin, LOCAL,                           Unary, Brief, &[]),
        Rpc::BackupsBeginRestore  => row(Root,    NONE,   Admin, forward(NotRestoredHere, Small), Unary, Brief, &[]),
        Rpc::BackupsRestore       => row(Root,    NONE,   Admin, forward(NotRestoredHere, Small), Unary, Brief, &[]),
        Rpc::BackupsRaiseRevision => row(Root,    NONE,   Admin, forward(Unserved, Small),        Unary, Brief, &[]),
        Rpc::BackupsArchiveId     => row(Root,    BACKUP, Admin, LOCAL,                           Unary, Brief, &[]),
        Rpc::BackupsLoad          => row(Root,    NONE,   Admin, forward(NotRestoredHere, Small), Unary, Brief, &[]),
        Rpc::BackupsReplay        => row(Root,    NONE,   Write, forward(Unserved, Small),        Unary, Brief, &[]),
        Rpc::BackupsSetAside      => row(Root,    NONE,   Admin, forward(Unserved, Small),        Unary, Brief, &[]),
        Rpc::BackupsLocation      => row(Root,    BACKUP, Admin, LOCAL,                           Unary, Brief, &[]),

        Rpc::BackupsRestores       => row(Root, NONE, Admin, LOCAL, Unary, Brief, &[]),
        Rpc::BackupsRecordRestores => row(Root, NONE, Admin, LOCAL, Unary, Brief, &[]),

        Rpc::KeyspacesList     => row(Observer, NONE, Status, LOCAL, Unary, Brief, &[]),
        Rpc::KeyspacesDescribe => row(Observer, NONE, Status, LOCAL, Unary, Brief, &[]),
        Rpc::KeyspacesHistory  => row(Observer, NONE, Status, LOCAL, Unary, Brief, &[]),
        Rpc::KeyspacesCreate   => row(Root,     NONE, Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::KeyspacesAlter    => row(Root,     NONE, Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::KeyspacesDrop     => row(Root,     NONE, Admin,  LOCAL, Unary, Brief, &[]),

        Rpc::MembershipJoin           => row(Anyone,       NONE,    Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::MembershipListMembers    => row(Observer,     NONE,    Status, LOCAL, Unary, Brief, &[]),
        Rpc::MembershipListFeatures   => row(Observer,     NONE,    Status, LOCAL, Unary, Brief, &[]),
        Rpc::MembershipListEvents     => row(Inspector,    MONITOR, Status, LOCAL, Unary, Brief, &["holdfast/report/events"]),
        Rpc::MembershipAddMember      => row(Root,         NONE,    Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::MembershipDrainMember    => row(Root,         OPERATE, Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::MembershipPlanDeparture  => row(Root,         OPERATE, Status, LOCAL, Unary, Brief, &[]),
        Rpc::MembershipRemoveMember   => row(Root,         NONE,    Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::MembershipPauseAutopilot => row(Root,         OPERATE, Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::MembershipEnableFeature  => row(Root,         NONE,    Admin,  LOCAL, Unary, Brief, &[]),

        Rpc::MonitorWatchPeers =>
            row(Observer,     NONE,    Status, LOCAL,                    Download, Lasting, &["holdfast/report/watch-peers"]),
        Rpc::MonitorActivity =>
            row(Observer,     NONE,    Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/activity"]),
        Rpc::MonitorFindings =>
            row(Observer,     NONE,    Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/findings"]),
        Rpc::MonitorBudgets =>
            row(Observer,     NONE,    Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/budgets"]),
        Rpc::MonitorListDrills =>
            row(Observer,     NONE,    Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/drills"]),
        Rpc::MonitorSizes =>
            row(User,         BACKUP,  Read,   forward(Unserved, Small), Unary,    Brief,   &["holdfast/sizes"]),
        Rpc::MonitorClients =>
            row(Inspector,    MONITOR, Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/clients"]),
        Rpc::MonitorListIncidents =>
            row(Inspector,    MONITOR, Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/incidents"]),
        Rpc::MonitorGetIncident =>
            row(Inspector,    MONITOR, Status, LOCAL,                    Unary,    Brief,   &["holdfast/report/incident"]),
        Rpc::MonitorAddNote =>
            row(Root,         OPERATE, Admin,  LOCAL,                    Unary,    Brief,   &["holdfast/note"]),
        Rpc::MonitorRecordDrill =>
            row(Root,         OPERATE, Admin,  LOCAL,                    Unary,    Brief,   &[]),

        Rpc::PlacementOverview => row(Observer, NONE, Status, LOCAL, Unary, Brief, &["holdfast/report/overview"]),
        Rpc::PlacementExplain  => row(Observer, NONE, Status, LOCAL, Unary, Brief, &[]),
        Rpc::PlacementWhatIf   => row(Observer, NONE, Status, LOCAL, Unary, Brief, &["holdfast/report/what-if"]),

        Rpc::ReportsHistory =>
            row(Observer, NONE,   Status, LOCAL,                    Unary, Brief, &["holdfast/report/history"]),
        Rpc::ReportsListKeys =>
            row(User,     BACKUP, Read,   forward(Unserved, Small), Unary, Brief, &["holdfast/keys"]),

        Rpc::DrillsAnnounce => row(Root, OPERATE, Admin, LOCAL, Unary, Brief, &[]),

        Rpc::RolloutsListSwitches => row(Observer, NONE,    Status, LOCAL, Unary, Brief, &[]),
        Rpc::RolloutsSetSwitch    => row(Root,     OPERATE, Admin,  LOCAL, Unary, Brief, &[]),
        Rpc::RolloutsRecordStep   => row(Root,     OPERATE, Admin,  LOCAL, Unary, Brief, &[]),

        Rpc::TokensRotateSecret => row(Root, NONE, Auth, LOCAL, Unary, Brief, &[]),
        Rpc::TokensRaiseAuthRevision => row(Root, NONE, Auth, LOCAL, Unary, Brief, &[]),

        Rpc::UsersSetDefaultKeyspace => row(Root,     NONE, Auth, LOCAL, Unary, Brief, &[]),
        Rpc::UsersGetDefaultKeyspace => row(Observer, NONE, Auth, LOCAL, Unary, Brief, &[]),
        Rpc::UsersGrantRight         => row(Root,     NONE, Auth, LOCAL, Unary, Brief, &[]),
        Rpc::UsersRevokeRight        => row(Root,     NONE, Auth, LOCAL, Unary, Brief, &[]),
        Rpc::UsersListRights         => row(Observer, NONE, Auth, LOCAL, Unary, Brief, &["holdfast/rights"]),
        Rpc::UsersDescribeCaller     => row(Observer, NONE, Auth, LOCAL, Unary, Brief, &["holdfast/caller"]),

        Rpc::HealthCheck => row(Anyone, NONE, Status, LOCAL, Unary,    Brief,   &[]),
        Rpc::HealthWatch => row(Anyone, NONE, Status, LOCAL, Download, Lasting, &[]),

        Rpc::ServerReflectionInfo => row(Anyone, NONE, Status, LOCAL, Own(Reflection), Lasting, &[]),
    }
}
