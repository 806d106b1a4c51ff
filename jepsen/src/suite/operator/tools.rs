//! Runs the operator's programs, and says what their exit codes claim.

use std::{
    future::Future,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, bail};
use tokio::{io::AsyncWriteExt, process::Command, time::timeout};

use super::plan::Tool;

/// A command that takes longer is killed, and its outcome is in doubt.
const RUN_TIME_MAX: Duration = Duration::from_secs(60);

/// The codes with which the server refuses a call of `etcdctl` for certain.
const REFUSALS: [&str; 5] = [
    "code = FailedPrecondition",
    "code = InvalidArgument",
    "code = NotFound",
    "code = OutOfRange",
    "code = PermissionDenied",
];

/// The programs under test.
#[derive(Clone, Debug)]
pub struct Programs {
    pub holdfast: PathBuf,
    pub holdfastctl: PathBuf,
    pub etcdctl: Option<PathBuf>,
}

/// What a command claims about its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The whole result.
    Done,
    /// Nothing was changed.
    Refused,
    /// Any part of the effect may hold, now or a little later.
    InDoubt,
}

pub struct Ended {
    pub outcome: Outcome,
    /// `None` if the command was killed.
    pub code: Option<i32>,
    pub stdout: String,
    /// Standard output and standard error.
    pub output: String,
}

impl Programs {
    /// Runs a program in an empty environment, and kills it when `kill` is ready.
    pub async fn run_until(
        &self,
        tool: Tool,
        args: &[String],
        input: &str,
        kill: impl Future<Output = ()>,
    ) -> anyhow::Result<Ended> {
        let program: &Path = match tool {
            Tool::Holdfast => &self.holdfast,
            Tool::Holdfastctl => &self.holdfastctl,
            Tool::Etcdctl => self.etcdctl.as_deref().context("etcdctl is missing")?,
        };
        // Files, because a child of the program could keep a pipe open.
        let [stdout, stderr] = [(); 2].map(|()| tempfile::NamedTempFile::new());
        let (stdout, stderr) = (stdout?, stderr?);
        let mut command = Command::new(program);
        command.args(args).env_clear().kill_on_drop(true);
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.stdin(Stdio::piped());
        command.stdout(stdout.reopen()?).stderr(stderr.reopen()?);
        let mut child = command
            .spawn()
            .with_context(|| format!("cannot run {}", program.display()))?;
        if let Some(mut stdin) = child.stdin.take() {
            // A program that has ended already needs no input.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        let status = tokio::select! {
            status = child.wait() => status?,
            _ = timeout(RUN_TIME_MAX, kill) => {
                child.start_kill()?;
                child.wait().await?
            }
        };
        let text = |path: &Path| {
            std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        };
        let stdout = text(stdout.path())?;
        let output = stdout.clone() + &text(stderr.path())?;
        Ok(Ended {
            outcome: outcome(tool, status.code(), &output),
            code: status.code(),
            stdout,
            output,
        })
    }

    pub async fn run(&self, tool: Tool, args: &[String]) -> anyhow::Result<Ended> {
        self.run_until(tool, args, "", std::future::pending()).await
    }

    /// Runs a command that the run cannot do without. Returns its standard output.
    pub async fn must(&self, tool: Tool, args: &[&str]) -> anyhow::Result<String> {
        let ended = self.run(tool, &words(args)).await?;
        if ended.outcome != Outcome::Done {
            bail!("{} {}: {}", tool.name(), args.join(" "), ended.output);
        }
        Ok(ended.stdout)
    }
}

pub fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn outcome(tool: Tool, code: Option<i32>, output: &str) -> Outcome {
    match (tool, code) {
        (_, Some(0)) => Outcome::Done,
        (Tool::Holdfastctl, Some(1 | 2 | 4 | 5)) | (Tool::Holdfast, Some(_)) => Outcome::Refused,
        (Tool::Etcdctl, Some(_)) if REFUSALS.iter().any(|it| output.contains(it)) => {
            Outcome::Refused
        }
        _ => Outcome::InDoubt,
    }
}
