//! Proves that the harness finds bugs: it enables one planted bug at a time in Holdfast, and must detect each.
//!
//! The server is built with the feature `planted-bugs` in a separate target directory. An environment variable selects
//! the bug. The same scenarios and seeds must be valid on the server without bugs. Otherwise a harness that reports
//! false anomalies would pass.

mod bugs;
mod proof;
mod report;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context, bail};
use tokio::{process::Command, sync::watch, task::spawn_blocking};

pub use self::report::{Catch, Report};
use self::{bugs::BUGS, report::Caught};
use super::{Surroundings, checkout, discard_data, seed_of};
use crate::{
    checker::Verdict,
    cluster::target::Target,
    evidence::{Results, scoreboard::verdict_word},
    history::jsonl,
    run::{
        driver::{HISTORY, run_scenario},
        scenario::Scenario,
    },
    terminal,
};

/// The environment variable that selects a node's planted bug.
const VARIABLE: &str = "HOLDFAST_PLANTED_BUG";
/// The text in the version output of a server that was built with planted bugs.
const VERSION_MARKER: &str = "planted bugs";

/// The options of the suite `planted`.
#[derive(Debug)]
pub struct Hunt {
    /// Directory of Holdfast's source; searched for if not given.
    pub source: Option<PathBuf>,
    /// The server with the bugs; built from the source if not given.
    pub planted_bin: Option<PathBuf>,
    /// The server without bugs; searched for if not given.
    pub bin: Option<PathBuf>,
    /// Number of seeds to run for each bug.
    pub seeds: u64,
    /// The base seed, from which the seed of each run is derived.
    pub seed: u64,
    /// Selects the bugs whose name contains one of these words. Empty selects all.
    pub only: Vec<String>,
    /// The directory for the runs and the table of results.
    pub out: PathBuf,
    /// If true, the bugs are listed but not run.
    pub list: bool,
}

/// Runs the scenario of each planted bug, on the server with that bug and on the server without bugs. Returns *valid*
/// if every bug was caught with every seed, and all runs without a bug were valid.
///
/// # Errors
///
/// The server could not be built, or a file could not be written.
pub async fn hunt(hunt: Hunt, interrupted: watch::Receiver<bool>) -> anyhow::Result<Verdict> {
    let wanted = |name: &str| hunt.only.is_empty() || hunt.only.iter().any(|w| name.contains(w));
    let bugs: Vec<_> = BUGS.iter().filter(|bug| wanted(bug.name)).collect();
    if bugs.is_empty() {
        bail!("no planted bug has {:?} in its name; see --list", hunt.only);
    }
    if hunt.list {
        for bug in bugs {
            terminal::print(format_args!(
                "{:<32} {:<28} {}",
                bug.name, bug.scenario, bug.mistake
            ));
        }
        return Ok(Verdict::Valid);
    }
    let (planted, clean) = programs(&hunt).await?;
    let mut report = Report::new(Surroundings::here(), hunt.seed);
    std::fs::create_dir_all(&hunt.out)?;
    let mut scenarios: BTreeMap<&str, Scenario> = BTreeMap::new();
    for bug in &bugs {
        scenarios.insert(bug.scenario, bugs::scenario(bug.scenario)?);
        for number in 0..hunt.seeds {
            if *interrupted.borrow() {
                return Ok(Verdict::Unknown);
            }
            let mut scenario = bugs::scenario(bug.scenario)?;
            scenario.bin = Some(planted.clone());
            scenario.stop_when_invalid = true;
            let variable = (VARIABLE.to_owned(), bug.name.to_owned());
            scenario.server_env.push(variable);
            let seed = seed_of(hunt.seed + number, bug.scenario);
            let dir = hunt.out.join(bug.name).join(seed.to_string());
            terminal::note(format_args!(
                "{} in {} (seed {seed})",
                bug.name, bug.scenario
            ));
            let concluded = run_scenario(&scenario, seed, &dir, interrupted.clone()).await;
            let catch = match concluded {
                Ok(results) => caught(&results, &dir).await?,
                Err(error) => Catch::Error(error.to_string()),
            };
            terminal::note(format_args!("        {catch}"));
            let is_caught = matches!(catch, Catch::Caught(_));
            report.note(bug, seed, catch);
            report.write(&hunt.out)?;
            if is_caught {
                discard_data(&dir);
            }
        }
    }
    for (name, scenario) in scenarios {
        for number in 0..hunt.seeds {
            if *interrupted.borrow() {
                return Ok(Verdict::Unknown);
            }
            let mut scenario = scenario.clone();
            scenario.bin = Some(clean.clone());
            scenario.stop_when_invalid = true;
            let seed = seed_of(hunt.seed + number, name);
            let dir = hunt.out.join("clean").join(name).join(seed.to_string());
            terminal::note(format_args!("the clean server in {name} (seed {seed})"));
            let concluded = run_scenario(&scenario, seed, &dir, interrupted.clone()).await;
            let verdict = concluded.map(|results| (results.verdict(), results.reasons));
            let verdict = match verdict {
                Ok((verdict, reasons)) => (verdict, reasons.join("; ")),
                Err(error) => (Verdict::Unknown, error.to_string()),
            };
            terminal::note(format_args!(
                "        {} {}",
                verdict_word(verdict.0),
                verdict.1
            ));
            let is_valid = verdict.0 == Verdict::Valid;
            report.note_clean(name, seed, verdict.0, verdict.1);
            report.write(&hunt.out)?;
            if is_valid {
                discard_data(&dir);
            }
        }
    }
    terminal::print(report.table());
    terminal::print(format_args!(
        "table: {}",
        hunt.out.join(report::MARKDOWN).display()
    ));
    Ok(report.verdict())
}

/// Determines whether a run caught its bug, which checker did, and how soon after the start of the run.
async fn caught(results: &Results, dir: &Path) -> anyhow::Result<Catch> {
    if results.verdict() != Verdict::Invalid {
        for reason in &results.reasons {
            terminal::note(format_args!("        {reason}"));
        }
        return Ok(Catch::Missed(results.verdict()));
    }
    let history = jsonl::read(&dir.join(HISTORY))?;
    let seconds = history.duration() as f64 / 1e9;
    if let Some(caught) = spawn_blocking(move || proof::first(history)).await? {
        return Ok(Catch::Caught(caught));
    }
    // The history alone is valid, so the anomaly is in the final state of the cluster.
    let mut findings = results.findings.iter();
    let finding = findings.find(|f| f.verdict == Verdict::Invalid);
    let anomaly = finding.and_then(|f| Some((f, f.anomalies.first()?)));
    let (finding, anomaly) = anomaly.context("an invalid run names no anomaly")?;
    Ok(Catch::Caught(Caught {
        seconds,
        checker: finding.checker.clone(),
        anomaly: anomaly.name.clone(),
    }))
}

/// Returns the paths of the server with planted bugs and of the server without. Builds the former if necessary.
async fn programs(hunt: &Hunt) -> anyhow::Result<(PathBuf, PathBuf)> {
    let find_clean = || Target::Holdfast.find(hunt.bin.as_deref());
    let (planted, clean) = match &hunt.planted_bin {
        Some(bin) => (Target::Holdfast.find(Some(bin))?, find_clean()?),
        None => {
            let source = checkout::find(hunt.source.as_deref())?;
            let clean = find_clean()?;
            (build(&source).await?, clean)
        }
    };
    let version = Target::Holdfast.version(&planted).await?;
    if !version.contains(VERSION_MARKER) {
        bail!(
            "{} says `{version}` and has no planted bugs",
            planted.display()
        );
    }
    Ok((planted, clean))
}

/// Builds the server with planted bugs, and returns the path of the executable.
async fn build(source: &Path) -> anyhow::Result<PathBuf> {
    let target = source.join("target").join("planted");
    terminal::note(format_args!(
        "building the server with planted bugs into {}",
        target.display()
    ));
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .current_dir(source)
        .args(["build", "--package", "holdfast", "--bin", "holdfast"])
        .args(["--profile", bugs::PROFILE, "--features", "planted-bugs"])
        .arg("--target-dir")
        .arg(&target)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .status()
        .await
        .context("cargo cannot be run; it is needed to build the server with planted bugs")?;
    if !status.success() {
        bail!("the server with planted bugs could not be built: {status}");
    }
    Ok(target.join(bugs::PROFILE_DIR).join("holdfast"))
}
