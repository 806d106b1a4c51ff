//! `holdfast-jepsen suite`: parses its options, and selects the scenarios to run.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, bail};

use super::{code, drawn, interruption::interruption};
use crate::{
    checker::Verdict,
    cluster::target::Target,
    evidence::{pairs::Pairs, scoreboard::Scoreboard},
    run::scenario::ClusterKind,
    suite::{
        self, Suite, Surroundings,
        mixed::{Mixed, MixedArgs, SEEDS_MAX},
        operator::{Operator, OperatorArgs},
        planted,
    },
    terminal, tls, users,
};

#[derive(clap::Args)]
pub(super) struct SuiteArgs {
    /// The suite to run
    suite: Suite,
    /// Directory for the runs and the scoreboard [default: holdfast-jepsen-runs/TIME-SUITE]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Seed from which each scenario's seed is derived; for `mixed` and `operator`, the first seed [default: random, and printed]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Run only the scenarios whose names contain one of these comma-separated words; for `mixed`, the seeds that
    /// draw all of these values
    #[arg(long, value_name = "WORDS", value_delimiter = ',')]
    only: Vec<String>,
    /// Server to test: holdfast, or etcd (3.4 or later)
    #[arg(long, value_name = "NAME", default_value_t = Target::Holdfast)]
    pub target: Target,
    /// Path of the server program [default: `holdfast` next to this program or in PATH; `etcd` in PATH]
    #[arg(long, value_name = "FILE")]
    bin: Option<PathBuf>,
    /// Run every scenario with a continuous backup, and compare its restores with the recording
    #[arg(long)]
    backup: bool,
    /// Round trip between the zones of each local cluster, in milliseconds
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=1_000))]
    rtt_ms: Option<u64>,
    /// Give each local cluster with an odd number of nodes an arbiter and a reader, except for incidents
    #[arg(long)]
    roles: bool,
    /// For `mixed`: number of seeds in a row [default: 200, or as many as --time allows]. For `operator`: the same
    /// [default: 30]. For `planted`: number of seeds for each bug and for the server without bugs [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=SEEDS_MAX))]
    seeds: Option<u64>,
    /// For `mixed` and `operator`: number of seeds at a time [default: 1 for `mixed`; two for each core for `operator`]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    jobs: Option<u16>,
    #[command(flatten)]
    mixed: MixedArgs,
    #[command(flatten)]
    operator: OperatorArgs,
    /// For `planted`: checkout of Holdfast in which cargo builds the server with bugs [default: the
    /// checkout of this program, or the current one]
    #[arg(long, value_name = "DIR")]
    source: Option<PathBuf>,
    /// For `planted`: a server that was built with the feature `planted-bugs`, so that none is built
    #[arg(long, value_name = "FILE", conflicts_with = "source")]
    planted_bin: Option<PathBuf>,
    /// List the scenarios without running them
    #[arg(long)]
    list: bool,
}

pub(super) async fn run_suite(args: SuiteArgs) -> anyhow::Result<ExitCode> {
    if args.suite != Suite::Operator && args.operator != OperatorArgs::default() {
        bail!("only the suite operator takes --steps and --no-shrink");
    }
    if args.suite == Suite::Mixed {
        return run_mixed(args).await;
    }
    if args.mixed != MixedArgs::default() {
        bail!("only the suite mixed takes --time and --old-bin");
    }
    if args.suite == Suite::Operator {
        return run_operator(args).await;
    }
    if args.jobs.is_some() {
        bail!("only the suites mixed and operator take --jobs");
    }
    if args.backup && args.target != Target::Holdfast {
        bail!("--backup needs --target holdfast");
    }
    if args.suite == Suite::Planted {
        if args.backup {
            bail!(
                "the suite planted takes no --backup; it enables the backup for each bug that needs it"
            );
        }
        if args.rtt_ms.is_some() || args.roles {
            bail!("the suite planted takes no --rtt-ms and no --roles");
        }
        let hunt = planted::Hunt {
            source: args.source,
            planted_bin: args.planted_bin,
            bin: args.bin,
            seeds: args.seeds.unwrap_or(1),
            seed: drawn(args.seed),
            only: args.only,
            out: args.out.unwrap_or_else(|| suite::default_dir("planted")),
            list: args.list,
        };
        return Ok(code(planted::hunt(hunt, interruption()?).await?));
    }
    let mut entries = suite::scenarios(args.suite, args.target);
    if entries.is_empty() {
        bail!(
            "the suite {} does not support {}",
            args.suite.name(),
            args.target
        );
    }
    if !args.only.is_empty() {
        entries.retain(|entry| args.only.iter().any(|word| entry.name.contains(word)));
        if entries.is_empty() {
            bail!(
                "no scenario of {} has {:?} in its name; see --list",
                args.suite.name(),
                args.only
            );
        }
    }
    for entry in &mut entries {
        entry.scenario.bin.clone_from(&args.bin);
        entry.scenario.backup |= args.backup;
        let is_local = entry.scenario.cluster == ClusterKind::Local;
        entry.scenario.set_up.rtt_ms = args.rtt_ms.filter(|_| is_local);
        let allows_roles = entry.scenario.incident.is_none() && entry.scenario.nodes % 2 == 1;
        entry.scenario.roles = args.roles && is_local && allows_roles;
    }
    if args.list {
        for entry in &entries {
            terminal::print(&entry.name);
        }
        return Ok(ExitCode::SUCCESS);
    }
    entries.retain(|entry| match suite::impossible(entry) {
        None => true,
        Some(why) => {
            terminal::note(format_args!("left out: {}: {why}", entry.name));
            false
        }
    });
    let scoreboard = empty_scoreboard(&args).await?;
    let seed = drawn(args.seed);
    let out = args
        .out
        .unwrap_or_else(|| suite::default_dir(args.suite.name()));
    terminal::note(format_args!(
        "suite {}: {} scenarios, seed {seed}, evidence in {}",
        args.suite.name(),
        entries.len(),
        out.display()
    ));
    let scoreboard = suite::run_all(&entries, seed, &out, scoreboard, interruption()?)
        .await
        .with_context(|| format!("cannot write the scoreboard in {}", out.display()))?;
    Ok(conclude(
        &scoreboard,
        &out,
        scoreboard.rows.len() == entries.len(),
    ))
}

/// Refuses the options of a set-up, for a suite that draws its own.
fn refuse_set_up(args: &SuiteArgs, advice: &str) -> anyhow::Result<()> {
    let suite = args.suite.name();
    if args.target != Target::Holdfast {
        bail!("the suite {suite} does not support {}", args.target);
    }
    if args.backup
        || args.roles
        || args.rtt_ms.is_some()
        || tls::dialer().is_secure()
        || users::are_wanted()
    {
        bail!("the suite {suite} draws backups, roles, distance, TLS and users itself; {advice}");
    }
    Ok(())
}

async fn run_operator(args: SuiteArgs) -> anyhow::Result<ExitCode> {
    refuse_set_up(&args, "--list shows what each seed draws")?;
    if !args.only.is_empty() {
        bail!("the suite operator takes no --only; choose with --seed, --seeds and --steps");
    }
    let first = drawn(args.seed);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let operator = Operator {
        args: args.operator,
        seeds: (0..args.seeds.unwrap_or(30))
            .map(|it| first.wrapping_add(it))
            .collect(),
        jobs: args.jobs.map_or(2 * cores, usize::from),
        bin: args.bin,
        out: args.out.unwrap_or_else(|| suite::default_dir("operator")),
    };
    if args.list {
        operator.list();
        return Ok(ExitCode::SUCCESS);
    }
    terminal::note(format_args!(
        "suite operator: from seed {first}, evidence in {}",
        operator.out.display()
    ));
    Ok(code(operator.run(interruption()?).await?))
}

async fn run_mixed(args: SuiteArgs) -> anyhow::Result<ExitCode> {
    refuse_set_up(&args, "choose among its seeds with --only")?;
    let mixed = Mixed {
        args: args.mixed.clone(),
        jobs: args.jobs.unwrap_or(1),
        seed: drawn(args.seed),
        seeds: args.seeds,
        only: args.only.clone(),
        bin: args.bin.clone(),
    };
    if args.list {
        mixed.list()?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut scoreboard = empty_scoreboard(&args).await?;
    let out = args.out.unwrap_or_else(|| suite::default_dir("mixed"));
    terminal::note(format_args!(
        "suite mixed: from seed {}, evidence in {}",
        mixed.seed,
        out.display()
    ));
    let interrupted = interruption()?;
    mixed
        .run(&out, &mut scoreboard, interrupted.clone())
        .await?;
    Ok(conclude(&scoreboard, &out, !*interrupted.borrow()))
}

/// Describes the suite and its server. So a missing program is reported before any scenario runs.
async fn empty_scoreboard(args: &SuiteArgs) -> anyhow::Result<Scoreboard> {
    let bin = args.target.find(args.bin.as_deref())?;
    let version = args.target.version(&bin).await?;
    let surroundings = Surroundings::here();
    Ok(Scoreboard {
        suite: match args.target {
            Target::Holdfast if args.backup => format!("{}, with backup", args.suite.name()),
            Target::Holdfast => args.suite.name().to_owned(),
            other => format!("{}, {other}", args.suite.name()),
        },
        started_at: surroundings.time,
        tested: suite::program(&version, &bin),
        commit: surroundings.commit,
        machine: surroundings.machine,
        rows: Vec::new(),
        pairs: Pairs::new(),
    })
}

/// Prints the scoreboard, and returns the exit code. A suite that was cut short is never valid.
fn conclude(scoreboard: &Scoreboard, out: &Path, is_complete: bool) -> ExitCode {
    terminal::print(scoreboard.terminal());
    terminal::print(format_args!(
        "scoreboard: {}",
        out.join("scoreboard.html").display()
    ));
    code(match suite::verdict(scoreboard) {
        Verdict::Valid if !is_complete => Verdict::Unknown,
        verdict => verdict,
    })
}
