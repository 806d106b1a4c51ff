//! Runs Holdfast's own commands for an incident.

use std::{io, time::Duration};

use tokio::{process::Command, time::timeout};

use super::script::{Ended, Outcome};
pub(super) use crate::cluster::programs::{holdfast, holdfastctl};

/// Timeout for one `holdfast` or `holdfastctl` command.
const ENDS_WITHIN: Duration = Duration::from_secs(60);

/// Runs a command that must succeed.
pub(super) async fn run(command: &mut Command) -> Outcome {
    let output = timeout(ENDS_WITHIN, command.output()).await;
    let why = match output.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    let command = command.as_std();
    let (program, args) = (command.get_program(), command.get_args());
    let args: Vec<_> = args.map(|arg| arg.to_string_lossy()).collect();
    let (program, args) = (program.display(), args.join(" "));
    Err(Ended::Harness(format!("`{program} {args}` failed: {why}")))
}
