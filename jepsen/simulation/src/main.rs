//! Runs the real groups, failover, openraft, log and state machine of three to five nodes in one process. Time, network
//! and disks are simulated, so a seed repeats a run exactly.
//!
//! ```text
//!   clients ──▶ node: Group ◀──▶ network ◀──▶ other nodes          faults act on nodes, disks and links
//!      │              └─▶ log and state, on simulated disks
//!      └─▶ history ──▶ the harness's checkers
//! ```
//!
//! gRPC, the services, placement and the failure detector are not part of it. The harness tests those.

mod clients;
mod cluster;
mod determinism;
mod faults;
mod latency;
mod leases;
mod network;
mod node;
mod run;
mod search;
mod slow_disk;
mod suspicions;
mod transport;

use anyhow::Result;
use clap::Parser;

/// Tests Holdfast's replication on simulated time, network and disks.
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Run one seed with faults, and check its history
    Run(run::Options),
    /// Run many seeds, until one fails
    Search(search::Options),
    /// Check that every zone writes and reads in one round trip
    Latency,
    /// Check that a follower catches up although each of its syncs outlasts the leader's timeout
    SlowDisk,
}

fn main() -> Result<()> {
    let command = Command::parse();
    #[cfg(feature = "planted-bugs")]
    holdfast_planted::plant(&std::env::vars().collect())?;
    anyhow::ensure!(
        cfg!(feature = "planted-bugs") || std::env::var_os("HOLDFAST_PLANTED_BUG").is_none(),
        "HOLDFAST_PLANTED_BUG needs a build with --features planted-bugs"
    );
    match command {
        Command::Run(options) => run::run(&options),
        Command::Search(options) => search::run(&options),
        Command::Latency => latency::run(),
        Command::SlowDisk => slow_disk::run(),
    }
}
