//! Fills three nodes with many keys. `fill` compares with etcd, and `overwrites` measures garbage collection.

use std::{
    num::NonZeroUsize,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::Result;
use clap::Args;
use holdfast_proto::etcdserverpb::{CompactionRequest, StatusRequest, StatusResponse};
use tokio::time::sleep;

use crate::{
    Programs,
    cluster::{Cluster, Program, Purpose},
    comparison::{Comparison, MEBIBYTE},
    ctl::Ctl,
    usage, wire,
};

/// The state has settled when it has not shrunk for this long.
const QUIET_FOR: Duration = Duration::from_secs(15);
const SETTLE_MAX: Duration = Duration::from_secs(300);

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    programs: Programs,
    #[command(flatten)]
    ctl: Ctl,
    /// Number of keys
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Number of rounds. Each starts new clusters
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
}

#[derive(Args)]
pub struct OverwriteOptions {
    /// The Holdfast program
    #[arg(long, value_name = "PATH", default_value = "target/release/holdfast")]
    holdfast: PathBuf,
    #[command(flatten)]
    ctl: Ctl,
    /// Number of keys
    #[arg(long, default_value_t = 300_000)]
    keys: u64,
    /// How often each key is overwritten
    #[arg(long, default_value_t = 5)]
    overwrites: u32,
}

/// Puts every key once. Returns the rate, the p99 latency, the longest stall and the CPU time.
async fn fill(ctl: &Ctl, cluster: &Cluster, keys: u64) -> Result<[f64; 4]> {
    let arguments = format!(
        "fill --concurrency 256 --keys {keys} --prefix bench/ --keep --overwrite --pids {}",
        cluster.pids()
    );
    let names = [
        "ops_per_second",
        "p99_ms",
        "stall_ms",
        "cpu_ms_per_1000_ops",
    ];
    ctl.figures(&cluster.endpoints(), &arguments, names).await
}

fn mebibytes(cluster: &Cluster, bytes: usage::NodeFigure) -> Result<f64> {
    Ok(usage::largest(cluster, bytes)? / MEBIBYTE)
}

pub async fn compare(options: &Options) -> Result<()> {
    let programs = options.programs.identify()?;
    let mut table = Comparison::new(programs.each_ref().map(|program| program.version.clone()));
    let measures = [
        "puts/s",
        "p99, ms",
        "longest time without a response, ms",
        "CPU ms per 1,000 puts",
        "peak resident memory, MiB",
        "state on disk, MiB",
        "log on disk, MiB",
    ];
    let round = async |_, side: usize| {
        let cluster = Cluster::start(&programs[side], 3, Purpose::Measurement).await?;
        let [rate, p99, stall, cpu] = fill(&options.ctl, &cluster, options.keys).await?;
        let memory = mebibytes(&cluster, usage::peak_memory_bytes)?;
        let state = mebibytes(&cluster, usage::state_bytes)?;
        let log = mebibytes(&cluster, usage::log_bytes)?;
        Ok([rate, p99, stall, cpu, memory, state, log])
    };
    let rounds = options.rounds.get();
    table.add_rounds(measures, rounds, round).await?;
    print!("{}", table.text());
    Ok(())
}

pub async fn overwrite(options: &OverwriteOptions) -> Result<()> {
    let program = Program::identify(&options.holdfast)?;
    let mut cluster = Cluster::start(&program, 3, Purpose::Measurement).await?;
    let [rate, ..] = fill(&options.ctl, &cluster, options.keys).await?;
    let (live, _) = settle(&cluster, f64::INFINITY).await?;
    println!("filled: {rate:.0} puts/s, state of {live:.0} MiB");
    for round in 1..=options.overwrites {
        let [rate, ..] = fill(&options.ctl, &cluster, options.keys).await?;
        let state = mebibytes(&cluster, usage::state_bytes)?;
        println!("overwrite {round}: {rate:.0} puts/s, state of {state:.0} MiB");
    }

    let leader = cluster.connect(0).await?;
    let status: StatusResponse = leader.ask(wire::STATUS, &StatusRequest {}).await?;
    let compact = CompactionRequest {
        revision: status.header.unwrap_or_default().revision,
        physical: false,
    };
    leader.ask::<()>(wire::COMPACT, &compact).await?;
    let (state, reached) = settle(&cluster, 2.0 * live).await?;
    let when = reached.map_or("never".to_owned(), |time| format!("after {time:.1?}"));
    println!("compacted: state of {state:.0} MiB; below twice the live data {when}");

    let node = &mut cluster.nodes[2];
    for _ in 0..3 {
        node.kill();
        let began = node.spawn()?;
        node.until_ready().await?;
        println!(
            "start after kill -9 until a linearizable read: {:.2?}",
            began.elapsed()
        );
    }
    Ok(())
}

/// Waits until the state is at most `bound` MiB and has stopped shrinking.
/// Returns its size, and how long it took to reach the bound.
async fn settle(cluster: &Cluster, bound: f64) -> Result<(f64, Option<Duration>)> {
    let began = Instant::now();
    let (mut least, mut shrunk_at, mut reached) = (f64::INFINITY, began, None);
    loop {
        sleep(Duration::from_millis(500)).await;
        let state = mebibytes(cluster, usage::state_bytes)?;
        if state < 0.98 * least {
            (least, shrunk_at) = (state, Instant::now());
        }
        reached = reached.or((state <= bound).then(|| began.elapsed()));
        if reached.is_some() && shrunk_at.elapsed() > QUIET_FOR || began.elapsed() > SETTLE_MAX {
            return Ok((state, reached));
        }
    }
}
