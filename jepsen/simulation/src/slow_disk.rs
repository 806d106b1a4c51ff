//! Checks that a follower catches up although each of its syncs takes longer than its leader waits for an answer.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use holdfast_jepsen::history::Op;
use tokio::time::sleep;

use crate::{
    clients::execute,
    cluster::{Cluster, eventually},
    determinism::simulate,
    network::Layout,
    node::{APPEND_SILENCE_MAX, Settings},
};

const WRITES: i64 = 100;

pub fn run() -> Result<()> {
    simulate(0, async |dir| {
        check(10_000, &dir.join("long log")).await?;
        check(5, &dir.join("short log")).await
    })
}

async fn check(log_entries: u64, dir: &Path) -> Result<()> {
    let layout = Layout {
        zones: "abc",
        round_trips_ms: [0, 0, 0],
    };
    let settings = Settings {
        entries_per_message: 300,
        log_entries,
    };
    let mut cluster = Cluster::found(layout, 3, settings, dir).await?;
    let leader = cluster.network.leader().context("a node leads")?;
    let slow = leader.id.node % 3 + 1;
    let sync_time = APPEND_SILENCE_MAX.mul_f64(1.5);
    cluster.node(slow).set_sync_times(sync_time, sync_time);

    // The writes go on through several timeouts.
    for value in 0..WRITES {
        execute(&leader.group, &Op::Write { key: 0, value }).await?;
        sleep(Duration::from_millis(100)).await;
    }
    let (ended, last) = (Instant::now(), leader.group.read().0.index);
    let follower = cluster.network.process(slow).context("all nodes run")?;
    let has_all = async || {
        let acknowledged = leader.group.status().matched.get(&slow).copied().flatten();
        (acknowledged >= last && follower.group.read().0.index >= last).then_some(())
    };
    eventually("acknowledgement of the last write", has_all).await?;
    let time = ended.elapsed();

    let snapshots = cluster.stop().await?;
    println!(
        "log of {log_entries} entries: caught up {time:.1?} after the last write, {snapshots} snapshots"
    );
    Ok(())
}
