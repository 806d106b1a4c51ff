//! The command line of `holdfast dev`.

use std::path::PathBuf;
use std::time::Duration;

use holdfast_config::quantity::{MS_FORM, parse_ms};

use super::distance::{self, Distance};
use super::layout::{Shape, ZONES_MAX};
use super::trials::Fault;

/// Run a local cluster with three zones, one process per node.
///
/// Prints the line `ready` when the cluster accepts requests, and one line per event. Ctrl-C or SIGTERM
/// stops the nodes gracefully. A second signal kills them.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
pub struct DevArgs {
    /// Directory for the nodes' data, their logs and cluster.json. It is kept between runs [default:
    /// ./holdfast-data, or a temporary directory with --demo]
    #[arg(long, value_name = "DIR", global = true)]
    pub data_dir: Option<PathBuf>,

    /// Client port of the first node. Each further node adds 10. A node's peer port is its client port plus
    /// 1
    #[arg(long, value_name = "PORT", default_value_t = 2379, value_parser = clap::value_parser!(u16).range(1..=LAST_BASE_PORT))]
    pub base_port: u16,

    /// Number of zones, from 1 to 5: zone-a, zone-b and so on
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=i64::from(ZONES_MAX)))]
    pub zones: u16,

    /// Nodes in each zone, from 1 to 5
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=i64::from(ZONES_MAX)))]
    pub nodes_per_zone: u16,

    /// Make the last zone a single arbiter, which votes but does not lead
    #[arg(long)]
    pub arbiter: bool,

    /// Add a further zone with one reader, which serves clients but does not vote
    #[arg(long)]
    pub reader: bool,

    /// Simulate round-trip times between zones, such as zone-a:zone-b=60ms,zone-a:zone-c=80ms. An extra
    /// table lists client addresses with the same delays
    #[arg(long, value_name = "ZONE:ZONE=TIME,...", value_delimiter = ',')]
    pub rtt: Vec<Distance>,

    /// Use TLS on all ports, with certificates that are made in certs/ of the data directory
    #[arg(long)]
    pub tls: bool,

    /// Restart nodes that die
    #[arg(long, value_name = "BOOL", default_value_t = true, default_missing_value = "true",
          num_args = 0..=1, require_equals = true, action = clap::ArgAction::Set)]
    pub restart: bool,

    /// Time before a dead node is restarted, such as 500ms or 3s
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = time)]
    pub restart_delay: Duration,

    /// Write through all zones, kill the leader's zone, then check every acknowledged write on every node.
    /// Exits with 0 only if no write was lost
    #[arg(long)]
    pub demo: bool,

    /// Writes per second through each zone with --demo, from 1 to 2000
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=2000))]
    pub demo_rate: u32,

    /// How long --demo writes. The zone is killed after a third of this time. Writing continues until it
    /// has caught up
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = time)]
    pub demo_time: Duration,

    /// With --demo: fail the leader N times under load, and report the median and the longest pause in
    /// writes
    #[arg(long, value_name = "N", requires = "demo", conflicts_with_all = ["demo_rate", "demo_time"], value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub trials: Option<u32>,

    /// How the leader fails in each trial
    #[arg(
        long,
        value_name = "FAULT",
        requires = "trials",
        value_enum,
        default_value = "kill"
    )]
    pub fault: Fault,

    /// Flags of `holdfast start` to pass to every node
    #[arg(last = true, value_name = "NODE FLAGS")]
    pub node_flags: Vec<String>,

    /// Set to act on a running cluster instead of starting one.
    #[command(subcommand)]
    pub command: Option<DevCommand>,
}

/// A command for a running cluster.
#[derive(Debug, Clone, PartialEq, Eq, clap::Subcommand)]
pub enum DevCommand {
    /// Kill a zone or a node of a running `holdfast dev` with SIGKILL.
    ///
    /// Run this in the directory where you started the cluster, or give the same --data-dir.
    /// The cluster restarts the nodes after its --restart-delay.
    Kill {
        /// A zone such as zone-a, or a node such as node-1
        name: String,
    },
}

/// The highest base port that leaves space for the third node's peer port, which is 21 higher.
const LAST_BASE_PORT: i64 = 65_535 - 21;

impl DevArgs {
    /// Returns the layout of the cluster: zones, nodes, ports and distances.
    pub fn shape(&self) -> Shape {
        Shape {
            base_port: self.base_port,
            tls: self.tls,
            zones: self.zones,
            nodes_per_zone: self.nodes_per_zone,
            has_arbiter: self.arbiter,
            has_reader: self.reader,
            distances: self.rtt.clone(),
        }
    }

    /// Checks the rules that involve more than one flag.
    pub fn check(&self) -> Result<(), String> {
        if self.arbiter && self.zones < 3 {
            return Err(
                "--arbiter is the third site beside two others: give --zones 3 or more".to_owned(),
            );
        }
        if self.reader && self.zones == ZONES_MAX {
            return Err(format!(
                "--reader adds a zone, and there are at most {ZONES_MAX}: give fewer --zones"
            ));
        }
        let shape = self.shape();
        distance::check(&self.rtt, shape.zones())?;
        if shape.last_port() > u32::from(u16::MAX) {
            return Err(format!(
                "--base-port {}: the nodes need ports up to {}, and the highest is {}",
                self.base_port,
                shape.last_port(),
                u16::MAX
            ));
        }
        if self.demo && self.zones < 3 {
            return Err(format!(
                "--demo kills a zone, which a cluster of {} cannot survive: give --zones 3 or more",
                self.zones
            ));
        }
        if self.demo && !self.restart {
            return Err(
                "--demo restarts the killed node, so it conflicts with --restart=false".to_owned(),
            );
        }
        if self.demo && self.demo_time < Duration::from_secs(3) {
            return Err(format!(
                "--demo-time {}ms is too short to show anything: give 3s or more",
                self.demo_time.as_millis()
            ));
        }
        Ok(())
    }
}

fn time(text: &str) -> Result<Duration, String> {
    let ms = parse_ms(text).ok_or_else(|| format!("give {MS_FORM}"))?;
    if ms > 24 * 3_600_000 {
        return Err("give at most 24h".to_owned());
    }
    Ok(Duration::from_millis(ms))
}
