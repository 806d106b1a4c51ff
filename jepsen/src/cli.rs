//! The command line of `holdfast-jepsen`.
//!
//! Exit codes: 0 valid, 1 invalid, 2 unknown or a failure of the harness. If a signal interrupts a run, the run heals
//! its faults, checks the partial history and writes its report. Its verdict is then *unknown* or *invalid*.

mod check;
mod interruption;
mod list;
mod suites;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use self::{
    check::check,
    interruption::interruption,
    list::list,
    suites::{SuiteArgs, run_suite},
};
use crate::{
    checker::Verdict,
    cluster::{
        disk_image,
        netns::{self, Entered},
        target::Target,
    },
    drill::{DrillArgs, drill},
    evidence::{Results, compare::Comparison, results::exit_code, summary},
    run::{
        driver::run_scenario,
        heal::heal,
        scenario::{ClusterKind, Scenario, parse_time, spell_time},
    },
    suite, terminal,
    tls::TlsArgs,
    users::UserArgs,
};
use anyhow::{Context, bail};
use clap::{Arg, Parser, Subcommand};

/// Exit code for errors of the harness itself.
const EXIT_ERROR: u8 = 2;

const AFTER_HELP: &str = "\
A workload is what the clients do. A nemesis is a kind of fault, or a group of such kinds.

SIGINT, SIGTERM, SIGHUP and SIGQUIT end a run early: it undoes its faults and writes its report. \
A second signal ends it at once.

Exit codes:
  0  valid
  1  invalid: a checker found an anomaly, or the program of --exec failed
  2  unknown: the run proves nothing, or the harness failed";

/// The layout of `--help`. The examples are in it because clap wraps all other text. A test runs the examples.
const HELP_TEMPLATE: &str = "\
{about-with-newline}
{usage-heading} {usage}

{all-args}{after-help}

Examples:
  holdfast-jepsen list
  holdfast-jepsen run --nemesis kill-one --time 5s --seed 1 --out first-run
  holdfast-jepsen check first-run
  holdfast-jepsen heal first-run
  holdfast-jepsen suite smoke --list
";

const RUN_EXAMPLE: &str = "\
Examples:
  holdfast-jepsen run --nemesis kill-one --time 5s";

/// Leaves only the options of a first run in `run -h`.
fn shorten_run_help(option: Arg) -> Arg {
    let common = [
        "workload", "exec", "nemesis", "time", "seed", "nodes", "target", "out",
    ];
    let is_common = option.get_long().is_some_and(|name| common.contains(&name));
    option.hide_short_help(!is_common)
}

#[derive(Parser)]
#[command(
    name = "holdfast-jepsen",
    version,
    about = "Injects faults into a cluster that speaks the etcd v3 API, and checks its answers",
    after_help = AFTER_HELP,
    help_template = HELP_TEMPLATE,
    arg_required_else_help = true
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    users: UserArgs,
}

#[derive(Subcommand)]
enum Command {
    /// Run one workload, or a program of your own, with faults
    #[command(mut_args = shorten_run_help, after_help = RUN_EXAMPLE)]
    Run {
        #[command(flatten)]
        scenario: Box<Scenario>,
        /// Directory for the recording, logs and report. It must not contain another run [default:
        /// holdfast-jepsen-runs/TIME-WORKLOAD]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
    },
    /// Run a list of scenarios and print a scoreboard
    Suite(SuiteArgs),
    /// Practise a failure on a running cluster, and judge the objectives of its keyspaces.
    ///
    /// Checks that the cluster is steady, injects the faults of a plan, and always heals at the end.
    /// Exits with 0 if the drill passed, with 1 if it failed, and with 2 if it was refused or aborted.
    Drill(DrillArgs),
    /// Check the recording of an earlier run again
    Check {
        /// Directory of the run, or a history.jsonl
        dir: PathBuf,
        /// Accept a recording that was cut off, and check the part that exists
        #[arg(long)]
        truncated: bool,
        /// Time limit for each checker. After it, the verdict is `unknown`
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_time)]
        check_limit: Duration,
        /// Also write the recording to this file in Jepsen's EDN format
        #[arg(long, value_name = "FILE")]
        edn: Option<PathBuf>,
    },
    /// Compare two runs with the same seed, such as Holdfast and etcd
    Compare {
        /// Directory of a run
        first: PathBuf,
        /// Directory of another run with the same workload, seed and nemeses
        second: PathBuf,
        /// File for the HTML version of the comparison
        #[arg(long, value_name = "FILE", default_value = "comparison.html")]
        html: PathBuf,
    },
    /// Undo the faults that a killed run left behind.
    ///
    /// Restores the nodes of an existing cluster, and removes the local processes and networks of the run.
    /// Exits with 0 if nothing is left broken, and with 2 otherwise.
    Heal {
        /// Directory of a run, or a directory that contains runs
        #[arg(default_value = suite::RUNS)]
        dir: PathBuf,
    },
    /// List the workloads, the nemeses, the incidents and the suites
    List,
}

/// Parses the command line, runs the command and returns the exit code.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    match dispatch(cli) {
        Ok(code) => code,
        Err(error) => {
            terminal::note(format_args!("holdfast-jepsen: {}", with_causes(&error)));
            ExitCode::from(EXIT_ERROR)
        }
    }
}

/// Formats an error, followed by each cause that its text does not already contain.
fn with_causes(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

fn dispatch(
    Cli {
        command,
        tls,
        users,
    }: Cli,
) -> anyhow::Result<ExitCode> {
    let starts_holdfast = match &command {
        Command::Run { scenario, .. } => {
            scenario.cluster == ClusterKind::Local && scenario.target == Target::Holdfast
        }
        Command::Suite(args) => args.target == Target::Holdfast,
        _ => false,
    };
    if tls.tls && !starts_holdfast {
        bail!("--tls needs a local cluster of Holdfast; for an existing cluster, give --cacert");
    }
    if users.users && !starts_holdfast {
        bail!("--users needs a local cluster of Holdfast; for an existing cluster, give --user");
    }
    if let Some(problem) = users.problem(tls.tls) {
        bail!(problem);
    }
    let _token_key = users.choose()?;
    let _certificates = tls.choose()?;
    match command {
        Command::Run { scenario, out } => {
            if scenario.cluster == ClusterKind::Netns
                && let Entered::Done(code) = netns::enter(scenario.nodes as usize)?
            {
                return Ok(ExitCode::from(code));
            }
            if scenario.set_up.disk_images {
                disk_image::make_mounts_private()
                    .context("--disk-images needs root and loop devices")?;
            }
            runtime()?.block_on(run(&scenario, out))
        }
        Command::Suite(args) => runtime()?.block_on(run_suite(args)),
        Command::Drill(args) => {
            runtime()?.block_on(async { drill(args, interruption()?).await.map(code) })
        }
        Command::Check {
            dir,
            truncated,
            check_limit,
            edn,
        } => check(&dir, truncated, check_limit, edn.as_deref()),
        Command::Compare {
            first,
            second,
            html,
        } => compare(&first, &second, &html),
        Command::Heal { dir } => runtime()?.block_on(mend(&dir)),
        Command::List => {
            list();
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")
}

fn drawn(seed: Option<u64>) -> u64 {
    seed.unwrap_or_else(|| rand::random_range(0..100_000_000))
}

async fn run(scenario: &Scenario, out: Option<PathBuf>) -> anyhow::Result<ExitCode> {
    if scenario.cluster_file.is_some() && scenario.cluster != ClusterKind::Existing {
        terminal::note("warning: --cluster-file is ignored without --cluster existing");
    }
    let seed = drawn(scenario.seed);
    let dir = out.unwrap_or_else(|| suite::default_dir(scenario.load()));
    terminal::note(format_args!(
        "workload {}, nemesis {}, {}, seed {seed}, evidence in {}",
        scenario.load(),
        scenario.faults(),
        spell_time(scenario.laid_out().time),
        dir.display()
    ));
    let results = run_scenario(scenario, seed, &dir, interruption()?).await?;
    terminal::print(summary::of_results(&results).trim_end());
    terminal::print(format_args!(
        "report: {}",
        dir.join("report.html").display()
    ));
    terminal::print(format_args!("again:  {}", results.run.command));
    Ok(code(results.verdict()))
}

fn compare(first: &Path, second: &Path, page: &Path) -> anyhow::Result<ExitCode> {
    let read = |dir: &Path| Results::read(&dir.join("results.json"));
    let (first, second) = (read(first)?, read(second)?);
    let comparison = Comparison::of(&first, &second)?;
    std::fs::write(page, comparison.html())
        .with_context(|| format!("cannot write {}", page.display()))?;
    terminal::print(comparison.text().trim_end());
    terminal::print(format_args!("page: {}", page.display()));
    Ok(ExitCode::SUCCESS)
}

async fn mend(dir: &Path) -> anyhow::Result<ExitCode> {
    let healed = heal(dir).await;
    let healed = healed.with_context(|| format!("cannot read {}", dir.display()))?;
    for line in &healed.mended {
        terminal::print(line);
    }
    for line in &healed.left {
        terminal::note(format_args!("still broken: {line}"));
    }
    if healed.mended.is_empty() && healed.left.is_empty() {
        terminal::print(format_args!("nothing is broken in {}", dir.display()));
    }
    Ok(if healed.left.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(EXIT_ERROR)
    })
}

fn code(verdict: Verdict) -> ExitCode {
    ExitCode::from(u8::try_from(exit_code(verdict)).unwrap_or(EXIT_ERROR))
}
