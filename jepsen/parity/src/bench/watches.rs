//! The benchmarks of watches.

use std::{cell::RefCell, time::Instant};

use anyhow::Result;
use bytes::Bytes;
use futures_util::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use tokio::time::sleep_until;

use super::{
    Figures, LOST, Options,
    watcher::{Received, Stream, until_received},
    writer,
};
use crate::{
    cluster::Cluster,
    comparison::MEBIBYTE,
    usage::{CpuSample, memory_bytes},
};

/// The index of a follower in `Cluster::nodes`. Index 2 is the other follower.
const FOLLOWER: usize = 1;

fn prefix() -> (Bytes, Bytes) {
    (writer::PREFIX.0.into(), writer::PREFIX.1.into())
}

/// Opens a stream with `watches` watches on the prefix of the written keys.
async fn watch_prefix(cluster: &Cluster, node: usize, watches: usize) -> Result<Stream> {
    let mut stream = Stream::open(cluster.connect(node).await?).await?;
    stream.watch(&vec![prefix(); watches]).await?;
    Ok(stream)
}

/// Reads the streams until `work` is done.
async fn while_reading<T>(
    streams: &mut [Stream],
    received: &RefCell<Received>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let readers = streams.iter_mut().map(|stream| stream.read(received));
    let mut readers: FuturesUnordered<_> = readers.collect();
    tokio::select! {
        done = work => done,
        Some(Err(error)) = readers.next() => Err(error),
    }
}

/// Measures how the events of `writes` reach `watchers` that are spread over `connections`.
async fn deliver(
    cluster: &Cluster,
    watchers: usize,
    connections: usize,
    writes: impl Future<Output = Result<u64>>,
) -> Result<Figures> {
    let streams = (0..connections).map(|number| {
        let share = (number..watchers).step_by(connections).count();
        watch_prefix(cluster, number, share)
    });
    let mut streams = try_join_all(streams).await?;
    let (received, cpu, began) = (Received::new(), CpuSample::take(cluster)?, Instant::now());
    let work = async { until_received(&received, writes.await? * watchers as u64).await };
    let lost = while_reading(&mut streams, &received, work).await?;
    let received = received.into_inner();
    let seconds = (received.last_at - began).as_secs_f64();
    let lag_ms = |quantile| received.lag.value_at_quantile(quantile) as f64 / 1000.0;
    let figures = vec![
        ("events/s", received.events as f64 / seconds),
        (LOST, lost as f64),
        ("p50 from write to event, ms", lag_ms(0.5)),
        ("p99 from write to event, ms", lag_ms(0.99)),
    ];
    Ok([figures, cpu.since(cluster)?].concat())
}

pub async fn fan_out(cluster: &Cluster, options: &Options) -> Result<Figures> {
    let (watchers, connections) = (options.watchers.get(), options.connections.get());
    deliver(
        cluster,
        watchers,
        connections,
        writer::puts(cluster, options),
    )
    .await
}

pub async fn churn(cluster: &Cluster, options: &Options) -> Result<Figures> {
    let nodes = cluster.nodes.len();
    deliver(cluster, nodes, nodes, writer::churn(cluster, options)).await
}

/// Measures the memory of watches on one node. Half watch one key, and half watch a prefix.
pub async fn idle(cluster: &Cluster, options: &Options) -> Result<Figures> {
    let (watches, connections) = (options.idle_watches.get(), options.connections.get());
    // Each stream has one watch before memory is first measured, so that the cost of the streams is excluded.
    let streams = (0..connections).map(|_| watch_prefix(cluster, FOLLOWER, 1));
    let mut streams = try_join_all(streams).await?;
    let before = memory_bytes(&cluster.nodes[FOLLOWER])?;
    for (first, stream) in streams.iter_mut().enumerate() {
        let ranges = (first..watches)
            .step_by(connections)
            .enumerate()
            .map(|(turn, number)| {
                let key = format!("/registry/pods/{number:08}");
                if turn.is_multiple_of(2) {
                    (key.into(), Bytes::new())
                } else {
                    (format!("{key}/").into(), format!("{key}0").into())
                }
            });
        stream.watch(&ranges.collect::<Vec<_>>()).await?;
    }
    let growth = memory_bytes(&cluster.nodes[FOLLOWER])? - before;
    Ok(vec![("bytes per watch", growth / watches as f64)])
}

/// Measures the memory of a watcher that does not read, then lets it catch up.
///
/// The writes take memory too. So the follower with the watcher is compared with the other follower.
pub async fn stalled(cluster: &Cluster, options: &Options) -> Result<Figures> {
    let memory = |node: usize| memory_bytes(&cluster.nodes[node]).map(|bytes| bytes / MEBIBYTE);
    let before = [memory(FOLLOWER)?, memory(FOLLOWER + 1)?];
    let mut streams = [watch_prefix(cluster, FOLLOWER, 1).await?];
    let began = Instant::now();
    let events = writer::churn(cluster, options).await?;
    sleep_until((began + options.stall).into()).await;
    let with = memory(FOLLOWER)? - before[0];
    let without = memory(FOLLOWER + 1)? - before[1];
    let received = Received::new();
    let lost = while_reading(&mut streams, &received, until_received(&received, events)).await?;
    Ok(vec![
        ("growth of the watcher's node, MiB", with),
        ("growth of the other follower, MiB", without),
        ("difference, MiB", with - without),
        (LOST, lost as f64),
    ])
}
