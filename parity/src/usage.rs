//! Reads the CPU time and the memory of processes from `/proc`.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use tokio::time::sleep;

use crate::cluster::{Cluster, Node};

/// The share of one core that an idle node may use. Heartbeats take about 1%.
const IDLE_CORES_MAX: f64 = 0.04;

/// Resident memory without mapped files, in bytes. etcd maps its whole database.
pub fn memory_bytes(node: &Node) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid()))?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    let kibibytes = line.and_then(|line| line.split_whitespace().next());
    Ok(kibibytes.context("no RssAnon")?.parse::<f64>()? * 1024.0)
}

fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, after_name) = stat.rsplit_once(") ").context("no process name")?;
    let user_and_system = after_name.split(' ').skip(11).take(2);
    let ticks: f64 = user_and_system
        .map(str::parse::<f64>)
        .sum::<Result<_, _>>()?;
    // SAFETY: `sysconf` only reads a constant of the system.
    Ok(ticks / unsafe { libc::sysconf(libc::_SC_CLK_TCK) } as f64)
}

/// Waits until the nodes have been idle for one `window`. Returns false if `limit` passes first.
pub async fn until_idle(nodes: &[Node], window: Duration, limit: Duration) -> Result<bool> {
    let began = Instant::now();
    let idle_seconds_max = IDLE_CORES_MAX * nodes.len() as f64 * window.as_secs_f64();
    while began.elapsed() < limit {
        let before = cpu_seconds_of(nodes)?;
        sleep(window).await;
        if cpu_seconds_of(nodes)? - before <= idle_seconds_max {
            return Ok(true);
        }
    }
    Ok(false)
}

fn cpu_seconds_of(nodes: &[Node]) -> Result<f64> {
    nodes.iter().map(|node| cpu_seconds(node.pid())).sum()
}

/// The CPU time that a cluster and this program had used at one moment.
pub struct CpuSample {
    at: Instant,
    nodes: f64,
    generator: f64,
}

impl CpuSample {
    pub fn take(cluster: &Cluster) -> Result<Self> {
        Ok(CpuSample {
            at: Instant::now(),
            nodes: cpu_seconds_of(&cluster.nodes)?,
            generator: cpu_seconds(std::process::id())?,
        })
    }

    /// The CPU seconds of the nodes and of this program since this sample.
    pub fn seconds_since(&self, cluster: &Cluster) -> Result<(f64, f64)> {
        let now = Self::take(cluster)?;
        Ok((now.nodes - self.nodes, now.generator - self.generator))
    }

    /// The use since this sample. A generator near 100 limits the rate itself.
    pub fn since(&self, cluster: &Cluster) -> Result<Vec<(&'static str, f64)>> {
        let (nodes, generator) = self.seconds_since(cluster)?;
        let percent = |seconds: f64| 100.0 * seconds / self.at.elapsed().as_secs_f64();
        Ok(vec![
            ("CPU of the nodes, % of a core", percent(nodes)),
            ("CPU of the generator, % of a core", percent(generator)),
        ])
    }
}
