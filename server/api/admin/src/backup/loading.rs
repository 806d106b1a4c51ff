//! The parts of a restore that involve other nodes: checking free space, loading replicas, and copying locks.

use std::time::Instant;

use holdfast_api_requests::status;
use holdfast_config::quantity::format_bytes;
use holdfast_keyspace::replacement::staging_name;
use holdfast_proto::{
    peer::ActivityQuery,
    v1::{Keyspace, LoadRequest, LoadResponse, RestoreRequest},
};
use holdfast_rpcs::Rpc;
use tonic::Status;

use super::{BackupsService, not_restored};
use crate::{activity::activities, limits};

/// Adds records to a restore, on a node that has a replica of its keyspace.
pub(crate) async fn load(
    service: &BackupsService,
    name: &str,
    request: &LoadRequest,
    deadline: Instant,
) -> Result<(), Status> {
    if service.forwarder.restores_here(Rpc::BackupsLoad, name) {
        let loaded = service.backups.load(name, request.clone(), deadline).await;
        return loaded.map_err(not_restored);
    }
    let loaded =
        service
            .forwarder
            .call_elsewhere::<LoadResponse>(Rpc::BackupsLoad, name, request, deadline);
    loaded.await.map(drop)
}

/// If the restore request replaces the keyspace with a staged copy, copies the keyspace's locks to that copy.
pub(super) async fn carry_locks(
    service: &BackupsService,
    name: &str,
    asked: &RestoreRequest,
    deadline: Instant,
) -> Result<(), Status> {
    let group_id = asked.staged_group_id;
    if group_id == 0 || asked.begin.as_ref().is_some_and(|it| it.check_only) {
        return Ok(());
    }
    let contents = service.registry.read(deadline).await;
    let keyspaces = &contents.map_err(status::registry)?.keyspaces;
    let staging = keyspaces.get(name).map(staging_name).unwrap_or_default();
    let staged = keyspaces.get(&staging);
    // The staged copy is gone once it has replaced the keyspace, or once another restore has superseded this one.
    // With a succession, the nodes copy the locks after the switch.
    if staged.is_none_or(|it| it.group_id != group_id || it.succession.is_some()) {
        return Ok(());
    }
    let locks = service
        .backups
        .locks(name, deadline)
        .await
        .map_err(not_restored)?;
    for lock in locks {
        let request = LoadRequest {
            group_id,
            records: Some(lock),
            ..LoadRequest::default()
        };
        load(service, &staging, &request, deadline).await?;
    }
    Ok(())
}

/// Fails if a node that would get a replica has reported too little free space. Applies only to a restore's pre-check.
pub(super) async fn check_space(
    service: &BackupsService,
    asked: &RestoreRequest,
    keyspace: &Keyspace,
) -> Result<(), Status> {
    let needed = asked.stored_bytes_min;
    if needed < limits::RESTORE_SPACE_CHECKED_FROM_BYTES
        || !asked.begin.as_ref().is_some_and(|it| it.check_only)
    {
        return Ok(());
    }
    for node in activities(&service.node, ActivityQuery::default()).await {
        let member = node.member.unwrap_or_default();
        let gets_replica = keyspace.has_replica_on(member.id);
        if gets_replica && (1..needed).contains(&node.free_bytes) {
            return Err(Status::failed_precondition(format!(
                "holdfast: a replica takes at least {}, and {} has only {} free; add disk space, or drain that node",
                format_bytes(needed),
                member.name,
                format_bytes(node.free_bytes)
            )));
        }
    }
    Ok(())
}
