//! The node's part of backups: snapshots on request, the archive in `backup.to`, and restores.
//!
//! ```text
//!   replica ── export ──▶ snapshot for a client
//!   leader ─── archiver ─┬─ export ──▶ base ─────┐
//!                        └─ changes ─▶ changes ──┴─▶ archive
//!   client ─── restore ──▶ registry, then the log of a new group
//! ```
//!
//! Backups only read the applied state, on threads that may block. Consensus never waits for them.

mod archiver;
mod changes;
mod export;
mod pinned;
mod progress;
mod restore;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, stream};
use holdfast_backup::{
    Location,
    archive::{Archive, Keep},
};
use holdfast_config::{BackupConfig, BackupKeep, BackupMode};
use holdfast_consensus::{
    group::{Group, GroupError},
    raft::{GroupId, NodeId},
};
use holdfast_mvcc as mvcc;
use holdfast_store::state::StateError;
use parking_lot::Mutex;
use tokio::{
    sync::{OnceCell, Semaphore, mpsc},
    task::{AbortHandle, JoinSet},
};

pub use holdfast_backup::encryption::Recipients;

pub use self::restore::RestoreError;
use self::{archiver::Archiver, export::Export, progress::Progress};
use crate::{ChangeError, Keyspaces, Registry, SYSTEM_GROUP, events::Kind, limits};

/// Why a backup was not made.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The archive failed, or its location is wrong.
    #[error(transparent)]
    Archive(#[from] holdfast_backup::Error),
    /// The keyspace does not answer.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The registry does not answer.
    #[error(transparent)]
    Registry(#[from] ChangeError),
    /// The replica cannot be read.
    #[error(transparent)]
    Read(#[from] mvcc::ReadError<StateError>),
    /// Something happened that a new attempt will not meet.
    #[error("{0}")]
    Interrupted(&'static str),
}

impl From<mvcc::StateError<StateError>> for BackupError {
    fn from(error: mvcc::StateError<StateError>) -> Self {
        Self::Read(error.into())
    }
}

/// The backups of one node.
pub struct Backups {
    keyspaces: Arc<Keyspaces>,
    registry: Arc<Registry>,
    target: Option<Arc<Target>>,
    /// Held while a chunk of any snapshot is read, and for the pause after it.
    pace: Arc<tokio::sync::Mutex<()>>,
    snapshots: Arc<Semaphore>,
    /// The keyspaces that this node archives.
    archived: Mutex<BTreeMap<GroupId, Arc<Progress>>>,
}

/// The archive, with what all its writers on this node share.
struct Target {
    location: Location,
    recipients: Recipients,
    keep: Keep,
    interval: Duration,
    is_continuous: bool,
    /// The archive and the cluster's backup id, after the first success.
    opened: OnceCell<(Archive, u64)>,
    base_turn: tokio::sync::Mutex<()>,
    /// For listings and sets of changes. A directory that hangs must not take all threads of the node.
    turns: Semaphore,
    failures: AtomicU64,
}

/// How far the archive has one keyspace.
pub struct Archived {
    /// The keyspace.
    pub keyspace: String,
    /// The last revision in the archive; 0 if that is not known yet.
    pub revision: i64,
    /// The age of the oldest write that is not in the archive.
    pub lag: Duration,
    /// The lag is longer than the mode of backup explains.
    pub is_behind: bool,
    /// When the archive was last written, in milliseconds since 1970; 0 if that is not known.
    pub written_at_ms: u64,
    /// Why the last attempt failed, until one succeeds.
    pub error: Option<String>,
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| BackupError::Interrupted("the node is stopping"))?
}

impl Target {
    fn new(config: &BackupConfig) -> Result<Self, BackupError> {
        let location: Location = config.to.trim().parse()?;
        location.check()?;
        Ok(Self {
            location,
            recipients: Recipients::parse(&config.encrypt_to)?,
            keep: match config.keep().map_err(BackupError::Interrupted)? {
                BackupKeep::Period(period) => Keep::Period(period),
                BackupKeep::Bases(count) => Keep::Bases(count),
            },
            interval: Duration::from_millis(config.interval_ms),
            is_continuous: config.mode == BackupMode::Continuous,
            opened: OnceCell::new(),
            base_turn: tokio::sync::Mutex::new(()),
            turns: Semaphore::new(limits::BACKUP_UPLOADS_MAX),
            failures: AtomicU64::new(0),
        })
    }

    /// The lag beyond which a backup is behind.
    fn lag_max(&self) -> Duration {
        if self.is_continuous {
            return limits::BACKUP_LAG_MAX;
        }
        self.interval.saturating_add(limits::BACKUP_LAG_MAX)
    }
}

impl Backups {
    /// Fails if `backup.to` is wrong or lacks credentials. It does not contact the store.
    pub fn new(
        config: &BackupConfig,
        keyspaces: Arc<Keyspaces>,
        registry: Arc<Registry>,
    ) -> Result<Arc<Self>, BackupError> {
        let target = (!config.to.trim().is_empty()).then(|| Target::new(config));
        Ok(Arc::new(Self {
            keyspaces,
            registry,
            target: target.transpose()?.map(Arc::new),
            pace: Arc::default(),
            snapshots: Arc::new(Semaphore::new(limits::SNAPSHOTS_RUNNING_MAX)),
            archived: Mutex::default(),
        }))
    }

    /// Streams a snapshot that has every write acknowledged so far. Returns its revision, and its bytes in pieces,
    /// each with whether it is the last.
    pub async fn snapshot(
        &self,
        group: &Arc<Group>,
        deadline: Instant,
    ) -> Result<
        (
            i64,
            impl Stream<Item = Result<(Bytes, bool), BackupError>> + use<>,
        ),
        BackupError,
    > {
        let place = self.snapshots.clone().try_acquire_owned();
        let place = place.map_err(|_| GroupError::Overloaded)?;
        group.linearizable(deadline).await?;
        let export = Export::begin(group, &self.registry, self.pace.clone()).await?;
        let revision = export.header().revision;
        // A task owns the export, so that its pin ends although the client stops reading.
        let (sender, pieces) = mpsc::channel(1);
        let (registry, keyspace) = (self.registry.clone(), group.keyspace().to_owned());
        tokio::spawn(async move {
            let (_place, mut next) = (place, Some(export));
            while let Some(export) = next.take() {
                let piece = export.next().await.map(|(bytes, rest)| {
                    next = rest;
                    (bytes, next.is_none())
                });
                let is_complete = matches!(piece, Ok((_, true)));
                let sent = sender.send_timeout(piece, limits::SNAPSHOT_STALL_MAX);
                if sent.await.is_err() {
                    return;
                }
                if is_complete {
                    let text = format!("sent a snapshot of revision {revision} to a client");
                    registry.events.record(Kind::Backup, &keyspace, text);
                }
            }
        });
        let pieces = stream::unfold(Some(pieces), |pieces| async move {
            let mut pieces = pieces?;
            let stalled = BackupError::Interrupted("the client read the snapshot too slowly");
            let piece = pieces.recv().await.unwrap_or(Err(stalled));
            let goes_on = matches!(piece, Ok((_, false)));
            Some((piece, goes_on.then_some(pieces)))
        });
        Ok((revision, pieces))
    }

    /// The keyspaces that this node archives at the moment.
    pub fn archived(&self) -> Vec<Archived> {
        let all = self.archived.lock();
        all.values().map(|progress| progress.report()).collect()
    }

    /// Failed attempts to write to the archive; `None` if there is no archive.
    pub fn failures(&self) -> Option<u64> {
        Some(self.target.as_ref()?.failures.load(Ordering::Relaxed))
    }

    /// Archives the keyspaces that `node` leads, until this is dropped.
    pub fn run(self: Arc<Self>, node: NodeId) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Some(target) = &self.target else {
                return;
            };
            let (mut tasks, mut running) =
                (JoinSet::new(), BTreeMap::<GroupId, AbortHandle>::new());
            loop {
                tokio::time::sleep(limits::BACKUP_TICK).await;
                while tasks.try_join_next().is_some() {}
                let mut before = std::mem::take(&mut running);
                for group in self.keyspaces.served() {
                    let leads = group.leadership().borrow().leader == Some(node);
                    // The empty keyspaces of a new cluster must not hide the backups of the lost one.
                    if !leads || group.id() == SYSTEM_GROUP || group.read().0.revisions.current == 1
                    {
                        continue;
                    }
                    let task = before
                        .remove(&group.id())
                        .filter(|task| !task.is_finished());
                    let task = task.unwrap_or_else(|| {
                        let archiver = Archiver::new(&self, target.clone(), &group);
                        let progress = archiver.progress();
                        self.archived.lock().insert(group.id(), progress);
                        tasks.spawn(archiver.run())
                    });
                    running.insert(group.id(), task);
                }
                before.values().for_each(AbortHandle::abort);
                let mut archived = self.archived.lock();
                archived.retain(|group, _| running.contains_key(group));
                archived.values().for_each(|it| it.warn_if_behind());
            }
        })
    }
}
