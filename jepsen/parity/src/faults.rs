//! Breaks the leader while etcd's Go client uses the cluster, and measures what that client notices.
//!
//! Each fault hits a new cluster of three nodes in three zones. The client runs in a zone that does not lead. The node
//! does not return. A lost zone is silent: the harness's proxies pass no more bytes, and close no connection.
//!
//! `holdfast proxy` gets the hardest case: it prefers the leader's zone, so it loses its node and the leader at once.

use std::{fs::File, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use holdfast_jepsen::cluster::{
    CUT, Cluster, End, Link, Node,
    local::{LocalCluster, LocalOptions},
    target::Target,
};
use holdfast_proto::etcdserverpb::{StatusRequest, StatusResponse};
use holdfast_tls::Dialer;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
    time::{sleep, timeout},
};

use crate::{
    cluster::{Program, local_options},
    go_client::{self, GoClient, Report, Results, name},
    wire::{self, Connection},
};

/// How long a fault lasts at least. The client's report then waits until all its workers have made progress.
const HELD: Duration = Duration::from_secs(1);
/// How long a fault lasts at least if the client sends calls to a silent node. The client's keep-alive closes that
/// connection after 12 s.
const HELD_UNTIL_KEEP_ALIVE: Duration = Duration::from_secs(14);
/// How long `holdfast proxy` may take to open its port.
const PROXY_START_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Fault {
    /// SIGKILL
    Kill,
    /// SIGSTOP
    Hang,
    /// No bytes pass between the leader and anything else
    ZoneLoss,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Endpoints {
    /// The node of the client's zone
    OwnZone,
    /// `holdfast proxy`, with the client's default settings; not for etcd
    Proxy,
    /// All three nodes
    AllZones,
}

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    client: go_client::Options,
    /// The faults to inject
    #[arg(long, value_delimiter = ',', default_value = "kill,hang,zone-loss")]
    only: Vec<Fault>,
    /// What the client lists
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "own-zone,proxy,all-zones"
    )]
    endpoints: Vec<Endpoints>,
    /// Fail if a writer that lists its own zone or the proxy waits longer between two writes to Holdfast
    #[arg(long, default_value = "500ms", value_parser = holdfast_units::time)]
    gap_max: Duration,
}

/// Returns whether Holdfast gave no wrong answer, and a client of its own zone or of the proxy noticed only a short
/// pause.
pub async fn run(options: &Options) -> Result<bool> {
    let servers = options.client.servers()?;
    let (mut results, mut has_passed) = (Results::default(), true);
    for _ in 0..options.client.rounds.get() {
        for &endpoints in &options.endpoints {
            for &fault in &options.only {
                let event = format!("{}, {}", name(&fault), name(&endpoints));
                for (at, server) in servers.iter().enumerate() {
                    if endpoints == Endpoints::Proxy && server.is_etcd() {
                        continue;
                    }
                    let report = trial(options, server, fault, endpoints).await;
                    let report = report.with_context(|| format!("{}, {event}", server.version))?;
                    if at + 1 == servers.len() {
                        has_passed &= is_acceptable(&report, endpoints, options.gap_max);
                    }
                    results.add(&event, server, report);
                }
            }
        }
    }
    print!("{}", results.text());
    Ok(has_passed)
}

/// Returns whether what the client noticed during a fault is acceptable. A client that lists all zones sends calls to
/// the lost node itself, so those may fail.
fn is_acceptable(report: &Report, endpoints: Endpoints, gap_max: Duration) -> bool {
    let is_stuck = report.failed.keys().any(|it| it.ends_with("no progress"));
    let is_quick = Duration::from_millis(report.write_gap_ms) <= gap_max;
    let is_unharmed = is_quick && report.is_clean();
    let was_served = report.calls > 0 && !is_stuck;
    report.wrong.is_empty() && was_served && (is_unharmed || endpoints == Endpoints::AllZones)
}

async fn trial(
    options: &Options,
    server: &Program,
    fault: Fault,
    endpoints: Endpoints,
) -> Result<Report> {
    let dir = tempfile::tempdir()?;
    let (target, flags) = if server.is_etcd() {
        (Target::Etcd, "--log-level error")
    } else {
        (Target::Holdfast, "--worker-threads 1")
    };
    let local = local_options(&server.path, dir.path(), flags);
    let cluster = LocalCluster::start(LocalOptions { target, ..local }).await?;
    let report = async {
        let leader = leader(cluster.nodes()).await?;
        let nodes = cluster.nodes();
        let (mut flags, mut _proxy) = (Vec::new(), None);
        let listed = match endpoints {
            Endpoints::OwnZone => vec![nodes[leader as usize % 3].endpoint.clone()],
            Endpoints::AllZones => nodes.iter().map(|node| node.endpoint.clone()).collect(),
            Endpoints::Proxy => {
                let (address, process) = start_proxy(server, nodes, leader, dir.path()).await?;
                _proxy = Some(process);
                flags.push("-default-settings");
                vec![address]
            }
        };
        let mut client = GoClient::start(&options.client, &listed, None, dir.path(), &flags)?;
        let start = client.report().await?;
        ensure!(start.is_clean(), "before the fault: {start:?}");
        let is_still_leader = self::leader(nodes).await? == leader;
        ensure!(is_still_leader, "the leader changed before the fault");
        inject(&cluster, fault, leader).await?;
        if endpoints == Endpoints::AllZones && fault != Fault::Kill {
            sleep(HELD_UNTIL_KEEP_ALIVE).await;
        } else {
            sleep(HELD).await;
        }
        let report = client.report().await?;
        let successor = self::leader(nodes.iter().filter(|node| node.id != leader)).await;
        successor.with_context(|| format!("the fault has caused no failover; {report:?}"))?;
        Ok(report)
    };
    let report = report.await;
    cluster.shut_down().await;
    report
}

/// Starts a proxy that prefers the zone of node `near`. Returns its address, and the process, which ends when it is
/// dropped.
async fn start_proxy(
    server: &Program,
    nodes: &[Node],
    near: u64,
    dir: &Path,
) -> Result<(String, Child)> {
    let address = holdfast_testing::ports::free_address().to_string();
    let endpoints = Vec::from_iter(nodes.iter().map(|node| node.endpoint.as_str())).join(",");
    let log = dir.join("proxy.log");
    let mut command = Command::new(&server.path);
    command.args(["proxy", "--listen", &address, "--endpoints", &endpoints]);
    command.args(["--zone", &nodes[near as usize - 1].zone]);
    let process = command
        .stderr(File::create(&log)?)
        .kill_on_drop(true)
        .spawn()?;
    let listens = async {
        while TcpStream::connect(&address).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PROXY_START_MAX, listens).await.with_context(|| {
        let log = std::fs::read_to_string(&log).unwrap_or_default();
        format!("the proxy does not listen:\n{log}")
    })?;
    Ok((address, process))
}

async fn leader(among: impl IntoIterator<Item = &Node>) -> Result<u64> {
    for node in among {
        let connection = Connection::open(&node.direct, &Dialer::Plain).await?;
        let status: StatusResponse = connection.ask(wire::STATUS, &StatusRequest {}).await?;
        if status.header.unwrap_or_default().member_id == status.leader {
            return Ok(node.id);
        }
    }
    anyhow::bail!("no node leads")
}

async fn inject(cluster: &LocalCluster, fault: Fault, node: u64) -> Result<()> {
    match fault {
        Fault::Kill => cluster.kill(node).await?,
        Fault::Hang => cluster.pause(node).await?,
        Fault::ZoneLoss => {
            let lost = End::Node(node);
            let others = cluster.nodes().iter().map(|node| End::Node(node.id));
            let others = others.chain([End::Clients]).filter(|end| *end != lost);
            let links = others.flat_map(|other| [(lost, other), (other, lost)]);
            let links = Vec::from_iter(links.map(|(from, to)| (Link { from, to }, CUT)));
            cluster.set_links(&links).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_without_calls_passes_no_fault() {
        for endpoints in Endpoints::value_variants() {
            assert!(!is_acceptable(&Report::default(), *endpoints, HELD));
        }
    }

    #[test]
    fn a_failed_call_a_slow_writer_and_a_lost_session_fail_the_run() {
        let accepts = |endpoints, error: Option<&str>, write_gap_ms, sessions_lost| {
            let report = Report {
                failed: error.iter().map(|text| (text.to_string(), 1)).collect(),
                calls: 100,
                write_gap_ms,
                sessions_lost,
                ..Report::default()
            };
            is_acceptable(&report, endpoints, Duration::from_millis(500))
        };
        let (failed, stuck) = (Some("put: leader changed"), Some("writer 3: no progress"));
        for endpoints in [Endpoints::OwnZone, Endpoints::Proxy] {
            assert!(accepts(endpoints, None, 500, 0));
            assert!(!accepts(endpoints, None, 501, 0));
            assert!(!accepts(endpoints, None, 10, 1));
            assert!(!accepts(endpoints, failed, 10, 0));
        }
        assert!(accepts(Endpoints::AllZones, failed, 12_000, 1));
        assert!(!accepts(Endpoints::AllZones, stuck, 10, 0));
    }
}
