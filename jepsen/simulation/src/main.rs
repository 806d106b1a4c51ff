//! Runs the real groups, failover, failure detector, placement of leaders, openraft, log and state machine of three to five
//! nodes in one process. Time, CPUs, network and disks are simulated, so a seed repeats a run exactly.
//!
//! ```text
//!   clients ──▶ node: Group, detector ◀──▶ network ◀──▶ other nodes     faults act on nodes, disks and links
//!      │              └─▶ log and state, on simulated disks
//!      └─▶ history ──▶ the harness's checkers
//! ```
//!
//! gRPC and the services are not part of it. The harness tests those. [`mistakes`] is a second, simpler
//! simulation, of joining and healing.

mod clients;
mod cluster;
mod determinism;
mod elections;
mod faults;
mod latency;
mod layout;
mod leases;
mod liveness;
mod mistakes;
mod network;
mod node;
mod placement;
mod production;
mod run;
mod search;
mod slow_disk;
mod timeline;
mod watches;

use anyhow::Result;
use clap::Parser;

/// Tests Holdfast's replication on simulated time, network and disks.
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Run one seed with faults, and check its history and its progress
    Run(run::Options),
    /// Run many seeds, until one fails
    Search(search::Options),
    /// Check that a lost leader is replaced by one campaign, and that a working one is not challenged
    Elections(elections::Options),
    /// Check that every zone writes and reads in one round trip
    Latency,
    /// Check that a follower catches up although each of its syncs outlasts the leader's timeout
    SlowDisk,
    /// Play random sequences of an operator's mistakes with disks and addresses
    Mistakes(mistakes::Options),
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
        Command::Elections(options) => elections::run(&options),
        Command::Latency => latency::run(),
        Command::SlowDisk => slow_disk::run(),
        Command::Mistakes(options) => mistakes::run(&options),
    }
}
