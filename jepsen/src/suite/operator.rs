//! The suite `operator`. Each seed plays an operator on real programs, and checks ten promises after each step.
//!
//! ```text
//!   seed ──▶ draw ──▶ plan ──▶ play ──▶ site: nodes, proxy, links, disks
//!                      ▲        │  ├──▶ tools: holdfastctl, holdfast init, etcdctl
//!                      │        │  └──▶ clients and callers
//!                   shrink      ▼
//!                      └──── findings ◀── model ◀── view before, exit code, view after
//! ```
//!
//! A seed repeats the steps, but not the timing of the cluster. Each seed has a thread and a runtime of its own, so all
//! its tasks end with it.

mod callers;
mod clients;
mod draw;
mod model;
mod plan;
mod play;
mod promise;
mod shrink;
mod site;
mod starvation;
mod tools;
mod view;
mod way;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Context, bail};
use futures_util::{StreamExt, stream};
use tokio::sync::watch;

use self::{
    plan::Plan,
    play::Played,
    promise::{Findings, PROMISES, Promise},
    tools::Programs,
};
use crate::{
    checker::Verdict,
    cluster::{
        programs::find_control,
        target::{Target, beside_executable},
    },
    evidence::scoreboard::verdict_word,
    run::scenario::quote,
    terminal,
};

/// The most runs that the shrinking of one failure may take.
const SHRINKING_RUNS_MAX: usize = 20;

/// The options that only the suite `operator` has.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct OperatorArgs {
    /// For `operator`: play only these steps of each seed, counted from 1
    #[arg(long, value_name = "N,...", value_delimiter = ',')]
    steps: Vec<usize>,
    /// For `operator`: do not shrink a failure to fewer steps
    #[arg(long)]
    no_shrink: bool,
}

/// One execution of the suite.
pub struct Operator {
    /// The steps to play, and whether to shrink.
    pub args: OperatorArgs,
    /// The seeds to play.
    pub seeds: Vec<u64>,
    /// The number of seeds at a time.
    pub jobs: usize,
    /// The program under test, or its directory.
    pub bin: Option<PathBuf>,
    /// Each seed that fails leaves its logs and disks here.
    pub out: PathBuf,
}

/// The seed that has broken a promise with the fewest steps.
struct Failure {
    seed: u64,
    /// The indexes of its steps up to the one that broke the promise.
    steps: Vec<usize>,
    how: String,
}

/// The sum of all seeds.
#[derive(Default)]
struct Total {
    findings: Findings,
    counts: BTreeMap<&'static str, usize>,
    broken_by: BTreeMap<Promise, Vec<u64>>,
    failures: BTreeMap<Promise, Failure>,
    unknown: Vec<u64>,
    played: usize,
}

impl Operator {
    /// Returns the indexes of the steps that a seed plays.
    fn steps_of(&self, seed: u64) -> Vec<usize> {
        let chosen = &self.args.steps;
        let all = 0..draw::plan(seed).steps.len();
        all.filter(|at| chosen.is_empty() || chosen.contains(&(at + 1)))
            .collect()
    }

    /// Prints the plans of the seeds.
    pub fn list(&self) {
        for &seed in &self.seeds {
            terminal::print(describe(seed, &self.steps_of(seed)));
        }
    }

    fn programs(&self) -> anyhow::Result<Programs> {
        let in_directory = |bin: &PathBuf| {
            if bin.is_dir() {
                bin.join("holdfast")
            } else {
                bin.clone()
            }
        };
        let holdfast = Target::Holdfast.find(self.bin.as_ref().map(in_directory).as_deref())?;
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut etcdctl = std::env::split_paths(&path).map(|dir| dir.join("etcdctl"));
        Ok(Programs {
            holdfastctl: find_control(Some(holdfast.clone()), beside_executable()),
            etcdctl: etcdctl.find(|file| file.is_file()),
            holdfast,
        })
    }

    /// Plays the seeds, prints what they have shown, and returns the verdict.
    pub async fn run(&self, interrupted: watch::Receiver<bool>) -> anyhow::Result<Verdict> {
        let programs = self.programs()?;
        if programs.etcdctl.is_none() {
            terminal::note("left out: the commands of etcdctl, because it is not in PATH");
        }
        if fs::read_dir(&self.out).is_ok_and(|mut entries| entries.next().is_some()) {
            bail!("{} is not empty", self.out.display());
        }
        let runs = stream::iter(&self.seeds)
            .take_while(|_| std::future::ready(!*interrupted.borrow()))
            .map(async |&seed| {
                let (steps, begun) = (self.steps_of(seed), Instant::now());
                let dir = self.out.join(format!("seed-{seed}"));
                let played = play(&programs, seed, &steps, &dir).await;
                (seed, steps, played, begun.elapsed())
            });
        let mut runs = std::pin::pin!(runs.buffer_unordered(self.jobs));
        let mut total = Total::default();
        while let Some((seed, steps, played, took)) = runs.next().await {
            let verdict = total.add(seed, &steps, played?);
            terminal::note(format_args!(
                "[{}/{}] seed {seed}: {} after {:.0} s",
                total.played,
                self.seeds.len(),
                verdict_word(verdict),
                took.as_secs_f64()
            ));
        }
        let verdict = total.print(self.seeds.len());
        for (promise, failure) in &total.failures {
            let mut steps = failure.steps.clone();
            if !self.args.no_shrink {
                terminal::note(format_args!(
                    "shrinking seed {} for {promise}",
                    failure.seed
                ));
                let dir = self.out.join("shrinking");
                let fails = async |steps: &[usize]| {
                    if *interrupted.borrow() {
                        return false;
                    }
                    let played = play(&programs, failure.seed, steps, &dir).await;
                    // A directory that cannot be removed fails the next run, which then shrinks nothing.
                    let _ = fs::remove_dir_all(&dir);
                    played.is_ok_and(|it| it.findings.broken.contains_key(promise))
                };
                steps = shrink::shrink(steps, SHRINKING_RUNS_MAX, fails).await;
            }
            self.print_failure(*promise, failure, &steps);
        }
        Ok(verdict)
    }

    fn print_failure(&self, promise: Promise, failure: &Failure, steps: &[usize]) {
        let Failure { seed, how, .. } = failure;
        let numbers: Vec<String> = steps.iter().map(|at| (at + 1).to_string()).collect();
        // There is no step 0, so that number plays only the set-up.
        let numbers = if numbers.is_empty() {
            "0".to_owned()
        } else {
            numbers.join(",")
        };
        let bin = self
            .bin
            .as_ref()
            .map(|bin| format!(" --bin {}", quote(&bin.display().to_string())));
        terminal::print(format_args!(
            "\n{promise} is broken: {how}\n{}\nlogs:  {}\nagain: holdfast-jepsen suite operator --seed {seed} --seeds 1 --steps {numbers}{}",
            describe(*seed, steps),
            self.out.join(format!("seed-{seed}")).display(),
            bin.unwrap_or_default()
        ));
    }
}

fn describe(seed: u64, steps: &[usize]) -> String {
    let plan = draw::plan(seed);
    let lines = steps
        .iter()
        .map(|at| format!("\n  {:>2}  {}", at + 1, plan.steps[*at]));
    format!("seed {seed}: {}{}", plan.set_up, lines.collect::<String>())
}

/// Plays these steps of a seed. Removes `dir` afterwards, unless it has something to show.
async fn play(
    programs: &Programs,
    seed: u64,
    steps: &[usize],
    dir: &Path,
) -> anyhow::Result<Played> {
    let whole = draw::plan(seed);
    let plan = Plan {
        steps: steps.iter().map(|at| whole.steps[*at].clone()).collect(),
        set_up: whole.set_up,
    };
    let (programs, dir) = (programs.clone(), dir.to_owned());
    let thread = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let played = runtime.block_on(Box::pin(play::play(&programs, &plan, &dir)));
        if played.findings.broken.is_empty() && played.unknown.is_none() {
            // A node's helper process may still be ending.
            let _ = fs::remove_dir_all(&dir);
        }
        anyhow::Ok(played)
    });
    thread.await.with_context(|| format!("seed {seed}"))?
}

impl Total {
    /// Adds a seed, and prints what it has found.
    fn add(&mut self, seed: u64, steps: &[usize], played: Played) -> Verdict {
        self.played += 1;
        for (what, times) in &played.counts {
            *self.counts.entry(what).or_default() += times;
        }
        for (promise, how) in &played.findings.broken {
            let steps = &steps[..played.broken_by.get(promise).map_or(0, |at| at + 1)];
            let step = steps.last().map_or(0, |at| at + 1);
            terminal::note(format_args!(
                "seed {seed}, step {step}, breaks {promise}: {how}"
            ));
            self.broken_by.entry(*promise).or_default().push(seed);
            if self
                .failures
                .get(promise)
                .is_none_or(|it| steps.len() < it.steps.len())
            {
                let (steps, how) = (steps.to_vec(), how.clone());
                self.failures.insert(*promise, Failure { seed, steps, how });
            }
        }
        let verdict = match (&played.unknown, played.findings.broken.is_empty()) {
            (_, false) => Verdict::Invalid,
            (Some(why), true) => {
                terminal::note(format_args!("seed {seed} has ended early: {why}"));
                self.unknown.push(seed);
                Verdict::Unknown
            }
            (None, true) => Verdict::Valid,
        };
        self.findings.add(played.findings);
        verdict
    }

    /// Prints a line for each promise, and returns the verdict.
    fn print(&mut self, seeds: usize) -> Verdict {
        let is_whole = self.unknown.is_empty() && self.played == seeds;
        let mut worst = if is_whole {
            Verdict::Valid
        } else {
            Verdict::Unknown
        };
        for (promise, words, evidence) in PROMISES {
            let verdict = self.findings.verdict_on(promise);
            worst = worst.max(verdict);
            let seen = match self.broken_by.get_mut(&promise) {
                Some(seeds) => {
                    seeds.sort_unstable();
                    format!("seeds {seeds:?}")
                }
                None => format!("{} {evidence}", self.findings.evidence_for(promise)),
            };
            let (number, verdict) = (promise as u8, verdict_word(verdict));
            terminal::print(format_args!("{number:>2}  {words:<44}{verdict:<9}{seen}"));
        }
        let counts: Vec<String> = self
            .counts
            .iter()
            .map(|(what, times)| format!("{times} {what}"))
            .collect();
        terminal::print(format_args!("steps: {}", counts.join(", ")));
        if !self.unknown.is_empty() {
            terminal::print(format_args!("ended early: seeds {:?}", self.unknown));
        }
        terminal::print(format_args!(
            "{} seeds: {}",
            self.played,
            verdict_word(worst)
        ));
        worst
    }
}
