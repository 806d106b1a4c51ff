//! Backups in a running node: snapshots for clients, the continuous archive in `backup.to`, and restores.
//!
//! ```text
//!   replica ── export ── for_client ──▶ snapshot for a client
//!   settings of all nodes ─▶ target
//!   leader ─── archiver ─┬─ timeline: may it continue? ◀──────────┐
//!                        ├─ writer ─┬─ export ──▶ base ─────┐     │
//!                        │          └─ changes ─▶ changes ──┴─▶ archive
//!                        └─ verify ◀──────────────────────────────┘
//!   leader of `system` ─── catalog: users, settings, histories ─▶ archive
//!   every node ─── witness: are the uploads of the others there? ◀─ archive
//!   client ─── restore ──▶ registry, then the log of a new group
//! ```
//!
//! A *base* is a full backup of a keyspace. A *history* is the sequence of its bases and of the changes between them.
//!
//! Backups only read the applied state, on blocking threads. Consensus never waits for them.

mod archiver;
mod catalog;
mod changes;
mod digests;
mod export;
mod for_client;
mod kept;
pub mod limits;
mod pinned;
mod progress;
mod raise;
mod restore;
mod settings;
mod target;
mod timeline;
mod verify;
mod witness;
mod writer;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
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
use holdfast_proto::v1::BackupAccounts;
use holdfast_store::state::StateError;
use parking_lot::Mutex;
use tokio::{
    sync::{OnceCell, Semaphore, mpsc},
    task::{AbortHandle, JoinSet},
};

pub use holdfast_backup::encryption::Recipients;

pub use self::catalog::{Leaders, accounts_of};
pub use self::for_client::{ForEtcd, Format};
pub use self::restore::{Begun, RestoreError};
use self::{
    archiver::Archiver,
    export::Export,
    for_client::Chunks,
    progress::Progress,
    target::{Target, Targets},
};
use holdfast_keyspace::{ChangeError, Keyspaces, Registry, SYSTEM_GROUP, events::Kind};

/// Why a backup was not made.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The backup storage failed, or its location is invalid.
    #[error(transparent)]
    Archive(#[from] holdfast_backup::Error),
    /// A request to the keyspace's Raft group failed.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// A request to the registry failed.
    #[error(transparent)]
    Registry(#[from] ChangeError),
    /// The replica cannot be read.
    #[error(transparent)]
    Read(#[from] mvcc::ReadError<StateError>),
    /// A problem that is usually temporary stopped the backup. The text names the problem.
    #[error("{0}")]
    Interrupted(&'static str),
}

impl From<mvcc::StateError<StateError>> for BackupError {
    fn from(error: mvcc::StateError<StateError>) -> Self {
        Self::Read(error.into())
    }
}

/// Runs the snapshots, archiving and restores of one node.
pub struct Backups {
    keyspaces: Arc<Keyspaces>,
    registry: Arc<Registry>,
    targets: Targets,
    /// The cluster's backup id and its secret for digests, cached after the first successful read.
    drawn: OnceCell<(u64, Bytes)>,
    /// Throttles exports: held while a chunk of any snapshot is read, and during the pause after it.
    pace: Arc<tokio::sync::Mutex<()>>,
    snapshots: Arc<Semaphore>,
    /// The progress of each keyspace that this node archives.
    archived: Mutex<BTreeMap<GroupId, Arc<Progress>>>,
    /// These three locks limit a node to one base upload, one verification and one listing check at a time.
    base_turn: tokio::sync::Mutex<()>,
    verify_turn: tokio::sync::Mutex<()>,
    check_turn: tokio::sync::Mutex<()>,
    /// Limits concurrent listings and uploads of changes, so that a hung directory cannot block all threads.
    turns: Semaphore,
    failures: AtomicU64,
    /// The last result of [`Self::users_written_at`]. It saves decoding the users for each upload.
    users_written_at: AtomicI64,
    /// Why this node, as the leader of `system`, cannot back up users and settings.
    catalog_warning: Mutex<Option<String>>,
    /// Which upload of another node this node does not find in the archive.
    missed_upload: Mutex<Option<String>>,
}

const LEFT_OUT: &str = "its leader has backup.to = none; give that node the setting of the others";

/// The backup status of one keyspace.
#[derive(Default)]
pub struct Archived {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The last revision in the archive; 0 if that is not known yet.
    pub revision: i64,
    /// The age of the oldest write that is not in the archive.
    pub lag: Duration,
    /// Whether the backup lags by more time than its mode allows.
    pub is_behind: bool,
    /// When the archive was last written, in milliseconds since 1970; 0 if that is not known.
    pub written_at_ms: u64,
    /// Why the last attempt failed, or what is wrong with the archive.
    pub error: Option<String>,
    /// The id of the backup history that is being written; empty if it is not known yet.
    pub history: String,
    /// When the archive was last verified, in milliseconds since 1970; 0 if it never was.
    pub verified_at_ms: u64,
    /// The revision that the last verification covered.
    pub verified_revision: i64,
    /// Whether the verification is overdue.
    pub is_unverified: bool,
    /// Whether the mode is `scheduled`, which writes only full backups.
    pub is_scheduled: bool,
}

impl Archived {
    /// Returns whether the backup has no error, is not behind, and has no overdue verification.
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

/// Runs `work`, which reads one chunk of a replica. Then delays all backup reads of this node, to limit their load.
async fn paced<T: Send + 'static>(
    pace: &tokio::sync::Mutex<()>,
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let _turn = pace.lock().await;
    let begun = Instant::now();
    let done = blocking(work).await;
    // The pause is proportional to the chunk's duration, so backups slow down on a busy machine.
    let pause = begun.elapsed() * limits::SNAPSHOT_PAUSE_FACTOR;
    tokio::time::sleep(pause.min(limits::SNAPSHOT_PAUSE_MAX)).await;
    done
}

/// Runs `step` with a timeout. A file system can hang forever, and the caller's pinned revision blocks garbage
/// collection.
async fn unless_stalled<T>(step: impl Future<Output = T>) -> Result<T, BackupError> {
    let done = tokio::time::timeout(limits::BACKUP_STALL_MAX, step).await;
    done.map_err(|_| BackupError::Interrupted("the store does not answer"))
}

impl Backups {
    /// Creates the service without contacting the backup storage. Fails if `backup.to` is invalid or lacks credentials.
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
            users_written_at: AtomicI64::new(0),
            catalog_warning: Mutex::default(),
            missed_upload: Mutex::default(),
        }))
    }

    /// Starts a snapshot of what the local replica has applied. Returns its revision and its chunks. Each chunk has a
    /// flag that says whether it is the last.
    pub async fn snapshot(
        &self,
        group: &Arc<Group>,
        accounts: Option<BackupAccounts>,
        format: Format,
    ) -> Result<
        (
            i64,
            impl Stream<Item = Result<(Bytes, bool), BackupError>> + use<>,
        ),
        BackupError,
    > {
        let place = self.snapshots.clone().try_acquire_owned();
        let place = place.map_err(|_| GroupError::Overloaded)?;
        let export = Export::begin(group, &self.registry, self.pace.clone()).await?;
        let revision = export.header().revision;
        let chunks = blocking(move || Chunks::new(export, accounts, format)).await?;
        let pace = self.pace.clone();
        // A separate task owns the export, so that its pinned revision is released even if the client stops reading.
        let (sender, pieces) = mpsc::channel(1);
        let (registry, keyspace) = (self.registry.clone(), group.keyspace().to_owned());
        holdfast_host::task::spawn(async move {
            let (_place, mut next) = (place, Some(chunks));
            while let Some(chunks) = next.take() {
                let piece = chunks.next(&pace).await.map(|(bytes, rest)| {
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
            let has_more = matches!(piece, Ok((_, false)));
            Some((piece, has_more.then_some(pieces)))
        });
        Ok((revision, pieces))
    }

    /// Returns the backup status of each keyspace that this node archives, or should archive.
    pub fn archived(&self) -> Vec<Archived> {
        if self.targets.is_left_out() {
            let failing = |group: Arc<Group>| Archived {
                keyspace: group.keyspace().to_owned(),
                error: Some(LEFT_OUT.to_owned()),
                ..Archived::default()
            };
            return self.due_groups().into_iter().map(failing).collect();
        }
        let all = self.archived.lock();
        all.values().map(|progress| progress.report()).collect()
    }

    /// Returns the number of failed attempts to write to the archive, or `None` if there is no archive.
    pub fn failures(&self) -> Option<u64> {
        let target = self.targets.current();
        target.map(|_| self.failures.load(Ordering::Relaxed))
    }

    /// Returns the cluster's backup location, or `None` if it makes no backups.
    pub fn location(&self) -> Option<String> {
        self.targets.location()
    }

    /// Returns whether this node leads `system` and cannot back up users and settings.
    pub fn is_catalog_failing(&self) -> bool {
        self.catalog_problem().is_some()
    }

    fn catalog_problem(&self) -> Option<String> {
        if self.targets.is_left_out() && self.registry.system().is_some_and(|it| it.is_led_here()) {
            return Some("users and settings are not backed up, because it leads `system` and has backup.to = none".to_owned());
        }
        self.catalog_warning.lock().clone()
    }

    /// Returns the problems that keep this node from writing backups, apart from the errors of single keyspaces.
    pub fn problems(&self) -> Vec<String> {
        let missed = self.missed_upload.lock().clone();
        let problems = [self.targets.unreachable(), self.catalog_problem(), missed];
        problems.into_iter().flatten().collect()
    }

    /// Returns the text of the marker file that this node finds in the archive.
    pub fn archive_mark(&self) -> Option<String> {
        self.targets.mark()
    }

    /// Returns the groups that this node must back up.
    fn due_groups(&self) -> Vec<Arc<Group>> {
        let mut groups = self.keyspaces.served();
        groups.retain(|group| {
            // Skip empty keyspaces. In a new cluster, their backups would hide those of the lost cluster.
            let is_empty = self.registry.written_revision(group) == 1;
            let is_kept = group.raft().shared().is_kept();
            group.is_led_here() && group.id() != SYSTEM_GROUP && !is_empty && !is_kept
        });
        groups
    }

    /// Returns the backup problems of this node that an operator should fix.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.targets.warnings();
        warnings.extend(self.catalog_warning.lock().clone());
        warnings.extend(self.missed_upload.lock().clone());
        warnings.extend(self.keyspaces.held_because());
        warnings
    }

    /// Returns the id of a keyspace's first backup history, and the cluster's secret for digests.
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

    /// Returns the archive ids of the clusters from which this cluster was recovered. Call `first_history` first.
    fn recovered_from(&self) -> Vec<String> {
        let (backup_id, _) = self.drawn.get().expect("the backup id was drawn");
        let roster = self.registry.members.now();
        let former = roster.former_cluster_ids.iter();
        former
            .map(|id| format!("{:016x}", backup_id ^ id))
            .collect()
    }

    /// Returns the revision of `system` at which the users last changed, as far as this node knows.
    fn users_written_at(&self) -> i64 {
        let known = self.users_written_at.load(Ordering::Relaxed);
        let policy = self
            .registry
            .system()
            .map(|it| Registry::policy_after(&it, known));
        let Some(Ok(Some((_, revision)))) = policy else {
            return known;
        };
        self.users_written_at.fetch_max(revision, Ordering::Relaxed);
        revision
    }

    /// Returns the id of a keyspace's current backup history, and the cluster's secret for digests.
    async fn history_of(&self, group: &Group) -> Result<(String, Bytes), BackupError> {
        let (first, secret) = self.first_history(group.id()).await?;
        let (id, _) = self.registry.backup_history(group.keyspace(), &first)?;
        Ok((id, secret))
    }

    /// Replaces the current backup history, `present`. Returns the new id, or `None` if it was already replaced.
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

    /// Archives the keyspaces that `node` leads, until the future is dropped.
    pub fn run(self: Arc<Self>, node: NodeId, leaders: Arc<dyn Leaders>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                _ = self.targets.run(node) => {}
                _ = catalog::run(&self, node, &*leaders) => {}
                _ = witness::run(&self, node, &*leaders) => {}
                _ = kept::drop_when_due(&self.registry, &self.keyspaces, node) => {}
                () = self.run_archivers() => {}
            }
        })
    }

    async fn run_archivers(self: &Arc<Self>) {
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
            for group in self.due_groups() {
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
