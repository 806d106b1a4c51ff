//! The Backups service. `server/control/backup` does the work.

pub(crate) mod loading;
mod replay;
mod set_aside;

use std::{sync::Arc, time::Instant};

use holdfast_api_requests::{
    caller::Access,
    deadline,
    forward::Forwarder,
    keyspace::Replicas,
    permission::backup::policy_for,
    status::{self, Reply},
};
use holdfast_archiver::{Begun, RestoreError, accounts_of};
use holdfast_config::Config;
use holdfast_keyspace::{ChangeError, Registry, roster::features};
use holdfast_proto::v1::{
    ArchiveIdRequest, ArchiveIdResponse, BackupAccounts, BackupAccountsRequest,
    BackupLocationRequest, BackupLocationResponse, BeginRestoreRequest, BeginRestoreResponse,
    LoadRequest, LoadResponse, RaiseRevisionRequest, RaiseRevisionResponse, RecordRestoresRequest,
    RecordRestoresResponse, ReplayRequest, ReplayResponse, RestoreLog, RestoreRequest,
    RestoreResponse, RestoresRequest, SetAsideRequest, SetAsideResponse, backups_server::Backups,
};
use tonic::{Request, Response, Status};

use super::keyspaces::KeyspacesService;
use crate::{activity::NodeParts, limits};

/// Implements the gRPC service `Backups`, which mainly handles restores.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct BackupsService {
    pub config: Arc<Config>,
    pub registry: Arc<Registry>,
    pub forwarder: Arc<Forwarder>,
    pub backups: Arc<holdfast_archiver::Backups>,
    pub access: Arc<Access>,
    pub replicas: Arc<Replicas>,
    pub names: Arc<KeyspacesService>,
    pub node: Arc<NodeParts>,
}

pub(crate) fn not_restored(error: RestoreError) -> Status {
    match error {
        RestoreError::Invalid(why) => status::bad_argument(why),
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

/// Begins a restore, or switches a keyspace to its restored replacement. The keyspace must be new or have a replica
/// here.
pub(crate) async fn restore(
    service: &BackupsService,
    name: &str,
    asked: &RestoreRequest,
    deadline: Instant,
) -> Result<RestoreResponse, Status> {
    let bytes_max = service.config.limits.request_bytes_max as u64;
    let record_bytes_max = asked.begin.as_ref().map_or(0, |it| it.record_bytes_max);
    check_record_size(record_bytes_max, service.config.limits.request_bytes_max)
        .map_err(status::bad_argument)?;
    let names = &service.names;
    until_over(names, name, deadline).await?;
    loading::carry_locks(service, name, asked, deadline).await?;
    let cluster = names.cluster();
    let begin = || {
        service
            .backups
            .begin_restore(name, asked, &cluster, deadline)
    };
    let mut begun = begin().await;
    // An earlier restore has left a staging keyspace, which is being dropped.
    if let Err(RestoreError::Registry(ChangeError::Deletion(dropped))) = &begun {
        until_over(names, dropped, deadline).await?;
        begun = begin().await;
    }
    let Begun {
        keyspace,
        deletes_data,
        replaced_revision,
    } = begun.map_err(not_restored)?;
    loading::check_space(service, asked, &keyspace).await?;
    until_over(names, &keyspace.name, deadline).await?;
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
        replaced_revision,
    })
}

#[tonic::async_trait]
impl Backups for BackupsService {
    async fn accounts(&self, request: Request<BackupAccountsRequest>) -> Reply<BackupAccounts> {
        let policy = policy_for(&self.access, &request).await?;
        Ok(Response::new(accounts_of(policy.record())))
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
        let name = self.replicas.keyspace_of(&request)?;
        let deadline = deadline::of_step(request.metadata());
        let answer = restore(self, name, request.get_ref(), deadline).await;
        answer.map(Response::new)
    }

    async fn restores(&self, request: Request<RestoresRequest>) -> Reply<RestoreLog> {
        let log = self
            .registry
            .read_restores(deadline::of_step(request.metadata()))
            .await;
        log.map(Response::new).map_err(status::registry)
    }

    async fn record_restores(
        &self,
        request: Request<RecordRestoresRequest>,
    ) -> Reply<RecordRestoresResponse> {
        let deadline = deadline::of_step(request.metadata());
        let log = request.into_inner().log;
        let log = log.ok_or_else(|| status::bad_argument("log: it is missing"))?;
        let written = self.registry.write_restores(&log, deadline).await;
        Ok(Response::new(RecordRestoresResponse {
            is_written: written.map_err(status::registry)?,
        }))
    }

    async fn raise_revision(
        &self,
        request: Request<RaiseRevisionRequest>,
    ) -> Reply<RaiseRevisionResponse> {
        let group = self.replicas.group(&request).await?;
        let above = request.get_ref().above;
        let deadline = deadline::of_step(request.metadata());
        let raised = self.backups.raise_revision(&group, above, deadline).await;
        Ok(Response::new(RaiseRevisionResponse {
            compact_revision: raised.map_err(not_restored)?,
        }))
    }

    async fn archive_id(&self, request: Request<ArchiveIdRequest>) -> Reply<ArchiveIdResponse> {
        let deadline = deadline::of_step(request.metadata());
        let id = self.backups.archive_id(deadline).await;
        let keyspace = self.replicas.keyspace_of(&request)?;
        Ok(Response::new(ArchiveIdResponse {
            id: id.map_err(status::registry)?,
            keyspace: keyspace.to_owned(),
            can_keep_replaced: self.backups.can_keep_replaced(),
            can_grant_rights: self.registry.members.now().has_feature(features::RIGHTS),
            has_always_been_open: !self.registry.members.now().has_feature(features::AUTH),
        }))
    }

    async fn load(&self, request: Request<LoadRequest>) -> Reply<LoadResponse> {
        let (metadata, extensions, load) = request.into_parts();
        let name = self.replicas.named(metadata.as_ref(), &extensions)?;
        let deadline = deadline::of_step(&metadata);
        let loaded = self.backups.load(name, load, deadline).await;
        loaded.map_err(not_restored)?;
        Ok(Response::new(LoadResponse {}))
    }

    async fn replay(&self, request: Request<ReplayRequest>) -> Reply<ReplayResponse> {
        replay::replay(self, request).await.map(Response::new)
    }

    async fn set_aside(&self, request: Request<SetAsideRequest>) -> Reply<SetAsideResponse> {
        set_aside::set_aside(self, request).await.map(Response::new)
    }

    async fn location(&self, _: Request<BackupLocationRequest>) -> Reply<BackupLocationResponse> {
        let location = self.backups.location().unwrap_or_default();
        Ok(Response::new(BackupLocationResponse { location }))
    }
}
