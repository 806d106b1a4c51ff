//! Runs the commands of a cluster file with `sh -c` and a timeout. An error includes the command's output.

use std::{
    io::{Read, Seek},
    os::unix::process::CommandExt,
    process::Stdio,
    time::Duration,
};

use tokio::time::timeout;

use crate::{cluster::FaultError, history::NodeId};

/// The most characters of a command's output that an error shows.
const OUTPUT_CHARS_MAX: usize = 1000;

/// A command from the cluster file, with its placeholders filled in.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    /// The node that the command acts on.
    pub(crate) node: NodeId,
    /// The command's field name in the cluster file, such as `kill`.
    pub(crate) name: &'static str,
    /// Describes the command in error messages.
    pub(crate) what: String,
    /// The script that is passed to `sh -c`.
    pub(crate) script: String,
    /// Timeout after which the command is killed.
    pub(crate) within: Duration,
}

impl Command {
    /// Runs the command and waits for it. An error includes the end of its output.
    pub(crate) async fn run(&self) -> Result<(), FaultError> {
        let failed = |how: String| {
            FaultError::Failed(format!(
                "{} {how}; the command is: {}",
                self.what, self.script
            ))
        };
        let no_output = |error| failed(format!("cannot get a file for its output: {error}"));
        // Use a file, not a pipe. A node that the command starts may keep a pipe open forever.
        let mut output = tempfile::tempfile().map_err(no_output)?;
        let (stdout, stderr) = (output.try_clone(), output.try_clone());
        let mut command = std::process::Command::new("/bin/sh");
        command
            .arg("-c")
            .arg(&self.script)
            .stdin(Stdio::null())
            .stdout(stdout.map_err(no_output)?)
            .stderr(stderr.map_err(no_output)?)
            .process_group(0);
        let mut child = tokio::process::Command::from(command)
            .spawn()
            .map_err(|error| failed(format!("could not be started: {error}")))?;
        let mut group = Group(child.id());
        let waited = timeout(self.within, child.wait()).await;
        let status = match waited {
            Ok(status) => {
                status.map_err(|error| failed(format!("could not be waited for: {error}")))?
            }
            Err(_) => {
                drop(group);
                // The shell was killed with its process group. This only reaps it.
                let _ = child.wait().await;
                return Err(failed(format!("did not end within {:?}", self.within)));
            }
        };
        group.0 = None;
        if status.success() {
            return Ok(());
        }
        let mut bytes = Vec::new();
        // The output is optional in the error, so ignore a failed read.
        let _ = output
            .rewind()
            .and_then(|()| output.read_to_end(&mut bytes));
        let text = String::from_utf8_lossy(&bytes);
        let skipped = text.trim().chars().count().saturating_sub(OUTPUT_CHARS_MAX);
        let tail: String = text.trim().chars().skip(skipped).collect();
        Err(failed(format!("ended with {status}: {tail}")))
    }
}

/// Kills the process group of a running shell when dropped, for example after a timeout or a cancellation.
struct Group(Option<u32>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(id) = self.0.and_then(|id| i32::try_from(id).ok()) {
            // SAFETY: the call touches no memory. The shell that leads the group has not been
            // waited for, so the id still names this group.
            unsafe {
                libc::kill(-id, libc::SIGKILL);
            }
        }
    }
}
