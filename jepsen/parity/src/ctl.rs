//! Runs `holdfastctl bench` as the load generator, and reads its JSON output.

use std::{path::PathBuf, process::Stdio};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::Value;
use tokio::process::Command;

use crate::cluster::remove_settings;

#[derive(Args)]
pub struct Ctl {
    /// The holdfastctl program, which generates the load
    #[arg(
        long,
        value_name = "PATH",
        default_value = "target/release/holdfastctl"
    )]
    ctl: PathBuf,
}

impl Ctl {
    /// Runs `holdfastctl bench` with arguments that are separated by spaces. Returns its list of results.
    pub async fn bench(&self, endpoints: &str, arguments: &str) -> Result<Value> {
        let mut command = Command::new(&self.ctl);
        remove_settings(command.as_std_mut());
        command.args(["-o", "json", "--endpoints", endpoints, "bench"]);
        command.args(arguments.split_whitespace());
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = output.await;
        let output = output.with_context(|| format!("cannot run {}", self.ctl.display()))?;
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "`bench {arguments}` failed");
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Runs a benchmark with one concurrency, and returns the named figures of its result.
    pub async fn figures<const N: usize>(
        &self,
        endpoints: &str,
        arguments: &str,
        names: [&str; N],
    ) -> Result<[f64; N]> {
        let runs = self.bench(endpoints, arguments).await?;
        let mut figures = [0.0; N];
        for (figure, name) in figures.iter_mut().zip(names) {
            let value = runs[0][name].as_f64();
            *figure = value.with_context(|| format!("no {name} in {runs}"))?;
        }
        Ok(figures)
    }
}
