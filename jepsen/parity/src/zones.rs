//! Measures the latency of etcd and Holdfast across three distant zones, with one request at a time.
//!
//! The harness's proxies delay the traffic between the nodes. Each client uses the node in its own zone. etcd has one
//! leader, which is moved from zone to zone. Holdfast has one keyspace with its home in each zone.

use std::{array, num::NonZeroUsize, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use clap::Args;
use holdfast_jepsen::cluster::{
    Cluster, End, Link, LinkFault, Node,
    local::{LocalCluster, LocalOptions},
    target::Target,
};
use holdfast_proto::etcdserverpb::{MoveLeaderRequest, StatusRequest, StatusResponse};
use holdfast_tls::Dialer;

use crate::{
    Programs,
    cluster::local_options,
    comparison::Comparison,
    ctl::Ctl,
    wire::{self, Connection},
};

/// The name of each operation in the output of `bench zones`, and its arguments for `bench`.
const OPERATIONS: [(&str, &str); 3] = [
    ("put", "put"),
    ("get", "get"),
    ("serializable_get", "get --consistency s"),
];

/// Median latencies in ms, ordered by the client's zone, then the leader's zone, then the operation.
type Latencies = [f64; 27];

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    programs: Programs,
    #[command(flatten)]
    ctl: Ctl,
    /// Round-trip times between the zones a and b, a and c, and b and c
    #[arg(long, num_args = 3, value_name = "MS", default_values_t = [60, 80, 30])]
    rtt: Vec<u64>,
    /// Number of rounds
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    /// Duration of each measurement
    #[arg(long, default_value = "3s", value_parser = humantime::parse_duration)]
    duration: Duration,
}

pub async fn run(options: &Options) -> Result<()> {
    let names = options.programs.identify()?.map(|program| program.version);
    let dir = tempfile::tempdir()?;
    let start = async |target, program: &Path, name: &str, flags: &str| {
        let local = local_options(program, &dir.path().join(name), flags);
        let cluster = LocalCluster::start(LocalOptions { target, ..local }).await?;
        let mut links = Vec::new();
        for ((one, other), &ms) in [(1, 2), (1, 3), (2, 3)].into_iter().zip(&options.rtt) {
            let (from, to) = (End::Node(one), End::Node(other));
            let delay = LinkFault::distance(Duration::from_millis(ms) / 2);
            links.extend([Link { from, to }, Link { from: to, to: from }].map(|it| (it, delay)));
        }
        cluster.set_links(&links).await?;
        anyhow::Ok(cluster)
    };
    // etcd's manual asks for a heartbeat of about the longest round trip, and an election timeout of ten times that.
    let flags = "--log-level error --heartbeat-interval 100 --election-timeout 1000";
    let etcd = start(Target::Etcd, &options.programs.etcd, "etcd", flags).await?;
    let (program, flags) = (&options.programs.holdfast, "--worker-threads 1");
    let holdfast = start(Target::Holdfast, program, "holdfast", flags).await?;

    let measures: [String; 27] = array::from_fn(|at| {
        let [client, leader] = [at / 9, at / 3 % 3].map(|zone| ["a", "b", "c"][zone]);
        let operation = OPERATIONS[at % 3].0;
        format!("client in {client}, leader in {leader}: {operation}, ms")
    });
    let round = async |_, side| match side {
        0 => measure_etcd(etcd.nodes(), options).await,
        _ => measure_holdfast(holdfast.nodes(), options).await,
    };
    let (mut table, rounds) = (Comparison::new(names), options.rounds.get());
    let measures = measures.each_ref().map(String::as_str);
    let measured = table.add_rounds(measures, rounds, round).await;
    etcd.shut_down().await;
    holdfast.shut_down().await;
    measured.map(|()| print!("{}", table.text()))
}

async fn measure_etcd(nodes: &[Node], options: &Options) -> Result<Latencies> {
    let (mut latencies, ms) = ([0.0; 27], options.duration.as_millis());
    for leader in 0..3 {
        move_leader(nodes, leader).await?;
        for (client, node) in nodes.iter().enumerate() {
            for (at, (_, operation)) in OPERATIONS.iter().enumerate() {
                let arguments = format!("{operation} --concurrency 1 --keys 1 --duration {ms}ms");
                let names = ["p50_ms", "errors"];
                let figures = options.ctl.figures(&node.endpoint, &arguments, names);
                let [p50, errors] = figures.await?;
                ensure!(errors == 0.0, "{errors} requests failed");
                latencies[client * 9 + leader * 3 + at] = p50;
            }
        }
    }
    Ok(latencies)
}

async fn move_leader(nodes: &[Node], to: usize) -> Result<()> {
    let (mut ids, mut leader) = (Vec::new(), None);
    for node in nodes {
        let connection = Connection::open(&node.direct, &Dialer::Plain).await?;
        let status: StatusResponse = connection.ask(wire::STATUS, &StatusRequest {}).await?;
        ids.push(status.header.unwrap_or_default().member_id);
        if ids.last() == Some(&status.leader) {
            leader = Some(connection);
        }
    }
    let request = MoveLeaderRequest { target_id: ids[to] };
    let leader = leader.context("etcd has no leader")?;
    Ok(leader.ask(wire::MOVE_LEADER, &request).await?)
}

async fn measure_holdfast(nodes: &[Node], options: &Options) -> Result<Latencies> {
    let endpoints = Vec::from_iter(nodes.iter().map(|node| node.endpoint.as_str())).join(",");
    let arguments = format!("zones --duration {}ms", options.duration.as_millis());
    // The results are sorted by the client's zone, then by the home zone.
    let cells = options.ctl.bench(&endpoints, &arguments).await?;
    let mut latencies = [0.0; 27];
    for (at, latency) in latencies.iter_mut().enumerate() {
        let p50 = cells[at / 3][OPERATIONS[at % 3].0]["p50_ms"].as_f64();
        *latency = p50.context("`bench zones` did not measure every zone")?;
    }
    Ok(latencies)
}
