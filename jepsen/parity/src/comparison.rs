//! Compares two clusters: alternates their rounds, waits until they settle, and prints a table.
//!
//! Every array of two holds the reference first. A ratio is the second figure divided by the first.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use futures_util::future::try_join;

use crate::{
    cluster::Cluster,
    report::{self, median, ratio, rounded},
    usage,
};

pub const MEBIBYTE: f64 = 1024.0 * 1024.0;

/// The options for waiting until a cluster has finished the background work of its storage, such as garbage collection.
#[derive(Args)]
pub struct Settling {
    /// A cluster has settled when it is idle and its state keeps its size for this long
    #[arg(long, default_value = "10s", value_parser = holdfast_units::time)]
    quiet_for: Duration,
    /// Longest wait for a cluster to settle
    #[arg(long, default_value = "60s", value_parser = holdfast_units::time)]
    settle_max: Duration,
}

impl Settling {
    /// Waits until the cluster has finished its background work. Returns false on timeout.
    async fn wait(&self, cluster: &Cluster) -> Result<bool> {
        let step = self.quiet_for.min(Duration::from_secs(1));
        let (began, mut quiet_since) = (Instant::now(), Instant::now());
        let mut size = usage::largest(cluster, usage::state_bytes)?;
        while quiet_since.elapsed() < self.quiet_for {
            if began.elapsed() > self.settle_max {
                return Ok(false);
            }
            let is_idle = usage::until_idle(&cluster.nodes, step, step).await?;
            let now = usage::largest(cluster, usage::state_bytes)?;
            if !is_idle || now != size {
                (quiet_since, size) = (Instant::now(), now);
            }
        }
        Ok(true)
    }
}

/// The figures of two clusters.
pub struct Comparison {
    names: [String; 2],
    rows: Vec<Vec<String>>,
    notes: Vec<String>,
}

impl Comparison {
    pub fn new(names: [String; 2]) -> Self {
        Comparison {
            names,
            rows: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub fn add(&mut self, measure: &str, [base, value]: [f64; 2]) {
        let row = vec![
            measure.to_owned(),
            rounded(value),
            rounded(base),
            ratio(value, Some(base)),
        ];
        // Print the row now, so that it is not lost if the run fails later.
        eprintln!("{}", row.join(" | "));
        self.rows.push(row);
    }

    /// Adds a row with the largest size among the nodes of each cluster, in MiB.
    pub fn add_size(
        &mut self,
        measure: &str,
        [first, second]: &[Cluster; 2],
        bytes: usage::NodeFigure,
    ) -> Result<()> {
        let sizes = [
            usage::largest(first, bytes)?,
            usage::largest(second, bytes)?,
        ];
        self.add(
            &format!("{measure}, MiB"),
            sizes.map(|size| size / MEBIBYTE),
        );
        Ok(())
    }

    /// Runs `measure(round, side)` for both sides in turn, and adds the median of each figure.
    pub async fn add_rounds<const FIGURES: usize>(
        &mut self,
        measures: [&str; FIGURES],
        rounds: usize,
        mut measure: impl AsyncFnMut(usize, usize) -> Result<[f64; FIGURES]>,
    ) -> Result<()> {
        let mut results = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            for side in report::turns(round, 2) {
                let label = format!("{}, round {}, {}", measures[0], round + 1, self.names[side]);
                let figures = measure(round, side).await;
                let figures = figures.map_err(|error| error.context(label.clone()))?;
                eprintln!("{label}: {figures:.2?}");
                results[side].push(figures);
            }
        }
        for (at, name) in measures.into_iter().enumerate() {
            let of = |rounds: &Vec<[f64; FIGURES]>| median(rounds.iter().map(|r| r[at]).collect());
            self.add(name, results.each_ref().map(of));
        }
        Ok(())
    }

    /// Waits for both clusters. The table gets a note for each one that does not settle.
    pub async fn settle(
        &mut self,
        [first, second]: &[Cluster; 2],
        settling: &Settling,
        after: &str,
    ) -> Result<()> {
        let began = Instant::now();
        let settled = try_join(settling.wait(first), settling.wait(second)).await?;
        eprintln!("waited {:.0?} after {after}", began.elapsed());
        for (name, is_settled) in self.names.iter().zip([settled.0, settled.1]) {
            if !is_settled {
                let limit = humantime::format_duration(settling.settle_max);
                self.notes
                    .push(format!("Not settled {limit} after {after}: {name}."));
            }
        }
        Ok(())
    }

    pub fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    /// Returns the Markdown table, followed by the notes.
    pub fn text(&self) -> String {
        let [base, name] = &self.names;
        let mut text = report::table(&["measure", name, base, "ratio"], 1, &self.rows);
        for note in &self.notes {
            text += &format!("\n{note}\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rounds_alternate_and_each_side_gets_its_own_median() {
        let mut comparison = Comparison::new(["old".into(), "new".into()]);
        let mut order = Vec::new();
        let measure = async |round: usize, side: usize| {
            order.push(side);
            Ok([[[100.0, 900.0, 200.0], [300.0, 100.0, 800.0]][side][round]])
        };
        comparison.add_rounds(["rate"], 3, measure).await.unwrap();
        assert_eq!(order, [0, 1, 1, 0, 0, 1]);
        let text = comparison.text();
        assert!(
            text.starts_with("| measure | new | old | ratio |"),
            "{text}"
        );
        assert!(text.ends_with("| rate | 300 | 200 | 1.50 |\n"), "{text}");
    }
}
