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

mod error;
mod locks;
mod recorded;
mod rules;

use std::{sync::Arc, time::Instant};

use holdfast_backup::time;
use holdfast_consensus::group::{Group, GroupError};
use holdfast_mvcc as mvcc;
use holdfast_placement::Cluster;
use holdfast_proto::{
    command::{Restore, answer::Result as Outcome, command::Op},
    v1::{BeginRestoreRequest, Keyspace, LoadRequest, RestoreRequest, Succession},
};

pub use self::error::RestoreError;
pub(super) use self::error::invalid;
use self::{
    error::refused,
    rules::{changed_meanwhile, check_as_planned, continuing_revision, place, settings, staged},
};
use super::Backups;
use crate::limits;
use holdfast_keyspace::{
    ChangeError, Contents,
    events::Kind,
    name, propose,
    replacement::{self, Switch, locks::is_of_lock},
    revisions::{Clock, is_empty},
    roster::features,
};

/// The result of beginning a restore, or of switching to a staged keyspace.
pub struct Begun {
    /// The keyspace into which the following requests load the backup.
    pub keyspace: Keyspace,
    /// Whether this request drops a keyspace that has data.
    pub deletes_data: bool,
    /// The revision of the keyspace that is replaced. 0 if it has no data, and for a switch.
    pub replaced_revision: i64,
}

/// The state of the keyspace that a restore replaces.
#[derive(Default)]
struct Replaced {
    /// The lowest revision at which the restored keyspace may continue.
    floor: i64,
    /// `None` if the keyspace has no data.
    revision: Option<i64>,
}

pub(super) async fn require_version(group: &Group, deadline: Instant) -> Result<(), RestoreError> {
    let raised = group.members().raised_to(mvcc::RESTORE, deadline).await;
    raised.map_err(|why| refused(format!("this cluster cannot restore a backup yet: {why}")))
}

fn overtaken(name: &str) -> RestoreError {
    refused(format!(
        "keyspace {name:?} was dropped, or another restore has replaced this one"
    ))
}

/// Waits until the nodes have completed the switch to a keyspace. Before that, it can seem to have no data.
async fn until_taken_over(
    keyspace: &Keyspace,
    group: &Group,
    deadline: Instant,
) -> Result<(), GroupError> {
    if keyspace.succession.is_none() {
        return Ok(());
    }
    let mut published = group.raft().shared().watch();
    let serves = published.until(|now| now.revisions.current >= keyspace.restored_revision);
    // Answer before the caller's deadline, so that it tries again.
    let deadline = deadline.min(Instant::now() + limits::RESTORE_START_WAIT_MAX);
    match tokio::time::timeout_at(deadline.into(), serves).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(GroupError::Stopped(format!(
            "keyspace {:?} waits for the locks of the keyspace that it replaces",
            keyspace.name
        ))),
    }
}

impl Backups {
    /// Creates the empty keyspace for a restore. It replaces the existing keyspace, or is staged beside it. With
    /// `check_only`, nothing is changed. With `staged_group_id`, it switches to the staged keyspace instead.
    ///
    /// If this drops a group, the caller must wait until that group has lost its quorum before any data is loaded.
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
        // All nodes run `system`, so this checks every node's version. An older node would serve the empty keyspace.
        require_version(&system, deadline).await?;
        if request.staged_group_id != 0 {
            return self.switch(name, request, begin, deadline).await;
        }
        let may_stage = request.stage && registry.members.now().has_feature(features::REPLACE);
        loop {
            let contents = registry.read(deadline).await?;
            self.check_unfinished(request)?;
            let present = contents.keyspaces.get(name);
            check_as_planned(name, request, present)?;
            let replaced = match present {
                Some(present) => self.replaced(present, begin.replace, deadline).await?,
                None => Replaced::default(),
            };
            // A caller that chooses the revision, such as a mirror, may repeat those of a dropped keyspace.
            let dropped_at = match present {
                _ if begin.revision_bump != 0 => 0,
                Some(present) => present.first_revision,
                None => registry.first_revision(name)?,
            };
            let floor = replaced.floor.max(dropped_at + 1);
            let revision = continuing_revision(request, begin, floor, Clock::now())?;
            let mut keyspace = Keyspace {
                restored_revision: revision,
                restored_from: request.origin.clone(),
                ..place(name, settings(request, present), cluster, &contents)?
            };
            if let Some(present) = present.filter(|_| may_stage && replaced.revision.is_some()) {
                keyspace = staged(keyspace, present, begin.backup_revision, &contents)?;
                if registry.members.now().has_feature(features::GUARDS) {
                    // The locks keep their revisions, so the load must end above those that `present` will reach.
                    keyspace.restored_revision = keyspace.restored_revision.max(replaced.floor);
                    keyspace.succession = Some(Succession {
                        former_group_id: present.group_id,
                        loaded_revision: keyspace.restored_revision,
                        drops_former: !request.keep_replaced,
                    });
                }
                self.kept(request, present, &keyspace, &contents, deadline)
                    .await?;
            }
            let begun = Begun {
                deletes_data: replaced.revision.is_some() && !keyspace.is_staged,
                replaced_revision: replaced.revision.unwrap_or(0),
                keyspace,
            };
            if begin.check_only {
                return Ok(begun);
            }
            let keyspace = &begun.keyspace;
            if registry
                .put_in_place(&contents, keyspace, request.is_protected, deadline)
                .await?
            {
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

    /// Drops or keeps a keyspace, and gives its name to the staged keyspace that holds the restored data.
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
                    deletes_data: !request.keep_replaced,
                    replaced_revision: 0,
                });
            }
            let staged = contents.keyspaces.get(&replacement::staging_name(present));
            let staged = staged.filter(|it| it.is_staged && it.group_id == request.staged_group_id);
            let staged = staged.ok_or_else(|| overtaken(name))?;
            let is_altered =
                settings(request, Some(present)) != staged.settings.clone().unwrap_or_default();
            let has_changed = is_altered || check_as_planned(name, request, Some(present)).is_err();
            let ended = self.check_unfinished(request).err();
            if let Some(refusal) = ended.or(has_changed.then(|| changed_meanwhile(name))) {
                // The loaded copy may be in zones that the new settings forbid.
                if !begin.check_only {
                    self.registry.drop_keyspace(&staged.name, deadline).await?;
                }
                return Err(refusal);
            }
            let replaced = self.replaced(present, begin.replace, deadline).await?;
            let clock = Clock::now();
            // The restored keyspace serves once it reaches its new revision. Expiring leases also raise the revision,
            // so choose one so high that they do not reach it early.
            let floor = clock
                .above_live(staged.restored_revision)
                .max(replaced.floor);
            let switched = Keyspace {
                name: name.to_owned(),
                restored_revision: continuing_revision(request, begin, floor, clock)?,
                is_staged: false,
                ..staged.clone()
            };
            let switch = Switch {
                present,
                staged,
                switched,
                kept: self
                    .kept(request, present, staged, &contents, deadline)
                    .await?,
            };
            if begin.check_only || self.registry.switch(&contents, &switch, deadline).await? {
                tokio::time::sleep(Clock::now().until(switch.switched.restored_revision)).await;
                return Ok(Begun {
                    keyspace: switch.switched,
                    deletes_data: !request.keep_replaced,
                    replaced_revision: 0,
                });
            }
        }
    }

    /// Returns the registry record that keeps the replaced keyspace `present`, for an undo or until `staged` has its
    /// locks. Fails if it cannot be kept.
    async fn kept(
        &self,
        request: &RestoreRequest,
        present: &Keyspace,
        staged: &Keyspace,
        contents: &Contents,
        deadline: Instant,
    ) -> Result<Option<Keyspace>, RestoreError> {
        let mut until_ms = time::now_ms();
        if request.keep_replaced {
            until_ms += limits::KEPT_FOR.as_millis() as u64;
        } else if staged.succession.is_none() {
            return Ok(None);
        }
        let kept = replacement::kept(present, until_ms);
        let name = &kept.name;
        let obstacle = if !self.can_keep_replaced() {
            Err(format!("the feature `{}` is not enabled", features::UNDO))
        } else if contents.keyspaces.contains_key(name) || contents.ending.contains_key(name) {
            Err(format!("another keyspace has the name {name:?}"))
        } else {
            let group = self.replica(present, deadline).await?;
            group.members().raised_to(mvcc::TIMES, deadline).await
        };
        obstacle.map(|()| Some(kept)).map_err(|why| {
            let name = &present.name;
            let advice = match staged.succession {
                Some(_) => "",
                None => "; --no-undo replaces it without a way back",
            };
            refused(format!("keyspace {name:?} cannot be kept: {why}{advice}"))
        })
    }

    /// Returns whether a restore can keep the keyspace that it replaces.
    pub fn can_keep_replaced(&self) -> bool {
        self.registry.members.now().has_feature(features::UNDO)
    }

    /// Returns the state of the keyspace that a restore would replace. Fails if it has data and `replace` is false.
    async fn replaced(
        &self,
        present: &Keyspace,
        replace: bool,
        deadline: Instant,
    ) -> Result<Replaced, RestoreError> {
        let name = &present.name;
        if !present.is_backed_up() {
            return Err(refused(format!(
                "keyspace {name:?} belongs to another restore; choose another name"
            )));
        }
        let group = self.replica(present, deadline).await?;
        until_taken_over(present, &group, deadline).await?;
        group.linearizable(deadline).await?;
        match group.read().0.revisions.current {
            // The keyspace was never written, or its restore is unfinished.
            revision if is_empty(present, revision) => Ok(Replaced {
                floor: present.restored_revision,
                revision: None,
            }),
            revision if replace => Ok(Replaced {
                floor: Clock::now().above_live(revision.max(present.restored_revision)),
                revision: Some(revision),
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
            let raised = group.members().raised_to(mvcc::RESTORE, deadline).await;
            raised.map_err(GroupError::Stopped)?;
        }
        let mut records = request.records.unwrap_or_default();
        let mut finish = request.finish;
        if keyspace.succession.is_some() {
            if !keyspace.is_staged {
                until_taken_over(keyspace, &group, deadline).await?;
                replacement::drop_replaced(&self.registry, deadline).await?;
            }
            // The nodes end the load after the switch, with the locks that exist then. A lock of the backup that was
            // released since would put its former holder first in the queue.
            finish &= !keyspace.is_staged;
            records
                .keys
                .retain(|kv| request.keep_leases || !is_of_lock(&kv.key, kv.lease));
        } else if keyspace.is_staged && !finish && !records.keys.is_empty() {
            group.linearizable(deadline).await?;
            if !group.raft().shared().is_unwritten() {
                return locks::add(&group, records, deadline).await;
            }
        }
        // A lease checkpoint in the backup can be older than the last keep-alive. So each lease restarts with its full
        // TTL.
        for lease in &mut records.leases {
            lease.remaining_seconds = 0;
        }
        if request.finish && !keyspace.is_staged {
            group.linearizable(deadline).await?;
            // The keyspace was staged, so it has all its records. Only the jump to its final revision remains.
            if (2..keyspace.restored_revision).contains(&group.read().0.revisions.current) {
                replacement::skip_to(&group, keyspace.restored_revision, deadline).await?;
            }
        }
        let step = Op::Restore(Restore {
            revision: keyspace.restored_revision,
            keys: records.keys,
            leases: records.leases,
            keep_leases: request.keep_leases,
            finish,
            ..Default::default()
        });
        if let Some(Outcome::Error(error)) = propose(&group, step, deadline).await? {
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
