//! The suite `mixed`, in which the seed also picks the set-up: zones, start, storage, client route, calls and faults.
//!
//! Each seed is an ordinary `run`, in a process of its own, because TLS, users and mounts hold for a whole process.

mod choices;
mod draw;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use futures_util::{StreamExt, stream};
use tokio::sync::watch;

use self::{
    choices::{COPY_TO_TIGHT_DISK, DISK_IMAGES, UPGRADED},
    draw::{BLOCK_SEEDS, Drawn, Pair},
};
use super::{discard_data, elsewhere, row};
use crate::{
    checker::Verdict,
    cluster::{disk_image, target::Target},
    evidence::{
        pairs::Pairs,
        scoreboard::{Row, Scoreboard, verdict_word},
    },
    run::scenario::{parse_time, quote},
    terminal,
};

/// The most seeds of one suite.
pub const SEEDS_MAX: u64 = 10_000;

/// The options that only the suite `mixed` has.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct MixedArgs {
    /// For `mixed`: start no further run after this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    time: Option<Duration>,
    /// For `mixed`: the program of the last release, which some runs upgrade
    #[arg(long, value_name = "FILE")]
    old_bin: Option<PathBuf>,
}

/// One execution of the suite.
pub struct Mixed {
    /// The bound of time, and the last release.
    pub args: MixedArgs,
    /// The number of runs at a time.
    pub jobs: u16,
    /// The first seed.
    pub seed: u64,
    /// The number of seeds in a row.
    pub seeds: Option<u64>,
    /// Only seeds that draw all of these values run.
    pub only: Vec<String>,
    /// The program under test, if it is not the default one.
    pub bin: Option<PathBuf>,
}

impl Mixed {
    /// Returns the seeds to run, with what they draw. Values in `impossible` are replaced.
    fn seeds(&self, impossible: &[&str]) -> anyhow::Result<impl Iterator<Item = (u64, Drawn)>> {
        let values = draw::choices().flat_map(|choice| choice.values);
        let known: Vec<&str> = values.map(|(name, _)| *name).collect();
        if let Some(name) = self
            .only
            .iter()
            .find(|name| !known.contains(&name.as_str()))
        {
            bail!(
                "--only: `{name}` is no value of the suite mixed; they are: {}",
                known.join(", ")
            );
        }
        let seeds = match (self.seeds, self.args.time) {
            (Some(seeds), _) => seeds,
            (None, Some(_)) => SEEDS_MAX,
            (None, None) => 2 * BLOCK_SEEDS,
        };
        let in_a_row = draw::seeds_from(self.seed).take(seeds as usize);
        let possible = in_a_row.map(|(seed, drawn)| (seed, drawn.without(impossible)));
        let is_wanted = |(_, drawn): &(u64, Drawn)| {
            self.only
                .iter()
                .all(|it| drawn.names().contains(&it.as_str()))
        };
        let mut wanted = possible.filter(is_wanted).peekable();
        if wanted.peek().is_none() {
            bail!(
                "--only: none of the {seeds} seeds from {} on draws all of these values",
                self.seed
            );
        }
        Ok(wanted)
    }

    /// Prints what each seed draws.
    pub fn list(&self) -> anyhow::Result<()> {
        for (seed, drawn) in self.seeds(&[])? {
            terminal::print(format_args!("seed-{seed}: {}", drawn.names().join(" ")));
        }
        Ok(())
    }

    /// Returns the values that cannot run here, and says why.
    fn impossible(&self) -> Vec<&'static str> {
        let has_images = disk_image::are_possible();
        let needs = [
            (UPGRADED, "--old-bin", self.args.old_bin.is_some()),
            (DISK_IMAGES, "root and loop devices", has_images),
            (COPY_TO_TIGHT_DISK, "root and loop devices", has_images),
        ];
        let mut impossible = Vec::new();
        for (value, need, _) in needs.into_iter().filter(|(.., is_met)| !is_met) {
            terminal::note(format_args!(
                "left out: the value {value}, which needs {need}"
            ));
            impossible.push(value);
        }
        impossible
    }

    /// Runs the seeds, and rewrites the scoreboard in `out` after each.
    pub async fn run(
        &self,
        out: &Path,
        scoreboard: &mut Scoreboard,
        interrupted: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        if let Some(old_bin) = &self.args.old_bin {
            Target::Holdfast.find(Some(old_bin)).context("--old-bin")?;
        }
        let impossible = self.impossible();
        let seeds = self.seeds(&impossible)?;
        let unwritable = || format!("cannot write the scoreboard in {}", out.display());
        std::fs::create_dir_all(out).with_context(unwritable)?;
        let begun = Instant::now();
        let is_over =
            || *interrupted.borrow() || self.args.time.is_some_and(|time| begun.elapsed() > time);
        let runs = stream::iter(seeds.take_while(|_| !is_over()));
        let runs = runs.map(async |(seed, drawn)| {
            (
                self.run_one(seed, &drawn, out, interrupted.clone()).await,
                drawn,
            )
        });
        let mut runs = runs.buffer_unordered(self.jobs.into());
        let mut valid_pairs = BTreeSet::new();
        while let Some((row, drawn)) = runs.next().await {
            let verdict = verdict_word(row.verdict);
            terminal::note(format_args!(
                "{} {verdict}: {}",
                row.scenario,
                drawn.names().join(" ")
            ));
            if row.verdict == Verdict::Valid {
                valid_pairs.extend(drawn.pairs());
                discard_data(&row.dir);
            } else {
                terminal::note(format_args!("        {}", row.note));
            }
            scoreboard.rows.push(row);
            scoreboard.pairs = pairs(&valid_pairs);
            scoreboard.write_all(out).with_context(unwritable)?;
        }
        Ok(())
    }

    async fn run_one(
        &self,
        seed: u64,
        drawn: &Drawn,
        out: &Path,
        interrupted: watch::Receiver<bool>,
    ) -> Row {
        let old_bin = self
            .args
            .old_bin
            .as_ref()
            .filter(|_| drawn.names().contains(&UPGRADED));
        let mut shared = vec![format!("--seed={seed}")];
        shared.extend(
            self.bin
                .iter()
                .map(|bin| format!("--bin={}", bin.display())),
        );
        shared.extend(old_bin.map(|bin| format!("--old-bin={}", bin.display())));
        let arguments = [vec!["run".to_owned()], drawn.flags(), shared.clone()].concat();
        let name = format!("seed-{seed}");
        let (dir, begun) = (out.join(&name), Instant::now());
        let concluded = elsewhere::run_quietly(&arguments, &dir, interrupted).await;
        let mut row = row(&name, seed, &dir, begun.elapsed(), concluded);
        if row.verdict != Verdict::Valid {
            let shared: Vec<String> = shared.iter().map(|word| quote(word)).collect();
            row.note += &format!(
                "; again: holdfast-jepsen suite mixed --seeds=1 {}",
                shared.join(" ")
            );
        }
        row
    }
}

fn pairs(valid: &BTreeSet<Pair>) -> Pairs {
    let mut pairs = Pairs::new();
    for pair in draw::possible_pairs() {
        for (value, partner) in [pair, (pair.1, pair.0)] {
            let partners = pairs
                .entry(format!("{}: {}", value.choice(), value.name()))
                .or_default();
            let list = if valid.contains(&pair) {
                &mut partners.run
            } else {
                &mut partners.missing
            };
            list.push(partner.name().to_owned());
        }
    }
    pairs
}
