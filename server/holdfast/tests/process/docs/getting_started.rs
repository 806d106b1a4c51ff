//! Runs the commands of the page for a first cluster, on machines that are network namespaces.
//!
//! ```text
//!   10.0.0.100, the operator's machine, has the bridge ──┬── 10.0.0.1 … 10.0.0.4
//! ```
//!
//! Each machine has its own `/etc`. Small scripts stand in for `ssh`, `scp`, `systemctl` and the network share, and the
//! test starts the command of the systemd unit. Only the directories of the data and of the backups differ from the
//! page.

use std::{
    collections::BTreeMap,
    env, fs,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::{Command, Stdio},
    time::Instant,
};

use holdfast_testing::{
    program,
    wait::{PATIENCE, until_blocking},
};

use super::markdown::{Sample, samples};
use crate::harness::{MACHINE, Process, Workdir, repository};

pub const PAGE: &str = "docs/getting-started.md";
const OPERATOR: &str = "10.0.0.100";
const NODES: [&str; 4] = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"];

/// Stand-in programs that come first in `PATH`. `on HOST COMMAND` runs a command on a machine.
const SCRIPTS: [(&str, &str); 6] = [
    (
        "on",
        r#"exec ip netns exec "$SITE_NAME-$1" unshare --mount sh -ec \
           'mount --bind "$SITE/$1/etc" /etc; mount --bind "$SITE/backups" /etc/backups
            cd "$SITE/$1"; exec sh -ec "$2"' on "$1" "$2""#,
    ),
    (
        "ssh",
        r#"exec env HOLDFAST_NODE_DATA_DIR=/etc/data on "${1#root@}" "$2""#,
    ),
    // Make `/etc/backups` appear to be on a file system of its own.
    ("stat", r#"[ "$3" = /etc/backups ] && echo 1 || echo 2"#),
    ("sleep", ""),
    (
        "scp",
        r#"host=${3#root@}; exec cp "$1" "$2" "$SITE/${host%:}""#,
    ),
    (
        "systemctl",
        r#"[ "$*" != "enable --now --no-block holdfast" ] || : >/etc/enabled"#,
    ),
];

fn commands() -> Vec<String> {
    let line = |sample| match sample {
        Sample::Command { line, .. } => line,
        other => panic!("no check for {other:?}"),
    };
    samples(PAGE).into_iter().map(line).collect()
}

/// The machines. Dropping this ends their nodes and removes their namespaces.
struct Site {
    /// The name prefix of the namespaces. It is unique to this test run.
    name: String,
    nodes: BTreeMap<&'static str, Process>,
    dir: Workdir,
}

impl Site {
    fn new() -> Self {
        let site = Self {
            name: format!("first-cluster-{:016x}", rand::random::<u64>()),
            nodes: BTreeMap::new(),
            dir: Workdir::new(),
        };
        fs::create_dir(site.path("bin")).unwrap();
        fs::create_dir(site.path("backups")).unwrap();
        for (name, text) in SCRIPTS {
            // A child process writes the script. A file that this process has open for writing could not be executed
            // while another test forks.
            let mut write = Command::new("sh");
            write.args(["-c", r#"printf '#!/bin/sh\n%s\n' "$1" >"$2""#, "sh", text]);
            let path = site.path("bin").join(name);
            assert!(write.arg(&path).status().unwrap().success());
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        let hub = site.add_machine(OPERATOR);
        ip(&format!("-n {hub} link add br0 up type bridge"));
        ip(&format!("-n {hub} address add {OPERATOR}/24 dev br0"));
        for (at, host) in NODES.iter().enumerate() {
            let own = site.add_machine(host);
            let pair = format!("port{at} type veth peer name eth0 netns {own}");
            ip(&format!("-n {hub} link add {pair}"));
            ip(&format!("-n {hub} link set port{at} master br0 up"));
            ip(&format!("-n {own} address add {host}/24 dev eth0"));
            ip(&format!("-n {own} link set eth0 up"));
        }
        site
    }

    /// Creates a machine without a network link, and returns the name of its namespace.
    fn add_machine(&self, host: &str) -> String {
        let (namespace, etc) = (format!("{}-{host}", self.name), self.path(host).join("etc"));
        ip(&format!("netns add {namespace}"));
        ip(&format!("-n {namespace} link set lo up"));
        fs::create_dir_all(etc.join("backups")).unwrap();
        for (name, text) in [
            // The user `holdfast` gets uid 0, so that it needs no extra permission for the build directory.
            ("passwd", "holdfast:x:0:0::/:/bin/sh\n"),
            ("hosts", "10.0.0.1 orders.kv.example.com\n"),
            ("nsswitch.conf", "passwd: files\nhosts: files\n"),
        ] {
            fs::write(etc.join(name), text).unwrap();
        }
        namespace
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, host: &str, line: &str) -> Command {
        let [mut programs, _] = ["holdfast", "holdfastctl"].map(program);
        programs.pop();
        let inherited = env::var_os("PATH").unwrap();
        let folders = [self.path("bin"), programs].into_iter();
        let path = env::join_paths(folders.chain(env::split_paths(&inherited)));
        let mut command = Command::new(self.path("bin/on"));
        command
            .args([host, line])
            .stdin(Stdio::null())
            .env_clear()
            .env("PATH", path.unwrap())
            .env("SITE", self.dir.path())
            .env("SITE_NAME", &self.name);
        command
    }

    /// Runs a command on the operator's machine. Returns its output, or its errors if it fails.
    fn try_run(&self, line: &str) -> Result<String, String> {
        let line = line.replace("/mnt/backups", "/etc/backups");
        let output = self.command(OPERATOR, &line).output().unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(String::from_utf8);
        let (stdout, stderr) = (stdout.unwrap(), stderr.unwrap());
        // Also check standard error, because a shell loop returns only the exit status of its last iteration.
        if output.status.success() && !stderr.contains("error: ") {
            Ok(stdout)
        } else {
            Err(stdout + &stderr)
        }
    }

    /// Repeats a request until it succeeds, because the nodes may be starting or slow.
    fn request(&self, line: &str) -> String {
        let mut is_repeated = false;
        until_blocking(line, 2 * PATIENCE, || match self.try_run(line) {
            // An attempt that timed out may still have taken effect.
            Err(error) if is_repeated && error.contains("exists") => Ok(String::new()),
            outcome => outcome.inspect_err(|_| is_repeated = true),
        })
    }

    /// Starts the nodes whose service has been enabled, and waits until they answer.
    fn start_services(&mut self) {
        let unit = fs::read_to_string(repository().join("deploy/holdfast.service")).unwrap();
        let (_, rest) = unit.split_once("\nExecStart=/usr/bin/").unwrap();
        let line = format!("exec {} 2>log", rest.lines().next().unwrap());
        let running = self.nodes.len();
        for host in NODES {
            if self.path(host).join("etc/enabled").exists() && !self.nodes.contains_key(host) {
                let mut command = self.command(host, &line);
                command.env("HOLDFAST_NODE_DATA_DIR", "/etc/data");
                self.nodes.insert(host, Process(command.spawn().unwrap()));
            }
        }
        // Wait until the nodes answer. A starting node could read a certificate and a key while only one is renewed.
        for host in self.nodes.keys().skip(running) {
            self.request(&format!("production/ctl --endpoints {host}:2379 members"));
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.nodes.clear();
        for host in NODES.into_iter().chain([OPERATOR]) {
            // Ignore the error. The deletion fails only if the namespace was never created.
            let namespace = format!("{}-{host}", self.name);
            let _ = Command::new("ip")
                .args(["netns", "del", &namespace])
                .output();
        }
    }
}

fn ip(args: &str) {
    let output = Command::new("ip").args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {args}: {output:?}");
}

#[test]
fn the_backup_is_verified_within_eight_commands() {
    let commands = commands();
    assert!(commands[..8].iter().any(|it| it.contains("backup verify")));
}

mod needs_netns {
    use super::*;

    #[test]
    #[ignore = "needs root, ip and unshare"]
    fn the_page_leads_to_a_secure_cluster_that_can_grow_and_be_renewed() {
        let _shared = MACHINE.read();
        let (begun, mut site) = (Instant::now(), Site::new());
        for line in commands() {
            if line.contains("cert revoke") {
                site.try_run("mkdir leaked; cp production/ca/shop*.pem leaked")
                    .unwrap();
            }
            let printed = if line.starts_with("production/ctl") || line.contains("--endpoints") {
                site.request(&line)
            } else {
                let outcome = site.try_run(&line);
                outcome.unwrap_or_else(|error| panic!("`{line}`: {error}"))
            };
            println!("{:.1?} $ {line}\n{printed}", begun.elapsed());
            site.start_services();
        }

        // The added node serves the application's key, and the backup contains that key.
        let get = "production/ctl --endpoints 10.0.0.4:2379 --keyspace orders get greeting";
        assert_eq!(site.request(get), "greeting\nhello\n");
        let report = site.request("production/ctl --keyspace orders backup verify");
        assert!(report.contains("good"), "{report}");

        // The application's renewed certificate works, but only in its own keyspace.
        let shop = "production/ctl --cert production/ca/shop.pem --key production/ca/shop-key.pem";
        let greeting = site.request(&format!("{shop} get greeting"));
        assert_eq!(greeting, "greeting\nhello\n");
        until_blocking("another keyspace is refused", PATIENCE, || {
            match site.try_run(&format!("{shop} --keyspace default get greeting")) {
                Err(error) if error.contains("permission denied") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });

        // The manual page has revoked the application's certificate. The same steps work for a node's certificate.
        site.try_run("cp production/ca/node-2*.pem leaked").unwrap();
        let steps = commands()
            .into_iter()
            .skip_while(|line| !line.contains("cert revoke"));
        for line in steps.take(3) {
            site.try_run(&line.replace("revoke shop", "revoke node-2"))
                .unwrap();
        }
        for host in NODES {
            let ctl = format!("production/ctl --endpoints {host}:2379");
            for name in ["shop", "node-2"] {
                let leaked = format!(
                    "{ctl} --timeout 500ms --cert leaked/{name}.pem --key leaked/{name}-key.pem get greeting"
                );
                until_blocking("the certificate is refused", PATIENCE, || {
                    match site.try_run(&leaked) {
                        Err(error) if error.contains("our certificate is revoked") => Ok(()),
                        other => Err(format!("{other:?}")),
                    }
                });
            }
            site.request(&format!("{ctl} put after revocation"));
        }

        // A machine refuses to install the folder of another node, and each machine has its renewed certificate.
        let mistake = "scp -r production/node-1 root@10.0.0.2: && ssh root@10.0.0.2 node-1/install";
        let error = site.try_run(mistake).unwrap_err();
        assert!(error.contains("holdfast.toml differs"), "{error}");
        for (number, host) in (1..).zip(NODES) {
            let issued = format!("{OPERATOR}/production/ca/node-{number}.pem");
            let installed = format!("{host}/etc/holdfast/certs/node.pem");
            let [issued, installed] = [issued, installed].map(|it| fs::read(site.path(&it)));
            assert!(issued.unwrap() == installed.unwrap(), "{host}");
        }
    }
}
