//! `holdfast dev` with real processes: what it prints, what it keeps running, and how it ends.

#![allow(
    clippy::unwrap_used,
    reason = "clippy knows test functions, not the functions that they share"
)]

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

mod help_samples;
mod kill_command;
mod shell;
mod users;

use holdfast_client::Client;
use holdfast_dev::cluster_file::ClusterFile;

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// One cluster at a time: three nodes are enough for a small machine.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

fn one_at_a_time() -> MutexGuard<'static, ()> {
    ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner)
}

fn command(data_dir: &Path, base_port: u16, more: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    command
        .arg("dev")
        .arg("--data-dir")
        .arg(data_dir)
        .arg("--base-port")
        .arg(base_port.to_string())
        .args(more);
    command
}

fn run(data_dir: &Path, base_port: u16, more: &[&str]) -> Output {
    command(data_dir, base_port, more).output().unwrap()
}

/// A base port with thirty free ports, below the range from which the system gives ports away.
fn free_base_port() -> u16 {
    let from = 10_000 + (std::process::id() % 500) as u16 * 30;
    let is_free = |base: &u16| {
        (0..30).all(|above| TcpListener::bind((Ipv4Addr::LOCALHOST, base + above)).is_ok())
    };
    (from..32_000)
        .step_by(30)
        .find(is_free)
        .expect("some ports are free")
}

/// A running `holdfast dev`, killed when it is dropped.
struct Dev {
    child: Child,
    lines: Receiver<String>,
    seen: Vec<String>,
}

impl Dev {
    fn start(data_dir: &Path, base_port: u16, more: &[&str]) -> Dev {
        Dev::spawn(&mut command(data_dir, base_port, more))
    }

    fn spawn(command: &mut Command) -> Dev {
        let mut child = command
            .stdout(Stdio::piped())
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (tell, lines) = channel();
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if tell.send(line).is_err() {
                    return;
                }
            }
        });
        Dev {
            child,
            lines,
            seen: Vec::new(),
        }
    }

    /// Waits for a line and returns it.
    fn line(&mut self, what: &str, wanted: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            match self
                .lines
                .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            {
                Ok(line) => {
                    self.seen.push(line.clone());
                    if wanted(&line) {
                        return line;
                    }
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    panic!("no line {what} in:\n{}", self.seen.join("\n"))
                }
            }
        }
    }

    fn signal(&self, signal: libc::c_int) {
        kill(self.child.id(), signal);
    }

    /// Reads to the end of the output and waits for the process.
    fn finish(mut self) -> (ExitStatus, Vec<String>) {
        while let Ok(line) = self.lines.recv_timeout(START_TIMEOUT) {
            self.seen.push(line);
        }
        let status = self.child.wait().unwrap();
        (status, std::mem::take(&mut self.seen))
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn kill(pid: u32, signal: libc::c_int) {
    // SAFETY: kill takes two integers and touches no memory of ours.
    unsafe { libc::kill(pid as libc::pid_t, signal) };
}

fn runs(pid: u32) -> bool {
    // A process that has ended and was not yet waited for is a zombie: state Z, after the name.
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
        !stat
            .rsplit(") ")
            .next()
            .unwrap_or_default()
            .starts_with('Z')
    })
}

fn wait_for(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < deadline, "{what}: not within 30 s");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn cluster(data_dir: &Path) -> ClusterFile {
    serde_json::from_str(&std::fs::read_to_string(data_dir.join("cluster.json")).unwrap()).unwrap()
}

/// Writes a key through one port, and retries until the node accepts it.
fn put(port: u16) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let attempt = async || {
        let client = Client::builder()
            .endpoints([format!("127.0.0.1:{port}")])
            .discover(false);
        client.connect().await?.put("key", "value").await
    };
    wait_for("a write succeeds", || runtime.block_on(attempt()).is_ok());
}

/// Builds a command line of `holdfast` that runs in `dir`.
fn holdfast_in(dir: &Path, args: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    command.current_dir(dir).args(args.split_whitespace());
    command
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn arguments_that_make_no_sense_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for (args, part) in [
        (&["--demo", "--restart=false"][..], "--restart=false"),
        (&["--demo", "--demo-time", "1s"], "give 3s or more"),
        (&["--demo-rate", "0"], "0 is not in 1..=2000"),
        (&["--restart-delay", "soon"], "give a time such as"),
        (&["--restart=maybe"], "maybe"),
        (&["--zones", "6"], "6 is not in 1..=5"),
        (&["--nodes-per-zone", "0"], "0 is not in 1..=5"),
        (&["--demo", "--zones", "2"], "give --zones 3 or more"),
        (&["--rtt", "zone-a=60ms"], "must be ZONE:ZONE=TIME"),
        (
            &["--rtt", "zone-a:zone-d=60ms"],
            "there is no zone `zone-d`",
        ),
        (&["txn-ops-max"], "unexpected argument"),
    ] {
        let output = run(dir.path(), 2379, args);
        assert_eq!(output.status.code(), Some(2), "{args:?}");
        assert!(stderr(&output).contains(part), "{}", stderr(&output));
    }
    let output = run(dir.path(), 65_514, &["--zones", "4"]);
    assert!(
        stderr(&output).contains("--base-port 65514: the nodes need ports up to 65545"),
        "{}",
        stderr(&output)
    );
    let output = run(dir.path(), 65_515, &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        stderr(&output).contains("65515 is not in 1..=65514"),
        "{}",
        stderr(&output)
    );
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        0,
        "nothing was done"
    );
}

#[test]
fn a_port_in_use_is_named_before_anything_is_started() {
    let _one = one_at_a_time();
    let dir = tempfile::tempdir().unwrap();
    let base = free_base_port();
    let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, base + 11)).unwrap();
    let output = run(dir.path(), base, &[]);
    assert_eq!(output.status.code(), Some(1));
    let expected = format!(
        "port {}, the peer port of node-2 (zone-b), is in use",
        base + 11
    );
    let message = stderr(&output);
    assert!(
        message.contains(&expected) && message.contains("--base-port"),
        "{message}"
    );
    assert!(!dir.path().join("cluster.json").exists());
}

#[test]
fn a_demonstration_that_cannot_begin_leaves_nothing_behind() {
    let _one = one_at_a_time();
    let dir = tempfile::tempdir().unwrap();
    let base = free_base_port();
    let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, base)).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_holdfast"))
        .args(["dev", "--demo", "--base-port", &base.to_string()])
        .env("TMPDIR", dir.path())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("is in use"), "{}", stderr(&output));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn a_refused_configuration_is_shown_and_not_tried_again() {
    let _one = one_at_a_time();
    let dir = tempfile::tempdir().unwrap();
    let output = run(
        dir.path(),
        free_base_port(),
        &["--restart-delay", "0", "--", "--txn-ops-max", "0"],
    );
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr(&output).contains("no node is left running"),
        "{}",
        stderr(&output)
    );
    let lines = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(
        lines
            .matches("limits.txn_ops_max = 0 (from --txn-ops-max)")
            .count(),
        3,
        "{lines}"
    );
    assert_eq!(
        lines
            .matches("is not started again: it refuses its configuration")
            .count(),
        3,
        "{lines}"
    );
}

/// The life of a cluster: ready, a second supervisor refused, a node killed and started again, a
/// graceful end, and the same data served again by the next run, which is killed.
#[test]
fn three_zones_come_up_survive_a_kill_and_stop() {
    let _one = one_at_a_time();
    let dir = tempfile::tempdir().unwrap();
    let base = free_base_port();
    let mut dev = Dev::start(dir.path(), base, &["--restart-delay", "500ms"]);
    dev.line("`ready`", |line| line == "ready");
    for entry in std::fs::read_dir(dir.path()).unwrap().flatten() {
        let mode = entry
            .metadata()
            .map_or(0, |file| std::os::unix::fs::MetadataExt::mode(&file));
        assert_eq!(mode & 0o077, 0, "other users can reach {entry:?}");
    }
    let before = cluster(dir.path());
    let zones: Vec<&str> = before.nodes.iter().map(|node| node.zone.as_str()).collect();
    assert_eq!(zones, ["zone-a", "zone-b", "zone-c"]);
    for (node, at) in before.nodes.iter().zip(0u16..) {
        assert_eq!(node.id, u64::from(at) + 1);
        assert_eq!(
            node.client_url,
            format!("http://127.0.0.1:{}", base + 10 * at)
        );
        assert_eq!(
            node.peer_url,
            format!("http://127.0.0.1:{}", base + 10 * at + 1)
        );
        assert!(
            node.data_dir.is_absolute() && node.data_dir.is_dir(),
            "{}",
            node.data_dir.display()
        );
        assert!(runs(node.pid));
    }

    let second = run(dir.path(), base + 1, &[]);
    assert_eq!(second.status.code(), Some(1));
    let message = stderr(&second);
    assert!(
        message.contains(&format!(
            "another `holdfast dev` (process {})",
            dev.child.id()
        )),
        "{message}"
    );

    kill(before.nodes[1].pid, libc::SIGKILL);
    dev.line("of the loss", |line| {
        line.contains("node-2 (zone-b) was killed (SIGKILL)")
    });
    dev.line("of the return", |line| {
        line.contains("node-2 (zone-b) is back after")
    });
    let after = cluster(dir.path());
    assert_ne!(after.nodes[1].pid, before.nodes[1].pid);
    assert!(runs(after.nodes[1].pid));
    assert_eq!(
        (&after.nodes[0], &after.nodes[2]),
        (&before.nodes[0], &before.nodes[2])
    );

    dev.signal(libc::SIGTERM);
    let (status, lines) = dev.finish();
    let lines = lines.join("\n");
    assert_eq!(status.code(), Some(0), "{lines}");
    for node in &after.nodes {
        let stopped = format!("node-{} ({}) has stopped", node.id, node.zone);
        assert!(lines.contains(&stopped), "`{stopped}` is not in:\n{lines}");
        assert!(!runs(node.pid));
    }
    assert!(
        !dir.path().join("cluster.json").exists(),
        "it would name processes that are gone"
    );

    let mut dev = Dev::start(dir.path(), base, &[]);
    dev.line("`ready` again", |line| line == "ready");
    let nodes = cluster(dir.path()).nodes;
    dev.signal(libc::SIGKILL);
    wait_for("the nodes die with their supervisor", || {
        nodes.iter().all(|node| !runs(node.pid))
    });
}

#[test]
fn a_cluster_started_with_nohup_outlives_its_terminal() {
    let _one = one_at_a_time();
    let dir = tempfile::tempdir().unwrap();
    let plain = command(dir.path(), free_base_port(), &["--restart-delay", "100ms"]);
    let mut nohup = Command::new("nohup");
    nohup.arg(plain.get_program()).args(plain.get_args());
    let mut dev = Dev::spawn(&mut nohup);
    dev.line("`ready`", |line| line == "ready");
    dev.signal(libc::SIGHUP);
    // It still looks after its nodes.
    kill(cluster(dir.path()).nodes[0].pid, libc::SIGKILL);
    dev.line("of the return", |line| {
        line.contains("node-1 (zone-a) is back after")
    });
}

/// What zones say to each other takes its time, and so does what a client says to another zone.
#[test]
fn zones_that_lie_apart_feel_the_distance() {
    let _one = one_at_a_time();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(feel_the_distance());
}

async fn feel_the_distance() {
    let dir = tempfile::tempdir().unwrap();
    let base = free_base_port();
    let rtt = "zone-a:zone-b=60ms,zone-a:zone-c=80ms,zone-b:zone-c=30ms";
    let mut dev = Dev::start(dir.path(), base, &["--rtt", rtt, "--restart=false"]);
    dev.line("`ready`", |line| line == "ready");
    let nodes = cluster(dir.path()).nodes;
    let from = |at: usize, zone: &str| nodes[at].client_urls_from[zone].clone();
    assert_eq!(from(0, "zone-b"), format!("http://127.0.0.1:{}", base + 2));
    assert_eq!(from(2, "zone-b"), format!("http://127.0.0.1:{}", base + 24));
    assert!(!nodes[0].client_urls_from.contains_key("zone-a"));

    // The fastest of some: what else the machine does only adds to it.
    let fastest = async |url: &str, writes: bool| {
        let client = Client::builder().endpoints([url]).discover(false);
        let client = client.connect().await.unwrap();
        let mut fastest = Duration::MAX;
        for _ in 0..10 {
            let begun = Instant::now();
            match writes {
                true => drop(client.put("k", "v").await.unwrap()),
                false => drop(client.get("k").serializable().await.unwrap()),
            }
            fastest = fastest.min(begun.elapsed());
        }
        fastest.as_millis()
    };
    let near = fastest(&nodes[0].client_url, false).await;
    let far = fastest(&from(0, "zone-b"), false).await;
    assert!(
        far >= 60 && near + 30 < far,
        "{near} ms, and {far} ms from zone-b"
    );
    for node in &nodes {
        let write = fastest(&node.client_url, true).await;
        // Wherever the leader is, it asks another zone.
        assert!(write >= 30, "{}: {write} ms", node.zone);
    }

    // The nodes measure what was asked for.
    let client = Client::connect([&nodes[0].client_url]).await.unwrap();
    let seen = client.peers(&nodes[0].client_url).await.unwrap().peers;
    let trips: Vec<u64> = seen.iter().map(|peer| peer.round_trip_us / 1000).collect();
    assert!(trips[1] >= 60 && trips[2] >= 80, "{trips:?}");

    // A zone that is gone refuses from afar too.
    kill(nodes[0].pid, libc::SIGKILL);
    dev.line("of the loss", |line| line.contains("was killed (SIGKILL)"));
    let port = |url: String| url.rsplit(':').next().unwrap().parse::<u16>().unwrap();
    let far = port(from(0, "zone-b"));
    wait_for("the way to a dead node is closed", || {
        TcpStream::connect((Ipv4Addr::LOCALHOST, far)).is_err()
    });
    assert!(fastest(&nodes[1].client_url, true).await >= 30);
}

#[test]
fn the_demonstration_loses_nothing() {
    let _one = one_at_a_time();
    let dir = tempfile::tempdir().unwrap();
    let args = [
        "--demo",
        "--demo-time",
        "4s",
        "--demo-rate",
        "100",
        "--restart-delay",
        "500ms",
        "--rtt",
        "zone-a:zone-b=20ms,zone-a:zone-c=30ms,zone-b:zone-c=10ms",
    ];
    let output = run(dir.path(), free_base_port(), &args);
    let lines = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(
        output.status.code(),
        Some(0),
        "{lines}\n{}",
        stderr(&output)
    );
    for part in [
        "its zone is lost now (SIGKILL)",
        "has caught up",
        "lost                      0",
        "PASSED",
    ] {
        assert!(lines.contains(part), "`{part}` is not in:\n{lines}");
    }
}
