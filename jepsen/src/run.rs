//! One run: a workload against a cluster under nemeses, and what came of it.
//!
//! ```text
//!  setup ─▶ load ───────────────────────────────▶ stop ─▶ last writes ─▶ final reads ─▶ states ─▶ verdict
//!             └─▶ nemeses: break, heal, break, heal … ─▶ heal all
//! ```
//!
//! - The load goes on while everything is healed, so that the recovery is seen by clients.
//! - The last writes, the final reads and the states of the nodes are taken when nothing is broken any more; a node
//!   that does not come back then, or takes no write, is a finding, not an error of the harness.
//! - Whatever happens, the cluster is shut down by the caller and the history is on disk.

pub(crate) mod backup;
mod clients;
pub mod conclusion;
mod coordination;
#[cfg(test)]
mod fake_node;
mod footprint;
pub mod heal;
pub mod judge;
mod keyspaces;
pub mod leaders;
pub mod scenario;
pub mod session;
mod snapshots;
pub mod worker;

use std::{
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use tokio::{
    sync::{RwLock, watch},
    task::{JoinSet, spawn_blocking},
    time::sleep,
};

use self::{
    clients::Clients, conclusion::Aftermath, footprint::Footprint, judge::judge,
    keyspaces::Holders, leaders::Leaders, worker::Processes,
};
use crate::{
    checker::Verdict,
    cluster::{Cluster, Node, target::Target},
    evidence::{keyspaces::Keyspace, progress::Stage},
    history::{History, jsonl::Recorder},
    nemesis::{ActiveFaults, BlastRadius, Incident, Nemesis, Observer, Plan, incidents, schedule},
    workload::{Settings, Workload},
};

/// Share of the time of a run, in the end, in which nothing is broken any more.
const CALM_SHARE: f64 = 0.15;
/// Bounds of that time.
const CALM: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));
/// How long a question of the final phase may take, retries included.
const FINAL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the final reads may take together; as long as the load if that was longer, since reading everything once
/// takes less than writing it.
const FINAL_READS_WITHIN: Duration = Duration::from_secs(300);
/// How long all nodes have to serve again, and then to agree, after everything was healed.
const RECOVERY_PATIENCE: Duration = Duration::from_secs(45);
/// Moves of replicas after which the nodes are asked again what they hold. A cluster must come to rest.
const MOVES_MAX: usize = 20;
/// Time between two judgements while a run goes on.
const JUDGE_EVERY: Duration = Duration::from_secs(2);
/// How long a search may take then.
const JUDGE_LIMIT: Duration = Duration::from_secs(5);
/// Final reads that are made at the same time.
const FINAL_READERS: usize = 6;

/// What a run does.
#[derive(Clone, Debug)]
pub struct Options {
    /// What clients ask.
    pub settings: Settings,
    /// Workloads whose clients run beside those of the settings.
    pub beside: Vec<Workload>,
    /// Keyspaces that are made for the load; none if it goes to the one that clients reach who name none.
    pub keyspaces: Vec<Keyspace>,
    /// What is broken.
    pub nemeses: Vec<Nemesis>,
    /// Played instead of nemeses. The load lasts as long as it takes.
    pub incident: Option<Incident>,
    /// Duration of the load.
    pub time: Duration,
    /// Operations per second of all workers together; 0 for as many as are answered.
    pub rate: f64,
    /// Time between two faults of a nemesis, on average.
    pub interval: Duration,
    /// Time for which a fault is held, on average.
    pub hold: Duration,
    /// Most nodes that nemeses may take at the same time.
    pub blast_radius: BlastRadius,
    /// Judge while it goes on, and end as soon as something is wrong.
    pub stop_when_invalid: bool,
    /// Bytes that the log of each node may take on its disk.
    pub log_bytes_max: Option<u64>,
    /// A node must get a snapshot, or the run has not shown what it is for.
    pub needs_snapshot: bool,
    /// Where `history.jsonl` goes.
    pub dir: PathBuf,
    /// Before every key of this run.
    pub prefix: String,
    /// Where it says what it waits for.
    pub stage: Stage,
}

/// What a run saw.
pub struct Observed {
    /// What happened.
    pub history: History,
    /// What else its verdict rests on.
    pub aftermath: Aftermath,
    /// The keyspaces that were made, with those who voted in them in the end.
    pub keyspaces: Vec<Keyspace>,
    /// Who led when.
    pub leaders: Leaders,
}

/// Why a run could not be made.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A file of the run.
    #[error("{path}: {error}")]
    File {
        /// Path of the file.
        path: PathBuf,
        /// What happened.
        error: std::io::Error,
    },
    /// A client could not be made.
    #[error("a client cannot be made: {0}")]
    Client(#[from] holdfast_client::Error),
    /// A client that repeats requests cannot be made.
    #[error("a client that repeats requests cannot be made: {0}")]
    Repeater(tonic::transport::Error),
    /// The address of a node cannot be used.
    #[error("the address of a node cannot be used: {0}")]
    Address(tonic::transport::Error),
    /// What must be there before the load could not be written.
    #[error("the setup of the workload failed: {0}")]
    Setup(String),
    /// Keyspaces were asked for, and not made: none of them is there.
    #[error("--keyspaces: {0}")]
    Keyspaces(String),
    /// A worker or a nemesis panicked: a fault of the harness.
    #[error("a task of the harness failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}

/// Why the load ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ended {
    TimeIsUp,
    /// Something is wrong already; there is nothing more to learn.
    Invalid,
    Interrupted,
}

/// Waits until the checkers find something wrong in what has happened so far.
async fn first_anomaly(recorder: &Recorder, active: &ActiveFaults) {
    loop {
        sleep(JUDGE_EVERY).await;
        let events = recorder.with_events(<[_]>::to_vec);
        let findings = spawn_blocking(move || judge(&History { events }, None, JUDGE_LIMIT)).await;
        // A judge that panics is met again at the end of the run, and told there.
        let findings = findings.unwrap_or_default();
        let is_invalid = findings.iter().any(|f| f.verdict == Verdict::Invalid);
        if is_invalid || !active.healing().anomalies.is_empty() {
            return;
        }
    }
}

/// Runs a workload against a cluster that serves. `interrupted` ends the load early, and heals.
///
/// # Errors
///
/// The harness could not do its work. What the cluster did wrong is no error here.
pub async fn run(
    options: &Options,
    cluster: Arc<dyn Cluster>,
    recorder: Arc<Recorder>,
    mut interrupted: watch::Receiver<bool>,
) -> Result<Observed, RunError> {
    let nodes = cluster.nodes().to_vec();
    let target = cluster.describe().target;
    let is_holdfast = target == Target::Holdfast.to_string();
    if !options.keyspaces.is_empty() && !is_holdfast {
        return Err(RunError::Keyspaces(format!(
            "{target} has no keyspaces, only Holdfast does; without the option the store is asked as it is"
        )));
    }
    let asked = options.keyspaces.iter().map(|keyspace| keyspace.id);
    let observer = Observer::new(&nodes)?.of_keyspaces(asked.collect());
    let active = ActiveFaults::new(cluster.clone(), observer).within(options.blast_radius);
    let shared = Arc::new(schedule::Shared {
        active,
        recorder: recorder.clone(),
        plan: Plan {
            interval: options.interval,
            hold: options.hold,
            seed: options.settings.seed,
        },
        faults: AtomicU64::new(1),
        turn: RwLock::default(),
        queue: Default::default(),
    });
    let processes = Arc::new(Processes::after(options.settings.concurrency));
    let clients = Clients {
        options,
        nodes: &nodes,
        recorder: &recorder,
        processes: &processes,
        knows_retry_ids: is_holdfast,
    };
    let observer = shared.active.observer();
    keyspaces::make(&options.keyspaces, &nodes, observer).await?;
    if clients.knows_retry_ids {
        let led = leaders::until_all_are_led(observer).await;
        led.map_err(RunError::Setup)?;
    }
    // Clients that repeat their requests name it in the metadata, every one of them.
    if !options.settings.workload.retries() {
        keyspaces::are_named_by_host(&options.keyspaces, &nodes, observer).await?;
    }
    clients.set_up().await?;
    let keyspaces_at_first = keyspaces::with_voters(&options.keyspaces, &nodes, observer).await;

    let (stop_load, load_stopped) = watch::channel(false);
    let (stop_nemeses, nemeses_stopped) = watch::channel(false);
    let mut load = JoinSet::new();
    let every = match options.rate {
        rate if rate > 0.0 => Duration::from_secs_f64(options.settings.concurrency as f64 / rate),
        _ => Duration::ZERO,
    };
    for number in 0..options.settings.concurrency {
        let (worker, generator) = clients.worker(number)?;
        load.spawn(worker.work(generator, every, load_stopped.clone()));
    }
    let mut coordinators = coordination::start(&clients, &load_stopped)?;
    let leaders = tokio::spawn(leaders::watch_leaders(
        shared.active.observer().clone(),
        recorder.clone(),
        clients.knows_retry_ids,
        load_stopped.clone(),
    ));
    let mut torment = JoinSet::new();
    for (number, nemesis) in options.nemeses.iter().enumerate() {
        let stop = nemeses_stopped.clone();
        torment.spawn(schedule::torment(
            shared.clone(),
            nemesis.clone(),
            number as u64,
            stop,
        ));
    }

    let footprint = options
        .log_bytes_max
        .map(|most| Footprint::watch(cluster.clone(), most));

    let calm = options.time.mul_f64(CALM_SHARE).clamp(CALM.0, CALM.1);
    let mut shortcomings = Vec::new();
    let faults = async {
        match options.incident {
            Some(incident) => shortcomings.extend(incidents::play(&shared, incident).await.err()),
            None => sleep(options.time.saturating_sub(calm)).await,
        }
    };
    let ended = tokio::select! {
        () = faults => Ended::TimeIsUp,
        () = first_anomaly(&recorder, &shared.active), if options.stop_when_invalid => Ended::Invalid,
        _ = interrupted.wait_for(|yes| *yes) => Ended::Interrupted,
    };
    stop_nemeses.send_replace(true);
    while let Some(ended) = torment.join_next().await {
        ended?;
    }
    let healed = shared.active.heal_all().await;
    if let Err(e) = &healed {
        shortcomings.push(format!("not everything could be healed: {e}"));
    }
    if ended == Ended::TimeIsUp {
        sleep(calm).await;
    }
    stop_load.send_replace(true);
    while let Some(ended) = load.join_next().await {
        ended?;
    }
    if ended == Ended::TimeIsUp {
        let finished = coordination::finish(&mut coordinators, &options.stage);
        tokio::select! {
            unfinished = finished => shortcomings.extend(unfinished?),
            _ = interrupted.wait_for(|yes| *yes) => {}
        }
    }
    coordinators.shutdown().await;

    if let Some(footprint) = footprint {
        shortcomings.extend(footprint.finish().await?);
    }
    // One that ended early had no time for it.
    if options.needs_snapshot && ended == Ended::TimeIsUp {
        shortcomings.extend(snapshots::lacking(&cluster).await?);
    }

    let leaders = leaders.await?;
    let mut out = shared.active.out().await;
    let spares = shared.active.spares().into_iter();
    out.extend(spares.map(|node| (node, "it is no member".to_owned())));
    let taking_part: Vec<Node> = nodes
        .iter()
        .filter(|node| !out.contains_key(&node.id))
        .cloned()
        .collect();
    let last_looks = async {
        options.stage.enter("waiting until all nodes serve");
        let absent = clients.recovered(&shared.active, &taking_part).await;
        options.stage.enter("writing once more through every node");
        let refusals = clients.write_finally(&taking_part, &absent, RECOVERY_PATIENCE);
        let refusals = refusals.await?;
        options.stage.enter("reading everything once more");
        let unread = clients.read_finally(&taking_part, &absent).await?;
        options.stage.enter("waiting until all nodes hold the same");
        let holders = || Holders::now(&shared.active, &keyspaces_at_first, &taking_part);
        let mut held = holders().await;
        let mut states = Vec::new();
        // What is still broken by our hand says nothing against a node.
        if healed.is_ok() {
            // Placement may move a replica while its node is asked for it. Then the new voters are asked.
            for moves in 0.. {
                held = tokio::select! {
                    told = clients.states(&shared.active, &taking_part, &absent, &held) => {
                        states = told;
                        break;
                    }
                    moved = held.until_moved(holders), if moves < MOVES_MAX => moved,
                };
            }
            clients::note(&mut states, refusals);
        }
        Ok::<_, RunError>((states, held, unread))
    };
    let unseen = || {
        let held = Holders {
            keyspaces: options.keyspaces.clone(),
            forwarders: Vec::new(),
        };
        (Vec::new(), held, 0)
    };
    let states = match ended {
        Ended::TimeIsUp => tokio::select! {
            states = last_looks => Some(states?),
            _ = interrupted.wait_for(|yes| *yes) => None,
        },
        Ended::Invalid => Some(unseen()),
        Ended::Interrupted => None,
    };
    if states.is_none() {
        shortcomings.push("it was interrupted".to_owned());
    }
    let (states, held, unread) = states.unwrap_or_else(unseen);
    if unread > 0 {
        shortcomings.push(format!("{unread} final reads were not made in time"));
    }
    let history = recorder.finish().map_err(|error| RunError::File {
        path: options.dir.join("history.jsonl"),
        error,
    })?;
    let healing = shared.active.healing().clone();
    Ok(Observed {
        history,
        aftermath: Aftermath {
            states,
            out,
            shortcomings,
            healing,
            forwarders: held.forwarders,
            backups: Vec::new(),
        },
        keyspaces: held.keyspaces,
        leaders,
    })
}
