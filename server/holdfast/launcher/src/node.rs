//! One server process: its files, its clients, and the faults that a test can inject.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use holdfast_config::Config;
use holdfast_proto::{
    etcdserverpb::{kv_client::KvClient, maintenance_client::MaintenanceClient},
    v1::{
        GroupsRequest, GroupsResponse, admin_client::AdminClient, sessions_client::SessionsClient,
    },
};
use holdfast_testing::wait::{PATIENCE, until};
use holdfast_tls::{Credentials, Dialer, Files};
use tonic::transport::{Channel, Endpoint};

use crate::{Process, holdfast_command, signal};

/// The size limit of a response. Some tests read all keys at once.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// The timeout of a request for the node's groups.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The number of log lines that a failed test prints for each node.
const LOG_TAIL_LINES: usize = 40;

/// A node of a cluster under test. Its process is killed when this is dropped.
pub struct Node {
    /// The node's number in its cluster. It stays the same if the node gets a new member id.
    pub id: u64,
    /// The settings for the next start.
    pub config: Config,
    /// The certificate files with which the test connects, if it uses TLS.
    pub client_tls: Option<Files>,
    /// The node's process. Set from a start until the test has seen the process exit.
    child: Option<Process>,
    channel: Channel,
}

impl Node {
    /// Creates a node that is not started. This needs a Tokio runtime.
    pub fn new(config: Config) -> Self {
        let url = format!("http://{}", config.node.client_addr);
        Self {
            id: config.node.id,
            channel: channel(&url),
            config,
            client_tls: None,
            child: None,
        }
    }

    /// Makes the test connect to this node with TLS from now on.
    pub fn connect_with(&mut self, files: Files) {
        let dialer = Dialer::ToHost(Credentials::load(files.clone()).unwrap());
        self.channel = dialer.channel(&Endpoint::from_shared(self.client_url()).unwrap());
        self.client_tls = Some(files);
    }

    /// Starts the process with the node's configuration.
    pub fn start(&mut self) {
        self.start_as(|_| {});
    }

    /// Starts the process. `change` can set its outputs, limits or environment.
    pub fn start_as(&mut self, change: impl FnOnce(&mut Command)) {
        assert!(self.child.is_none(), "node {} runs already", self.id);
        let file = self.file("toml");
        // Tests also run against the programs of the last release, which refuse a setting that they do not know.
        let settings = self.config.to_toml();
        let settings = settings.replace("found_with_root = false\n", "");
        fs::write(&file, settings).expect("the configuration is written");
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path());
        let log = log.expect("the log file opens");
        let mut command = holdfast_command();
        command
            .arg("start")
            .arg("--config")
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log file has two users"))
            .stderr(log);
        change(&mut command);
        self.child = Some(Process(command.spawn().expect("the binary starts")));
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub fn kill9(&mut self) {
        self.signal(libc::SIGKILL);
        self.child = None;
    }

    /// Sends a signal, and does not wait.
    pub fn signal(&self, number: i32) {
        assert!(signal(self.pid(), number), "the signal is sent");
    }

    /// Sends SIGTERM, and waits until the process has exited.
    pub async fn term(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.exit(Duration::from_secs(20)).await
    }

    /// Sends SIGSTOP, so the process hangs but its connections stay open. Waits until all threads have stopped, because
    /// that takes a while on a busy machine.
    pub fn pause(&self) {
        self.signal(libc::SIGSTOP);
        let begun = Instant::now();
        while !self.is_stopped() {
            assert!(begun.elapsed() < PATIENCE, "node {} runs on", self.id);
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn is_stopped(&self) -> bool {
        let threads = fs::read_dir(self.proc("task")).expect("the node runs");
        let stats = threads.flatten().map(|thread| thread.path().join("stat"));
        // Ignore read errors, because a thread that has just exited has no `stat` file.
        let mut stats = stats.flat_map(fs::read_to_string);
        // In `/proc/PID/stat`, the thread's state follows its name, which may contain parentheses.
        stats.all(|stat| matches!(stat.rsplit_once(") "), Some((_, rest)) if rest.starts_with('T')))
    }

    /// Sends SIGCONT, which ends a pause.
    pub fn resume(&self) {
        self.signal(libc::SIGCONT);
    }

    /// Waits until the process exits. After `patience`, this kills the process and panics.
    pub async fn exit(&mut self, patience: Duration) -> ExitStatus {
        let mut child = self.child.take().expect("the node runs");
        until("a process exits", patience, async || {
            let status = child.0.try_wait().expect("a child can be waited for");
            status.ok_or(format!("node {} still runs", self.id))
        })
        .await
    }

    /// Returns the id of the running process.
    pub fn pid(&self) -> u32 {
        let pid = self.child.as_ref().map(|child| child.0.id());
        pid.unwrap_or_else(|| panic!("node {} does not run", self.id))
    }

    /// Returns a field of `/proc/PID/status`, such as `VmRSS`, in KiB.
    pub fn memory_kib(&self, name: &str) -> u64 {
        let status = fs::read_to_string(self.proc("status")).expect("the node runs");
        let line = status.lines().find(|line| line.starts_with(name));
        let number = line.and_then(|line| line.split_whitespace().nth(1));
        number.and_then(|n| n.parse().ok()).expect("a line in kB")
    }

    /// Returns the user and system CPU time of the process.
    pub fn cpu(&self) -> Duration {
        let stat = fs::read_to_string(self.proc("stat")).expect("the node runs");
        // The name of the process may contain spaces; user and system time are fields 14 and 15.
        let (_, fields) = stat.rsplit_once(')').expect("a name in brackets");
        let ticks = fields.split_whitespace().skip(11).take(2);
        let ticks: u64 = ticks.map(|n| n.parse::<u64>().expect("a number")).sum();
        // Linux reports these times in hundredths of a second on every architecture.
        Duration::from_millis(ticks * 10)
    }

    fn proc(&self, file: &str) -> String {
        format!("/proc/{}/{file}", self.pid())
    }

    /// Returns whether the test has started the node and not stopped it.
    pub fn is_up(&self) -> bool {
        self.child.is_some()
    }

    /// Returns an error if the process has exited unexpectedly.
    pub fn check_alive(&mut self) -> Result<(), String> {
        let Some(child) = &mut self.child else {
            return Ok(());
        };
        match child.0.try_wait().expect("a child can be waited for") {
            None => Ok(()),
            Some(status) => Err(format!("node {} ended by itself: {status}", self.id)),
        }
    }

    /// Returns whether another process had taken one of the node's ports.
    pub fn lacks_its_ports(&self) -> bool {
        self.log().contains("Address already in use")
    }

    /// Returns the client address with the scheme `http`, even if the node uses TLS.
    pub fn client_url(&self) -> String {
        format!("http://{}", self.config.node.client_addr)
    }

    /// Returns the peer address with the scheme `http`, even if the node uses TLS.
    pub fn peer_url(&self) -> String {
        format!("http://{}", self.config.node.peer_addr)
    }

    /// Returns the data directory. The configuration file and the log are beside it.
    pub fn data_dir(&self) -> &Path {
        &self.config.node.data_dir
    }

    /// Returns the test's connection to the client port.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns a client of etcd's KV service that accepts large responses.
    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Returns a client of `holdfast.v1.Admin`.
    pub fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.channel())
    }

    /// Returns a client of `holdfast.v1.Sessions`.
    pub fn sessions(&self) -> SessionsClient<Channel> {
        SessionsClient::new(self.channel())
    }

    /// Changes the settings for the next start.
    pub fn configure(&mut self, change: impl Fn(&mut Config)) {
        change(&mut self.config);
    }

    /// Returns a client of etcd's Maintenance service.
    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel())
    }

    /// Asks the node for the state of its Raft groups.
    pub async fn groups(&self) -> Result<GroupsResponse, String> {
        let mut admin = self.admin();
        let answer = within(ANSWER_WITHIN, admin.groups(GroupsRequest {})).await;
        answer.map_err(|status| format!("node {}: {status}", self.id))
    }

    /// Returns the output of all the node's runs.
    pub fn log(&self) -> String {
        let bytes = fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Prints the last lines of the node's log.
    pub fn print_log_tail(&self) {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        println!("--- node {}: the end of its log", self.id);
        for line in &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..] {
            println!("{line}");
        }
    }

    fn log_path(&self) -> PathBuf {
        self.file("log")
    }

    /// Returns the path of a file beside the data directory.
    fn file(&self, extension: &str) -> PathBuf {
        self.data_dir().with_extension(extension)
    }
}

/// Returns a channel that connects on first use, and reconnects after a failure.
pub fn channel(url: &str) -> Channel {
    Endpoint::from_shared(url.to_string())
        .expect("an address with a port is a URL")
        .connect_timeout(Duration::from_secs(1))
        .connect_lazy()
}

/// Awaits a response for at most `time`, even if the connection hangs.
pub async fn within<T>(
    time: Duration,
    request: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, tonic::Status> {
    match tokio::time::timeout(time, request).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Err(tonic::Status::deadline_exceeded("the test waits no longer")),
    }
}
