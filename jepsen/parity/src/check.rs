//! Sends the same random requests to etcd and Holdfast and compares the answers.
//!
//! ```text
//!   seed ─▶ generate ─▶ steps ─▶ pair ─┬─▶ etcd ─────┬─▶ compare ─▶ equal, or explained
//!                         ▲            └─▶ Holdfast ─┘      │
//!                         └────────────── shrink ◀──────────┘ different
//! ```
//!
//! A sequence depends only on its seed. Several pairs of servers run at once, because etcd serves
//! watches of past revisions only every 100 ms.

mod compare;
mod fields;
mod generate;
mod pair;
mod shrink;
mod step;
mod watches;

use std::{
    cell::{Cell, RefCell},
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use futures_util::{TryStreamExt, stream::FuturesUnordered};

use self::{
    compare::Tally,
    pair::{Failure, Pair},
};
use crate::{Programs, cluster::Program};

/// A sequence whose seed is a multiple of this runs on new servers, which were never compacted.
const NEW_SERVERS_EVERY: u64 = 500;
/// The time limit for shrinking a failing sequence. Then the shortest form so far is printed.
const SHRINK_TIME: Duration = Duration::from_secs(60);

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    programs: Programs,
    /// Seed of the first sequence. Each further sequence takes the next number
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of sequences
    #[arg(long, default_value_t = 20_000)]
    sequences: u64,
    /// Number of requests in each random test sequence
    #[arg(long, default_value_t = 100)]
    requests: usize,
    /// Start no further sequence after this time
    #[arg(long, value_parser = holdfast_units::time)]
    time: Option<Duration>,
    /// Pairs of servers that run at the same time
    #[arg(long, default_value = "10")]
    pairs: NonZeroUsize,
    /// Stop after this many failing sequences
    #[arg(long, default_value = "1")]
    failures: NonZeroUsize,
}

/// The state that all pairs of servers share.
struct Run<'a> {
    options: &'a Options,
    programs: [Program; 2],
    began: Instant,
    started: Cell<u64>,
    tally: Tally,
    failures: RefCell<Vec<(u64, Failure)>>,
}

/// Sends random request sequences to both servers. Returns whether all differences were accepted ones.
pub async fn run(options: &Options) -> Result<bool> {
    ensure!(
        options.sequences > 0 && options.requests > 0,
        "a run without requests compares nothing"
    );
    let run = Run {
        options,
        programs: options.programs.identify()?,
        began: Instant::now(),
        started: Cell::new(0),
        tally: Tally::default(),
        failures: RefCell::default(),
    };
    let [etcd, holdfast] = &run.programs;
    println!("{} beside {}", holdfast.version, etcd.version);
    let workers = (0..options.pairs.get()).map(|_| run.work());
    let workers: FuturesUnordered<_> = workers.collect();
    workers.try_collect::<()>().await?;

    let failures = run.failures.take();
    println!(
        "{} sequences of {} requests from seed {} in {} s: {} with an unexplained difference",
        run.started.get(),
        options.requests,
        options.seed,
        run.began.elapsed().as_secs(),
        failures.len()
    );
    print!("{}", run.tally);
    let passed = failures.is_empty();
    for (seed, failure) in failures.into_iter().take(options.failures.get()) {
        run.report(seed, failure).await?;
    }
    Ok(passed)
}

impl Run<'_> {
    fn next_seed(&self) -> Option<u64> {
        let (options, started) = (self.options, self.started.get());
        let elapsed = self.began.elapsed();
        if started >= options.sequences
            || (started > 0 && options.time.is_some_and(|time| elapsed > time))
            || self.failures.borrow().len() >= options.failures.get()
        {
            return None;
        }
        if started > 0 && started.is_multiple_of(1000) {
            eprintln!("{started} sequences after {} s", elapsed.as_secs());
        }
        self.started.set(started + 1);
        Some(options.seed.wrapping_add(started))
    }

    /// Runs sequences on one pair of servers until none is left.
    async fn work(&self) -> Result<()> {
        let mut pair = Pair::new(&self.programs);
        while let Some(seed) = self.next_seed() {
            let steps = generate::sequence(seed, self.options.requests);
            let is_new = seed.is_multiple_of(NEW_SERVERS_EVERY);
            let failure = pair.run(&steps, is_new, &self.tally).await;
            if let Some(failure) = failure.with_context(|| format!("seed {seed}"))? {
                self.failures.borrow_mut().push((seed, failure));
            }
        }
        Ok(())
    }

    /// Shrinks a failing sequence and prints it.
    async fn report(&self, seed: u64, mut failure: Failure) -> Result<()> {
        let requests = self.options.requests;
        println!("\nFAILED. To repeat: --seed {seed} --sequences 1 --requests {requests}");
        let mut steps = generate::sequence(seed, requests);
        steps.truncate(failure.steps_run);
        let (mut pair, uncounted) = (Pair::new(&self.programs), Tally::default());
        let is_new = seed.is_multiple_of(NEW_SERVERS_EVERY);
        if pair.run(&steps, is_new, &uncounted).await?.is_none() {
            println!("The sequence passed when it ran again, so timing matters.");
        } else {
            let deadline = Instant::now() + SHRINK_TIME;
            let shrunk = shrink::shrink(steps, async |steps| {
                if Instant::now() > deadline {
                    return Ok(false);
                }
                let found = pair.run(steps, is_new, &uncounted).await?;
                Ok(found.map(|found| failure = found).is_some())
            });
            println!("Shrunk to {} of {requests} requests.", shrunk.await?.len());
        }
        print!("{failure}");
        Ok(())
    }
}
