//! A cluster for one test, and a shell in which `holdfastctl` reaches it.

use std::{
    net::SocketAddr,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use holdfast_server::{Node, config::Config, stop::Step};
use tempfile::TempDir;
use tokio::{net::TcpSocket, runtime::Runtime, sync::watch};

pub const THREE_ZONES: [&str; 3] = ["zone-a", "zone-b", "zone-c"];
const TIMEOUT: Duration = Duration::from_secs(60);

/// The result of a script.
#[derive(Debug)]
pub struct Ran {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// A process that is killed when this is dropped.
pub struct Background(pub Child);

impl Background {
    /// Waits until the process ends by itself.
    pub fn exit_code(mut self) -> i32 {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.0.try_wait().unwrap() {
                return status.code().unwrap();
            }
            assert!(begun.elapsed() < TIMEOUT, "the process does not end");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Cluster {
    /// The zone, client address and peer address of each node.
    members: Vec<(String, SocketAddr, SocketAddr)>,
    /// Bound but not listening: a node can use these ports, and the OS gives them to no other test.
    reserved: Vec<TcpSocket>,
    /// Each node has its own runtime, so that none of its tasks outlives it.
    nodes: Vec<(Node, Runtime)>,
    dir: TempDir,
    has_backup: bool,
}

impl Cluster {
    /// Starts one node for each entry, with ids from 1, and waits until nothing is at risk.
    pub fn start(zones: &[&str]) -> Self {
        Self::start_with_backup(zones, false)
    }

    /// The same, with a continuous backup to a directory if `has_backup` is set.
    pub fn start_with_backup(zones: &[&str], has_backup: bool) -> Self {
        let mut cluster = Self {
            has_backup,
            members: Vec::new(),
            reserved: Vec::new(),
            nodes: Vec::new(),
            dir: TempDir::new().unwrap(),
        };
        for zone in zones {
            let member = (zone.to_string(), cluster.reserve(), cluster.reserve());
            cluster.members.push(member);
        }
        // A new node waits for all members, so they start together.
        cluster.nodes = std::thread::scope(|scope| {
            let cluster = &cluster;
            let starting: Vec<_> = (1..=zones.len())
                .map(|id| scope.spawn(move || cluster.start_node(id, cluster.members[id - 1].2)))
                .collect();
            starting
                .into_iter()
                .map(|node| node.join().unwrap())
                .collect()
        });
        cluster.until(
            "holdfastctl keyspace describe default; holdfastctl status --check",
            |ran| ran.code == 0,
        );
        cluster
    }

    pub fn reserve(&mut self) -> SocketAddr {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        self.reserved.push(socket);
        address
    }

    fn start_node(&self, id: usize, peer_addr: SocketAddr) -> (Node, Runtime) {
        let (zone, client, peer) = &self.members[id - 1];
        let dir = self.dir.path().join(format!("node-{id}"));
        let mut text = format!(
            "[node]\nid = {id}\nzone = '{zone}'\ndata_dir = {dir:?}\nclient_addr = '{client}'\n\
             peer_addr = '{peer_addr}'\nadvertise_peer_url = 'http://{peer}'\n"
        );
        for ((zone, client, peer), id) in self.members.iter().zip(1..) {
            text += &format!(
                "[[cluster.members]]\nid = {id}\nzone = '{zone}'\n\
                 client_url = 'http://{client}'\npeer_url = 'http://{peer}'\n"
            );
        }
        if self.has_backup {
            text += &format!("[backup]\nto = {:?}\n", self.dir.path().join("backups"));
        }
        start(&text)
    }

    /// Starts a further node, which joins through node 1.
    pub fn join(&mut self, zone: &str, client: SocketAddr, peer: SocketAddr) {
        let dir = self.dir.path().join(format!("joined-{}", peer.port()));
        let first = self.endpoint(1);
        self.nodes.push(start(&format!(
            "[node]\nzone = '{zone}'\ndata_dir = {dir:?}\nclient_addr = '{client}'\npeer_addr = '{peer}'\n\
             [cluster]\njoin = ['http://{first}']\n"
        )));
    }

    /// Restarts a node on another peer port. It still advertises the old one, so its peers never find it.
    pub fn hide_node(&mut self, id: usize) {
        stop(self.nodes.remove(id - 1));
        let hidden = self.reserve();
        let node = self.start_node(id, hidden);
        self.nodes.insert(id - 1, node);
    }

    /// Stops the node with the highest id for good.
    pub fn stop_last_node(&mut self) {
        stop(self.nodes.pop().unwrap());
    }

    /// Starts a command that runs until the result is dropped.
    pub fn spawn(&self, command: &str) -> Background {
        Background(self.shell(&format!("exec {command}")).spawn().unwrap())
    }

    pub fn endpoint(&self, id: usize) -> String {
        self.members[id - 1].1.to_string()
    }

    /// A shell that runs `script` up to the first command that fails.
    pub fn shell(&self, script: &str) -> Command {
        let tools = Path::new(env!("CARGO_BIN_EXE_holdfastctl"))
            .parent()
            .unwrap();
        let path = format!("{}:{}", tools.display(), std::env::var("PATH").unwrap());
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .current_dir(self.dir.path())
            .env_clear()
            .env("PATH", path)
            .env("HOLDFAST_ENDPOINTS", self.endpoint(1))
            .stdin(Stdio::null());
        shell
    }

    fn run(&self, script: &str) -> Ran {
        let output = self.shell(script).output().unwrap();
        Ran {
            code: output.status.code().unwrap(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    #[track_caller]
    pub fn exits(&self, code: i32, script: &str) -> Ran {
        let ran = self.run(script);
        assert_eq!(ran.code, code, "{script}: {ran:?}");
        ran
    }

    /// The output of a script that must succeed.
    #[track_caller]
    pub fn output(&self, script: &str) -> String {
        self.exits(0, script).stdout
    }

    #[track_caller]
    pub fn json(&self, script: &str) -> serde_json::Value {
        serde_json::from_str(&self.output(script)).unwrap()
    }

    /// Repeats a script until its result is as wanted.
    #[track_caller]
    pub fn until(&self, script: &str, mut is_wanted: impl FnMut(&Ran) -> bool) -> Ran {
        let begun = Instant::now();
        loop {
            let ran = self.run(script);
            if is_wanted(&ran) {
                return ran;
            }
            assert!(begun.elapsed() < TIMEOUT, "{script}: {ran:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

fn start(config: &str) -> (Node, Runtime) {
    let config = Config::from_toml(config).unwrap().resolve().unwrap();
    let runtime = Runtime::new().unwrap();
    (runtime.block_on(Node::start(config)).unwrap(), runtime)
}

fn stop((node, runtime): (Node, Runtime)) {
    runtime.block_on(node.shutdown(&watch::Sender::new(Step::NotBegun)));
}

impl Drop for Cluster {
    fn drop(&mut self) {
        std::thread::scope(|scope| {
            for node in self.nodes.drain(..) {
                scope.spawn(|| stop(node));
            }
        });
    }
}
