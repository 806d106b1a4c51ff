//! Measures what hundreds of keyspaces cost three nodes: creation, idle CPU and memory, restarts and failovers.
//!
//! It can also measure how creating and dropping keyspaces affects the writers of other keyspaces. The homes of the
//! keyspaces are spread over the three zones.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use clap::Args;
use futures_util::{
    StreamExt, TryStreamExt,
    future::{try_join, try_join_all},
    stream,
};
use holdfast_client::Client;
use holdfast_proto::v1::{Group, KeyspaceSettings};
use tokio::time::sleep;

use crate::{
    cluster::{Cluster, Node, Program, Purpose, SETTLE},
    comparison::MEBIBYTE,
    ctl::Ctl,
    usage::{self, CpuSample},
};

/// Concurrent requests when keyspaces are created or filled.
const CONCURRENCY: usize = 8;
const WAIT_MAX: Duration = Duration::from_secs(300);

#[derive(Args)]
pub struct Options {
    /// The Holdfast program
    #[arg(long, value_name = "PATH", default_value = "target/release/holdfast")]
    holdfast: PathBuf,
    #[command(flatten)]
    ctl: Ctl,
    /// Number of idle keyspaces
    #[arg(long, default_value_t = 300)]
    keyspaces: usize,
    /// How long idle CPU is measured
    #[arg(long, default_value = "60s", value_parser = holdfast_units::time)]
    idle: Duration,
    /// How often a node is killed
    #[arg(long, default_value_t = 1)]
    kills: usize,
    /// Then create, fill and drop keyspaces for this long, while other keyspaces are written
    #[arg(long, value_parser = holdfast_units::time)]
    churn: Option<Duration>,
    /// Further flags for every node
    #[arg(last = true)]
    flags: Vec<String>,
}

pub async fn run(options: &Options) -> Result<()> {
    let mut program = Program::identify(&options.holdfast)?;
    program.flags.clone_from(&options.flags);
    let mut cluster = Cluster::start(&program, 3, Purpose::Measurement).await?;
    cluster.nodes.sort_by_key(|node| node.id);
    let client = Client::connect([cluster.nodes[0].address.to_string()]).await?;
    if options.keyspaces > 0 {
        many(&mut cluster, &client, options).await?;
    }
    if let Some(duration) = options.churn {
        churn(&cluster, &client, &options.ctl, duration).await?;
    }
    Ok(())
}

async fn many(cluster: &mut Cluster, client: &Client, options: &Options) -> Result<()> {
    let count = options.keyspaces;
    let before = idle(cluster, "no keyspaces", options.idle).await?;
    let began = Instant::now();
    let creates = (0..count).map(async |at| create(client, &format!("idle-{at}"), at).await);
    let creates = stream::iter(creates).buffer_unordered(CONCURRENCY);
    creates.try_collect::<()>().await?;
    println!("{count} keyspaces created after {:.2?}", began.elapsed());
    until(&cluster.nodes, count, is_at_home).await?;
    println!("all are led from home after {:.2?}", began.elapsed());
    let after = idle(cluster, &format!("{count} keyspaces"), options.idle).await?;
    let each = before.iter().zip(after);
    let each = Vec::from_iter(each.map(|(before, after)| (after - before) * 1024.0 / count as f64));
    println!("resident KiB per keyspace on each node: {each:.0?}");

    cluster.nodes[2].stop().await?;
    start(&mut cluster.nodes[2], count).await?;
    for at in (0..3).cycle().take(options.kills) {
        until(&cluster.nodes, count, is_at_home).await?;
        let (killed, began) = (cluster.nodes[at].id, Instant::now());
        cluster.nodes[at].kill();
        let others = cluster.nodes.iter().filter(|node| node.id != killed);
        until(others, count, |group| ![0, killed].contains(&group.leader)).await?;
        println!("kill -9: all have a leader after {:.2?}", began.elapsed());
        start(&mut cluster.nodes[at], count).await?;
        sleep(SETTLE).await;
    }
    Ok(())
}

/// Prints the CPU use of the idle cluster. Returns the resident MiB of each node.
async fn idle(cluster: &Cluster, label: &str, duration: Duration) -> Result<Vec<f64>> {
    let memory = settled_memory(cluster, label).await?;
    let cpu = CpuSample::take(cluster)?;
    sleep(duration).await;
    let percent = 100.0 * cpu.seconds_since(cluster)?.0 / duration.as_secs_f64();
    println!("{label}: the three nodes use {percent:.1}% of a core");
    Ok(memory)
}

/// Waits for background work, and prints memory and disk use. Returns the resident MiB of each node.
async fn settled_memory(cluster: &Cluster, label: &str) -> Result<Vec<f64>> {
    sleep(SETTLE).await;
    let mebibytes = |bytes: usage::NodeFigure| -> Result<Vec<f64>> {
        let nodes = cluster.nodes.iter();
        nodes.map(|node| Ok(bytes(node)? / MEBIBYTE)).collect()
    };
    let memory = mebibytes(usage::resident_bytes)?;
    let state = mebibytes(usage::state_bytes)?;
    println!("{label}: resident MiB {memory:.0?}, state MiB {state:.0?}");
    Ok(memory)
}

async fn start(node: &mut Node, count: usize) -> Result<()> {
    let began = node.spawn()?;
    until([&*node], count, |group| group.leader != 0).await?;
    println!("node start until all are served: {:.2?}", began.elapsed());
    Ok(())
}

/// Creates a keyspace. Consecutive values of `at` choose the three zones in turn as its home.
async fn create(client: &Client, name: &str, at: usize) -> Result<()> {
    let settings = KeyspaceSettings {
        home: format!("zone-{}", at % 3 + 1),
        ..Default::default()
    };
    client.admin().create_keyspace(name, settings).await?;
    Ok(())
}

fn is_at_home(group: &Group) -> bool {
    let at = group.keyspace.strip_prefix("idle-");
    let at = at.and_then(|at| at.parse::<u64>().ok());
    at.is_none_or(|at| group.leader == at % 3 + 1)
}

/// Waits until each node runs `count` keyspaces besides `system` and `default`, and all meet the condition.
async fn until(
    nodes: impl IntoIterator<Item = &Node>,
    count: usize,
    condition: impl Fn(&Group) -> bool,
) -> Result<()> {
    let began = Instant::now();
    for node in nodes {
        loop {
            let groups = node.groups().await;
            let ready = groups.map(|groups| groups.into_iter().filter(&condition).count());
            if ready.as_ref().is_ok_and(|ready| *ready == count + 2) {
                break;
            }
            let id = node.id;
            ensure!(began.elapsed() < WAIT_MAX, "ready on node {id}: {ready:?}");
            sleep(Duration::from_millis(10)).await;
        }
    }
    Ok(())
}

/// Creates, fills and drops keyspaces. Meanwhile three other keyspaces are written, with one attempt per write.
async fn churn(cluster: &Cluster, client: &Client, ctl: &Ctl, duration: Duration) -> Result<()> {
    for at in 0..3 {
        create(client, &format!("stays-{at}"), at).await?;
    }
    settled_memory(cluster, "before the churn").await?;
    let writers = cluster.nodes.iter().enumerate().map(async |(at, node)| {
        let arguments = format!(
            "put --keyspace stays-{at} --concurrency 8 --keys 1000000000 --value-size 16 --keep \
             --warmup 1ms --duration {}ms",
            duration.as_millis()
        );
        let (endpoint, names) = (
            node.address.to_string(),
            ["operations", "errors", "stall_ms"],
        );
        let [acked, failed, pause] = ctl.figures(&endpoint, &arguments, names).await?;
        println!("stays-{at}: {acked} writes, {failed} failed, longest pause {pause:.0} ms");
        anyhow::Ok(())
    });
    let cycles = async {
        let (began, mut cycles) = (Instant::now(), 0);
        while began.elapsed() < duration {
            let name = format!("churn-{}", cycles % 7);
            create(client, &name, cycles).await?;
            let keyspace = client.keyspace(&name)?;
            let puts = (0..200).map(async |n| keyspace.put(format!("{n}"), vec![b'v'; 4096]).await);
            let puts = stream::iter(puts).buffer_unordered(CONCURRENCY);
            puts.try_for_each(async |_| Ok(())).await?;
            client.admin().drop_keyspace(&name, &name, true).await?;
            cycles += 1;
        }
        println!("{cycles} cycles of create, fill and drop");
        anyhow::Ok(())
    };
    try_join(try_join_all(writers), cycles).await?;
    settled_memory(cluster, "after the churn").await.map(drop)
}
