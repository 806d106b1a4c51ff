//! Measures how soon stock clients write again after the leader is killed.
//!
//! Each writer has its own connection, and they are spread over all three nodes. A trial ends with the first success
//! of a write that began after the kill. The killed node then returns for the next trial.

use std::{
    num::NonZeroUsize,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use clap::Args;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    Programs,
    cluster::{Cluster, Purpose},
    report::{median, rounded, table, turns},
    stock_client::Client,
};

/// How long the writers run before the kill.
const LEAD_IN: Duration = Duration::from_millis(1_500);
/// A write that begins this soon after the signal does not count, because the leader may still have served it.
const DYING: Duration = Duration::from_millis(2);
/// The timeout of a write. etcd never answers a write that it has forwarded to a dead leader, so a long timeout would
/// hide the time of its election.
const WRITE_WAIT_MAX: Duration = Duration::from_millis(250);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(10);
const TRIAL_MAX: Duration = Duration::from_secs(60);
const KEYS: u32 = 10_000;

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    programs: Programs,
    /// Kills of each server's leader
    #[arg(long, default_value = "20")]
    trials: NonZeroUsize,
    /// Concurrent writers
    #[arg(long, default_value = "64")]
    writers: NonZeroUsize,
}

pub async fn run(options: &Options) -> Result<()> {
    let programs = options.programs.identify()?;
    let mut servers = Vec::new();
    for program in &programs {
        let cluster = Cluster::start(program, 3, Purpose::Measurement).await?;
        servers.push((cluster, Vec::new()));
    }
    for round in 0..options.trials.get() {
        for at in turns(round, servers.len()) {
            let (cluster, times_ms) = &mut servers[at];
            let time = trial(cluster, options.writers.get()).await?;
            eprintln!("{}: {time:.1?}", programs[at].version);
            times_ms.push(time.as_secs_f64() * 1e3);
        }
    }
    let rows = programs
        .iter()
        .zip(servers)
        .map(|(program, (_, times_ms))| {
            let worst = times_ms.iter().copied().fold(0.0, f64::max);
            vec![
                program.version.clone(),
                rounded(median(times_ms)),
                rounded(worst),
            ]
        });
    let header = ["server", "first write, median ms", "worst ms"];
    print!("{}", table(&header, 1, &Vec::from_iter(rows)));
    Ok(())
}

async fn trial(cluster: &mut Cluster, writers: usize) -> Result<Duration> {
    let killed = Arc::new(OnceLock::new());
    let mut tasks = JoinSet::new();
    for node in cluster.nodes.iter().cycle().take(writers) {
        tasks.spawn(write_until_resumed(
            Client::connect(node).await?,
            killed.clone(),
        ));
    }
    sleep(LEAD_IN).await;
    let leader = timeout(TRIAL_MAX, leader(cluster)).await;
    let leader = &mut cluster.nodes[leader.context("no node leads")??];
    killed.get_or_init(Instant::now);
    // Only signal here: waiting for the process to end would block the writers, which share this thread.
    leader.signal(libc::SIGKILL)?;
    let first = timeout(TRIAL_MAX, tasks.join_next()).await.ok().flatten();
    let first = first.context("writes did not resume")??;
    tasks.shutdown().await;
    leader.kill();
    leader.spawn()?;
    leader.until_ready().await?;
    Ok(first)
}

/// Returns the position of the leader among the nodes.
async fn leader(cluster: &mut Cluster) -> Result<usize> {
    loop {
        for (at, node) in cluster.nodes.iter_mut().enumerate() {
            if node.until_ready().await? {
                return Ok(at);
            }
        }
    }
}

/// Returns the time from the kill to the success of a write that began after it.
async fn write_until_resumed(mut client: Client, killed: Arc<OnceLock<Instant>>) -> Duration {
    loop {
        let (key, began) = (rand::random_range(0..KEYS).to_string(), Instant::now());
        let answer = timeout(WRITE_WAIT_MAX, client.put(key, &[7; 256])).await;
        match (answer, killed.get()) {
            (Ok(Ok(())), Some(killed)) if began > *killed + DYING => return killed.elapsed(),
            (Ok(Ok(())), _) => {}
            _ => sleep(PAUSE_AFTER_FAILURE).await,
        }
    }
}
