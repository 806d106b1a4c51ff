//! Finds and runs `ip`, `nft` and `tc`, and reports their output when they fail.
//!
//! Every call waits for its program to exit. A terminal's Ctrl-C does not reach the program, so it cannot interrupt a
//! cleanup.

use std::{
    io::Write,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use super::error::{NetnsError, Refusal};

/// Directories of system programs, which are missing from the `PATH` of many users.
const SYSTEM_DIRS: [&str; 3] = ["/usr/local/sbin", "/usr/sbin", "/sbin"];

/// Paths of the programs that create namespaces and network faults.
#[derive(Clone, Debug)]
pub(super) struct Tools {
    pub ip: PathBuf,
    pub nft: PathBuf,
    /// Path of `tc`, which only delay faults need.
    pub tc: Option<PathBuf>,
}

impl Tools {
    /// Searches `PATH` and [`SYSTEM_DIRS`] for the programs.
    pub fn find() -> Result<Self, NetnsError> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let system = SYSTEM_DIRS.iter().map(PathBuf::from);
        let dirs: Vec<PathBuf> = std::env::split_paths(&path).chain(system).collect();
        Self::find_in(&dirs)
    }

    pub fn find_in(dirs: &[PathBuf]) -> Result<Self, NetnsError> {
        let find = |tool: &str| {
            let mut files = dirs.iter().map(|dir| dir.join(tool));
            files.find(|file| {
                std::fs::metadata(file)
                    .is_ok_and(|about| about.is_file() && about.permissions().mode() & 0o111 != 0)
            })
        };
        let need = |tool: &'static str, package: &'static str| {
            find(tool).ok_or(NetnsError::NoTool { tool, package })
        };
        Ok(Self {
            ip: need("ip", "iproute2")?,
            nft: need("nft", "nftables")?,
            tc: find("tc"),
        })
    }
}

/// Runs a program with `input` on its standard input, waits for it, and returns its standard output.
pub(super) fn run(program: &Path, args: &[&str], input: &str) -> Result<String, Refusal> {
    let refusal = |output: String| Refusal {
        command: format!("{} {}", program.display(), args.join(" ")),
        output,
    };
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(|error| refusal(error.to_string()))?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the program exits before it has read all input, its own error explains why.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child
        .wait_with_output()
        .map_err(|error| refusal(error.to_string()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let said: Vec<&str> = said.lines().map(str::trim).collect();
    Err(refusal(if said.is_empty() {
        output.status.to_string()
    } else {
        said.join("; ")
    }))
}
