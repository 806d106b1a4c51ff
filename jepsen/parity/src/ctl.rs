//! Runs `holdfastctl`, mostly its load generator, and reads its JSON output.

use std::{
    path::{Path, PathBuf},
    process::{Output, Stdio},
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use holdfast_tls::Files;
use serde_json::Value;
use tokio::process::Command;

use crate::cluster::remove_settings;

/// Returns the flags with which a client program uses these files.
pub fn tls_flags(files: &Files) -> Vec<&Path> {
    let flags = [
        ("--cacert", &files.ca),
        ("--cert", &files.cert),
        ("--key", &files.key),
    ];
    let given = flags
        .into_iter()
        .filter_map(|(flag, path)| Some([Path::new(flag), path.as_deref()?]));
    given.flatten().collect()
}

#[derive(Args)]
pub struct Ctl {
    /// The holdfastctl program
    #[arg(
        long,
        value_name = "PATH",
        default_value = "target/release/holdfastctl"
    )]
    ctl: PathBuf,
}

impl Ctl {
    /// Runs a command that must succeed. Its arguments are separated by spaces.
    pub async fn run(
        &self,
        endpoints: &str,
        tls: Option<&Files>,
        arguments: &str,
    ) -> Result<Output> {
        let mut command = Command::new(&self.ctl);
        remove_settings(command.as_std_mut());
        command.args(["--endpoints", endpoints]);
        command.args(tls.into_iter().flat_map(tls_flags));
        command.args(arguments.split_whitespace());
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = output.await;
        let output = output.with_context(|| format!("cannot run {}", self.ctl.display()))?;
        let [out, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        ensure!(
            output.status.success(),
            "`{arguments}` failed:\n{out}{error}"
        );
        Ok(output)
    }

    /// Runs `holdfastctl bench`. Returns its list of results.
    pub async fn bench(&self, endpoints: &str, arguments: &str) -> Result<Value> {
        let arguments = format!("-o json bench {arguments}");
        let output = self.run(endpoints, None, &arguments).await?;
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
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
