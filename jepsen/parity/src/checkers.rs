//! Measures how long the harness's checkers take for long simulated histories.

use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use holdfast_jepsen::checker::{
    Finding, Verdict, append, linearizability, revision,
    simulator::{Simulation, Workload},
};

#[derive(Args)]
pub struct Options {
    /// Operations in each history
    #[arg(long, default_value_t = 100_000)]
    operations: usize,
    /// Concurrent clients
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Keys of the register workload
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u64).range(1..))]
    keys: u64,
    /// Seed of the histories
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Returns whether every checker accepted its history. The histories are correct.
pub fn run(options: &Options) -> bool {
    let simulate = |workload, keys| {
        let simulation = Simulation {
            operations: options.operations,
            clients: options.clients.into(),
            keys,
            unknown: 0.005,
            failed: 0.005,
            ..Simulation::new(workload, options.seed)
        };
        simulation.run()
    };
    let registers = simulate(Workload::Register, options.keys);
    // With this many keys, each list grows to about 100 elements.
    let lists = simulate(Workload::Append, options.operations as u64 / 80 + 1);
    timed(|| revision::check(&registers))
        & timed(|| linearizability::check(&registers, Duration::from_secs(60)))
        & timed(|| append::check(&lists))
}

fn timed(check: impl FnOnce() -> Finding) -> bool {
    let began = Instant::now();
    let finding = check();
    let seconds = began.elapsed().as_secs_f64();
    println!(
        "{:<16} {seconds:>8.3} s  {:?}: {}",
        finding.checker, finding.verdict, finding.summary
    );
    finding.verdict == Verdict::Valid
}
