//! Runs many seeds, each in a process of its own.

use std::{
    num::{NonZeroU64, NonZeroUsize},
    process::Command,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use clap::Args;

#[derive(Args)]
pub struct Options {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// The number of seeds
    #[arg(long, default_value = "10000")]
    seeds: NonZeroU64,
    /// Start no further seed after this time, such as 1m
    #[arg(long, value_parser = humantime::parse_duration)]
    time: Option<Duration>,
    /// The number of seeds that run at once [default: one per core]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Leave out the second phase of each run, in which faults last
    #[arg(long)]
    no_liveness: bool,
}

pub fn run(options: &Options) -> Result<()> {
    let jobs = options
        .jobs
        .map_or_else(thread::available_parallelism, Ok)?;
    let (start, started, has_failed) = (Instant::now(), AtomicU64::new(0), AtomicBool::new(false));
    let next = |count| {
        let has_time = count == 0 || options.time.is_none_or(|time| start.elapsed() < time);
        let goes_on =
            has_time && count < options.seeds.get() && !has_failed.load(Ordering::Relaxed);
        goes_on.then(|| count + 1)
    };
    let work = || {
        while let Ok(count) = started.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next) {
            let passed = run_seed(options.from.wrapping_add(count), options);
            passed.inspect_err(|_| has_failed.store(true, Ordering::Relaxed))?;
        }
        anyhow::Ok(())
    };
    thread::scope(|scope| {
        let workers = Vec::from_iter((0..jobs.get()).map(|_| scope.spawn(work)));
        workers
            .into_iter()
            .try_for_each(|it| it.join().expect("a worker does not panic"))
    })?;
    let (seeds, took) = (started.into_inner(), start.elapsed());
    println!("{seeds} seeds passed in {took:.0?}, {jobs} at a time.");
    Ok(())
}

fn run_seed(seed: u64, options: &Options) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    let flag = if options.no_liveness {
        " --no-liveness"
    } else {
        ""
    };
    let arguments = format!("run {seed}{flag}");
    let output = command.args(arguments.split(' ')).output()?;
    ensure!(
        output.status.success(),
        "seed {seed} failed; `holdfast-simulation {arguments} --trace` repeats it\n{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
    Ok(())
}
