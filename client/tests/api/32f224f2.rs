//! The public API of release 32f224f2: that of d7db7c0, and the additions below.

use std::{
    path::PathBuf,
    time::{Instant, SystemTime},
};

use futures_util::StreamExt;
use holdfast_client::{
    AlarmAction, AlarmType, Bytes, Client, Compare, Error, ErrorKind, Event, EventType, KeyValue,
    Leadership, LeaseGrant, LeaseKeeper, LeaseTimeToLive, Lock, ObserveStream, Password,
    Permission, PermissionType, Result, SnapshotStream, TlsFileError, TlsFiles, Watch,
    WatchFilterType, WatchResponse, WatchStream,
    proto::{etcdserverpb as pb, v1},
    relay::{self, Class, Lasting, Patience, Relay},
};
use tonic::{
    Status,
    body::Body,
    codegen::http::{HeaderMap, Response, Uri},
};

use super::{
    a6b908e::{TIME, is_plain, is_shareable},
    d7db7c0,
};

fn traits(relay: Relay) {
    is_shareable::<(LeaseGrant, LeaseKeeper, LeaseTimeToLive, Watch)>();
    is_shareable::<(Event, Patience, TlsFiles)>();
    is_plain::<(Class, EventType, PermissionType)>();
    // `spawn` compiles only if the client's futures are `Send`.
    tokio::spawn(program());
    tokio::spawn(relayed(relay));
}

pub async fn program() -> Result<Client> {
    let client = d7db7c0::program().await?;
    let files = TlsFiles {
        cert: None,
        key: None,
        ca: Some(PathBuf::new()),
    };
    let _: Relay = Client::builder()
        .tls(files)
        .tls(None)
        .user("u", "p")
        .user_agent("a")
        .retry_ids(true)
        .relay()?;
    let _: (Client, Option<u64>) = (client.namespace("p"), client.cluster_id());
    client.check_endpoints().await?;
    watches(&client).await?;
    leases(&client).await?;
    users(&client).await?;
    backups(&client).await?;
    members(&client).await?;
    operations(&client).await?;
    Ok(client)
}

async fn watches(client: &Client) -> Result<()> {
    let watch: Watch = client.watch("k").prefix().from_key().range_end("l");
    let watch = watch.start_revision(1_i64).prev_kv().progress_notify();
    let mut stream: WatchStream = watch.filters([WatchFilterType::Noput]).await?;
    let _: Option<WatchResponse> = stream.message().await?;
    let _: Option<Result<WatchResponse>> = stream.next().await;
    let _: i64 = stream.next_revision();
    stream.request_progress();
    Ok(())
}

async fn leases(client: &Client) -> Result<()> {
    let _: pb::LeaseGrantResponse = client.lease_grant(1_i64).id(1_i64).await?;
    let _: pb::LeaseRevokeResponse = client.lease_revoke(1_i64).await?;
    let _: pb::LeaseKeepAliveResponse = client.lease_keep_alive_once(1_i64).await?;
    let _: pb::LeaseTimeToLiveResponse = client.lease_time_to_live(1_i64).keys().await?;
    let _: pb::LeaseLeasesResponse = client.leases().await?;
    let _: LeaseKeeper = client.lease_keep_alive(1_i64).await?;
    let lease: LeaseKeeper = client.lease_grant(1).keep_alive().await?;
    let _: (i64, i64, Instant) = (lease.id(), lease.ttl(), lease.valid_until());
    let _: (bool, Error) = (lease.is_lost(), lease.lost().await);
    let _: pb::LeaseKeepAliveResponse = lease.renewed().await?;

    let _: Option<Lock> = client.try_lock("n", &lease).await?;
    let lock: Lock = client.lock("n", &lease).await?;
    let _: (&Bytes, i64, Compare) = (lock.key(), lock.revision(), lock.fence());
    let _: (&LeaseKeeper, Error) = (lock.lease(), lock.lost().await);
    lock.unlock().await?;

    let leader: Leadership = client.campaign("n", "v", &lease).await?;
    let _: (&Bytes, i64, Compare) = (leader.key(), leader.revision(), leader.fence());
    let _: Error = leader.lost().await;
    leader.proclaim("v").await?;
    leader.resign().await?;
    let _: Option<KeyValue> = client.leader("n").await?;
    let mut observed: ObserveStream = client.observe("n").await?;
    let _: KeyValue = observed.message().await?;

    lease.stop();
    lease.revoke().await
}

async fn users(client: &Client) -> Result<()> {
    client.auth_enable().await?;
    client.auth_disable().await?;
    client.auth_rotate_secret().await?;
    let _: pb::AuthStatusResponse = client.auth_status().await?;
    let _: String = client.authenticate("u", "p").await?;
    for password in [Password::Text("p"), Password::Hash(b"h"), Password::None] {
        client.user_add("u", password).await?;
    }
    client.user_delete("u").await?;
    client.user_change_password("u", "p").await?;
    let _: Vec<String> = client.user_list().await?;
    let _: Vec<String> = client.user_get("u").await?;
    client.user_set_default_keyspace("u", Some("k")).await?;
    let _: Option<String> = client.user_default_keyspace("u").await?;
    let _: String = client.keyspace_name().await?;
    client.user_grant_role("u", "r").await?;
    client.user_revoke_role("u", "r").await?;
    client.role_add("r").await?;
    client.role_delete("r").await?;
    let _: Vec<String> = client.role_list().await?;
    let _: Vec<pb::KeyspacePermission> = client.role_get("r").await?;
    client
        .role_grant_permission("r", Permission::default())
        .await?;
    client.role_revoke_permission("r", "k", "l").await
}

async fn backups(client: &Client) -> Result<()> {
    let _: SnapshotStream = client.snapshot_without_quorum().await?;
    let _: Option<Bytes> = client.snapshot().await?.message().await?;
    let _: v1::BackupAccounts = client.accounts().await?;
    let _: v1::BackupAccounts = client.accounts_without_quorum().await?;
    let begin = v1::BeginRestoreRequest::default();
    let _: v1::BeginRestoreResponse = client.begin_restore(begin).await?;
    let _: v1::RestoreResponse = client.restore(v1::RestoreRequest::default()).await?;
    let _: i64 = client.raise_revision(1_i64).await?;
    let _: String = client.archive_id().await?;
    let _: v1::ArchiveIdResponse = client.restore_facts().await?;
    let _: Option<String> = client.backup_location().await?;
    client.load(v1::LoadRequest::default()).await
}

async fn members(client: &Client) -> Result<()> {
    let _: v1::ListMembersResponse = client.node_list().await?;
    let _: v1::Member = client.add_node("n", "u").await?;
    let _: v1::Member = client
        .add_node_as("n", "u", v1::MemberRole::default())
        .await?;
    client.drain_node(1_u64, true).await?;
    client.cancel_drain(1_u64).await?;
    client.remove_node(1_u64, true).await?;
    let _: v1::ListEventsResponse = client.events(Some(SystemTime::UNIX_EPOCH)).await?;
    client.pause_autopilot(TIME).await?;
    client.resume_autopilot().await?;
    let _: pb::MemberListResponse = client.member_list().await?;
    let _: pb::MemberAddResponse = client.member_add(vec![String::new()], true).await?;
    let _: pb::MemberRemoveResponse = client.member_remove(1_u64).await?;
    let _: pb::MemberUpdateResponse = client.member_update(1_u64, vec![String::new()]).await?;
    let _: pb::MemberPromoteResponse = client.member_promote(1_u64).await?;
    let _: v1::ListFeaturesResponse = client.features("e").await?;
    client.enable_feature("f").await
}

async fn operations(client: &Client) -> Result<()> {
    let _: pb::AlarmResponse = client
        .alarm(AlarmAction::Get, AlarmType::Nospace, 1_u64)
        .await?;
    let _: pb::DefragmentResponse = client.defragment("e").await?;
    client.check_health("e").await?;
    let _: Vec<String> = client.warnings("e").await?;
    let _: v1::ActivityResponse = client.activity().await?;
    let _: v1::BudgetsResponse = client.budgets().await?;
    let _: v1::ListIncidentsResponse = client.incidents().await?;
    let _: v1::Incident = client.incident("i").await?;
    let _: String = client.add_incident_note("i", "t").await?;
    let _: Vec<v1::Drill> = client.drills().await?;
    client
        .announce_drill(v1::AnnounceDrillRequest::default())
        .await?;
    client.record_drill(v1::Drill::default()).await
}

async fn relayed(relay: Relay) -> Result<(), Status> {
    let (path, headers) = (Uri::default, HeaderMap::new);
    let patience = Patience {
        deadline: Some(tokio::time::Instant::now()),
        retry_for: Some(TIME),
    };
    let class: Class = relay::class_of_txn(&pb::TxnRequest::default());
    match class {
        Class::Read | Class::Write | Class::Once | Class::Idempotent => {}
    }
    let call = relay.call(path(), headers(), Bytes::new(), class, patience);
    let response: Response<Body> = relay::read_ahead(call.await?).await?;
    let _: Body = relay::ending_in_status(response.into_body());
    let _: Option<Response<Body>> = relay.fetch(&path(), &headers()).await;
    let mut lasting: Lasting = relay.lasting(path(), headers(), patience);
    let _: Response<Body> = lasting.open(Body::empty).await?;
    let _: Status = lasting.hung().await;
    lasting.fail_over(&relay::deadline_exceeded()).await
}

fn errors(error: &Error, path: PathBuf, why: String) {
    let _: bool = error.is_unavailable();
    let _ = [
        ErrorKind::InvalidTls(TlsFileError { path, why }),
        ErrorKind::MixedClusters {
            cluster_id: 1_u64,
            other_endpoint: String::new(),
            other_cluster_id: 2_u64,
        },
        ErrorKind::WatchCompacted {
            next_revision: 1_i64,
            compact_revision: 2_i64,
        },
        ErrorKind::WatchCanceled(String::new()),
        ErrorKind::LeaseLost(String::new()),
        ErrorKind::LockLost,
    ];
}
