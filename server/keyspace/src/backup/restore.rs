//! Restores a keyspace through the log of a new group.
//!
//! ```text
//!   begin ─▶ registry: the name moves to a new group, the old group is dropped ─▶ the old group has no quorum left
//!   load, load, … ─▶ log of the new group ─▶ finish ─▶ the revision jumps, and each replica begins to serve
//! ```
//!
//! - A replica serves only after it has reached the revision in the registry. So no client sees a part of a restore.
//! - An interrupted restore leaves a keyspace that does not serve. The next restore replaces it.

use std::{
    sync::Arc,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use holdfast_consensus::group::{Group, GroupError};
use holdfast_mvcc as mvcc;
use holdfast_placement::Cluster;
use holdfast_proto::{
    command::{Command, Restore, answer::Result as Outcome, command::Op},
    v1::{BeginRestoreRequest, Keyspace, KeyspaceSettings, LoadRequest},
};

use super::Backups;
use crate::{ChangeError, Contents, events::Kind, limits, name, placement_spec};

/// Why a step of a restore was not taken.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The request is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The keyspace has data that the request does not allow to delete.
    #[error(
        "keyspace {0:?} exists and is at revision {1}; restore it under another name with --as, or delete its data with --replace"
    )]
    InUse(String, i64),
    /// The registry refused, or did not answer.
    #[error(transparent)]
    Registry(#[from] ChangeError),
    /// The keyspace did not answer.
    #[error(transparent)]
    Group(#[from] GroupError),
}

fn invalid(why: impl ToString) -> RestoreError {
    RestoreError::Invalid(why.to_string())
}

fn refused(why: String) -> RestoreError {
    ChangeError::Refused(why).into()
}

/// The revision at which a restored keyspace continues. `floor` is above what the replaced keyspace reached.
///
/// Nobody knows how far a lost keyspace got, perhaps after earlier restores. But no keyspace gains a revision in every
/// microsecond. So the time in microseconds is above every revision that a client can have seen.
fn continuing_revision(request: &BeginRestoreRequest, floor: i64, now_us: i64) -> i64 {
    let above_backup = |bump| request.backup_revision.saturating_add(bump);
    holdfast_planted::planted!(RestoreSetsRevisionsBack => return above_backup(1));
    floor.max(match request.revision_bump {
        0 => above_backup(limits::RESTORE_REVISION_MARGIN).max(now_us),
        bump => above_backup(bump),
    })
}

impl Backups {
    /// Puts an empty keyspace in place, unless the request only checks. The caller must wait until the replaced group
    /// is over, before it lets anything be loaded.
    pub async fn begin_restore(
        &self,
        name: &str,
        request: &BeginRestoreRequest,
        cluster: &Cluster,
        deadline: Instant,
    ) -> Result<Keyspace, RestoreError> {
        name::check(name).map_err(invalid)?;
        let system = self.registry.system().ok_or(ChangeError::NotRunning)?;
        // Every node runs `system`. An older node would serve the empty keyspace.
        Self::require_version(&system, deadline).await?;
        loop {
            let contents = self.registry.read(deadline).await?;
            let present = contents.keyspaces.get(name);
            let floor = match present {
                Some(present) => self.floor(present, request.replace, deadline).await?,
                None => 0,
            };
            let keyspace = plan(name, request, floor, cluster, &contents)?;
            if request.check_only {
                return Ok(keyspace);
            }
            let registry = &self.registry;
            if registry
                .put_in_place(&contents, &keyspace, deadline)
                .await?
            {
                let revision = request.backup_revision;
                let text = format!(
                    "a restore of revision {revision} began; the keyspace does not serve until it ends"
                );
                registry.events.record(Kind::Backup, name, text);
                return Ok(keyspace);
            }
            if contents.ending.contains_key(name) {
                return Err(ChangeError::Deletion(name.to_owned()).into());
            }
        }
    }

    async fn require_version(group: &Group, deadline: Instant) -> Result<(), RestoreError> {
        let raised = group.raised_to(mvcc::RESTORE, deadline).await;
        raised.map_err(|why| refused(format!("this cluster cannot restore a backup yet: {why}")))
    }

    /// The lowest revision at which a keyspace may continue that replaces this one.
    async fn floor(
        &self,
        present: &Keyspace,
        replace: bool,
        deadline: Instant,
    ) -> Result<i64, RestoreError> {
        let group = self.replica(present, deadline).await?;
        group.linearizable(deadline).await?;
        match group.read().0.revisions.current {
            // It was never written, or its restore is unfinished.
            1 => Ok(present.restored_revision),
            revision if replace => Ok(revision + limits::RESTORE_REVISION_MARGIN),
            revision => Err(RestoreError::InUse(present.name.clone(), revision)),
        }
    }

    /// The group of a keyspace, also if it does not serve. It may be about to start.
    async fn replica(&self, of: &Keyspace, deadline: Instant) -> Result<Arc<Group>, GroupError> {
        let mut changes = self.keyspaces.changes();
        let deadline = deadline.min(Instant::now() + limits::RESTORE_START_WAIT_MAX);
        loop {
            if let Some(group) = self.keyspaces.by_id(of.group_id) {
                return Ok(group);
            }
            let changed = tokio::time::timeout_at(deadline.into(), changes.changed());
            if !matches!(changed.await, Ok(Ok(()))) {
                return Err(GroupError::Stopped("it has no replica here yet".into()));
            }
        }
    }

    /// Adds records to a restore, or finishes it.
    pub async fn load(
        &self,
        name: &str,
        request: LoadRequest,
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        let contents = self.registry.read(deadline).await?;
        let keyspace = contents.keyspaces.get(name);
        let keyspace =
            keyspace.filter(|it| it.group_id == request.group_id && it.restored_revision > 0);
        let Some(keyspace) = keyspace else {
            return Err(refused(format!(
                "keyspace {name:?} was dropped, or another restore has replaced this one"
            )));
        };
        if contents.ending.contains_key(name) {
            return Err(ChangeError::Deletion(name.to_owned()).into());
        }
        let group = self.replica(keyspace, deadline).await?;
        if group.version() < mvcc::RESTORE {
            // A new group has no leader at first. That passes, so the client should try again.
            let raised = group.raised_to(mvcc::RESTORE, deadline).await;
            raised.map_err(GroupError::Stopped)?;
        }
        let records = request.records.unwrap_or_default();
        let command = Command {
            op: Some(Op::Restore(Restore {
                revision: keyspace.restored_revision,
                keys: records.keys,
                leases: records.leases,
                keep_leases: request.keep_leases,
                finish: request.finish,
                only_skip: false,
            })),
            ..Default::default()
        };
        if let Some(Outcome::Error(error)) = group.propose(command, deadline).await?.answer.result {
            return Err(refused(error.message));
        }
        if request.finish {
            let revision = keyspace.restored_revision;
            tracing::info!(keyspace = name, revision, "keyspace restored");
            let text = format!("restored; the keyspace continues at revision {revision}");
            self.registry.events.record(Kind::Backup, name, text);
        }
        Ok(())
    }
}

/// The record of the keyspace that a restore creates.
fn plan(
    name: &str,
    request: &BeginRestoreRequest,
    floor: i64,
    cluster: &Cluster,
    contents: &Contents,
) -> Result<Keyspace, RestoreError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_us = i64::try_from(now.unwrap_or_default().as_micros()).unwrap_or(i64::MAX);
    let revision = continuing_revision(request, floor, now_us);
    let max = mvcc::RESTORED_REVISION_MAX;
    if request.backup_revision < 1 || request.revision_bump < 0 || revision > max {
        return Err(invalid(format_args!(
            "the revision of the backup and its bump must be positive, and together at most {max}"
        )));
    }
    Ok(Keyspace {
        restored_revision: revision,
        ..place(name, request.settings.clone(), cluster, contents)?
    })
}

/// Chooses the settings and the voters. A restore must also work where a new keyspace would be refused.
fn place(
    name: &str,
    saved: Option<KeyspaceSettings>,
    cluster: &Cluster,
    contents: &Contents,
) -> Result<Keyspace, RestoreError> {
    let mut others = contents.clone();
    let present = others.keyspaces.remove(name).unwrap_or_default();
    let present_settings = present.settings.unwrap_or_default();
    let settings = match saved {
        Some(saved) if present_settings == KeyspaceSettings::default() => saved,
        _ => present_settings.clone(),
    };
    placement_spec::check(&settings).map_err(invalid)?;
    let voters = match placement_spec::place(name, &settings, cluster, &others) {
        Ok(placed) => return Ok(placed),
        // As for `default`, every node of a small cluster votes.
        Err(_) if cluster.nodes.len() < 3 => cluster.nodes.keys().copied().collect(),
        // Nodes may be dead, but these voters have just answered.
        Err(_) if settings == present_settings && !present.voters.is_empty() => present.voters,
        Err(unmet) => {
            return Err(refused(format!(
                "{unmet}; create the keyspace with other settings first, or pass --default-settings"
            )));
        }
    };
    Ok(Keyspace {
        name: name.to_owned(),
        group_id: contents.next_group(),
        settings: Some(settings),
        founders: voters.clone(),
        voters,
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyspace_continues_above_the_backup_the_clock_and_what_it_replaces() {
        let revision = |backup_revision, revision_bump, floor, now_us| {
            let request = BeginRestoreRequest {
                backup_revision,
                revision_bump,
                ..Default::default()
            };
            continuing_revision(&request, floor, now_us)
        };
        let now = 1_800_000_000_000_000;
        assert_eq!(revision(50, 0, 0, now), now);
        assert_eq!(revision(50, 0, now + 7, now), now + 7);
        assert_eq!(revision(50, 0, 0, 0), 50 + limits::RESTORE_REVISION_MARGIN);
        assert_eq!(revision(50, 1, 0, now), 51);
        assert_eq!(revision(50, 1, 900, now), 900);
        assert_eq!(revision(i64::MAX, 1, 0, now), i64::MAX);
    }
}
