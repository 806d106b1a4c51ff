//! Runs Holdfast beside etcd. `check` compares their answers, and `bench` compares their speed.
//!
//! The program starts its own servers on loopback and removes them at the end, also after a signal.
//! It shares no code with the server except the protocol.

mod bench;
mod check;
mod cluster;
mod wire;

use std::{path::PathBuf, process::ExitCode};

use anyhow::{Result, bail};
use clap::{Args, Parser};
use tokio::signal::unix::{SignalKind, signal};

/// Runs Holdfast beside etcd and compares them.
///
/// Exit codes: 0 passed, 1 failed, 2 could not run.
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Send the same random requests to both servers and compare the answers
    Check(check::Options),
    /// Measure watches and leases on both servers
    Bench(bench::Options),
}

#[derive(Args)]
struct Programs {
    /// The etcd program
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    etcd: PathBuf,
    /// The Holdfast program. Name an etcd here to compare etcd with itself
    #[arg(long, value_name = "PATH", default_value = "target/release/holdfast")]
    holdfast: PathBuf,
}

impl Programs {
    /// Returns etcd, then Holdfast. Every array of two in this program has that order.
    fn identify(&self) -> Result<[cluster::Program; 2]> {
        Ok([
            cluster::Program::identify(&self.etcd)?,
            cluster::Program::identify(&self.holdfast)?,
        ])
    }
}

async fn run(command: Command) -> Result<bool> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let work = async {
        match command {
            Command::Check(options) => check::run(&options).await,
            Command::Bench(options) => bench::run(&options).await,
        }
    };
    // Dropping `work` stops the servers.
    tokio::select! {
        passed = work => passed,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(Command::parse()).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("holdfast-parity: {error:#}");
            ExitCode::from(2)
        }
    }
}
