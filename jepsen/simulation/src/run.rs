//! One run with faults, from its seed to its verdict.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use clap::Args;
use holdfast_jepsen::{
    checker::{Verdict, convergence::NodeState},
    history::{History, Kind, NodeId, Op},
    run::judge::{Afterwards, judge},
};
use tracing_subscriber::fmt::time::uptime;

use crate::{
    clients::{Clients, KEYS},
    cluster::{Cluster, deadline, eventually},
    determinism::simulate,
    faults::{self, any},
    leases,
    network::{Layout, Network},
    node::Settings,
};

/// The simulated time with faults in each run.
pub const FAULTY_TIME: Duration = Duration::from_secs(4);
/// The real time after which a checker gives up. The run then fails.
const CHECK_TIME_MAX: Duration = Duration::from_secs(120);

#[derive(Args)]
pub struct Options {
    /// The seed, which decides the layout, the operations and the faults
    seed: u64,
    /// Print faults and operations. A filter such as `info,openraft=debug` selects other lines
    #[arg(long, value_name = "FILTER", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "holdfast=info,holdfast_simulation=debug")]
    trace: Option<String>,
}

struct Outcome {
    history: History,
    states: Vec<NodeState>,
    summary: String,
}

pub fn run(options: &Options) -> Result<()> {
    let Outcome {
        history,
        states,
        summary,
    } = simulate(options.seed, async |dir| {
        if let Some(filter) = &options.trace {
            let lines = tracing_subscriber::fmt()
                .with_timer(uptime())
                .with_ansi(false);
            lines.with_env_filter(filter).init();
        }
        play(dir).await
    })?;
    let mut hasher = DefaultHasher::new();
    format!("{history:?}").hash(&mut hasher);
    println!(
        "seed {}: {summary}, history {:016x}",
        options.seed,
        hasher.finish()
    );

    let nodes = BTreeMap::from([(0, states.iter().map(|it| it.node).collect())]);
    let afterwards = Afterwards {
        states: &states,
        nodes: &nodes,
        replicas: &nodes,
    };
    let findings = judge(&history, Some(afterwards), CHECK_TIME_MAX);
    for finding in &findings {
        println!(
            "{}: {:?}: {}",
            finding.checker, finding.verdict, finding.summary
        );
        if let Some(anomaly) = finding.anomalies.first() {
            println!("  {}: {}", anomaly.name, anomaly.explanation);
        }
    }
    let is_valid = findings.iter().all(|it| it.verdict == Verdict::Valid);
    ensure!(is_valid, "the history is not valid");
    Ok(())
}

async fn play(dir: &Path) -> Result<Outcome> {
    let start = Instant::now();
    let (zones, voters) = any([
        ("abc", 3),
        ("abc", 3),
        ("abcb", 3),
        ("abcab", 3),
        ("abcab", 5),
    ]);
    // With round trips of 0, some or all nodes skip the read and write optimizations for distant voters.
    let round_trips_ms = any([[60, 80, 30], [10, 40, 20], [4, 4, 4], [0, 0, 20], [0, 0, 0]]);
    let layout = Layout {
        zones,
        round_trips_ms,
    };
    let settings = Settings {
        entries_per_message: any([1, 1, 3, 300]),
        log_entries: any([5, 10_000]),
    };
    tracing::info!(?layout, voters, ?settings);
    let mut cluster = Cluster::found(layout, voters, settings, dir).await?;

    let (clients, end) = (
        Clients::new(cluster.network.clone()),
        Instant::now() + FAULTY_TIME,
    );
    let network = cluster.network.clone();
    let ((), (), faults) = tokio::join!(
        leases::work_until(&network, end),
        clients.work_until(end),
        faults::inject_until(&mut cluster, end)
    );
    let faults = faults?;
    cluster.heal().await?;
    cluster.complete_members().await?;

    let each_node = layout.nodes().map(|node| last_operations(&clients, node));
    futures_util::future::try_join_all(each_node).await?;
    let states = eventually("common revision", async || {
        final_states(&cluster.network).await
    })
    .await?;
    let terms = cluster
        .network
        .leader()
        .map_or(0, |it| it.group.leadership().borrow().term);
    let snapshots = cluster.stop().await?;
    let (nodes, time) = (zones.len(), start.elapsed());
    let history = std::mem::take(&mut *clients.history.lock());
    let summary =
        format!("{nodes} nodes, {time:.1?}, {faults} faults, {terms} terms, {snapshots} snapshots");
    Ok(Outcome {
        history,
        states,
        summary,
    })
}

/// Checks that a node writes again after the faults, and reads every key through it.
async fn last_operations(clients: &Clients, node: NodeId) -> Result<()> {
    let send = async |op| (clients.send(node, &op, true).await.0 == Kind::Ok).then_some(());
    let (key, what) = (KEYS + node, format!("answer of node {node}"));
    // The workers write only positive values.
    let value = || rand::random_range(i64::MIN..0);
    eventually(&what, async || {
        send(Op::Write {
            key,
            value: value(),
        })
        .await
    })
    .await?;
    let serializable = false;
    let read = |key| {
        eventually(&what, async move || {
            send(Op::Read { key, serializable }).await
        })
    };
    futures_util::future::try_join_all((0..KEYS).map(read)).await?;
    Ok(())
}

/// Returns the states of all nodes, once they are up to date and have applied the same entries.
async fn final_states(network: &Network) -> Option<Vec<NodeState>> {
    let leader = network.leader()?.group;
    leader.linearizable(deadline()).await.ok()?;
    let state = |node| {
        let (published, view) = network.process(node)?.group.read();
        let (hash, revision) = holdfast_mvcc::hash(&view, published.revisions, 0).ok()?;
        (published.index == leader.read().0.index).then_some(NodeState {
            node,
            keyspace: 0,
            revision,
            hash,
            compact_revision: published.revisions.compact,
            error: None,
        })
    };
    network.layout.nodes().map(state).collect()
}
