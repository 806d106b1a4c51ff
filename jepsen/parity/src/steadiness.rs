//! Checks that a busy CPU and a busy disk cause no election and no failed write.
//!
//! 256 clients write through all nodes, with one attempt per write. Meanwhile four threads spin, and one thread keeps
//! writing and syncing 200 MB on the nodes' disk.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Result, ensure};
use clap::Args;
use tokio::time::sleep;

use crate::{
    cluster::{Cluster, Program, Purpose, SETTLE},
    ctl::Ctl,
};

#[derive(Args)]
pub struct Options {
    /// The Holdfast program
    #[arg(long, value_name = "PATH", default_value = "target/release/holdfast")]
    holdfast: PathBuf,
    #[command(flatten)]
    ctl: Ctl,
    /// Duration of the load
    #[arg(long, default_value = "300s", value_parser = holdfast_units::time)]
    duration: Duration,
}

/// Returns whether there was no election and no failed write.
pub async fn run(options: &Options) -> Result<bool> {
    let program = Program::identify(&options.holdfast)?;
    let cluster = Cluster::start(&program, 3, Purpose::Measurement).await?;
    sleep(SETTLE).await;
    let before = terms(&cluster).await?;

    // The threads that load the CPU and the disk run until this value is dropped.
    let running = Arc::new(());
    for _ in 0..4 {
        let running = Arc::downgrade(&running);
        thread::spawn(move || {
            while running.strong_count() > 0 {
                std::hint::spin_loop();
            }
        });
    }
    let disk_running = Arc::downgrade(&running);
    let disk = thread::spawn(move || {
        let (block, mut files) = (vec![7; 1_000_000], 0);
        while disk_running.strong_count() > 0 {
            let mut file = tempfile::tempfile()?;
            (0..200).try_for_each(|_| file.write_all(&block))?;
            file.sync_all()?;
            files += 1;
        }
        io::Result::Ok(files)
    });
    // With 85 connections to each node, there is about one for each client.
    let arguments = format!(
        "put --concurrency 256 --connections 85 --keys 1000000 --keep --timeout 5s --warmup 1ms --duration {}ms",
        options.duration.as_millis()
    );
    let (endpoints, names) = (cluster.endpoints(), ["operations", "errors", "max_ms"]);
    let [acked, failed, slowest] = options.ctl.figures(&endpoints, &arguments, names).await?;
    drop(running);
    let files = disk.join().expect("the disk thread does not panic")?;
    require_load(files, acked)?;

    let after = terms(&cluster).await?;
    println!("{acked} writes acknowledged, {failed} failed; the slowest took {slowest:.0} ms");
    println!("{files} files of 200 MB synced; terms before: {before:?}, after: {after:?}");
    Ok(failed == 0.0 && before == after)
}

fn require_load(synced_files: u64, acked_writes: f64) -> Result<()> {
    ensure!(synced_files > 0, "the disk was not loaded");
    ensure!(acked_writes > 0.0, "the cluster took no write");
    Ok(())
}

/// Returns the highest Raft term of each keyspace.
async fn terms(cluster: &Cluster) -> Result<BTreeMap<String, u64>> {
    let mut terms = BTreeMap::<_, u64>::new();
    for node in &cluster.nodes {
        for group in node.groups().await? {
            let term = terms.entry(group.keyspace).or_default();
            *term = group.term.max(*term);
        }
    }
    Ok(terms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_its_load_is_no_pass() {
        assert!(require_load(1, 1.0).is_ok());
        assert!(require_load(0, 1.0).is_err() && require_load(1, 0.0).is_err());
    }
}
