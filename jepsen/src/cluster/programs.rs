//! Builds the `holdfast` and `holdfastctl` commands that an operator would run against the cluster under test.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
};

use tokio::process::Command;

use super::{Cluster, target::beside_executable};

const CONTROL: &str = "holdfastctl";

/// Returns a command for the server binary, for its subcommands that work on a stopped node.
pub fn holdfast(cluster: &dyn Cluster) -> Command {
    let mut command = command(&cluster.program().unwrap_or_else(|| "holdfast".into()));
    command.envs(cluster.variables().iter().cloned());
    command
}

/// Returns a `holdfastctl` command with the cluster's endpoints and credentials.
pub fn holdfastctl(cluster: &dyn Cluster) -> Command {
    let mut command = command(&find_control(cluster.program(), beside_executable()));
    let endpoints: Vec<&str> = cluster.nodes().iter().map(|n| &*n.endpoint).collect();
    command.args(["--endpoints", &endpoints.join(",")]);
    command.args(crate::tls::client_flags());
    if let Some((name, password)) = crate::users::operator() {
        command.envs([("HOLDFAST_USER", name), ("HOLDFAST_PASSWORD", password)]);
        command.env_remove("HOLDFAST_PASSWORD_FILE");
    }
    command
}

/// Finds `holdfastctl` next to the server, next to the harness, or in `PATH`. A server with planted bugs is built
/// without it.
pub fn find_control(server: Option<PathBuf>, harness_dirs: Vec<PathBuf>) -> PathBuf {
    let beside_server = server.map(|server| server.with_file_name(CONTROL));
    let beside_harness = harness_dirs.into_iter().map(|dir| dir.join(CONTROL));
    let mut files = beside_server.into_iter().chain(beside_harness);
    let found = files.find(|file| file.exists());
    found.unwrap_or_else(|| CONTROL.into())
}

fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    // Clear the environment, because the user's variables may point to another cluster.
    command.env_clear();
    command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holdfastctl_comes_from_beside_the_harness_if_the_server_has_none() {
        let [server, harness] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (server, harness) = (server.path(), harness.path());
        let find = || find_control(Some(server.join("holdfast")), vec![harness.to_owned()]);
        assert_eq!(find(), Path::new(CONTROL));
        for dir in [harness, server] {
            std::fs::write(dir.join(CONTROL), "").unwrap();
            assert_eq!(find(), dir.join(CONTROL));
        }
    }
}
