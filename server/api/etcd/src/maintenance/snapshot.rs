//! Serves the stream of `Maintenance.Snapshot`. `holdfast-archiver` creates the snapshot.
//!
//! - A snapshot has every acknowledged write, unless the client has asked to do without a quorum.
//! - It has the users, if the caller may read them. Otherwise it says that authentication was on. etcd's format cannot say
//!   that, so it is refused then.

use std::{sync::Arc, time::Instant};

use futures_util::{StreamExt, TryStreamExt};
use holdfast_access::Policy;
use holdfast_api_requests::{caller::Caller, deadline, permission::backup::needs_quorum, status};
use holdfast_archiver::{BackupError, ForEtcd, Format, accounts_of};
use holdfast_config::SnapshotFormat;
use holdfast_consensus::group::Group;
use holdfast_proto::{
    etcdserverpb::{SnapshotRequest, SnapshotResponse},
    metadata::{SNAPSHOT_FORMAT, WITH_LAST_DELETES},
};
use holdfast_rpcs::{Rpc, declared};
use tonic::{Request, Response, Status, codegen::BoxStream};

use super::MaintenanceService;
use crate::limits;

const NEEDS_USERS: &str = "holdfast: a snapshot in etcd's format needs the right backup, because without the users it \
    would open the keys to every client; use `holdfastctl snapshot save`";

fn not_saved(error: BackupError) -> Status {
    match error {
        BackupError::Group(error) => status::group(&error),
        error => Status::unavailable(format!("holdfast: the snapshot has failed: {error}")),
    }
}

/// Waits until the replica has all acknowledged writes. Without a quorum, the replica may be the last copy of the data.
/// So once the leader is lost, the snapshot takes the replica as it is, unless the client `needs_quorum`.
async fn settle(group: &Group, needs_quorum: bool, deadline: Instant) -> Result<(), Status> {
    let lost = async {
        tokio::time::sleep(limits::LEADER_SILENCE_MAX).await;
        group.reads().leader_lost().await;
    };
    tokio::select! {
        confirmed = group.linearizable(deadline) => {
            if confirmed.is_ok() || needs_quorum || !group.reads().leader_is_lost() {
                return confirmed.map_err(|error| status::group(&error));
            }
        }
        () = lost, if !needs_quorum => {}
    }
    let keyspace = group.keyspace();
    tracing::warn!(
        keyspace,
        "a snapshot is taken without a quorum, so it may lack acknowledged writes"
    );
    Ok(())
}

/// Returns the users and roles. While authentication is off they protect nothing, so a keyspace in a region that is cut
/// off can be saved without a quorum of `system`.
async fn policy(
    service: &MaintenanceService,
    needs_quorum: bool,
    deadline: Instant,
) -> Result<Arc<Policy>, Status> {
    let policies = &service.access.policies;
    if policies.newest_or_known().await?.is_enabled() && needs_quorum {
        policies.catch_up(deadline).await?;
    }
    Ok(policies.known())
}

/// Answers `Maintenance.Snapshot`. The stream ends if the caller loses the right to read the snapshot's contents.
pub(super) async fn answer(
    service: &MaintenanceService,
    request: Request<SnapshotRequest>,
) -> Result<Response<BoxStream<SnapshotResponse>>, Status> {
    let group = service.replicas.group(&request).await?;
    let deadline = deadline::of_step(request.metadata());
    let asked_format = request.metadata().get(SNAPSHOT_FORMAT);
    // etcd's clients name no format, and have no way to accept a stale snapshot.
    let needs_quorum = asked_format.is_none() || needs_quorum(&request);
    let format = match (asked_format, &service.config.etcd.snapshot_format) {
        (Some(asked), _) if asked == WITH_LAST_DELETES => Format::ToConvert,
        (Some(_), _) | (None, SnapshotFormat::Holdfast) => Format::Own,
        (None, SnapshotFormat::Etcd) => Format::Etcd(ForEtcd {
            dir: service.data.path().to_owned(),
            reserve_bytes: service.config.storage.reserve_bytes,
        }),
    };
    settle(&group, needs_quorum, deadline).await?;
    let policy = policy(service, needs_quorum, deadline).await?;
    let check = {
        let keyspace = group.keyspace().to_owned();
        let caller = Caller::of(request.extensions()).clone();
        move |policy: &Policy, rpc| {
            let checked = policy.check_right(&caller.identity, declared(rpc).rights, &keyspace);
            checked.map_err(status::refused)
        }
    };
    let (accounts, needed) = if check(&policy, Rpc::BackupsAccounts).is_ok() {
        (Some(accounts_of(policy.record())), Rpc::BackupsAccounts)
    } else {
        check(&policy, Rpc::MaintenanceSnapshot)?;
        (None, Rpc::MaintenanceSnapshot)
    };
    if accounts.is_none() && matches!(format, Format::Etcd(_)) {
        return Err(Status::permission_denied(NEEDS_USERS));
    }
    let snapshot = service.backups.snapshot(&group, accounts, format).await;
    let (revision, pieces) = snapshot.map_err(not_saved)?;
    let header = Some(service.replicas.header(revision, group.applied_term()));
    let version = service.config.etcd.reported().to_string();
    let responses = pieces.map_ok(move |(blob, is_last)| SnapshotResponse {
        header,
        remaining_bytes: u64::from(!is_last),
        blob,
        version: version.clone(),
    });
    let access = service.access.clone();
    let responses = responses
        .map(move |piece| check(&access.policies.known(), needed).and(piece.map_err(not_saved)));
    Ok(Response::new(responses.fuse().boxed()))
}
