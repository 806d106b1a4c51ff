//! Runs suites of scenarios, and keeps their scoreboard.
//!
//! The scenarios of a suite run in sequence, each on a new cluster. A scenario's seed is derived from the suite's seed
//! and the scenario's name, so a single scenario can be repeated alone.

mod checkout;
mod elsewhere;
mod healing;
mod matrix;
pub mod mixed;
pub mod operator;
pub mod planted;
mod surroundings;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::sync::watch;

pub use self::{
    elsewhere::impossible,
    matrix::{Suite, scenarios},
    surroundings::{Surroundings, program},
};
use crate::{
    checker::{Verdict, loss::Certainty},
    evidence::{
        Results,
        scoreboard::{Row, Scoreboard, verdict_word},
    },
    run::{
        backup::{ARCHIVE, RESTORED},
        driver::{DriverError, run_scenario},
        scenario::{ClusterKind, Scenario},
    },
    terminal,
};

/// A named scenario of a suite.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Unique within the suite. It is also the name of the run's directory.
    pub name: String,
    /// The workload, faults and cluster of the run.
    pub scenario: Scenario,
}

/// Derives a scenario's seed from the suite's seed and an FNV-1a hash of its name. So adding or removing a scenario
/// does not change the seeds of the others.
pub fn seed_of(suite_seed: u64, name: &str) -> u64 {
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    // Limit the seed to eight digits, because users type it.
    (hash ^ suite_seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)) % 100_000_000
}

/// Runs the scenarios in sequence, and rewrites the scoreboard in `out` after each. A scenario that fails without a
/// verdict gets an *unknown* row, and the suite continues.
pub async fn run_all(
    entries: &[Entry],
    suite_seed: u64,
    out: &Path,
    mut scoreboard: Scoreboard,
    interrupted: watch::Receiver<bool>,
) -> std::io::Result<Scoreboard> {
    std::fs::create_dir_all(out)?;
    for (number, entry) in entries.iter().enumerate() {
        if *interrupted.borrow() {
            break;
        }
        let seed = entry
            .scenario
            .seed
            .unwrap_or(seed_of(suite_seed, &entry.name));
        terminal::note(format_args!(
            "[{}/{}] {} (seed {seed})",
            number + 1,
            entries.len(),
            entry.name
        ));
        let dir = out.join(&entry.name);
        let begun = std::time::Instant::now();
        let concluded = match entry.scenario.cluster {
            ClusterKind::Netns => {
                elsewhere::run_scenario(entry, seed, &dir, interrupted.clone()).await
            }
            _ => run_scenario(&entry.scenario, seed, &dir, interrupted.clone()).await,
        };
        let row = row(&entry.name, seed, &dir, begun.elapsed(), concluded);
        let note = if row.note.is_empty() { "" } else { ": " };
        let verdict = verdict_word(row.verdict);
        terminal::note(format_args!("        {verdict}{note}{}", row.note));
        let is_valid = row.verdict == Verdict::Valid;
        scoreboard.rows.push(row);
        scoreboard.write_all(out)?;
        if is_valid {
            discard_data(&dir);
        }
    }
    Ok(scoreboard)
}

/// Deletes the node data of a finished run, and keeps its logs and report. The data takes 100 MB or more per run, so a
/// suite would fill the disk. A failure only prints a warning.
fn discard_data(dir: &Path) {
    if dir.join(RESTORED).is_dir() {
        discard_data(&dir.join(RESTORED));
    }
    let removed = || {
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let name = entry.file_name();
            let is_data = name.to_string_lossy().starts_with("node-") || name == ARCHIVE;
            if is_data && entry.file_type()?.is_dir() {
                std::fs::remove_dir_all(entry.path())?;
            }
        }
        Ok::<_, std::io::Error>(())
    };
    if let Err(error) = removed() {
        let dir = dir.display();
        terminal::note(format_args!(
            "        the data of the nodes in {dir} cannot be removed: {error}"
        ));
    }
}

fn row(
    name: &str,
    seed: u64,
    dir: &Path,
    took: Duration,
    concluded: Result<Results, DriverError>,
) -> Row {
    match concluded {
        Ok(results) => Row::new(name, Verdict::Valid, &results, dir),
        Err(error) => Row {
            scenario: name.to_owned(),
            workload: String::new(),
            nemesis: String::new(),
            verdict: Verdict::Unknown,
            expected: Verdict::Valid,
            checked: 0,
            faults_applied: 0,
            faults_skipped: 0,
            rto_p50_ns: None,
            rto_max_ns: None,
            lost: 0,
            lost_certainty: Certainty::Unknown,
            duration_seconds: took.as_secs_f64(),
            seed,
            dir: dir.to_owned(),
            note: error.to_string(),
        },
    }
}

/// Returns the worst verdict of a suite's runs, or *unknown* if there were none.
pub fn verdict(scoreboard: &Scoreboard) -> Verdict {
    let worst = scoreboard.rows.iter().map(|row| row.verdict).max();
    worst.unwrap_or(Verdict::Unknown)
}

/// The parent directory of runs that have no `--out`.
pub const RUNS: &str = "holdfast-jepsen-runs";

/// Returns the default directory of a run: `holdfast-jepsen-runs/<time>-<name>`.
pub fn default_dir(name: &str) -> PathBuf {
    let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string();
    let now = now.replace([':', '-'], "").replace('Z', "");
    PathBuf::from(RUNS).join(format!("{now}-{name}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn node_data_is_discarded_and_the_evidence_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        for data in ["node-1/log", "node-2", "node-1.wiped-1", "preload"] {
            fs::create_dir_all(dir.path().join(data)).unwrap();
        }
        for data in ["backup/default", "restored/node-1"] {
            fs::create_dir_all(dir.path().join(data)).unwrap();
        }
        for file in ["node-1/log/1.log", "node-1.log", "history.jsonl"] {
            fs::write(dir.path().join(file), "x").unwrap();
        }
        discard_data(dir.path());
        let left = fs::read_dir(dir.path()).unwrap();
        let left = left.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut left: Vec<String> = left.collect();
        left.sort();
        assert_eq!(left, ["history.jsonl", "node-1.log", "preload", "restored"]);
        assert!(!dir.path().join("restored/node-1").exists());
    }
}
