//! The Backups service, and the stream of `Maintenance.Snapshot`. `holdfast_archiver` does the work.

pub(crate) mod loading;
mod replay;
pub(crate) mod restores;
mod set_aside;

use std::{sync::Arc, time::Instant};

use futures_util::{StreamExt, TryStreamExt};
use holdfast_archiver::{BackupError, Begun, ForEtcd, RestoreError, accounts_of};
use holdfast_config::SnapshotFormat;
use holdfast_consensus::group::Group;
use holdfast_keyspace::{ChangeError, roster::features};
use holdfast_proto::{
    etcdserverpb::{SnapshotRequest, SnapshotResponse},
    metadata::{MAX_STALENESS, SNAPSHOT_FORMAT},
    v1::{
        ArchiveIdRequest, ArchiveIdResponse, BackupAccounts, BackupAccountsRequest,
        BackupLocationRequest, BackupLocationResponse, BeginRestoreRequest, BeginRestoreResponse,
        LoadRequest, LoadResponse, RaiseRevisionRequest, RaiseRevisionResponse,
        RecordRestoresRequest, RecordRestoresResponse, ReplayRequest, ReplayResponse, RestoreLog,
        RestoreRequest, RestoreResponse, RestoresRequest, SetAsideRequest, SetAsideResponse,
        backups_server::Backups,
    },
};
use holdfast_rpcs::{Rpc, declared};
use tonic::{Request, Response, Status, codegen::BoxStream};

use super::keyspaces::{self, KeyspacesService};
use crate::limits;
use crate::{
    access::Caller,
    context::{self, ServiceContext},
    status::{self, Reply},
};

/// Implements the gRPC service `Backups`, which mainly handles restores.
pub(crate) struct BackupsService(pub Arc<ServiceContext>);

fn not_saved(error: BackupError) -> Status {
    match error {
        BackupError::Group(error) => status::group(&error),
        error => Status::unavailable(format!("holdfast: the snapshot has failed: {error}")),
    }
}

pub(crate) fn not_restored(error: RestoreError) -> Status {
    match error {
        RestoreError::Invalid(why) => keyspaces::invalid(why),
        RestoreError::InUse(..) => Status::already_exists(format!("holdfast: {error}")),
        RestoreError::Registry(error) => status::registry(error),
        RestoreError::Group(error) => status::group(&error),
    }
}

/// Waits until the group of a dropped keyspace with this name has stopped serving. Two groups must never serve one
/// name.
async fn until_over(
    service: &KeyspacesService,
    name: &str,
    deadline: Instant,
) -> Result<(), Status> {
    let left = service.until_free(name, deadline).await;
    if left.map_err(status::registry)?.is_empty() {
        return Ok(());
    }
    Err(status::registry(ChangeError::Deletion(name.to_owned())))
}

/// Fails if the largest record of a backup does not fit into a request.
pub(crate) fn check_record_size(bytes: u64, request_bytes_max: usize) -> Result<(), String> {
    // A backup record also stores the key's revisions, so it is slightly larger than the original put.
    if bytes > request_bytes_max as u64 + limits::RESTORE_RECORD_OVERHEAD_BYTES {
        return Err(format!(
            "the backup has a key of {bytes} bytes with its value; raise limits.request_bytes_max, which is {request_bytes_max}"
        ));
    }
    Ok(())
}

/// Begins the restore of a keyspace that has a replica on this node or does not exist, or switches to its replacement.
pub(crate) async fn restore(
    context: &Arc<ServiceContext>,
    name: &str,
    asked: &RestoreRequest,
    deadline: Instant,
) -> Result<RestoreResponse, Status> {
    let bytes_max = context.request_bytes_max() as u64;
    let record_bytes_max = asked.begin.as_ref().map_or(0, |it| it.record_bytes_max);
    check_record_size(record_bytes_max, context.request_bytes_max()).map_err(keyspaces::invalid)?;
    let service = KeyspacesService::new(context.clone());
    until_over(&service, name, deadline).await?;
    loading::carry_locks(context, name, asked, deadline).await?;
    let cluster = service.cluster();
    let begin = || (context.backups).begin_restore(name, asked, &cluster, deadline);
    let mut begun = begin().await;
    // An earlier restore has left a staging keyspace, which is being dropped.
    if let Err(RestoreError::Registry(ChangeError::Deletion(dropped))) = &begun {
        until_over(&service, dropped, deadline).await?;
        begun = begin().await;
    }
    let Begun {
        keyspace,
        deletes_data,
    } = begun.map_err(not_restored)?;
    loading::check_space(context, asked, &keyspace).await?;
    until_over(&service, &keyspace.name, deadline).await?;
    Ok(RestoreResponse {
        begun: Some(BeginRestoreResponse {
            group_id: keyspace.group_id,
            revision: keyspace.restored_revision,
            load_bytes_max: bytes_max,
        }),
        staging_keyspace: if keyspace.is_staged {
            keyspace.name
        } else {
            String::new()
        },
        deletes_data,
    })
}

/// Returns whether the client refuses an answer that no quorum has confirmed.
fn needs_quorum<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(MAX_STALENESS)
}

/// Waits until the replica has all acknowledged writes. Without a quorum, the replica may be the last copy of the data.
/// So it is then taken as it is, unless the client `needs_quorum`.
async fn settle(group: &Group, needs_quorum: bool, deadline: Instant) -> Result<(), Status> {
    let lost = async {
        tokio::time::sleep(limits::LEADER_SILENCE_MAX).await;
        group.leader_lost().await;
    };
    tokio::select! {
        confirmed = group.linearizable(deadline) => {
            if confirmed.is_ok() || needs_quorum || !group.leader_is_lost() {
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

/// Returns all users and roles, with the hashes of their passwords.
async fn accounts_for<T: Sync>(
    context: &ServiceContext,
    request: &Request<T>,
) -> Result<BackupAccounts, Status> {
    let policies = &context.access.policies;
    if needs_quorum(request) {
        let deadline = context::deadline(request.metadata());
        policies.catch_up(deadline).await?;
    } else {
        policies.newest_or_known().await?;
    }
    // The access check used a possibly stale policy. The caller must have its right in the policy version whose
    // password hashes it receives.
    let (policy, caller) = (policies.known(), Caller::of(request.extensions()));
    policy
        .check_right(&caller.identity, declared(Rpc::BackupsAccounts).rights, "")
        .map_err(status::refused)?;
    Ok(accounts_of(policy.record()))
}

/// Answers `Maintenance.Snapshot`. The stream ends if the caller loses its right to what the snapshot has.
pub(crate) async fn snapshot(
    context: &Arc<ServiceContext>,
    request: Request<SnapshotRequest>,
) -> Result<Response<BoxStream<SnapshotResponse>>, Status> {
    let group = context.group(&request).await?;
    let deadline = context::deadline(request.metadata());
    settle(&group, needs_quorum(&request), deadline).await?;
    let wants_own_format = request.metadata().contains_key(SNAPSHOT_FORMAT);
    let is_for_etcd =
        matches!(context.config.etcd.snapshot_format, SnapshotFormat::Etcd) && !wants_own_format;
    let check = {
        let (context, keyspace) = (context.clone(), group.keyspace().to_owned());
        let caller = Caller::of(request.extensions()).clone();
        move |rpc| {
            let policy = context.access.policies.known();
            let checked = policy.check_right(&caller.identity, declared(rpc).rights, &keyspace);
            checked.map_err(status::refused)
        }
    };
    // The owner of a keyspace gets it without the users.
    let (accounts, needed) = if is_for_etcd && check(Rpc::BackupsAccounts).is_ok() {
        (accounts_for(context, &request).await?, Rpc::BackupsAccounts)
    } else {
        (BackupAccounts::default(), Rpc::MaintenanceSnapshot)
    };
    let for_etcd = is_for_etcd.then(|| ForEtcd {
        accounts,
        dir: context.data.path().to_owned(),
        reserve_bytes: context.config.storage.reserve_bytes,
    });
    let snapshot = context.backups.snapshot(&group, for_etcd).await;
    let (revision, pieces) = snapshot.map_err(not_saved)?;
    let header = Some(context.header(revision, group.leadership().borrow().term));
    let version = context.config.etcd.reported().to_string();
    let responses = pieces.map_ok(move |(blob, is_last)| SnapshotResponse {
        header,
        remaining_bytes: u64::from(!is_last),
        blob,
        version: version.clone(),
    });
    let responses = responses.map(move |piece| check(needed).and(piece.map_err(not_saved)));
    Ok(Response::new(responses.fuse().boxed()))
}

#[tonic::async_trait]
impl Backups for BackupsService {
    async fn accounts(&self, request: Request<BackupAccountsRequest>) -> Reply<BackupAccounts> {
        accounts_for(&self.0, &request).await.map(Response::new)
    }

    async fn begin_restore(
        &self,
        request: Request<BeginRestoreRequest>,
    ) -> Reply<BeginRestoreResponse> {
        let request = request.map(|begin| RestoreRequest {
            begin: Some(begin),
            ..Default::default()
        });
        let answer = self.restore(request).await?;
        Ok(answer.map(|answer| answer.begun.unwrap_or_default()))
    }

    async fn restore(&self, request: Request<RestoreRequest>) -> Reply<RestoreResponse> {
        let name = self
            .0
            .named(request.metadata().as_ref(), request.extensions())?;
        let deadline = context::deadline(request.metadata());
        let answer = restore(&self.0, name, request.get_ref(), deadline).await;
        answer.map(Response::new)
    }

    async fn restores(&self, request: Request<RestoresRequest>) -> Reply<RestoreLog> {
        let log = restores::read(&self.0.registry, context::deadline(request.metadata())).await;
        log.map(Response::new).map_err(status::registry)
    }

    async fn record_restores(
        &self,
        request: Request<RecordRestoresRequest>,
    ) -> Reply<RecordRestoresResponse> {
        let deadline = context::deadline(request.metadata());
        let log = request.into_inner().log;
        let log = log.ok_or_else(|| keyspaces::invalid("log: it is missing"))?;
        let written = self.0.registry.write_restores(&log, deadline).await;
        Ok(Response::new(RecordRestoresResponse {
            is_written: written.map_err(status::registry)?,
        }))
    }

    async fn raise_revision(
        &self,
        request: Request<RaiseRevisionRequest>,
    ) -> Reply<RaiseRevisionResponse> {
        let group = self.0.group(&request).await?;
        let (above, deadline) = (
            request.get_ref().above,
            context::deadline(request.metadata()),
        );
        let raised = self.0.backups.raise_revision(&group, above, deadline).await;
        Ok(Response::new(RaiseRevisionResponse {
            compact_revision: raised.map_err(not_restored)?,
        }))
    }

    async fn archive_id(&self, request: Request<ArchiveIdRequest>) -> Reply<ArchiveIdResponse> {
        let deadline = context::deadline(request.metadata());
        let id = self.0.backups.archive_id(deadline).await;
        let keyspace = self
            .0
            .named(request.metadata().as_ref(), request.extensions())?;
        Ok(Response::new(ArchiveIdResponse {
            id: id.map_err(status::registry)?,
            keyspace: keyspace.to_owned(),
            can_keep_replaced: self.0.backups.can_keep_replaced(),
            can_grant_rights: self.0.registry.members.now().has_feature(features::RIGHTS),
            has_always_been_open: !self.0.registry.members.now().has_feature(features::AUTH),
        }))
    }

    async fn load(&self, request: Request<LoadRequest>) -> Reply<LoadResponse> {
        let (metadata, extensions, load) = request.into_parts();
        let name = self.0.named(metadata.as_ref(), &extensions)?;
        let deadline = context::deadline(&metadata);
        let loaded = self.0.backups.load(name, load, deadline).await;
        loaded.map_err(not_restored)?;
        Ok(Response::new(LoadResponse {}))
    }

    async fn replay(&self, request: Request<ReplayRequest>) -> Reply<ReplayResponse> {
        replay::replay(&self.0, request).await.map(Response::new)
    }

    async fn set_aside(&self, request: Request<SetAsideRequest>) -> Reply<SetAsideResponse> {
        set_aside::set_aside(&self.0, request)
            .await
            .map(Response::new)
    }

    async fn location(&self, _: Request<BackupLocationRequest>) -> Reply<BackupLocationResponse> {
        let location = self.0.backups.location().unwrap_or_default();
        Ok(Response::new(BackupLocationResponse { location }))
    }
}
