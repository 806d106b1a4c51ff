//! `Backups.SetAside`: keeps a keyspace under another name, and leaves an unfinished restore in its place.
//!
//! An ordinary replacement raises the revision by a large step, because the old keyspace serves until the switch. A
//! mirror must keep the revisions of its source instead. So the mirror names the revision that it expects the keyspace
//! to have, and the next restore only has to exceed that revision. A write that arrives after the revision check, but
//! before the keyspace is sealed, is in the kept keyspace, where the caller looks for it.

use holdfast_api_requests::{deadline, keyspace::linearizable, status};
use holdfast_archiver::limits::KEPT_FOR;
use holdfast_keyspace::{
    replacement::{self, Switch},
    roster::features,
};
use holdfast_proto::v1::{
    BeginRestoreRequest, Keyspace, RestoreRequest, SetAsideRequest, SetAsideResponse,
};
use holdfast_restore::load::set_aside_origin;
use tonic::{Request, Status};

use super::{BackupsService, restore, until_over};

pub(super) async fn set_aside(
    service: &BackupsService,
    request: Request<SetAsideRequest>,
) -> Result<SetAsideResponse, Status> {
    let group = service.replicas.group(&request).await?;
    let name = service.replicas.keyspace_of(&request)?;
    let deadline = deadline::of_step(request.metadata());
    let revision = request.get_ref().revision;
    let left = |why: &str| {
        Status::failed_precondition(format!(
            "holdfast: keyspace {name:?} is left as it is: {why}"
        ))
    };
    // Without the features `replace` and `undo`, the restore below would delete the keyspace.
    let registry = &service.registry;
    let can_stage = registry.members.now().has_feature(features::REPLACE);
    if !can_stage || !service.backups.can_keep_replaced() {
        return Err(left("the features `replace` and `undo` must be enabled"));
    }
    linearizable(&group, deadline).await?;
    let is_unchanged = || group.read().0.revisions.current == revision;
    if !is_unchanged() {
        return Err(left("it is at another revision"));
    }
    if revision == 1 {
        return Err(left("it was never written to"));
    }

    let staging = restore(service, name, &staged_after(revision), deadline).await?;
    loop {
        let contents = registry.read(deadline).await.map_err(status::registry)?;
        let present = contents.keyspaces.get(name);
        let present = present.filter(|it| it.group_id == group.id());
        let staged = contents.keyspaces.get(&staging.staging_keyspace);
        let staged_id = staging.begun.map(|it| it.group_id);
        let staged = staged.filter(|it| Some(it.group_id) == staged_id);
        let Some((present, staged)) = present.zip(staged) else {
            return Err(left("another restore has replaced this one"));
        };
        let settings = |of: &Keyspace| of.settings.clone().unwrap_or_default();
        if !is_unchanged() || settings(present) != settings(staged) {
            let dropped = registry.drop_keyspace(&staged.name, deadline).await;
            dropped.map_err(status::registry)?;
            return Err(left("it has just changed"));
        }
        let until_ms = holdfast_backup::time::now_ms() + KEPT_FOR.as_millis() as u64;
        let switch = Switch {
            present,
            staged,
            switched: Keyspace {
                name: name.to_owned(),
                is_staged: false,
                // It stays empty, and takes over neither the locks nor the revision of the kept keyspace.
                succession: None,
                restored_revision: revision + 1,
                ..staged.clone()
            },
            kept: Some(replacement::kept(present, until_ms)),
        };
        let switched = registry.switch(&contents, &switch, deadline).await;
        if switched.map_err(status::registry)? {
            until_over(&service.names, name, deadline).await?;
            return Ok(SetAsideResponse {
                kept_keyspace: present.name_when_kept(),
            });
        }
    }
}

/// Returns the request that creates an empty staging group for the keyspace. Its revisions continue just after
/// `revision`.
fn staged_after(revision: i64) -> RestoreRequest {
    RestoreRequest {
        begin: Some(BeginRestoreRequest {
            backup_revision: revision,
            revision_bump: 1,
            replace: true,
            ..Default::default()
        }),
        origin: set_aside_origin(revision),
        stage: true,
        keep_replaced: true,
        ..Default::default()
    }
}
