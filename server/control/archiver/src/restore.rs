//! Restores a keyspace through the log of a new group.
//!
//! ```text
//!   begin ─▶ registry: the name moves to a new group, the old group is dropped ─▶ the old group has no quorum left
//!   load, load, … ─▶ log of the new group ─▶ finish ─▶ the revision jumps, and each replica begins to serve
//! ```
//!
//! - A replica serves only after it has reached the revision in the registry. So no client sees a part of a restore.
//! - An interrupted restore leaves a keyspace that does not serve. The next restore replaces it.
//! - A keyspace that has data can keep serving during the load: see `replacement.rs`.

use std::{sync::Arc, time::Instant};

use holdfast_consensus::group::{Group, GroupError};
use holdfast_mvcc as mvcc;
use holdfast_placement::Cluster;
use holdfast_proto::{
    command::{Command, Restore, answer::Result as Outcome, command::Op},
    v1::{BeginRestoreRequest, Keyspace, KeyspaceSettings, LoadRequest, RestoreRequest},
};

use super::Backups;
use crate::limits;
use holdfast_keyspace::{
    ChangeError, Contents, events::Kind, name, placement_spec, replacement, revisions::Clock,
    roster::features,
};

/// Why a step of a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The keyspace has data, and the request does not allow replacing it.
    #[error(
        "keyspace {0:?} exists and is at revision {1}; restore it under another name with --as, or replace its data with --replace"
    )]
    InUse(String, i64),
    /// The registry refused, or did not answer.
    #[error(transparent)]
    Registry(#[from] ChangeError),
    /// A request to the keyspace's Raft group failed.
    #[error(transparent)]
    Group(#[from] GroupError),
}

pub(super) fn invalid(why: impl ToString) -> RestoreError {
    RestoreError::Invalid(why.to_string())
}

fn refused(why: String) -> RestoreError {
    ChangeError::Refused(why).into()
}

/// The result of beginning a restore, or of switching to a staged keyspace.
pub struct Begun {
    /// The keyspace into which the following requests load the backup.
    pub keyspace: Keyspace,
    /// Whether the step drops a keyspace that has data.
    pub deletes_data: bool,
}

/// The state of the keyspace that a restore replaces.
#[derive(Default)]
struct Replaced {
    /// The lowest revision at which the restored keyspace may continue.
    floor: i64,
    has_data: bool,
}

/// Returns the revision at which a restored keyspace continues. `floor` is above the replaced keyspace's revision.
fn continuing_revision(
    request: &RestoreRequest,
    begin: &BeginRestoreRequest,
    floor: i64,
    clock: Clock,
) -> Result<i64, RestoreError> {
    let above_backup = |bump| begin.backup_revision.saturating_add(bump);
    holdfast_planted::planted!(RestoreSetsRevisionsBack => return Ok(above_backup(1)));
    let seen = request.revision_seen.max(begin.backup_revision).max(0);
    let revision = floor.max(match begin.revision_bump {
        0 => clock.above_lost(seen, request.seen_at_ms, limits::RESTORE_REVISION_MARGIN),
        bump => above_backup(bump),
    });
    let max = mvcc::RESTORED_REVISION_MAX;
    if begin.backup_revision < 1 || begin.revision_bump < 0 || revision > max {
        return Err(invalid(format_args!(
            "the revision of the backup and its bump must be positive, and together at most {max}"
        )));
    }
    Ok(revision)
}

pub(super) async fn require_version(group: &Group, deadline: Instant) -> Result<(), RestoreError> {
    let raised = group.raised_to(mvcc::RESTORE, deadline).await;
    raised.map_err(|why| refused(format!("this cluster cannot restore a backup yet: {why}")))
}

fn overtaken(name: &str) -> RestoreError {
    refused(format!(
        "keyspace {name:?} was dropped, or another restore has replaced this one"
    ))
}

impl Backups {
    /// Creates the empty keyspace for a restore. It replaces the existing keyspace, or is staged beside it. With
    /// `check_only`, nothing is changed. With `staged_group_id`, it switches to the staged keyspace instead.
    ///
    /// If this drops a group, the caller must wait until that group has lost its quorum before it allows any load.
    pub async fn begin_restore(
        &self,
        name: &str,
        request: &RestoreRequest,
        cluster: &Cluster,
        deadline: Instant,
    ) -> Result<Begun, RestoreError> {
        name::check(name).map_err(invalid)?;
        let begin = request.begin.as_ref();
        let begin = begin.ok_or_else(|| invalid("begin: it is missing"))?;
        if request.origin.len() > limits::RESTORE_ORIGIN_BYTES_MAX {
            let max = limits::RESTORE_ORIGIN_BYTES_MAX;
            return Err(invalid(format_args!("origin: at most {max} bytes")));
        }
        let registry = &self.registry;
        let system = registry.system().ok_or(ChangeError::NotRunning)?;
        // All nodes run `system`, so this checks every node's version. An older one would serve the empty keyspace.
        require_version(&system, deadline).await?;
        if request.staged_group_id != 0 {
            return self.switch(name, request, begin, deadline).await;
        }
        let may_stage = request.stage && registry.members.now().has_feature(features::REPLACE);
        loop {
            let contents = registry.read(deadline).await?;
            let present = contents.keyspaces.get(name);
            let replaced = match present {
                Some(present) => self.replaced(present, begin.replace, deadline).await?,
                None => Replaced::default(),
            };
            let revision = continuing_revision(request, begin, replaced.floor, Clock::now())?;
            let mut keyspace = Keyspace {
                restored_revision: revision,
                restored_from: request.origin.clone(),
                ..place(name, begin.settings.clone(), cluster, &contents)?
            };
            if let Some(present) = present.filter(|_| may_stage && replaced.has_data) {
                keyspace = staged(keyspace, present, begin.backup_revision, &contents)?;
            }
            let begun = Begun {
                deletes_data: replaced.has_data && !keyspace.is_staged,
                keyspace,
            };
            if begin.check_only {
                return Ok(begun);
            }
            let keyspace = &begun.keyspace;
            if registry.put_in_place(&contents, keyspace, deadline).await? {
                let meanwhile = if keyspace.is_staged {
                    "the present data serves until it is loaded"
                } else {
                    "the keyspace does not serve until it ends"
                };
                let of = begin.backup_revision;
                let text = format!("a restore of revision {of} began; {meanwhile}");
                registry.events.record(Kind::Backup, name, text);
                tokio::time::sleep(Clock::now().until(keyspace.restored_revision)).await;
                return Ok(begun);
            }
            if contents.ending.contains_key(&keyspace.name) {
                return Err(ChangeError::Deletion(keyspace.name.clone()).into());
            }
        }
    }

    /// Drops a keyspace, and gives its name to the staged keyspace that holds the restored data.
    async fn switch(
        &self,
        name: &str,
        request: &RestoreRequest,
        begin: &BeginRestoreRequest,
        deadline: Instant,
    ) -> Result<Begun, RestoreError> {
        loop {
            let contents = self.registry.read(deadline).await?;
            let present = contents
                .keyspaces
                .get(name)
                .ok_or_else(|| overtaken(name))?;
            if present.group_id == request.staged_group_id {
                return Ok(Begun {
                    keyspace: present.clone(),
                    deletes_data: true,
                });
            }
            let staged = contents.keyspaces.get(&replacement::staging_name(present));
            let staged = staged.filter(|it| it.is_staged && it.group_id == request.staged_group_id);
            let staged = staged.ok_or_else(|| overtaken(name))?;
            let replaced = self.replaced(present, begin.replace, deadline).await?;
            let clock = Clock::now();
            // The restored keyspace serves once it reaches its new revision. Choose that revision high enough that
            // expiring leases, which raise the revision too, do not reach it early.
            let floor = clock
                .above_live(staged.restored_revision)
                .max(replaced.floor);
            let switched = Keyspace {
                name: name.to_owned(),
                restored_revision: continuing_revision(request, begin, floor, clock)?,
                is_staged: false,
                ..staged.clone()
            };
            let records = [present, staged, &switched];
            if begin.check_only || self.registry.switch(&contents, records, deadline).await? {
                tokio::time::sleep(Clock::now().until(switched.restored_revision)).await;
                return Ok(Begun {
                    keyspace: switched,
                    deletes_data: true,
                });
            }
        }
    }

    /// Returns the state of the keyspace that a restore would replace. Fails if it has data and `replace` is false.
    async fn replaced(
        &self,
        present: &Keyspace,
        replace: bool,
        deadline: Instant,
    ) -> Result<Replaced, RestoreError> {
        let name = &present.name;
        if present.is_staged {
            return Err(refused(format!(
                "keyspace {name:?} belongs to another restore; choose another name"
            )));
        }
        let group = self.replica(present, deadline).await?;
        group.linearizable(deadline).await?;
        match group.read().0.revisions.current {
            // The keyspace was never written, or its restore is unfinished.
            1 => Ok(Replaced {
                floor: present.restored_revision,
                has_data: false,
            }),
            revision if replace => Ok(Replaced {
                floor: Clock::now().above_live(revision.max(present.restored_revision)),
                has_data: true,
            }),
            revision => Err(RestoreError::InUse(name.clone(), revision)),
        }
    }

    /// Returns the local group of a keyspace, even if it does not serve yet. Waits briefly for the group to start.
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
        let keyspace = keyspace.ok_or_else(|| overtaken(name))?;
        if contents.ending.contains_key(name) {
            return Err(ChangeError::Deletion(name.to_owned()).into());
        }
        let group = self.replica(keyspace, deadline).await?;
        if group.version() < mvcc::RESTORE {
            // A new group has no leader at first. The error is retryable, because an election will follow.
            let raised = group.raised_to(mvcc::RESTORE, deadline).await;
            raised.map_err(GroupError::Stopped)?;
        }
        let mut records = request.records.unwrap_or_default();
        // A lease checkpoint in the backup can be older than the last keep-alive. So each TTL restarts in full.
        for lease in &mut records.leases {
            lease.remaining_seconds = 0;
        }
        if request.finish && !keyspace.is_staged {
            group.linearizable(deadline).await?;
            // The keyspace was staged, so it has all its records. Only the revision jump is missing.
            if (2..keyspace.restored_revision).contains(&group.read().0.revisions.current) {
                replacement::skip_to(&group, keyspace.restored_revision, deadline).await?;
            }
        }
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
        if request.finish && !keyspace.is_staged {
            let revision = keyspace.restored_revision;
            tracing::info!(keyspace = name, revision, "keyspace restored");
            let text = format!("restored; the keyspace continues at revision {revision}");
            self.registry.events.record(Kind::Backup, name, text);
        }
        Ok(())
    }

    /// Returns the prefix of the ids of this cluster's backup histories.
    pub async fn archive_id(&self, deadline: Instant) -> Result<String, ChangeError> {
        let backup_id = self.registry.backup_id(deadline).await?;
        Ok(format!(
            "{:016x}",
            backup_id ^ self.registry.members.cluster_id()
        ))
    }
}

/// Returns the temporary record under which `keyspace` is loaded while `present` serves. Its load ends at the revision
/// after the backup's.
fn staged(
    keyspace: Keyspace,
    present: &Keyspace,
    backup_revision: i64,
    contents: &Contents,
) -> Result<Keyspace, RestoreError> {
    let name = replacement::staging_name(present);
    if contents
        .keyspaces
        .get(&name)
        .is_some_and(|it| !it.is_staged)
    {
        return Err(refused(format!(
            "the restore needs the name {name:?} while it loads, but a keyspace has it"
        )));
    }
    Ok(Keyspace {
        name,
        restored_revision: backup_revision + 1,
        is_staged: true,
        ..keyspace
    })
}

/// Chooses the settings and voters of a restored keyspace. It also accepts some clusters in which a create would fail.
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
    let may_vote = Vec::from_iter(
        cluster
            .nodes
            .keys()
            .copied()
            .filter(|id| cluster.may_vote(*id)),
    );
    let voters = match placement_spec::place(name, &settings, cluster, &others) {
        Ok(placed) => return Ok(placed),
        // With fewer than three nodes that may vote, each is a voter, as for the keyspace `default`.
        Err(_) if may_vote.len() < 3 && settings.zones.is_empty() => may_vote,
        // Some nodes may be down, but the replaced keyspace has just answered, so its voters have a quorum.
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
    fn a_reader_of_a_small_cluster_gets_no_vote() {
        let mut cluster = Cluster::default();
        for id in [1, 2] {
            let (zone, health) = (format!("zone-{id}"), holdfast_placement::Health::Healthy);
            cluster
                .nodes
                .insert(id, holdfast_placement::Node { zone, health });
        }
        cluster.readers.insert(2);
        let saved = KeyspaceSettings {
            replicas: 3,
            ..Default::default()
        };
        let placed = place("orders", Some(saved), &cluster, &Contents::default());
        assert_eq!(placed.ok().map(|it| it.voters), Some(vec![1]));
    }

    #[test]
    fn a_keyspace_continues_above_the_backup_the_clock_and_what_it_replaces() {
        let clock = Clock::at(std::time::Duration::from_secs(1_800_000_000));
        let revision = |backup_revision, revision_bump, revision_seen, floor| {
            let begin = BeginRestoreRequest {
                backup_revision,
                revision_bump,
                ..Default::default()
            };
            let request = RestoreRequest {
                revision_seen,
                ..Default::default()
            };
            continuing_revision(&request, &begin, floor, clock).ok()
        };
        let now = 9_593_280_000_000;
        assert_eq!(revision(50, 0, 0, 0), Some(now));
        assert_eq!(revision(50, 0, 0, now + 7), Some(now + 7));
        let with_16_digits = 1_799_000_000_000_000;
        assert!(revision(50, 0, with_16_digits, 0) > Some(with_16_digits));
        assert_eq!(revision(50, 1, 0, 0), Some(51));
        assert_eq!(revision(50, 1, 0, 900), Some(900));
        assert_eq!(revision(i64::MAX, 1, 0, 0), None);
        assert_eq!(revision(i64::MIN, 0, i64::MIN, 0), None);
    }
}
