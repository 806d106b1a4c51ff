//! Measures puts and gets through a stock client library, and prints medians and ratios.
//!
//! The contenders are Holdfast, etcd and the server of `no_op.rs`, with three nodes each. Their
//! rounds alternate, so a machine whose speed changes affects all alike. After each round, the
//! program waits for the nodes to finish their background work, which would slow the next contender.

mod load;
mod plot;

use std::{fs, num::NonZeroUsize, path::PathBuf, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use self::load::{Figures, Load};
use crate::{
    Programs,
    cluster::{Cluster, Program, Purpose},
    report::{self, median, ratio, rounded},
    usage,
};

const NODES: usize = 3;
const IDLE_WINDOW: Duration = Duration::from_millis(100);
const IDLE_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    programs: Programs,
    /// A second Holdfast program to measure, such as the build before a change
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    /// Also measure both servers with TLS on all connections
    #[arg(long)]
    tls: bool,
    /// The contenders to leave out
    #[arg(long, value_delimiter = ',')]
    without: Vec<Role>,
    /// The loads to run [default: all]
    #[arg(long, value_delimiter = ',')]
    only: Vec<Load>,
    /// Rounds of each load
    #[arg(long, default_value = "5")]
    rounds: NonZeroUsize,
    /// Length of a round
    #[arg(long, default_value = "2s", value_parser = holdfast_units::time)]
    duration: Duration,
    /// Compact at this interval during each round, up to the revision of the interval before, as Kubernetes does. 0s: never
    #[arg(long, default_value = "0s", value_parser = holdfast_units::time)]
    compact_every: Duration,
    /// Then restart all nodes, and print a second table. Its gets run first, on cold caches
    #[arg(long)]
    restart: bool,
    /// Write a plot of the first table to this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Threads of the client. The default is Tokio's: one for each core
    #[arg(long, default_value_t = thread::available_parallelism().unwrap_or(NonZeroUsize::MIN))]
    pub client_threads: NonZeroUsize,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Role {
    Holdfast,
    Baseline,
    Etcd,
    #[value(alias = "ceiling")]
    NoOp,
    HoldfastTls,
    EtcdTls,
}

struct Contender {
    role: Role,
    name: String,
    cluster: Cluster,
}

pub async fn run(options: &Options) -> Result<()> {
    eprintln!("client: {}", crate::stock_client::NAME);
    let mut contenders = start(options).await?;
    let mut loads = Load::value_variants().to_vec();
    loads.retain(|load| options.only.is_empty() || options.only.contains(load));
    let results = measure(&contenders, &loads, options).await?;
    print!("{}", results.table());
    if let Some(path) = &options.svg {
        let written = fs::write(path, plot::svg(&results));
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    if options.restart {
        for Contender { name, cluster, .. } in &mut contenders {
            cluster.restart().await.with_context(|| name.clone())?;
            cluster.print_pids(name);
        }
        // Run the gets first, because puts would warm the caches.
        loads.sort_by_key(|load| load.put_percent());
        let results = measure(&contenders, &loads, options).await?;
        print!("\nAfter a restart of all nodes:\n\n{}", results.table());
    }
    Ok(())
}

/// Starts the clusters and writes their keys.
async fn start(options: &Options) -> Result<Vec<Contender>> {
    let mut contenders = Vec::new();
    for &role in Role::value_variants() {
        let has_tls = matches!(role, Role::HoldfastTls | Role::EtcdTls);
        let mut program = match (role, &options.baseline) {
            _ if has_tls && !options.tls => continue,
            _ if options.without.contains(&role) => continue,
            (Role::Holdfast | Role::HoldfastTls, _) => {
                Program::identify(&options.programs.holdfast)?
            }
            (Role::Baseline, Some(path)) => Program::identify(path)?,
            (Role::Baseline, None) => continue,
            (Role::Etcd | Role::EtcdTls, _) => Program::identify(&options.programs.etcd)?,
            (Role::NoOp, _) => Program::no_op()?,
        };
        let name = if role == Role::Baseline {
            "baseline"
        } else {
            &program.version
        };
        let name = [name, if has_tls { ", TLS" } else { "" }].concat();
        program.has_tls = has_tls;
        let cluster = Cluster::start(&program, NODES, Purpose::Measurement).await?;
        cluster.print_pids(&name);
        let filled = load::fill(&load::connect(&cluster).await?).await;
        filled.with_context(|| format!("cannot fill {name}"))?;
        usage::until_idle(&cluster.nodes, IDLE_WINDOW, IDLE_WAIT_MAX).await?;
        contenders.push(Contender {
            role,
            name,
            cluster,
        });
    }
    ensure!(!contenders.is_empty(), "--without leaves no contender");
    Ok(contenders)
}

async fn measure(contenders: &[Contender], loads: &[Load], options: &Options) -> Result<Results> {
    let mut clients = Vec::new();
    for contender in contenders {
        clients.push(load::connect(&contender.cluster).await?);
    }
    let mut medians = Vec::new();
    for &load in loads {
        let mut rounds = vec![Vec::new(); contenders.len()];
        for round in 0..options.rounds.get() {
            for at in report::turns(round, contenders.len()) {
                let Contender {
                    name,
                    cluster,
                    role,
                } = &contenders[at];
                let label = format!("{}, round {}, {name}", load.title(), round + 1);
                let seed = (round * Load::value_variants().len() + load as usize) as u64;
                let figures = load::round(load, cluster, &clients[at], options.duration, seed);
                let compacts = *role != Role::NoOp && !options.compact_every.is_zero();
                let figures = tokio::select! {
                    figures = figures => figures,
                    Err(error) = load::compact(cluster, options.compact_every), if compacts => Err(error),
                };
                let figures = figures.with_context(|| label.clone())?;
                eprintln!("{label}: {figures:.1?}");
                rounds[at].push(figures);
                usage::until_idle(&cluster.nodes, IDLE_WINDOW, IDLE_WAIT_MAX).await?;
            }
        }
        medians.push((
            load,
            rounds.iter().map(|rounds| medians_of(rounds)).collect(),
        ));
    }
    medians.sort_by_key(|(load, _)| *load as usize);
    let names = contenders.iter().map(|one| (one.role, one.name.clone()));
    Ok(Results {
        contenders: names.collect(),
        loads: medians,
    })
}

fn medians_of(rounds: &[Figures]) -> Figures {
    let of = |figure: fn(&Figures) -> f64| median(rounds.iter().map(figure).collect());
    Figures {
        ops_per_second: of(|round| round.ops_per_second),
        p99_ms: of(|round| round.p99_ms),
        nodes_cpu_ms: of(|round| round.nodes_cpu_ms),
        client_cpu_ms: of(|round| round.client_cpu_ms),
    }
}

/// The medians of all loads. The figures of a load are in the order of `contenders`.
struct Results {
    contenders: Vec<(Role, String)>,
    loads: Vec<(Load, Vec<Figures>)>,
}

impl Results {
    /// Returns the figures of the server with this role, if it was measured.
    fn of<'a>(&self, role: Role, all: &'a [Figures]) -> Option<&'a Figures> {
        all.get(self.contenders.iter().position(|one| one.0 == role)?)
    }

    fn table(&self) -> String {
        let header = [
            "load",
            "server",
            "ops/s",
            "p99 ms",
            "nodes' CPU ms per 1,000",
            "client's CPU ms per 1,000",
            "rate / etcd",
            "CPU / etcd",
            "rate / no-op",
        ];
        let mut rows = Vec::new();
        for (load, all) in &self.loads {
            let no_op = self.of(Role::NoOp, all);
            for (at, ((role, name), own)) in self.contenders.iter().zip(all).enumerate() {
                let etcd = match role {
                    Role::HoldfastTls | Role::EtcdTls => self.of(Role::EtcdTls, all),
                    _ => self.of(Role::Etcd, all),
                };
                rows.push(vec![
                    if at == 0 { load.title() } else { "" }.to_owned(),
                    name.clone(),
                    rounded(own.ops_per_second),
                    rounded(own.p99_ms),
                    rounded(own.nodes_cpu_ms),
                    rounded(own.client_cpu_ms),
                    ratio(own.ops_per_second, etcd.map(|etcd| etcd.ops_per_second)),
                    ratio(own.nodes_cpu_ms, etcd.map(|etcd| etcd.nodes_cpu_ms)),
                    ratio(own.ops_per_second, no_op.map(|one| one.ops_per_second)),
                ]);
            }
        }
        report::table(&header, 2, &rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results() -> Results {
        let figures = |ops_per_second, nodes_cpu_ms| Figures {
            ops_per_second,
            p99_ms: 5.0,
            nodes_cpu_ms,
            client_cpu_ms: 30.0,
        };
        Results {
            contenders: vec![(Role::Holdfast, "a<b".into()), (Role::Etcd, "etcd".into())],
            loads: vec![(
                Load::Put,
                vec![figures(3000.0, 50.0), figures(1500.0, 200.0)],
            )],
        }
    }

    #[test]
    fn the_table_has_ratios_to_the_contenders_that_ran() {
        let table = results().table();
        let row = "| put, 256 | a<b | 3,000 | 5.00 | 50.0 | 30.0 | 2.00 | 0.25 |  |";
        assert_eq!(table.lines().nth(2), Some(row));
    }

    #[test]
    fn bars_are_in_proportion_and_text_is_escaped() {
        let svg = plot::svg(&results());
        for part in ["width='110.0'", "width='55.0'", "3,000 (2.00×)", ">a&lt;b<"] {
            assert!(svg.contains(part), "{part} is missing in {svg}");
        }
    }
}
