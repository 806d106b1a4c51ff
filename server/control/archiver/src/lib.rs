//! The node's part of backups: snapshots on request, the archive in `backup.to`, and restores.
//!
//! ```text
//!   replica ── export ──▶ snapshot for a client
//!   settings of all nodes ─▶ target
//!   leader ─── archiver ─┬─ timeline: may it continue? ◀──────────┐
//!                        ├─ writer ─┬─ export ──▶ base ─────┐     │
//!                        │          └─ changes ─▶ changes ──┴─▶ archive
//!                        └─ verify ◀──────────────────────────────┘
//!   leader of `system` ─── catalog: users and settings ─▶ archive
//!   client ─── restore ──▶ registry, then the log of a new group
//! ```
//!
//! Backups only read the applied state, on threads that may block. Consensus never waits for them.

mod archiver;
mod catalog;
mod changes;
mod digests;
mod export;
pub mod limits;
mod pinned;
mod progress;
mod raise;
mod restore;
mod settings;
mod target;
mod timeline;
mod verify;
mod writer;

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
use holdfast_config::BackupConfig;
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

pub use self::catalog::accounts_of;
pub use self::restore::{Begun, RestoreError};
use self::{
    archiver::Archiver,
    export::Export,
    progress::Progress,
    target::{Target, Targets},
};
use holdfast_keyspace::{ChangeError, Keyspaces, Registry, SYSTEM_GROUP, events::Kind};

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
    targets: Targets,
    /// The cluster's backup id and its secret for digests, after the first success.
    drawn: OnceCell<(u64, Bytes)>,
    /// Held while a chunk of any snapshot is read, and for the pause after it.
    pace: Arc<tokio::sync::Mutex<()>>,
    snapshots: Arc<Semaphore>,
    /// The keyspaces that this node archives.
    archived: Mutex<BTreeMap<GroupId, Arc<Progress>>>,
    /// A node writes one base at a time, runs one verification, and checks one listing.
    base_turn: tokio::sync::Mutex<()>,
    verify_turn: tokio::sync::Mutex<()>,
    check_turn: tokio::sync::Mutex<()>,
    /// For listings and sets of changes. A directory that hangs must not take all threads of the node.
    turns: Semaphore,
    failures: AtomicU64,
    /// Why this node, as the leader of `system`, cannot back up users and settings.
    catalog_warning: Mutex<Option<String>>,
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
    /// Why the last attempt failed, or what is wrong with the archive.
    pub error: Option<String>,
    /// The history that is written; empty if that is not known yet.
    pub history: String,
    /// When the archive was last verified, in milliseconds since 1970; 0 if it never was.
    pub verified_at_ms: u64,
    /// The revision that was verified then.
    pub verified_revision: i64,
    /// The verification is overdue.
    pub is_unverified: bool,
    /// Only bases are written.
    pub is_scheduled: bool,
}

impl Archived {
    /// It is not failing, not behind, and its verification is not overdue.
    pub fn is_healthy(&self) -> bool {
        self.error.is_none() && !self.is_behind && !self.is_unverified
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| BackupError::Interrupted("the node is stopping"))?
}

/// Reads one chunk of a replica, and then keeps all other readers of this node waiting for a while.
async fn paced<T: Send + 'static>(
    pace: &tokio::sync::Mutex<()>,
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let _turn = pace.lock().await;
    let begun = Instant::now();
    let done = blocking(work).await;
    // On a busy machine a chunk takes longer, and so the pause grows.
    let pause = begun.elapsed() * limits::SNAPSHOT_PAUSE_FACTOR;
    tokio::time::sleep(pause.min(limits::SNAPSHOT_PAUSE_MAX)).await;
    done
}

/// A file system can hang for good. The caller holds a pin, so it must not wait that long.
async fn unless_stalled<T>(step: impl Future<Output = T>) -> Result<T, BackupError> {
    let done = tokio::time::timeout(limits::BACKUP_STALL_MAX, step).await;
    done.map_err(|_| BackupError::Interrupted("the store does not answer"))
}

impl Backups {
    /// Fails if `backup.to` is wrong or lacks credentials. It does not contact the store.
    pub fn new(
        config: &BackupConfig,
        keyspaces: Arc<Keyspaces>,
        registry: Arc<Registry>,
    ) -> Result<Arc<Self>, BackupError> {
        Ok(Arc::new(Self {
            keyspaces,
            targets: Targets::new(config, registry.clone())?,
            registry,
            drawn: OnceCell::new(),
            pace: Arc::default(),
            snapshots: Arc::new(Semaphore::new(limits::SNAPSHOTS_RUNNING_MAX)),
            archived: Mutex::default(),
            base_turn: Default::default(),
            verify_turn: Default::default(),
            check_turn: Default::default(),
            turns: Semaphore::new(limits::BACKUP_UPLOADS_MAX),
            failures: AtomicU64::new(0),
            catalog_warning: Mutex::default(),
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
        let target = self.targets.current();
        target.map(|_| self.failures.load(Ordering::Relaxed))
    }

    /// Where the backups of the cluster go, if it makes any.
    pub fn location(&self) -> Option<String> {
        Some(self.targets.current()?.location().to_owned())
    }

    /// Whether this node leads `system` and cannot back up users and settings.
    pub fn is_catalog_failing(&self) -> bool {
        self.catalog_warning.lock().is_some()
    }

    /// What an operator should change on this node.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.targets.warnings();
        warnings.extend(self.catalog_warning.lock().clone());
        warnings
    }

    /// The id of the first history of a keyspace, and the cluster's secret for digests.
    async fn first_history(&self, group: GroupId) -> Result<(String, Bytes), BackupError> {
        let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
        let draw = || async {
            let id = self.registry.backup_id(deadline).await?;
            Ok::<_, BackupError>((id, self.registry.backup_secret(deadline).await?))
        };
        let (backup_id, secret) = self.drawn.get_or_try_init(draw).await?;
        // A recovered cluster has the old backup id, but may have lost revisions. Its cluster id is new.
        let cluster_id = self.registry.members.cluster_id();
        if cluster_id == 0 {
            return Err(BackupError::Interrupted("the cluster has no id yet"));
        }
        let id = format!("{:016x}-{group}", backup_id ^ cluster_id);
        Ok((id, secret.clone()))
    }

    /// The id of the history that a keyspace writes now, and the cluster's secret for digests.
    async fn history_of(&self, group: &Group) -> Result<(String, Bytes), BackupError> {
        let (first, secret) = self.first_history(group.id()).await?;
        let (id, _) = self.registry.backup_history(group.keyspace(), &first)?;
        Ok((id, secret))
    }

    /// Makes a keyspace leave the history `present`. Returns the id of the next; `None` if it has already left.
    async fn start_successor(
        &self,
        group: &Group,
        present: &str,
    ) -> Result<Option<String>, BackupError> {
        let (first, _) = self.first_history(group.id()).await?;
        let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
        let next =
            (self.registry).succeed_backup_history(group.keyspace(), &first, present, deadline);
        Ok(next.await?)
    }

    /// Archives the keyspaces that `node` leads, until this is dropped.
    pub fn run(self: Arc<Self>, node: NodeId) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                _ = self.targets.run(node) => {}
                _ = catalog::run(&self, node) => {}
                () = self.run_archivers(node) => {}
            }
        })
    }

    async fn run_archivers(self: &Arc<Self>, node: NodeId) {
        let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<GroupId, AbortHandle>::new());
        let mut used: Option<Arc<Target>> = None;
        loop {
            tokio::time::sleep(limits::BACKUP_TICK).await;
            while tasks.try_join_next().is_some() {}
            let target = self.targets.current();
            if target.as_ref().map(Arc::as_ptr) != used.as_ref().map(Arc::as_ptr) {
                tasks.shutdown().await;
                running.clear();
                self.archived.lock().clear();
                used = target;
            }
            let Some(target) = &used else {
                continue;
            };
            let mut before = std::mem::take(&mut running);
            for group in self.keyspaces.served() {
                let leads = group.leadership().borrow().leader == Some(node);
                // The empty keyspaces of a new cluster must not hide the backups of the lost one.
                if !leads || group.id() == SYSTEM_GROUP || group.read().0.revisions.current == 1 {
                    continue;
                }
                let task = before
                    .remove(&group.id())
                    .filter(|task| !task.is_finished());
                let task = task.unwrap_or_else(|| {
                    let archiver = Archiver::new(self, target.clone(), &group);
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
    }
}
