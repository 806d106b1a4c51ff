//! Writes the bases and changes of one backup history, and tracks which objects the history must contain.
//!
//! A copy of the cluster may write to the same history. So each writer puts a random token into the note `writer`, and
//! reads it before each upload. If the token has changed, the writer first checks the listing for unknown objects.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Instant,
};

use bytes::Bytes;
use holdfast_backup::{
    archive::{Complete, History, Now, Object},
    digest::Digest,
    time,
};
use holdfast_consensus::group::Group;
use holdfast_mvcc as mvcc;
use holdfast_proto::v1::backup_times::Mark;
use parking_lot::Mutex;

use super::{
    BackupError, Backups, blocking,
    changes::{self, Changes},
    digests,
    export::Export,
    pinned::{Pinned, running},
    target::{Opened, Target},
    unless_stalled,
};
use crate::limits;

const WRITER: &str = "writer";

pub(super) enum Stop {
    /// Another writer, possibly an earlier leader, has added to the history or replaced it.
    Changed,
    /// An archived object is missing, or has the wrong size.
    Lost(String),
    /// The archived data differs from the local replica's data.
    Diverged(String),
    Failed(BackupError),
}

impl<E: Into<BackupError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The archived objects that a restore of the latest revision needs.
///
/// - The changes lead from the full backup (base) to the last archived revision, unless the base is ahead of them.
/// - Only the continuous mode pins the last archived revision against garbage collection.
#[derive(Default)]
pub(super) struct Written {
    pub base: Option<Object>,
    pub changes: Vec<Object>,
    pub end: i64,
    /// The digest of the keyspace at the revision `end`.
    pub digest: u64,
    pub pinned: Option<Pinned>,
    /// The objects that were found at the start, and those whose upload has begun since.
    known: BTreeSet<(i64, i64, u64)>,
}

fn key(object: &Object) -> (i64, i64, u64) {
    (object.through, object.after, object.time_ms)
}

impl Written {
    pub fn know(&mut self, object: &Object) {
        self.known.insert(key(object));
    }

    pub fn objects(&self) -> Vec<Object> {
        self.base.iter().chain(&self.changes).cloned().collect()
    }
}

/// Writes one backup history until it must stop, for one of the reasons in [`Stop`].
pub(super) struct Writer {
    pub backups: Arc<Backups>,
    pub target: Arc<Target>,
    pub opened: Opened,
    pub group: Weak<Group>,
    pub keyspace: String,
    pub history: History,
    /// The cluster's secret for digests.
    pub secret: Bytes,
    pub token: String,
    /// The history's age in milliseconds (see `age_ms`), and the instant at which it had that age.
    pub age: (u64, Instant),
    pub written: Mutex<Written>,
}

impl Writer {
    /// Returns how long leaders have been writing or verifying this history, measured on their monotonic clocks.
    pub fn age_ms(&self) -> u64 {
        (self.age.0).saturating_add(holdfast_clock::age(self.age.1).as_millis() as u64)
    }

    /// Returns a second pin at the last archived revision, and the digest there. `None` if the writer has no pin.
    pub fn pinned_end(&self) -> Result<Option<(Pinned, u64)>, BackupError> {
        let written = self.written.lock();
        let pinned = written.pinned.as_ref().map(|it| it.later(written.end));
        Ok(pinned.transpose()?.map(|pinned| (pinned, written.digest)))
    }

    /// Lists the latest base and all changes after it.
    pub async fn list(&self) -> Result<(Option<Object>, Vec<Object>), BackupError> {
        let _turn = unless_stalled(self.backups.turns.acquire()).await?;
        let base = unless_stalled(self.history.bases()).await??.pop();
        let after = base.as_ref().map_or(0, |base| base.through);
        let changes = unless_stalled(self.history.changes_after(after)).await??;
        Ok((base, changes))
    }

    /// Lists the history, and checks that it has all written objects and no newer object of another writer.
    pub async fn check(&self) -> Result<(), Stop> {
        let expected = self.written.lock().objects();
        let Some(own_base) = expected.first() else {
            return Ok(());
        };
        let (base, changes) = self.list().await?;
        let listed: Vec<_> = base.iter().chain(&changes).collect();
        let written = self.written.lock();
        let is_known = |object: &&Object| written.known.contains(&key(object));
        match &base {
            Some(base) if key(base) < key(own_base) => {}
            // This writer has just finished a newer base.
            _ if written.base.as_ref() != Some(own_base) => return Ok(()),
            Some(base) if key(base) > key(own_base) && is_known(&base) => return Ok(()),
            Some(_) if !listed.iter().all(is_known) => return Err(Stop::Changed),
            _ => {}
        }
        let listed: BTreeSet<_> = listed.iter().map(|it| (key(it), it.bytes)).collect();
        let is_lost = |object: &&Object| !listed.contains(&(key(object), object.bytes));
        match expected.iter().find(is_lost) {
            Some(lost) => Err(Stop::Lost(format!("{lost} is missing or cut short"))),
            None => Ok(()),
        }
    }

    /// Writes a note that the history is complete up to now, if it has reached the keyspace's revision. Without that
    /// note, a reader cannot tell an idle keyspace from a backup that has failed.
    pub async fn note_if_complete(&self) -> Result<(), BackupError> {
        let (group, time_ms) = (running(&self.group)?, time::now_ms());
        let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
        let is_confirmed = group.linearizable(deadline).await.is_ok();
        let revision = group.read().0.revisions.current;
        drop(group);
        if is_confirmed && self.written.lock().end == revision {
            let _turn = unless_stalled(self.backups.turns.acquire()).await?;
            let complete = Complete { revision, time_ms };
            unless_stalled(self.history.note_complete(complete)).await??;
        }
        Ok(())
    }

    /// Returns the current wall-clock time and the history's age, for pruning.
    pub fn now(&self) -> Now {
        Now {
            time_ms: time::now_ms(),
            age_ms: self.age_ms(),
        }
    }

    /// Returns whether the latest base has other encryption keys than the current ones. An unencrypted base has no
    /// keys.
    pub async fn has_old_keys(&self) -> Result<bool, BackupError> {
        let _turn = unless_stalled(self.backups.turns.acquire()).await?;
        Ok(!unless_stalled(self.history.has_keys(self.target.keys())).await??)
    }

    async fn claim(&self) -> Result<(), Stop> {
        let turn = unless_stalled(self.backups.turns.acquire()).await?;
        if unless_stalled(self.history.note(WRITER)).await?? == self.token {
            return Ok(());
        }
        unless_stalled(self.history.write_note(WRITER, self.token.clone())).await??;
        drop(turn);
        self.check().await
    }

    /// Uploads the chunks that `next` reads from `source` as one object, and replaces the object's estimated size.
    ///
    /// Reading the chunks advances `digest` to the object's last revision. If it then differs from `expected`, the
    /// upload is aborted.
    async fn upload<S, F>(
        &self,
        object: &mut Object,
        source: S,
        next: impl Fn(S) -> F,
        (digest, expected): (&Digest, Option<u64>),
    ) -> Result<(), Stop>
    where
        F: Future<Output = Result<(Bytes, Option<S>), BackupError>>,
    {
        self.written.lock().know(object);
        let mut upload = self.history.upload(object, &self.opened.recipients);
        let revision = object.through;
        let sent = async {
            let mut rest = Some(source);
            while let Some(source) = rest {
                let bytes;
                (bytes, rest) = next(source).await?;
                unless_stalled(upload.write(bytes)).await??;
            }
            if expected.is_some_and(|expected| expected != digest.value()) {
                return Err(differs_at(revision));
            }
            Ok::<_, Stop>(())
        };
        if let Err(stop) = sent.await {
            unless_stalled(upload.abort()).await?;
            return Err(stop);
        }
        let finished = (self.history).finish(upload, object, digest.value(), self.age_ms());
        let bytes = unless_stalled(finished).await??;
        object.bytes = bytes;
        Ok(())
    }

    /// Uploads the changes after the last archived revision, and returns the new last revision. `marks` is called when
    /// the upload may start. It returns revisions with timestamps, and the upload ends at the last of them.
    pub async fn write_changes(&self, marks: impl FnOnce() -> Vec<Mark>) -> Result<i64, Stop> {
        self.claim().await?;
        let _turn = unless_stalled(self.backups.turns.acquire()).await?;
        let (end, digest) = self.pinned_end()?.expect("the continuous mode keeps a pin");
        let marks = changes::times(end.later(end.revision())?, marks()).await?;
        let digest = Arc::new(Digest::new(&self.secret, digest));
        let last = *marks.last().expect("a later revision was noted");
        let mut object = Object {
            after: end.revision(),
            through: last.revision,
            time_ms: last.time_ms,
            bytes: 0,
        };
        let pinned = end.later(object.through)?;
        let users_written_at = self.backups.users_written_at();
        let changes = Changes::new(end, object.through, marks, users_written_at, digest.clone());
        self.upload(&mut object, changes, Changes::next, (&digest, None))
            .await?;
        let mut written = self.written.lock();
        (written.end, written.digest) = (object.through, digest.value());
        written.pinned = Some(pinned);
        if (written.base.as_ref()).is_some_and(|base| base.through < object.through) {
            written.changes.push(object);
        }
        Ok(last.revision)
    }

    /// Writes a base backup. In the continuous mode its digest must match the archived changes, so a corrupt replica
    /// writes no base.
    pub async fn write_base(&self, previous: Option<&Object>) -> Result<Object, Stop> {
        let Backups { registry, pace, .. } = &*self.backups;
        let _turn = self.backups.base_turn.lock().await;
        self.claim().await?;
        // A base backup implies that its revision was the latest at its timestamp. So confirm that this leader is not
        // stale.
        let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
        running(&self.group)?.linearizable(deadline).await?;
        let (end, digest) = (self.pinned_end()?, Arc::new(Digest::new(&self.secret, 0)));
        let export = Export::begin(&running(&self.group)?, registry, pace.clone()).await?;
        let mut base = Object {
            after: 0,
            through: export.header().revision,
            time_ms: export.header().time_ms,
            bytes: 0,
        };
        // Of two bases with one revision, a restore takes the one with the later time.
        if let Some(previous) = previous.filter(|it| it.through == base.through) {
            base.time_ms = time::now_ms().max(previous.time_ms.saturating_add(1));
        }
        let mut expected = None;
        if let Some((end, digest)) = end {
            let digest = Digest::new(&self.secret, digest);
            let digests = digests::after_events(end, digest, [base.through], pace).await?;
            expected = digests.into_values().next();
            // Wait until the archived changes reach the base's revision. Otherwise a new leader, which continues from
            // the latest base, would leave a gap in the changes.
            while self.written.lock().end < base.through {
                tokio::time::sleep(limits::BACKUP_TICK).await;
            }
        }
        let (pinned, measured) = (
            export.pinned().later(base.through)?,
            export.pinned().later(base.through)?,
        );
        let size = move || {
            Ok(mvcc::retained_bytes(
                &measured.view()?,
                measured.revision(),
            )?)
        };
        base.bytes = blocking(size).await?;
        let export = export.for_archive(digest.clone(), self.backups.users_written_at());
        self.upload(&mut base, export, Export::next, (&digest, expected))
            .await?;
        let mut written = self.written.lock();
        written.base = Some(base.clone());
        written.changes.retain(|it| it.through > base.through);
        written.known.retain(|it| it.0 >= base.through);
        if written.pinned.is_none() {
            (written.end, written.digest) = (base.through, digest.value());
            written.pinned = self.target.is_continuous().then_some(pinned);
        }
        Ok(base)
    }
}

pub(super) fn differs_at(revision: i64) -> Stop {
    Stop::Diverged(format!(
        "the archive differs from the leader's replica at revision {revision}"
    ))
}
