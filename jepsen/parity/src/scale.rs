//! Compares a Holdfast cluster that has many keys with one that has few.
//!
//! Both are filled in key order. Then they serve random puts and random gets, and they restart.
//! Values are random bytes, so compression gains nothing. A failed request ends the run.

use std::{
    cell::Cell,
    num::{NonZeroU32, NonZeroU64, NonZeroUsize},
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::future::try_join_all;
use holdfast_proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, request_op::Request,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    cluster::{Cluster, Program, Purpose},
    comparison::{Comparison, MEBIBYTE, Settling},
    report::rounded,
    usage::{self, CpuSample},
    wire,
};

const VALUE_BYTES: usize = 256;
/// Puts per transaction while a cluster is filled. This is the server's default limit.
const FILL_PUTS: u64 = 128;
/// Concurrent transactions while a cluster is filled. They keep a node busy while it syncs.
const FILL_WRITERS: usize = 8;
const CONNECTIONS: usize = 48;
const WRITERS: usize = 256;
const READERS: u64 = 16;
const IDLE_WINDOW: Duration = Duration::from_millis(250);
const IDLE_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Args)]
pub struct Options {
    /// The Holdfast program
    #[arg(long, value_name = "PATH", default_value = "target/release/holdfast")]
    holdfast: PathBuf,
    /// Keys of the small cluster
    #[arg(long, default_value = "1000000")]
    small: NonZeroU64,
    /// Keys of the large cluster
    #[arg(long, default_value = "10000000")]
    large: NonZeroU64,
    /// Nodes of each cluster
    #[arg(long, default_value = "1")]
    nodes: NonZeroUsize,
    /// Read cache of each node, in MiB
    #[arg(long, default_value = "64")]
    cache_mib: NonZeroU32,
    /// Rounds of puts and of restarts
    #[arg(long, default_value = "5")]
    rounds: NonZeroUsize,
    /// Length of a round of puts
    #[arg(long, default_value = "3s", value_parser = holdfast_units::time)]
    duration: Duration,
    /// Gets whose disk reads are counted. The same number of gets warms the cache first
    #[arg(long, default_value = "50000")]
    gets: NonZeroU64,
    #[command(flatten)]
    settling: Settling,
}

pub async fn run(options: &Options) -> Result<()> {
    let mut program = Program::identify(&options.holdfast)?;
    program.flags = vec![format!("--cache-bytes={}MiB", options.cache_mib)];
    let keys = [options.small.get(), options.large.get()];
    let names = keys.map(|keys| format!("{} keys", rounded(keys as f64)));
    let start = async |side: usize| {
        let cluster = Cluster::start(&program, options.nodes.get(), Purpose::Measurement).await?;
        cluster.print_pids(&names[side]);
        anyhow::Ok(cluster)
    };
    let mut clusters = [start(0).await?, start(1).await?];
    let (mut table, rounds) = (Comparison::new(names), options.rounds.get());

    let filling = async |_, side: usize| Ok([fill(&clusters[side], keys[side]).await?]);
    table
        .add_rounds(["fill in key order, keys/s"], 1, filling)
        .await?;
    table
        .settle(&clusters, &options.settling, "the fill")
        .await?;
    table.add_size("state after the fill", &clusters, usage::state_bytes)?;

    for (written, measures) in [
        (Written::NewKeys, ["inserts/s", "CPU ms per 1,000 inserts"]),
        (
            Written::ExistingKeys,
            ["overwrites/s", "CPU ms per 1,000 overwrites"],
        ),
    ] {
        let puts = async |round: usize, side: usize| {
            put_at_random(
                &clusters[side],
                keys[side],
                written,
                options.duration,
                round,
            )
            .await
        };
        table.add_rounds(measures, rounds, puts).await?;
    }
    table
        .settle(&clusters, &options.settling, "the puts")
        .await?;

    let gets = async |_, side: usize| {
        let cluster = &clusters[side];
        let [reads, rate] = disk_reads_per_get(cluster, keys[side], options.gets.get()).await?;
        let cache_bytes = f64::from(options.cache_mib.get()) * MEBIBYTE;
        Ok([
            reads,
            rate,
            usage::largest(cluster, usage::state_bytes)? / cache_bytes,
        ])
    };
    let measures = [
        "disk reads per random get",
        "random gets/s",
        "state / cache",
    ];
    table.add_rounds(measures, 1, gets).await?;
    table.add_size("anonymous memory", &clusters, usage::memory_bytes)?;
    table.add_size("peak resident memory", &clusters, usage::peak_memory_bytes)?;

    let restart = async |_, side: usize| Ok([clusters[side].restart().await?.as_secs_f64() * 1e3]);
    table
        .add_rounds(["restart until a linearizable read, ms"], rounds, restart)
        .await?;
    print!("{}", table.text());
    Ok(())
}

fn key(number: u64) -> Bytes {
    format!("scale/{number:010}").into()
}

fn put(number: u64, rng: &mut StdRng) -> PutRequest {
    let mut value = vec![0; VALUE_BYTES];
    rng.fill(&mut value[..]);
    PutRequest {
        key: key(number),
        value: value.into(),
        ..Default::default()
    }
}

/// Writes all keys through the leader. Returns the keys per second.
async fn fill(cluster: &Cluster, keys: u64) -> Result<f64> {
    let (next, began) = (Cell::new(0), Instant::now());
    let write = async |writer: usize| {
        let connection = cluster.connect(0).await?;
        let mut rng = StdRng::seed_from_u64(!(writer as u64));
        while next.get() < keys {
            let first = next.replace(next.get() + FILL_PUTS);
            let puts = (first..keys.min(first + FILL_PUTS)).map(|number| RequestOp {
                request: Some(Request::RequestPut(put(number, &mut rng))),
            });
            let txn = TxnRequest {
                success: puts.collect(),
                ..Default::default()
            };
            connection.ask::<()>(wire::TXN, &txn).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..FILL_WRITERS).map(write)).await?;
    Ok(keys as f64 / began.elapsed().as_secs_f64())
}

/// Which keys a round of puts writes. Both kinds are spread over the whole key range.
#[derive(Clone, Copy, PartialEq)]
enum Written {
    NewKeys,
    ExistingKeys,
}

/// Returns the puts per second, and the nodes' CPU ms per 1,000 puts until they are idle again.
async fn put_at_random(
    cluster: &Cluster,
    keys: u64,
    written: Written,
    duration: Duration,
    round: usize,
) -> Result<[f64; 2]> {
    let connections = try_join_all((0..CONNECTIONS).map(|at| cluster.connect(at))).await?;
    let (cpu, began) = (CpuSample::take(cluster)?, Instant::now());
    let write = async |writer: usize| {
        let seed = (2 * round + written as usize) * WRITERS + writer;
        let mut rng = StdRng::seed_from_u64(seed as u64);
        let mut count = 0.0;
        while began.elapsed() < duration {
            let mut request = put(rng.random_range(0..keys), &mut rng);
            if written == Written::NewKeys {
                request.key = [&request.key[..], &rng.random::<[u8; 4]>()].concat().into();
            }
            connections[writer % CONNECTIONS]
                .ask::<()>(wire::PUT, &request)
                .await?;
            count += 1.0;
        }
        anyhow::Ok(count)
    };
    let count: f64 = try_join_all((0..WRITERS).map(write)).await?.iter().sum();
    let rate = count / began.elapsed().as_secs_f64();
    usage::until_idle(&cluster.nodes, IDLE_WINDOW, IDLE_WAIT_MAX).await?;
    Ok([rate, cpu.seconds_since(cluster)?.0 * 1e6 / count])
}

/// Returns the read calls on files for one random get, and the gets per second.
///
/// A call also counts if the kernel answers it from its page cache.
async fn disk_reads_per_get(cluster: &Cluster, keys: u64, gets: u64) -> Result<[f64; 2]> {
    get_at_random(cluster, keys, gets, 0).await?;
    let [all, rate] = get_at_random(cluster, keys, gets, 1).await?;
    // Measure a baseline: gets of one cached key read no file, so their read calls are those on sockets and timers.
    get_at_random(cluster, 1, 1, 2).await?;
    let [other, _] = get_at_random(cluster, 1, gets.div_ceil(10), 2).await?;
    eprintln!("read calls per get: {all:.2} for random keys, {other:.2} for one cached key");
    Ok([(all - other).max(0.0), rate])
}

/// Sends serializable gets to one node. Returns its read calls per get, and the gets per second.
async fn get_at_random(cluster: &Cluster, keys: u64, gets: u64, pass: u64) -> Result<[f64; 2]> {
    let (node, connection) = (&cluster.nodes[0], cluster.connect(0).await?);
    let (calls, began) = (usage::read_calls(node)?, Instant::now());
    let read = async |reader: u64| {
        // The seeds differ from those of the puts, whose keys may still be cached.
        let mut rng = StdRng::seed_from_u64((pass + 1) << 32 | reader);
        for _ in (reader..gets).step_by(READERS as usize) {
            let request = RangeRequest {
                key: key(rng.random_range(0..keys)),
                serializable: true,
                ..Default::default()
            };
            let answer: RangeResponse = connection.ask(wire::RANGE, &request).await?;
            let size = answer.kvs.first().map(|pair| pair.value.len());
            ensure!(
                size == Some(VALUE_BYTES),
                "{:?} has no value or a wrong one",
                request.key
            );
        }
        Ok(())
    };
    try_join_all((0..READERS).map(read)).await?;
    let rate = gets as f64 / began.elapsed().as_secs_f64();
    Ok([(usage::read_calls(node)? - calls) / gets as f64, rate])
}
