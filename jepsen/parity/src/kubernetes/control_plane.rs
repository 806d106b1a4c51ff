//! Measures the CPU time of both servers under the steady load of a small control plane, with TLS, watches and compaction.
//!
//! Both servers run at the same time, and get the same requests at the same rate. A long run shows whether memory, disk and
//! latency stay level.

use std::{
    cell::{Cell, RefCell},
    num::{NonZeroU32, NonZeroUsize},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::future::{try_join, try_join_all};
use holdfast_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, watch_request::RequestUnion,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{interval, interval_at};

use super::{compare_and_swap, pods, pods::Pod};
use crate::{
    Programs,
    cluster::{Cluster, Purpose},
    comparison::MEBIBYTE,
    report::{self, median, ratio, rounded},
    usage,
    wire::{self, Connection},
};

/// The API server has a connection and a watch for each kind of resource. Most kinds seldom change.
const QUIET_KINDS: usize = 40;
/// The objects through which nodes and controllers say that they are alive.
const HEARTBEATS: usize = 20;
/// Requests are independent of each other only between senders.
const SENDERS: usize = 4;
/// Events expire with a lease that many of them share.
const EVENT_LEASE_SECONDS: u64 = 60;

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    programs: Programs,
    /// Nodes of each cluster
    #[arg(long, default_value = "3")]
    nodes: NonZeroUsize,
    /// Requests per second
    #[arg(long, default_value = "50")]
    rate: NonZeroU32,
    /// Size of the pods, in millions of bytes
    #[arg(long, default_value = "5")]
    megabytes: NonZeroU32,
    /// Length of a round. After each, the history is compacted up to the round before
    #[arg(long, default_value = "20s", value_parser = holdfast_units::time)]
    round: Duration,
    /// Number of rounds
    #[arg(long, default_value = "5")]
    rounds: NonZeroUsize,
}

/// One server, and what its clients know.
struct Plane<'a> {
    cluster: Cluster,
    pods: &'a [Pod],
    /// The mod revision of each pod, and then of each heartbeat. 0 if the object does not exist.
    revisions: Vec<Cell<i64>>,
    lease: Cell<i64>,
    latencies_ms: RefCell<Vec<f64>>,
}

fn below(prefix: &str) -> (Bytes, Bytes) {
    (
        format!("/registry/{prefix}/").into(),
        format!("/registry/{prefix}0").into(),
    )
}

impl Plane<'_> {
    fn key(&self, object: usize) -> Bytes {
        let heartbeat = || format!("/registry/leases/{object}").into();
        self.pods.get(object).map_or_else(heartbeat, Pod::key)
    }

    async fn write(&self, connection: &Connection, object: usize, version: u64) -> Result<()> {
        let value = match self.pods.get(object) {
            Some(pod) => pod.value(version),
            None => self.pods[0].value(version).slice(..500),
        };
        let request = compare_and_swap(self.key(object), value, self.revisions[object].get());
        let answer: TxnResponse = connection.ask(wire::TXN, &request).await?;
        ensure!(
            answer.succeeded,
            "the comparison for {:?} failed",
            self.key(object)
        );
        self.revisions[object].set(answer.header.context("no header")?.revision);
        Ok(())
    }

    /// Sends one request: 35% writes, 50% gets, 15% counts and pages. A sender writes only its own objects.
    async fn request(
        &self,
        connection: &Connection,
        sender: usize,
        rng: &mut StdRng,
    ) -> Result<()> {
        let mut own = |first: usize, count: usize| {
            first + sender + SENDERS * rng.random_range(0..count / SENDERS)
        };
        let (pod, heartbeat) = (own(0, self.pods.len()), own(self.pods.len(), HEARTBEATS));
        let (version, kind) = (rng.random_range(1..1 << 20), rng.random_range(0..100));
        let mut read = RangeRequest::default();
        match kind {
            0..20 => return self.write(connection, heartbeat, version).await,
            20..29 => return self.write(connection, pod, version).await,
            29 => {
                let request = DeleteRangeRequest {
                    key: self.key(pod),
                    ..Default::default()
                };
                self.revisions[pod].set(0);
                return Ok(connection.ask(wire::DELETE, &request).await?);
            }
            30..35 => {
                let event = PutRequest {
                    key: format!("/registry/events/{version}").into(),
                    value: self.pods[pod].value(version).slice(..700),
                    lease: self.lease.get(),
                    ..Default::default()
                };
                return Ok(connection.ask(wire::PUT, &event).await?);
            }
            35..65 => read.key = self.key(heartbeat),
            65..85 => read.key = self.key(pod),
            85..95 => ((read.key, read.range_end), read.count_only) = (below("pods"), true),
            _ => ((read.key, read.range_end), read.limit) = (below("leases"), 500),
        }
        Ok(connection.ask(wire::RANGE, &read).await?)
    }

    async fn send(&self, sender: usize, rate: u32) -> Result<()> {
        let connection = self.cluster.connect(sender).await?;
        let (pause, mut rng) = (
            Duration::from_secs(1) / rate,
            StdRng::seed_from_u64(sender as u64),
        );
        let mut ticks = interval_at(
            (Instant::now() + pause * sender as u32).into(),
            pause * SENDERS as u32,
        );
        loop {
            ticks.tick().await;
            let began = Instant::now();
            self.request(&connection, sender, &mut rng).await?;
            self.latencies_ms
                .borrow_mut()
                .push(began.elapsed().as_secs_f64() * 1e3);
        }
    }

    async fn watch(&self, number: usize, kind: String) -> Result<()> {
        let connection = self.cluster.connect(number).await?;
        let ((mut requests, mut responses), (key, range_end)) =
            (connection.stream(wire::WATCH).await?, below(&kind));
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key,
            range_end,
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        }));
        requests.send(&WatchRequest { request_union })?;
        loop {
            responses.next().await?;
        }
    }

    async fn new_lease(&self, connection: &Connection, round: Duration) -> Result<()> {
        let (id, ttl) = (
            self.lease.get() + 1,
            (EVENT_LEASE_SECONDS + round.as_secs()) as i64,
        );
        connection
            .ask::<()>(wire::GRANT, &LeaseGrantRequest { ttl, id })
            .await?;
        self.lease.set(id);
        Ok(())
    }

    /// Returns for each round: CPU in percent of a core, median and 99th percentile in ms, memory and state in MiB.
    async fn measure(&self, options: &Options) -> Result<Vec<[f64; 5]>> {
        let connection = self.cluster.connect(0).await?;
        let (mut ticks, mut rounds, mut compactable) = (interval(options.round), Vec::new(), None);
        ticks.tick().await;
        for _ in 0..options.rounds.get() {
            let before = usage::cpu_seconds_of(&self.cluster.nodes)?;
            let latest = self.revisions.iter().map(Cell::get).max();
            if let Some(revision) = std::mem::replace(&mut compactable, latest) {
                let physical = false;
                connection
                    .ask::<()>(wire::COMPACT, &CompactionRequest { revision, physical })
                    .await?;
            }
            self.new_lease(&connection, options.round).await?;
            ticks.tick().await;
            let cpu_seconds = usage::cpu_seconds_of(&self.cluster.nodes)? - before;
            let mut latencies = self.latencies_ms.take();
            latencies.sort_by(f64::total_cmp);
            let percentile = |percent| {
                latencies
                    .get(latencies.len() * percent / 100)
                    .copied()
                    .context("no answer")
            };
            let size = |figure| anyhow::Ok(usage::largest(&self.cluster, figure)? / MEBIBYTE);
            let cpu = 100.0 * cpu_seconds / options.round.as_secs_f64();
            rounds.push([
                cpu,
                percentile(50)?,
                percentile(99)?,
                size(usage::memory_bytes)?,
                size(usage::state_bytes)?,
            ]);
        }
        Ok(rounds)
    }

    async fn fill(&self, round: Duration) -> Result<()> {
        let connection = self.cluster.connect(0).await?;
        for object in 0..self.revisions.len() {
            self.write(&connection, object, 0).await?;
        }
        self.new_lease(&connection, round).await
    }

    async fn run(&self, options: &Options) -> Result<Vec<[f64; 5]>> {
        let quiet = (0..QUIET_KINDS).map(|kind| format!("kind-{kind}"));
        let kinds = ["pods", "leases", "events"]
            .map(str::to_owned)
            .into_iter()
            .chain(quiet);
        let watches = try_join_all(
            kinds
                .enumerate()
                .map(|(number, kind)| self.watch(number, kind)),
        );
        let senders =
            try_join_all((0..SENDERS).map(|sender| self.send(sender, options.rate.get())));
        tokio::select! {
            rounds = self.measure(options) => rounds,
            failed = try_join(watches, senders) => failed.map(|_| Vec::new()),
        }
    }
}

pub async fn run(options: &Options) -> Result<()> {
    let pods = pods::with_total_size(options.megabytes.get() as usize * 1_000_000);
    let mut planes = Vec::new();
    for mut program in options.programs.identify()? {
        program.has_tls = true;
        let plane = Plane {
            cluster: Cluster::start(&program, options.nodes.get(), Purpose::Measurement).await?,
            pods: &pods,
            revisions: vec![Cell::new(0); pods.len() + HEARTBEATS],
            lease: Cell::new(0),
            latencies_ms: RefCell::default(),
        };
        plane.cluster.print_pids(&program.version);
        plane.fill(options.round).await?;
        planes.push(plane);
    }
    let (etcd, holdfast) = try_join(planes[0].run(options), planes[1].run(options)).await?;
    let row = |(round, (own, other)): (usize, (&[f64; 5], &[f64; 5]))| {
        let pairs = own
            .iter()
            .zip(other)
            .map(|(own, other)| format!("{} / {}", rounded(*own), rounded(*other)));
        std::iter::once((round + 1).to_string())
            .chain(pairs)
            .collect()
    };
    let rows: Vec<_> = holdfast.iter().zip(&etcd).enumerate().map(row).collect();
    let header = [
        "round: Holdfast / etcd",
        "CPU, % of a core",
        "p50 ms",
        "p99 ms",
        "memory, MiB",
        "state, MiB",
    ];
    let cpu = |rounds: &[[f64; 5]]| median(rounds.iter().map(|round| round[0]).collect());
    print!("{}", report::table(&header, 1, &rows));
    println!(
        "\nMedian CPU, Holdfast / etcd: {}",
        ratio(cpu(&holdfast), Some(cpu(&etcd)))
    );
    Ok(())
}
