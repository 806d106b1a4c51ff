//! Measures the load of a Kubernetes API server on etcd and Holdfast.
//!
//! Both get the same requests: pods are created, updated, listed and counted. Then old versions are
//! compacted, and the pods are listed again. A failed comparison or a wrong list ends the run.

pub mod control_plane;
mod pods;

use std::{
    cell::Cell,
    num::{NonZeroU32, NonZeroUsize},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::future::try_join_all;
use holdfast_proto::etcdserverpb::{
    CompactionRequest, Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, StatusRequest,
    StatusResponse, TxnRequest, TxnResponse,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use self::pods::Pod;
use crate::{
    Programs,
    cluster::{Cluster, Purpose},
    comparison::{Comparison, MEBIBYTE, Settling},
    usage, wire,
};

/// Writers, each with its own connection and one request at a time.
const WRITERS: usize = 48;
/// The page size of `kubectl` and of client-go's informers.
const PAGE_KEYS: i64 = 500;
const IDLE_WINDOW: Duration = Duration::from_millis(250);
const IDLE_WAIT_MAX: Duration = Duration::from_secs(3);

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    programs: Programs,
    /// Size of the live values, in millions of bytes
    #[arg(long, default_value = "1000")]
    megabytes: NonZeroU32,
    /// Updates of random pods, in percent of the number of pods
    #[arg(long, default_value = "100")]
    update_percent: NonZeroUsize,
    /// Nodes of each cluster. Every node holds all data and answers lists alone
    #[arg(long, default_value = "1")]
    nodes: NonZeroUsize,
    /// Rounds of lists and counts. Creates and updates are divided into as many rounds
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    #[command(flatten)]
    settling: Settling,
}

/// Returns the bytes that the nodes have sent to each other, by their own metrics.
async fn peer_bytes(cluster: &Cluster) -> Result<f64> {
    let mut bytes = 0.0;
    for node in &cluster.nodes {
        let (mut socket, mut metrics) = (TcpStream::connect(node.address).await?, String::new());
        socket
            .write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
            .await?;
        socket.read_to_string(&mut metrics).await?;
        let lines = metrics
            .lines()
            .filter(|it| it.starts_with("etcd_network_peer_sent_bytes_total"));
        for (_, value) in lines.filter_map(|line| line.rsplit_once(' ')) {
            bytes += value.parse::<f64>()?;
        }
    }
    Ok(bytes)
}

pub async fn run(options: &Options) -> Result<()> {
    let programs = options.programs.identify()?;
    let start = async |side: usize| {
        let cluster = Cluster::start(&programs[side], options.nodes.get(), Purpose::Measurement);
        let cluster = cluster.await?;
        cluster.print_pids(&programs[side].version);
        anyhow::Ok(cluster)
    };
    let clusters = [start(0).await?, start(1).await?];
    let mut table = Comparison::new(programs.each_ref().map(|program| program.version.clone()));
    let rounds = options.rounds.get();
    let pods = pods::with_total_size(options.megabytes.get() as usize * 1_000_000);
    let updates = (pods.len() * options.update_percent.get()).div_ceil(100);

    // Pods are not created in the order of their names.
    let mut rng = StdRng::seed_from_u64(0);
    let mut created: Vec<_> = (0..pods.len()).collect();
    created.shuffle(&mut rng);
    let updated = (0..updates)
        .map(|_| rng.random_range(0..pods.len()))
        .collect();
    let stored = [(); 2].map(|()| vec![Cell::new(Stored::default()); pods.len()]);
    for (measure, numbers) in [("creates/s", created), ("updates/s", updated)] {
        let parts: Vec<_> = numbers.chunks(numbers.len().div_ceil(rounds)).collect();
        let write = async |round: usize, side: usize| {
            let rate = write_all(&clusters[side], &pods, &stored[side], parts[round]).await?;
            usage::until_idle(&clusters[side].nodes, IDLE_WINDOW, IDLE_WAIT_MAX).await?;
            Ok([rate])
        };
        table.add_rounds([measure], parts.len(), write).await?;
    }

    if options.nodes.get() > 1 {
        let sent = [
            peer_bytes(&clusters[0]).await?,
            peer_bytes(&clusters[1]).await?,
        ];
        table.add("sent between the nodes, MiB", sent.map(|it| it / MEBIBYTE));
    }

    let read =
        async |round: usize, side: usize| list_and_count(&clusters[side], round, &pods).await;
    let measures = ["list in pages, with history, s", "count, with history, ms"];
    table.add_rounds(measures, rounds, read).await?;
    table.add_size("state before the compaction", &clusters, usage::state_bytes)?;

    for (cluster, stored) in clusters.iter().zip(&stored) {
        let latest = stored.iter().map(|pod| pod.get().revision).max();
        let request = CompactionRequest {
            revision: latest.context("no pods")?,
            physical: false,
        };
        cluster
            .connect(0)
            .await?
            .ask::<()>(wire::COMPACT, &request)
            .await?;
    }
    table
        .settle(&clusters, &options.settling, "the compaction")
        .await?;
    table.add_size("state after the compaction", &clusters, usage::state_bytes)?;
    let in_use = [
        in_use_mib(&clusters[0]).await?,
        in_use_mib(&clusters[1]).await?,
    ];
    table.add("state in use according to Status, MiB", in_use);
    table.add_size("log", &clusters, usage::log_bytes)?;
    let measures = ["list in pages, compacted, s", "count, compacted, ms"];
    table.add_rounds(measures, rounds, read).await?;

    let live = pods.iter().map(Pod::size).sum::<usize>() as f64 / MEBIBYTE;
    table.note(format!(
        "{} pods with {live:.0} MiB of values, {updates} updates. \
         Sizes are those of the largest node.",
        pods.len()
    ));
    print!("{}", table.text());
    Ok(())
}

/// The mod revision and the version of a pod in one cluster. Both are zero before the pod is created.
#[derive(Clone, Copy, Default)]
struct Stored {
    revision: i64,
    version: u64,
}

/// Writes the next version of the pods with the given numbers. Returns the writes per second.
async fn write_all(
    cluster: &Cluster,
    pods: &[Pod],
    stored: &[Cell<Stored>],
    numbers: &[usize],
) -> Result<f64> {
    let began = Instant::now();
    let write = async |writer: usize| {
        let connection = cluster.connect(writer).await?;
        // Each pod has one writer, so no comparison may fail.
        for &number in numbers.iter().filter(|&number| number % WRITERS == writer) {
            let (pod, before) = (&pods[number], stored[number].get());
            let request = compare_and_swap(pod.key(), pod.value(before.version), before.revision);
            let answer: TxnResponse = connection.ask(wire::TXN, &request).await?;
            ensure!(
                answer.succeeded,
                "the comparison for {:?} failed",
                pod.key()
            );
            stored[number].set(Stored {
                revision: answer.header.context("no header")?.revision,
                version: before.version + 1,
            });
        }
        Ok(())
    };
    try_join_all((0..WRITERS).map(write)).await?;
    Ok(numbers.len() as f64 / began.elapsed().as_secs_f64())
}

/// Builds the transaction with which the Kubernetes API server writes a key. Revision 0 creates the key.
fn compare_and_swap(key: Bytes, value: Bytes, revision: i64) -> TxnRequest {
    let op = |request| RequestOp {
        request: Some(request),
    };
    let get = Request::RequestRange(RangeRequest {
        key: key.clone(),
        ..Default::default()
    });
    TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        }],
        success: vec![op(Request::RequestPut(PutRequest {
            key,
            value,
            ..Default::default()
        }))],
        failure: Vec::from_iter((revision != 0).then(|| op(get))),
    }
}

/// Returns the seconds of a list of all pods, and the milliseconds of a count.
async fn list_and_count(cluster: &Cluster, node: usize, pods: &[Pod]) -> Result<[f64; 2]> {
    let connection = cluster.connect(node).await?;
    let all = RangeRequest {
        key: pods::RANGE.0.into(),
        range_end: pods::RANGE.1.into(),
        ..Default::default()
    };
    let mut request = RangeRequest {
        limit: PAGE_KEYS,
        ..all.clone()
    };
    let (mut keys, mut bytes) = (0, 0);
    let began = Instant::now();
    loop {
        let page: RangeResponse = connection.ask(wire::RANGE, &request).await?;
        keys += page.kvs.len();
        bytes += page.kvs.iter().map(|pair| pair.value.len()).sum::<usize>();
        if !page.more || keys > pods.len() {
            break;
        }
        let last = page.kvs.last().context("an empty page is not the last")?;
        request.key = [&last.key[..], b"\0"].concat().into();
        if request.revision == 0 {
            request.revision = page.header.context("no header")?.revision;
        }
    }
    let list_time = began.elapsed();
    let expected = (pods.len(), pods.iter().map(Pod::size).sum());
    ensure!(
        (keys, bytes) == expected,
        "a list has {keys} keys and {bytes} bytes instead of {expected:?}"
    );

    let request = RangeRequest {
        count_only: true,
        ..all
    };
    let began = Instant::now();
    let RangeResponse { count, .. } = connection.ask(wire::RANGE, &request).await?;
    ensure!(
        count == keys as i64,
        "the count is {count} instead of {keys}"
    );
    Ok([list_time.as_secs_f64(), began.elapsed().as_secs_f64() * 1e3])
}

/// Returns the size that the state would have after a defragmentation. etcd's file does not shrink after a compaction.
async fn in_use_mib(cluster: &Cluster) -> Result<f64> {
    let connection = cluster.connect(0).await?;
    let status: StatusResponse = connection.ask(wire::STATUS, &StatusRequest {}).await?;
    Ok(status.db_size_in_use as f64 / MEBIBYTE)
}
