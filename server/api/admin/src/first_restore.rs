//! Restores a backup into a new cluster before it serves, for the setting `restore.from` or from etcd's directory.
//!
//! ```text
//!   no record ─┬─ the cluster has data ─────────────────────────────────┬─▶ over: each node serves
//!              └─ it is empty ─▶ one node runs the restore ─▶ it works ─┘
//!                                   ▲        └─ it fails, or the node does ─┐
//!                                   └───────────────────────────────────────┘
//! ```
//!
//! - A node with the setting serves no keyspace until its replica of `system` says that the restore is over. So a
//!   client never sees a store that is empty, partly restored, or without its users.
//! - A node without the setting waits too, once its roster or the restore's record shows the restore. So only the
//!   restore changes the cluster.
//! - The record is replicated, so the restore happens once, although the setting stays.
//! - An attempt continues the recorded plan of an earlier one. A cluster that cannot restore waits, and says why.
//! - `auth.found_with_root` acts after the restore, so that the backup's users come first (`root.rs`).

mod own_cluster;
mod recorder;
mod rehearsal;
mod root;

use std::{sync::Arc, time::Instant};

use futures_util::future::BoxFuture;
use holdfast_backup::{
    Location, Source,
    archive::{Archive, At},
    encryption::Identities,
    time,
};
use holdfast_config::RestoreConfig;
use holdfast_detector::State;
use holdfast_keyspace::{SYSTEM, events::Kind};
use holdfast_proto::registry::FirstRestoreRecord;
use holdfast_restore::{
    Live, Plan, Request,
    load::Event,
    operation::{self, Operation},
    survey,
};
use holdfast_units::Progress;
use tokio::time::sleep;

pub use self::own_cluster::OwnCluster;
use crate::limits;

type Failure = Box<dyn std::error::Error + Send + Sync>;

const WAITING: &str =
    "the cluster serves when it has restored its backup (restore.from) or etcd's directory";
const NEWEST_IS_LOST: &str = "only a lost member had etcd's newest state. To take this member's, move its etcd-member-N/ into an \
    empty data directory as member/, and start with --force-new-cluster";

/// A blocking function that opens the data of a stopped etcd.
pub type OpenSource = Arc<dyn Fn() -> Result<Source, Failure> + Send + Sync>;

/// The restore into a new cluster that a node requests at its start.
pub struct FirstRestore {
    /// The source of the data. `None` if only other nodes have the data.
    origin: Option<Origin>,
    request: Request,
    /// True if the process restarts after the restore. It then accepts no clients.
    is_followed_by_restart: bool,
}

enum Origin {
    Backup(Box<RestoreConfig>, Location),
    Etcd(OpenSource),
}

enum Opened {
    Archive(Archive),
    File(Source),
}

impl FirstRestore {
    /// Returns the restore from a stopped etcd's data. If `open` is `None`, this node only waits for the restore.
    pub fn of_etcd(open: Option<OpenSource>, is_followed_by_restart: bool) -> Self {
        Self {
            origin: open.map(Origin::Etcd),
            is_followed_by_restart,
            request: Request {
                keep_leases: true,
                // A watch that has seen etcd's last revision resumes at the next one, so raise the revision by only 1.
                revision_bump: 1,
                grant_existing: true,
                ..Request::default()
            },
        }
    }

    /// Checks the settings. Returns `None` if they ask for no restore. The backup and the key need not exist, because a
    /// cluster that has data never reads them.
    pub fn of(config: &RestoreConfig) -> Result<Option<Self>, String> {
        let from = config.from.trim();
        if from.is_empty() {
            return Ok(None);
        }
        let wrong_time = "restore.at: must be a time with its zone, such as 2026-03-01T12:00:00Z";
        let at = match config.at.trim() {
            "" => At::Latest,
            at => At::Time(time::parse(at).ok_or(wrong_time)?),
        };
        let location: Location = from.parse().map_err(|why| format!("restore.from: {why}"))?;
        if let Some(warning) = location.warning() {
            tracing::warn!("restore.from: {warning}");
        }
        Ok(Some(Self {
            origin: Some(Origin::Backup(Box::new(config.clone()), location)),
            is_followed_by_restart: false,
            request: Request {
                at,
                history: config.history.clone(),
                allow_earlier: config.allow_earlier,
                allow_incomplete: config.allow_incomplete,

                default_settings: config.default_settings,
                lift_zones: config.lift_zones,
                // Users may exist already, but only an earlier attempt of this restore can have added them.
                grant_existing: true,
                ..Request::default()
            },
        }))
    }

    /// Refuses clients while the cluster waits for its first restore. This starts at once if this node `asks` for a
    /// restore or its roster names one. Otherwise it starts when the node sees the restore's record. The returned
    /// future does this node's part of the restore, and completes when the restore is over.
    pub fn hold_clients(asks: Option<Self>, cluster: OwnCluster) -> BoxFuture<'static, ()> {
        let awaits_restore = asks.is_some() || cluster.registry.members.now().begins_with_restore;
        let awaits_root = root::is_due(&cluster);
        if awaits_restore {
            cluster.hold(Some(WAITING.to_owned()));
        } else if awaits_root {
            cluster.hold(Some(root::WAITING.to_owned()));
        }
        Box::pin(async move {
            if awaits_root && !awaits_restore {
                root::until_founded(&cluster).await;
                cluster.hold(None);
            }
            loop {
                let changed = cluster.access.policies.next_change_of_system();
                let advanced = Self::advance(asks.as_ref(), &cluster).await;
                if awaits_root && awaits_restore && matches!(advanced, Ok(true)) {
                    root::until_founded(&cluster).await;
                }
                match advanced {
                    Ok(true) if asks.as_ref().is_some_and(|it| it.is_followed_by_restart) => return,
                    Ok(true) => return cluster.hold(None),
                    Err(error) if cluster.port.is_held() => {
                        cluster.hold(Some(format!("{WAITING}, which is delayed: {error}")))
                    }
                    Ok(false) | Err(_) => {}
                }
                if cluster.port.is_held() {
                    sleep(limits::FIRST_RESTORE_POLL_INTERVAL).await;
                } else {
                    changed.await;
                }
            }
        })
    }

    /// Does the next action that the restore's replicated record requires. Returns whether the restore is over.
    async fn advance(asks: Option<&Self>, cluster: &OwnCluster) -> Result<bool, Failure> {
        let (record, written_at) = cluster.registry.first_restore()?;
        if record.is_over {
            // The users were written before the restore's record, so this refresh enforces them before the first
            // request.
            cluster.access.policies.refresh_from_replica().await?;
            return Ok(!cluster.runs_dropped_keyspace()?);
        }
        if written_at > 0 {
            cluster.hold(Some(waiting_text(&record.problem)));
        }
        match asks {
            Some(restore) => restore.take_turn(cluster, record, written_at).await?,
            // This node restarted without the restore setting, so it gives up its claim to run the restore.
            None if cluster.own_claim().is_some() => cluster.record(|it| it.runner = 0).await?,
            None => {}
        }
        Ok(false)
    }

    /// Attempts the restore, unless another node is running it or the cluster already has data.
    async fn take_turn(
        &self,
        cluster: &OwnCluster,
        record: FirstRestoreRecord,
        written_at: i64,
    ) -> Result<(), Failure> {
        let registry = &cluster.registry;
        // Check for existing data only when restoring a backup. With etcd's data, founders serve no client until it is
        // loaded, so only a recovery can have raised a revision.
        let is_of_backup = matches!(self.origin, Some(Origin::Backup(..)));
        if is_of_backup && written_at == 0 && !cluster.is_empty().await? {
            let over = FirstRestoreRecord {
                is_over: true,
                ..record
            };
            if registry.write_first_restore(&over, 0, deadline()).await? {
                tracing::warn!(
                    "restore.from is ignored, because this cluster has data; to restore, use the flag --replace of holdfastctl, or \
                     start all nodes with empty directories"
                );
            }
            return Ok(());
        }
        let Some(origin) = &self.origin else {
            if cluster.is_recovered() {
                return Err(NEWEST_IS_LOST.into());
            }
            return Ok(());
        };
        let me = cluster.config.node.id;
        let is_running = |it: &holdfast_detector::Report| {
            it.node == record.runner && !matches!(it.state, State::Suspected(_))
        };
        if record.runner != me && cluster.reporter.report().iter().any(is_running) {
            return Ok(());
        }
        let claim = FirstRestoreRecord {
            runner: me,
            ..record
        };
        if registry
            .write_first_restore(&claim, written_at, deadline())
            .await?
        {
            self.attempt(origin, cluster, &claim.problem).await?;
        }
        Ok(())
    }

    /// Runs the restore until it ends or another node takes it over, and records the outcome.
    async fn attempt(
        &self,
        origin: &Origin,
        cluster: &OwnCluster,
        last_problem: &str,
    ) -> Result<(), Failure> {
        let registry = &cluster.registry;
        registry.read(deadline()).await?;
        let taken_over = async {
            while cluster.own_claim().is_some() {
                sleep(limits::FIRST_RESTORE_POLL_INTERVAL).await;
            }
        };
        let problem = tokio::select! {
            biased;
            () = taken_over => return Ok(()),
            restored = self.restore(origin, cluster) => restored.err().map(|error| with_flags_of_start(&error.to_string())),
        };
        let outcome = |record: &mut FirstRestoreRecord| {
            record.runner = 0;
            record.is_over = problem.is_none();
            record.problem = problem.clone().unwrap_or_default();
        };
        cluster.record(outcome).await?;
        let Some(problem) = problem else {
            let text = "the cluster is restored from its backup, and serves";
            registry.events.record(Kind::Backup, SYSTEM, text);
            return Ok(());
        };
        if problem != last_problem {
            tracing::error!(
                problem,
                "the backup is not restored, so no client is served; trying again"
            );
        }
        // Another node may try the restore meanwhile. It may have the credentials or the mount that this node lacks.
        sleep(limits::FIRST_RESTORE_RETRY_AFTER).await;
        Ok(())
    }

    async fn restore(&self, origin: &Origin, cluster: &OwnCluster) -> Result<(), Failure> {
        let live = cluster.live().await?;
        // A cluster recovery raises the revision even of an empty keyspace, which then seems to have data.
        let replace = matches!(origin, Origin::Etcd(_)) && cluster.is_recovered();
        let request = Request {
            replace,
            no_undo: replace,
            is_first: true,
            ..self.request.clone()
        };
        let (opened, from) = match origin {
            Origin::Backup(config, location) => {
                let opened = self.open(config, location).await;
                (
                    opened.map_err(|error| format!("{}: {error}", config.from))?,
                    config.from.trim(),
                )
            }
            Origin::Etcd(open) => {
                let open = open.clone();
                (
                    Opened::File(tokio::task::spawn_blocking(move || open()).await??),
                    "",
                )
            }
        };
        let planned = plan(opened, from, cluster, &live, &request).await;
        let mut operation = planned.map_err(|error| match from {
            "" => error.to_string(),
            from => format!("{from}: {error}"),
        })?;
        log_plan(&operation.plan);
        Ok(operation
            .run(cluster, &mut report_progress(cluster))
            .await?)
    }

    async fn open(&self, config: &RestoreConfig, location: &Location) -> Result<Opened, Failure> {
        let identity = Some(&config.identity).filter(|it| !it.as_os_str().is_empty());
        let identities = identity
            .map(|file| Identities::read(file))
            .transpose()?
            .unwrap_or_default();
        let path = location.directory().unwrap_or_default();
        if !tokio::fs::metadata(&path)
            .await
            .is_ok_and(|it| it.is_file())
        {
            let archive = Archive::open(location, false)
                .await?
                .with_identities(identities);
            return Ok(Opened::Archive(archive));
        }
        if self.request.at != At::Latest || !self.request.history.is_empty() {
            return Err(
                "it is a snapshot, and restore.at and restore.history need an archive".into(),
            );
        }
        let source = Source::open(&path, false, identities).await?;
        Ok(Opened::File(source))
    }
}

/// Logs the plan. The lines are numbered, because the logger would suppress the lines of similar keyspaces as repeats.
/// The warnings come first, because the logger also limits the number of different lines.
fn log_plan(plan: &Plan) {
    for (item, warning) in (1_u64..).zip(&plan.warnings) {
        tracing::warn!(item, "restore: {warning}");
    }
    for (item, line) in (1_u64..).zip(plan.to_string().lines()) {
        tracing::info!(item, "restore: {line}");
    }
}

/// Logs the restore's progress, and adds it to the error message of failed probes and refused calls.
fn report_progress(cluster: &OwnCluster) -> impl FnMut(Event<'_>) + Send {
    let (mut began, mut reported_at) = (Instant::now(), Instant::now());
    move |event| match event {
        Event::Restored { .. } => began = Instant::now(),
        Event::Loading(..) if reported_at.elapsed() < limits::FIRST_RESTORE_PROGRESS_INTERVAL => {}
        Event::Loading(step, keys) => {
            reported_at = Instant::now();
            let (keyspace, of) = (&step.saved.target, step.saved.contents.keys);
            let progress = Progress::after(began.elapsed(), keys, of);
            let progress = progress.describe(|count| format!("{count} keys"));
            tracing::info!(keyspace, keys, of, progress, "restore: loading");
            cluster.hold(Some(format!("{WAITING}; loading {progress}")));
        }
    }
}

/// Plans one attempt to restore the backup at `from`.
async fn plan(
    opened: Opened,
    from: &str,
    cluster: &OwnCluster,
    live: &Live,
    request: &Request,
) -> Result<Operation, Failure> {
    let origin = match opened {
        Opened::Archive(ref archive) => operation::Origin::Archive {
            archive,
            location: from,
        },
        Opened::File(source) => {
            let contents = source.check(|_| {}).await?;
            let mut survey = survey::of_file(source, contents, request)?;
            // Founders can have different etcd data. Give all of it one origin name, so that the next attempt accepts
            // what another founder has loaded.
            for saved in survey
                .backup
                .keyspaces
                .iter_mut()
                .filter(|_| from.is_empty())
            {
                "etcd's directory".clone_into(&mut saved.origin);
            }
            operation::Origin::File { survey, path: from }
        }
    };
    Ok(Operation::plan(cluster, origin, live, request, &mut |_| {}).await?)
}

/// Rewrites an error message for `holdfastctl restore` as one line for a node's log, with the node's flag names.
fn with_flags_of_start(refusal: &str) -> String {
    let flags = [
        "history",
        "identity",
        "allow-earlier",
        "allow-incomplete",
        "default-settings",
        "lift-zones",
    ];
    let renamed =
        |text: String, flag: &str| text.replace(&format!("--{flag}"), &format!("--restore-{flag}"));
    flags
        .into_iter()
        .fold(refusal.replace("\n ", " |"), renamed)
}

fn deadline() -> Instant {
    Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT
}

/// Says why clients are refused. `problem` is that of the last attempt, and is empty if none has failed.
fn waiting_text(problem: &str) -> String {
    match problem {
        "" => WAITING.to_owned(),
        _ => format!("{WAITING}, which fails: {problem}"),
    }
}
