//! A running `holdfast dev`, and the programs that an operator runs beside it.

use std::{
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr},
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, Command, Stdio},
};

use holdfast_client::Client;
use holdfast_testing::{ports::free_ports, program};
use serde_json::Value;

use crate::harness::{PATIENCE, Workdir, signal, until};

/// A program in its own process group, which is killed when this is dropped.
pub struct Running(pub Child);

impl Running {
    pub fn start(command: &mut Command, log: &Path) -> Self {
        let log = File::create(log).unwrap();
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        // A background job of a shell ignores SIGINT, and its children would too.
        // SAFETY: `signal` is safe to call between fork and exec.
        unsafe {
            command.pre_exec(|| {
                libc::signal(libc::SIGINT, libc::SIG_DFL);
                Ok(())
            })
        };
        Self(command.process_group(0).spawn().unwrap())
    }

    pub fn signal(&self, number: i32) {
        signal(self.0.id(), number);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.0.try_wait().unwrap().is_none() {
            // SAFETY: the call touches no memory, and the group is that of a child that still runs.
            unsafe { libc::killpg(self.0.id() as i32, libc::SIGKILL) };
            self.0.wait().unwrap();
        }
    }
}

pub fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Builds a command of one of the workspace's programs. `|` stands for a space within a word.
pub fn command(dir: &Path, endpoints: &[String], line: &str) -> Command {
    let mut words = line.split(' ').map(|word| word.replace('|', " "));
    let name = words.next().unwrap();
    let mut command = Command::new(program(&name));
    command
        .args(words)
        .current_dir(dir)
        .env("HOLDFAST_ENDPOINTS", endpoints.join(","));
    command
}

/// Runs a command. Returns its exit code, and its standard output followed by its standard error.
pub async fn output(command: Command) -> (i32, String) {
    let output = tokio::process::Command::from(command)
        .kill_on_drop(true)
        .output();
    let output = output.await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

pub struct Dev {
    supervisor: Running,
    pub dir: Workdir,
    pub base_port: u16,
}

impl Dev {
    /// Starts `holdfast dev` and waits for `ready`. `{dir}` in a flag stands for the directory of the test.
    pub async fn start(flags: &str) -> Self {
        let (dir, base_port) = (Workdir::new(), free_ports(30));
        let flags = flags.replace("{dir}", dir.path().to_str().unwrap());
        let line = format!("holdfast dev --base-port {base_port} {flags}");
        let mut command = command(dir.path(), &[], line.trim_end());
        let supervisor = Running::start(
            command.env_remove("HOLDFAST_ENDPOINTS"),
            &dir.path().join("dev.log"),
        );
        let dev = Self {
            supervisor,
            dir,
            base_port,
        };
        until("ready", PATIENCE, async || {
            let printed = dev.printed();
            printed.contains("\nready\n").then_some(()).ok_or(printed)
        })
        .await;
        dev
    }

    pub fn printed(&self) -> String {
        fs::read_to_string(self.dir.path().join("dev.log")).unwrap()
    }

    pub fn address(&self, node: u16) -> SocketAddr {
        local(self.base_port + 10 * (node - 1))
    }

    pub fn endpoints(&self) -> Vec<String> {
        (1..=3).map(|node| self.address(node).to_string()).collect()
    }

    pub async fn client(&self) -> Client {
        Client::connect(self.endpoints()).await.unwrap()
    }

    pub fn command(&self, line: &str) -> Command {
        command(self.dir.path(), &self.endpoints(), line)
    }

    /// Runs `holdfastctl`, which must succeed.
    pub async fn ctl(&self, line: &str) -> String {
        let (code, text) = output(self.command(&format!("holdfastctl --timeout 30s {line}"))).await;
        assert_eq!(code, 0, "{line}: {text}");
        text
    }

    pub fn process_of(&self, node: usize) -> u32 {
        let file = fs::read(self.dir.path().join("holdfast-data/cluster.json")).unwrap();
        let file: Value = serde_json::from_slice(&file).unwrap();
        file["nodes"][node - 1]["pid"].as_u64().unwrap() as u32
    }

    /// Kills a node. It stays down until [`Self::restart_killed`].
    pub fn kill(&self, node: usize) {
        self.supervisor.signal(libc::SIGSTOP);
        signal(self.process_of(node), libc::SIGKILL);
    }

    /// Pauses a node with SIGSTOP, until [`Self::resume`].
    pub fn pause(&self, node: usize) {
        signal(self.process_of(node), libc::SIGSTOP);
    }

    pub fn resume(&self, node: usize) {
        signal(self.process_of(node), libc::SIGCONT);
    }

    pub fn restart_killed(&self) {
        self.supervisor.signal(libc::SIGCONT);
    }
}
