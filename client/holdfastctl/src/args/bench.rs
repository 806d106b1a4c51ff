//! The arguments of `holdfastctl bench`.

use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand, ValueEnum};

use super::{Consistency, duration, examples};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Puts to random keys
    Put,
    /// Gets of random keys
    Get,
    /// Gets and puts; see --read-percent
    Mixed,
    /// Transactions that compare a key's version and write it
    Txn,
    /// One put for each key, in order; ignores --duration
    Fill,
}

// `bench` takes either a workload, which runs against all endpoints, or a subcommand.
#[derive(Debug, ClapArgs)]
#[command(args_conflicts_with_subcommands = true, arg_required_else_help = true)]
pub struct BenchCommand {
    #[command(subcommand)]
    pub of: Option<BenchOf>,
    #[command(flatten)]
    pub load: Option<BenchArgs>,
}

#[derive(Debug, Subcommand)]
pub enum BenchOf {
    Zones(ZonesArgs),
}

/// Measure the latency from a client in each zone to a leader in each zone
///
/// The clients run in the zones whose nodes answer this machine within 5 ms. With `holdfast dev`, that is every zone.
/// The command creates one keyspace per zone and drops them at the end, also after Ctrl-C.
#[derive(Clone, Debug, ClapArgs)]
#[command(after_help = examples::BENCH_ZONES)]
pub struct ZonesArgs {
    /// Duration of one measurement; there are three per zone
    #[arg(long, default_value = "3s", value_parser = duration, value_name = "TIME")]
    pub duration: Duration,
    /// Concurrent requests per client
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub concurrency: u16,
    /// Size of the values in bytes
    #[arg(long, default_value_t = 256, value_parser = holdfast_units::size::<usize>, value_name = "BYTES")]
    pub value_size: usize,
}

#[derive(Debug, ClapArgs)]
pub struct BenchArgs {
    /// The requests to send
    #[arg(value_enum)]
    pub workload: Workload,
    /// Numbers of concurrent requests; the benchmark runs once for each number
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "1,16,64,256",
        value_name = "N,..."
    )]
    pub concurrency: Vec<usize>,
    /// Duration of one run
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    pub duration: Duration,
    /// Duration of the unmeasured load before each run
    #[arg(long, default_value = "1s", value_parser = duration, value_name = "TIME")]
    pub warmup: Duration,
    /// Size of the values in bytes
    #[arg(long, default_value_t = 256, value_parser = holdfast_units::size::<usize>, value_name = "BYTES")]
    pub value_size: usize,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,
    /// Prefix of the keys; it must hold no keys yet [default: a random one under holdfast-bench/]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub prefix: Option<String>,
    /// Do not delete the keys at the end
    #[arg(long)]
    pub keep: bool,
    /// Overwrite existing keys under --prefix; needs --keep
    #[arg(long, requires_all = ["prefix", "keep"])]
    pub overwrite: bool,
    /// Consistency of gets
    #[arg(long, value_enum, default_value_t = Consistency::L)]
    pub consistency: Consistency,
    /// Percentage of gets in `mixed`
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub read_percent: u8,
    /// Request the previous value with each put
    #[arg(long)]
    pub prev_kv: bool,
    /// Connections to each endpoint
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    pub connections: u8,
    /// Threads that generate the load [default: one per four CPUs]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub threads: Option<u16>,
    /// Seed for the random choice of keys
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Report the CPU time of these local server processes
    #[arg(long, value_delimiter = ',', value_name = "PID,...")]
    pub pids: Vec<u32>,
}
