//! Reads the CPU time and the memory of processes from `/proc`.

use std::{fs, time::Instant};

use anyhow::{Context, Result};

use super::Figures;
use crate::cluster::{Cluster, Node};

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

/// The CPU time that a cluster and this program had used at one moment.
pub struct CpuSample {
    at: Instant,
    nodes: f64,
    generator: f64,
}

impl CpuSample {
    pub fn take(cluster: &Cluster) -> Result<Self> {
        let nodes = cluster.nodes.iter().map(|node| cpu_seconds(node.pid()));
        Ok(CpuSample {
            at: Instant::now(),
            nodes: nodes.sum::<Result<_>>()?,
            generator: cpu_seconds(std::process::id())?,
        })
    }

    /// The use since this sample. A generator near 100 limits the rate itself.
    pub fn since(&self, cluster: &Cluster) -> Result<Figures> {
        let now = Self::take(cluster)?;
        let percent = |seconds: f64| 100.0 * seconds / (now.at - self.at).as_secs_f64();
        Ok(vec![
            (
                "CPU of the nodes, % of a core",
                percent(now.nodes - self.nodes),
            ),
            (
                "CPU of the generator, % of a core",
                percent(now.generator - self.generator),
            ),
        ])
    }
}
