//! Measures watches and leases on etcd and Holdfast, and prints the medians and their ratios.
//!
//! The rounds of the two servers alternate, so a machine whose speed changes affects both alike.
//! `CONTRIBUTING.md` describes each load.

mod leases;
mod watcher;
mod watches;
mod writer;

use std::{
    num::{NonZeroU64, NonZeroUsize},
    time::Duration,
};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use futures_util::future::try_join;

use crate::{
    Programs,
    cluster::{Cluster, Program, Purpose},
    report::{median, rounded, turns},
};

const NODES: usize = 3;
/// The name of the figure for lost events. The run fails if Holdfast loses an event in any round.
const LOST: &str = "events lost";

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    programs: Programs,
    /// The loads to run [default: all]
    #[arg(long, value_delimiter = ',')]
    only: Vec<Load>,
    /// Rounds of each load. `stalled` has one
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    /// Length of a round of `fan-out` and `keep-alive`
    #[arg(long, default_value = "4s", value_parser = holdfast_units::time)]
    duration: Duration,
    /// Connections for watches and keep-alives, each with one stream
    #[arg(long, default_value = "30")]
    connections: NonZeroUsize,
    /// Watchers of `fan-out`
    #[arg(long, default_value = "1000")]
    watchers: NonZeroUsize,
    /// Writers, each with one request at a time
    #[arg(long, default_value = "4")]
    writers: NonZeroUsize,
    /// Puts per second of all writers of `fan-out` [default: as many as possible]
    #[arg(long)]
    rate: Option<NonZeroU64>,
    /// Size of a value
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u16).range(8..))]
    value_bytes: u16,
    /// Events of `churn` and `stalled`
    #[arg(long, default_value = "1000000")]
    events: NonZeroU64,
    /// Leases of `keep-alive`
    #[arg(long, default_value = "100000")]
    leases: NonZeroUsize,
    /// Watches of `idle`
    #[arg(long, default_value = "100000")]
    idle_watches: NonZeroUsize,
    /// Shortest time for which the watcher of `stalled` reads nothing
    #[arg(long, default_value = "60s", value_parser = holdfast_units::time)]
    stall: Duration,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Load {
    /// Many watchers of one prefix
    FanOut,
    /// Many events for one watcher on each node
    Churn,
    /// Keep-alives of many leases
    KeepAlive,
    /// Memory of watches without events
    Idle,
    /// Memory of a watcher that does not read
    Stalled,
}

/// The named results of one round.
type Figures = Vec<(&'static str, f64)>;

/// Runs the watch and lease benchmarks. Returns whether Holdfast delivered every event.
pub async fn run(options: &Options) -> Result<bool> {
    let programs = options.programs.identify()?;
    let [etcd, holdfast] = &programs;
    println!(
        "| load | measure | {} | {} | ratio |",
        holdfast.version, etcd.version
    );
    println!("| --- | --- | ---: | ---: | ---: |");
    let mut is_complete = true;
    for &load in Load::value_variants() {
        if !options.only.is_empty() && !options.only.contains(&load) {
            continue;
        }
        let value = load.to_possible_value().expect("no load is hidden");
        let name = value.get_name();
        let rounds = measure(load, &programs, options).await;
        let rounds = rounds.with_context(|| format!("load {name}"))?;
        let mut ours = rounds[1].iter().flatten();
        is_complete &= !ours.any(|&(figure, value)| figure == LOST && value != 0.0);
        for (at, (figure, _)) in rounds[0][0].iter().enumerate() {
            let [etcd, holdfast] = rounds.each_ref().map(|rounds| {
                let values = rounds.iter().map(|figures| figures[at].1);
                // Treat lost events separately, because a median would hide a loss in a single round.
                if *figure == LOST {
                    values.sum()
                } else {
                    median(values.collect())
                }
            });
            let ratio = if etcd > 0.0 && holdfast > 0.0 {
                format!("{:.2}", holdfast / etcd)
            } else {
                String::new()
            };
            let (holdfast, etcd) = (rounded(holdfast), rounded(etcd));
            println!("| {name} | {figure} | {holdfast} | {etcd} | {ratio} |");
        }
    }
    Ok(is_complete)
}

async fn measure(
    load: Load,
    programs: &[Program; 2],
    options: &Options,
) -> Result<[Vec<Figures>; 2]> {
    let start =
        async |side: usize| Cluster::start(&programs[side], NODES, Purpose::Measurement).await;
    if load == Load::Stalled {
        // Only memory is measured, so both clusters can wait at the same time.
        let stalled = async |side| watches::stalled(&start(side).await?, options).await;
        let (etcd, holdfast) = try_join(stalled(0), stalled(1)).await?;
        return Ok([vec![etcd], vec![holdfast]]);
    }
    // Granting the leases takes longer than all rounds, so the clusters of the `keep-alive` load are reused.
    let mut kept = Vec::new();
    if load == Load::KeepAlive {
        for side in 0..2 {
            let cluster = start(side).await?;
            leases::grant(&cluster, options).await?;
            kept.push(cluster);
        }
    }
    let mut rounds = [Vec::new(), Vec::new()];
    for round in 0..options.rounds.get() {
        for side in turns(round, 2) {
            let figures = match load {
                Load::FanOut => watches::fan_out(&start(side).await?, options).await,
                Load::Churn => watches::churn(&start(side).await?, options).await,
                Load::Idle => watches::idle(&start(side).await?, options).await,
                Load::KeepAlive => leases::keep_alive(&kept[side], options).await,
                Load::Stalled => unreachable!("it has returned"),
            };
            let version = &programs[side].version;
            let figures = figures.context(version.clone())?;
            eprintln!("round {}, {version}: {figures:.1?}", round + 1);
            rounds[side].push(figures);
        }
    }
    Ok(rounds)
}
