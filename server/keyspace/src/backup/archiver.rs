//! The task that writes one keyspace to the archive while this node leads it.
//!
//! ```text
//!   find the end of the archive ─▶ compacted since, or empty? ─ yes ─▶ write a base
//!            ▲                              │ no                          │
//!            │ after a failure              ▼                             │
//!            └─────────────────── changes, every second ◀─────────────────┘      beside it: bases, when they are due
//! ```
//!
//! It keeps no state of its own: a new leader continues from what the archive holds. It pins the end of the archive, so
//! a compaction loses no revision. After a failure it gives the pin up, so an outage of the store fills no disk.

use std::{
    convert::Infallible,
    sync::{Arc, Weak, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use holdfast_backup::{
    archive::{self, Archive, History, Object},
    time,
};
use holdfast_consensus::group::Group;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{
    BackupError, Backups, Recipients, Target,
    changes::Changes,
    export::Export,
    pinned::{Pinned, running},
    progress::Progress,
};
use crate::{events::Kind, limits};

pub(super) struct Archiver {
    backups: Arc<Backups>,
    target: Arc<Target>,
    group: Weak<Group>,
    progress: Arc<Progress>,
    /// The number and the bytes of the sets of changes since the last base. A restore must read them all.
    since_base: Mutex<(usize, u64)>,
}

/// A file system can hang for good. The caller holds a pin, so it must not wait that long.
async fn unless_stalled<T>(step: impl Future<Output = T>) -> Result<T, BackupError> {
    let done = tokio::time::timeout(limits::BACKUP_STALL_MAX, step).await;
    done.map_err(|_| BackupError::Interrupted("the store does not answer"))
}

/// Writes the pieces that `next` makes of `source` as one object. Returns its size.
async fn upload<S, F>(
    history: &History,
    recipients: &Recipients,
    object: &Object,
    source: S,
    next: impl Fn(S) -> F,
) -> Result<u64, BackupError>
where
    F: Future<Output = Result<(Bytes, Option<S>), BackupError>>,
{
    let (mut upload, mut size) = (history.upload(object, recipients), 0);
    let written = async {
        let mut rest = Some(source);
        while let Some(source) = rest {
            let bytes;
            (bytes, rest) = next(source).await?;
            size += bytes.len() as u64;
            unless_stalled(upload.write(bytes)).await??;
        }
        Ok(())
    };
    if let Err(error) = written.await {
        unless_stalled(upload.abort()).await?;
        return Err(error);
    }
    unless_stalled(upload.finish()).await??;
    Ok(size)
}

impl Archiver {
    pub fn new(backups: &Arc<Backups>, target: Arc<Target>, group: &Arc<Group>) -> Self {
        Self {
            backups: backups.clone(),
            progress: Arc::new(Progress::new(group.keyspace(), target.lag_max())),
            target,
            group: Arc::downgrade(group),
            since_base: Mutex::default(),
        }
    }

    pub fn progress(&self) -> Arc<Progress> {
        self.progress.clone()
    }

    /// Runs until the group stops or this is dropped.
    pub async fn run(self) {
        let archive = async {
            loop {
                let Err(error) = self.attempt().await;
                self.failed(&error);
                sleep(limits::BACKUP_RETRY_AFTER).await;
            }
        };
        tokio::select! {
            _ = self.note_times() => {}
            () = archive => {}
        }
    }

    /// Waits for a revision after this one, and returns the present one.
    async fn revision_after(&self, revision: i64) -> Result<i64, BackupError> {
        let mut published = running(&self.group)?.raft().shared().watch();
        let reached = published.until(|now| now.revisions.current > revision);
        let stopped = BackupError::Interrupted("the keyspace has stopped on this node");
        Ok(reached.await.map_err(|_| stopped)?.revisions.current)
    }

    async fn note_times(&self) -> Result<Infallible, BackupError> {
        let mut revision = 0;
        loop {
            revision = self.revision_after(revision).await?;
            self.progress.applied(revision, time::now_ms());
            sleep(limits::BACKUP_MARK_EVERY).await;
        }
    }

    async fn attempt(&self) -> Result<Infallible, BackupError> {
        let history = self.history().await?;
        let mut resumed = None;
        if let Some((base, changes)) = self.newest(&history).await? {
            let changes = archive::chain(base.through, &changes);
            let newest = changes.last().unwrap_or(&base);
            let end = newest.through;
            if end > running(&self.group)?.read().0.revisions.current {
                // Either another node leads now, or a copy of this cluster writes to the same place.
                return Err(BackupError::Interrupted(
                    "the archive is ahead of this replica",
                ));
            }
            *self.since_base.lock() = (changes.len(), changes.iter().map(|it| it.bytes).sum());
            self.progress.archived(end);
            self.progress.found(newest.time_ms);
            if !self.target.is_continuous {
                return self.write_bases(&history, base).await;
            }
            resumed = Pinned::at(&running(&self.group)?, Some(end)).map(|end| (base, end));
        }
        let (base, end) = match resumed {
            Some(resumed) => resumed,
            None => self.write_base(&history).await?,
        };
        self.progress.archived(end.revision());
        if !self.target.is_continuous {
            drop(end);
            return self.write_bases(&history, base).await;
        }
        tokio::select! {
            failed = self.write_changes(&history, end) => failed,
            failed = self.write_bases(&history, base) => failed,
        }
    }

    /// The newest base, and the changes after it.
    async fn newest(
        &self,
        history: &History,
    ) -> Result<Option<(Object, Vec<Object>)>, BackupError> {
        let _turn = self.target.turns.acquire().await;
        let Some(base) = history.bases().await?.pop() else {
            return Ok(None);
        };
        let changes = history.changes_after(base.through).await?;
        Ok(Some((base, changes)))
    }

    /// Returns after this node has applied all that an earlier leader can have archived.
    async fn history(&self) -> Result<History, BackupError> {
        let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
        let open = || async {
            let id = self.backups.registry.backup_id(deadline).await?;
            let archive = Archive::open(&self.target.location, true).await?;
            Ok::<_, BackupError>((archive, id))
        };
        let (archive, backup_id) = self.target.opened.get_or_try_init(open).await?;
        let group = running(&self.group)?;
        group.linearizable(deadline).await?;
        // A recovered cluster has the old backup id, but may have lost revisions. Its cluster id is new.
        let cluster_id = self.backups.registry.members.cluster_id();
        if cluster_id == 0 {
            return Err(BackupError::Interrupted("the cluster has no id yet"));
        }
        let id = format!("{:016x}-{}", backup_id ^ cluster_id, group.id());
        Ok(archive.history(group.keyspace(), &id))
    }

    async fn write_changes(
        &self,
        history: &History,
        mut end: Pinned,
    ) -> Result<Infallible, BackupError> {
        loop {
            let after = end.revision();
            let revision = self.revision_after(after).await?;
            self.progress.applied(revision, time::now_ms());
            let begun = Instant::now();
            let turn = unless_stalled(self.target.turns.acquire()).await?;
            let through_max = after + limits::BACKUP_REVISIONS_MAX;
            let marks = self.progress.next_marks(through_max);
            let last = *marks.last().expect("a later revision was noted above");
            let object = Object {
                after,
                through: last.revision,
                time_ms: last.time_ms,
                bytes: 0,
            };
            let changes = Changes::new(end.later(after)?, object.through, marks);
            let bytes = upload(
                history,
                &self.target.recipients,
                &object,
                changes,
                Changes::next,
            )
            .await?;
            drop(turn);
            end = end.later(object.through)?;
            self.progress.archived(object.through);
            self.succeeded();
            {
                let mut since_base = self.since_base.lock();
                *since_base = (since_base.0 + 1, since_base.1 + bytes);
            }
            if object.through < through_max {
                tokio::time::sleep_until((begun + limits::BACKUP_CHANGES_EVERY).into()).await;
            }
        }
    }

    /// A base that fails does not stop the changes.
    async fn write_bases(
        &self,
        history: &History,
        mut base: Object,
    ) -> Result<Infallible, BackupError> {
        loop {
            self.revision_after(base.through).await?;
            while !self.is_due(&base) {
                sleep(limits::BACKUP_CHANGES_EVERY).await;
            }
            match self.write_base(history).await {
                Ok((newer, _)) => base = newer,
                Err(error) => {
                    self.failed(&error);
                    sleep(limits::BACKUP_BASE_RETRY_AFTER).await;
                }
            }
            if !self.target.is_continuous {
                self.progress.archived(base.through);
            }
        }
    }

    fn is_due(&self, base: &Object) -> bool {
        let (objects, bytes) = *self.since_base.lock();
        // A base from the future is due too, or one wrong clock would stop the schedule.
        Duration::from_millis(time::now_ms().abs_diff(base.time_ms)) >= self.target.interval
            || objects >= limits::BACKUP_CHANGE_OBJECTS_MAX
            || bytes >= base.bytes.max(limits::BACKUP_CHANGE_BYTES_MIN)
    }

    /// Writes a base and prunes the history. Returns the base with a pin at its revision.
    async fn write_base(&self, history: &History) -> Result<(Object, Pinned), BackupError> {
        let _turn = self.target.base_turn.lock().await;
        let Backups { registry, pace, .. } = &*self.backups;
        let export = Export::begin(&running(&self.group)?, registry, pace.clone()).await?;
        let mut base = Object {
            after: 0,
            through: export.header().revision,
            time_ms: export.header().time_ms,
            bytes: 0,
        };
        let pinned = export.pinned().later(base.through)?;
        base.bytes = upload(
            history,
            &self.target.recipients,
            &base,
            export,
            Export::next,
        )
        .await?;
        *self.since_base.lock() = (0, 0);
        self.succeeded();
        let (keyspace, revision, bytes) = (&self.progress.keyspace, base.through, base.bytes);
        tracing::info!(keyspace, revision, bytes, "backup written");
        self.record(format!(
            "backed up revision {revision} in a base of {bytes} bytes"
        ));
        let pruned = unless_stalled(history.prune(self.target.keep, time::now_ms())).await;
        if let Err(error) = pruned.and_then(|pruned| Ok(pruned?)) {
            self.target.failures.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(keyspace, %error, "old backups were not deleted");
        }
        Ok((base, pinned))
    }

    fn record(&self, text: impl AsRef<str>) {
        let events = &self.backups.registry.events;
        events.record(Kind::Backup, &self.progress.keyspace, text);
    }

    fn succeeded(&self) {
        if self.progress.succeeded() {
            tracing::info!(keyspace = self.progress.keyspace, "the backup works again");
            self.record("the backup works again");
        }
    }

    fn failed(&self, error: &BackupError) {
        self.target.failures.fetch_add(1, Ordering::Relaxed);
        let keyspace = &self.progress.keyspace;
        if self.progress.failed(error.to_string()) {
            tracing::warn!(keyspace, %error, "the backup has failed; trying again");
            self.record(format!("the backup has failed: {error}"));
        }
    }
}
