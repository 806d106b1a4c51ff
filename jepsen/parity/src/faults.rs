//! Breaks the leader while etcd's Go client uses the cluster, and measures what that client notices.
//!
//! Each fault hits a new cluster of three nodes in three zones. The client runs in a zone that does not lead. The node
//! does not return. A lost zone is silent: the harness's proxies pass no more bytes, and close no connection.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use holdfast_jepsen::cluster::{
    CUT, Cluster, End, Link,
    local::{LocalCluster, LocalOptions},
    target::Target,
};
use holdfast_proto::etcdserverpb::{StatusRequest, StatusResponse};
use holdfast_tls::Dialer;
use tokio::time::sleep;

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
    #[arg(long, value_delimiter = ',', default_value = "own-zone,all-zones")]
    endpoints: Vec<Endpoints>,
    /// Fail if a writer that lists its own zone waits longer between two writes to Holdfast
    #[arg(long, default_value = "500ms", value_parser = humantime::parse_duration)]
    gap_max: Duration,
}

/// Returns whether Holdfast gave no wrong answer, and a client of its own zone kept its sessions and wrote again in time.
pub async fn run(options: &Options) -> Result<bool> {
    let servers = options.client.servers()?;
    let (mut results, mut has_passed) = (Results::default(), true);
    for _ in 0..options.client.rounds.get() {
        for &endpoints in &options.endpoints {
            for &fault in &options.only {
                let event = format!("{}, {}", name(&fault), name(&endpoints));
                for (at, server) in servers.iter().enumerate() {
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

/// Returns whether what the client noticed during a fault is acceptable. Failed calls are: a write that the lost leader
/// had received fails, because its outcome is unknown.
fn is_acceptable(report: &Report, endpoints: Endpoints, gap_max: Duration) -> bool {
    let is_stuck = report.failed.keys().any(|it| it.ends_with("no progress"));
    let is_quick = Duration::from_millis(report.write_gap_ms) <= gap_max;
    let is_unharmed = is_quick && report.sessions_lost == 0;
    report.wrong.is_empty() && !is_stuck && (is_unharmed || endpoints == Endpoints::AllZones)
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
        let leader = leader(&cluster).await?;
        let nodes = cluster.nodes().iter();
        let listed = nodes.filter(|it| endpoints == Endpoints::AllZones || it.id == leader % 3 + 1);
        let listed = Vec::from_iter(listed.map(|node| node.endpoint.clone()));
        let mut client = GoClient::start(&options.client, &listed, None, dir.path(), &[])?;
        let start = client.report().await?;
        ensure!(start.is_clean(), "before the fault: {start:?}");
        let is_still_leader = self::leader(&cluster).await? == leader;
        ensure!(is_still_leader, "the leader changed before the fault");
        inject(&cluster, fault, leader).await?;
        if endpoints == Endpoints::AllZones && fault != Fault::Kill {
            sleep(HELD_UNTIL_KEEP_ALIVE).await;
        } else {
            sleep(HELD).await;
        }
        client.report().await
    };
    let report = report.await;
    cluster.shut_down().await;
    report
}

async fn leader(cluster: &LocalCluster) -> Result<u64> {
    for node in cluster.nodes() {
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
    fn a_slow_or_stuck_writer_and_a_lost_session_fail_the_run() {
        let accepts = |error: &str, write_gap_ms, sessions_lost| {
            let report = Report {
                failed: [(error.to_owned(), 1)].into(),
                write_gap_ms,
                sessions_lost,
                ..Report::default()
            };
            is_acceptable(&report, Endpoints::OwnZone, Duration::from_millis(500))
        };
        assert!(accepts("put: leader changed", 500, 0));
        assert!(!accepts("put: leader changed", 501, 0));
        assert!(!accepts("put: leader changed", 10, 1));
        assert!(!accepts("writer 3: no progress", 10, 0));
    }
}
