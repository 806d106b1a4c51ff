//! `holdfast init`, without running nodes. `docs::getting_started` starts a cluster from its files.

mod encodings;
mod install;
mod revocations;

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
};

use holdfast_server::config::{Config, Role};
use holdfast_tls::{Certificate, Credentials, Files};
use tempfile::TempDir;

use crate::harness::{MACHINE, holdfast_command};

const THREE: &str = "prod a=10.0.0.1 b=10.0.0.2 c=10.0.0.3";

/// A temporary working directory. The cluster's files are in its subdirectory `prod`.
struct Desk(TempDir);

impl Desk {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join("prod").join(file)
    }

    /// Runs `holdfast`, checks its exit code, and returns its standard error.
    fn holdfast(&self, args: &str, code: i32) -> String {
        let mut command = holdfast_command();
        command.args(args.split(' ')).current_dir(self.0.path());
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{args}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    fn init(&self, args: &str) -> String {
        self.holdfast(&format!("init {args}"), 0)
    }

    fn refuses(&self, args: &str, why: &str) {
        let before = self.files();
        let error = self.holdfast(&format!("init {args}"), 2);
        assert!(error.contains(why), "{args}: {error}");
        assert!(before == self.files(), "{args} has changed files");
    }

    /// Returns the contents of all files, and checks that only their owner has access.
    fn files(&self) -> BTreeMap<PathBuf, String> {
        let (mut files, mut dirs) = (BTreeMap::new(), vec![self.0.path().to_owned()]);
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                let mode = path.metadata().unwrap().permissions().mode();
                assert_eq!(mode & 0o077, 0, "{path:?}");
                if path.is_dir() {
                    dirs.push(path);
                } else {
                    files.insert(path.clone(), fs::read_to_string(path).unwrap());
                }
            }
        }
        files
    }

    /// Returns a node's settings and certificate, after `holdfast start --check` has accepted them.
    fn node(&self, name: &str) -> (Config, Certificate) {
        let text = fs::read_to_string(self.path(name).join("holdfast.toml")).unwrap();
        let text = text.replace("/etc/holdfast", &format!("prod/{name}"));
        let file = self.0.path().join("check.toml");
        fs::write(&file, &text).unwrap();
        assert_eq!(self.holdfast("start --config check.toml --check", 0), "");
        fs::remove_file(file).unwrap();
        let certs = self.path(name).join("certs");
        let credentials = Credentials::load(Files {
            cert: Some(certs.join("node.pem")),
            key: Some(certs.join("node-key.pem")),
            ca: Some(self.path("ca/ca.pem")),
        });
        let credentials = credentials.unwrap();
        let certificate = credentials.certificate().unwrap();
        credentials.check_both_sides(&certificate).unwrap();
        assert!(certificate.has_name(name));
        let config = Config::from_toml(&text).unwrap();
        assert!(config.auth.found_with_root);
        let peers = &config.tls.peer_cert_allowed_hostname;
        assert!(matches!(&peers[..], [host] if certificate.is_for_host(host)));
        (config, certificate)
    }
}

#[test]
fn each_kind_of_host_and_role_gets_settings_that_a_node_accepts() {
    let _shared = MACHINE.read();
    let desk = Desk::new();
    let nodes = "a=10.0.0.1 far=[fd00:0::2]=reader b=DB3.example.com. c=fd00::4=arbiter";
    let flags = "--domain *.KV.example.com --backup-to /mnt/backups";
    assert_eq!(desk.init(&format!("prod {nodes} {flags}")), "");
    for (name, host, role, listens) in [
        ("node-1", "10.0.0.1", Role::Keep, "10.0.0.1:2380"),
        ("node-2", "fd00::2", Role::Reader, "[fd00::2]:2380"),
        ("node-3", "db3.example.com", Role::Keep, "0.0.0.0:2380"),
        ("node-4", "fd00::4", Role::Arbiter, "[fd00::4]:2380"),
    ] {
        let (config, certificate) = desk.node(name);
        assert_eq!(config.node.role, role);
        assert_eq!(config.node.peer_addr.to_string(), listens);
        assert_eq!(config.node.keyspace_domains, ["kv.example.com"]);
        assert_eq!(config.cluster.name, "prod");
        assert_eq!(config.backup.to, "/mnt/backups");
        let (members, join) = (config.cluster.members.len(), config.cluster.join.len());
        let expected = if role == Role::Reader { (0, 2) } else { (3, 0) };
        assert_eq!((members, join), expected);
        assert!(certificate.is_for_host(host) && !certificate.is_for_host("10.0.0.9"));
        assert!(certificate.is_for_host("orders.kv.example.com"));
    }
    let files = desk.files();
    let secret = &files[&desk.path("ca/ca-key.pem")];
    assert_eq!(files.values().filter(|text| *text == secret).count(), 1);
}

#[test]
fn wrong_input_is_explained_and_writes_nothing() {
    let _shared = MACHINE.read();
    let desk = Desk::new();
    for (args, why) in [
        ("prod", "ZONE=HOST"),
        ("a=10.0.0.1 b=10.0.0.2", "first argument is the directory"),
        ("prod 10.0.0.1", "give a zone and a host"),
        ("prod a\"=10.0.0.1", "the zone must be"),
        ("prod a=10.0.0.1:2379", "without a scheme or a port"),
        ("prod a=10.0.1", "an IP address or a DNS name"),
        ("prod a=0.0.0.0", "others reach this machine"),
        ("prod a=10.0.0.1=voter", "full, arbiter or reader"),
        ("prod a=10.0.0.1=reader", "a node with the role full"),
        ("prod a=fd00::1 b=[FD00:0::1]", "fd00::1 is given twice"),
        ("prod a=db --domain local", "at least two parts"),
        ("prod a=db.x.org --domain x.org", "the keyspace `db`"),
        ("prod a=db --backup-to backups", "absolute path"),
        ("prod a=db --backup-to /mnt/100%", "systemd unit"),
        ("prod a=db --backup-to /home", "is in /home"),
        ("prod a=db --backup-to /root", "is in /root"),
        ("prod a=db --backup-to file:///tmp/b", "is in /tmp"),
        ("prod a=db --backup-to /var//tmp/b", "is in /var/tmp"),
        (
            "prod a=db --backup-to /var/lib/holdfast/b",
            "data directory",
        ),
        ("prod a=db --backup-to /", "below /"),
        ("prod a=db --backup-to /mnt/../tmp", "no `..`"),
        ("prod a=db --backup-to=", "is empty"),
        ("prod a=10.0.0.1,b=10.0.0.2", "with spaces"),
        ("prod --add a=db", "no ca/ca-key.pem"),
        ("prod --renew", "no ca/ca-key.pem"),
    ] {
        desk.refuses(args, why);
        assert!(!desk.path("").exists(), "{args}");
    }
    fs::DirBuilder::new()
        .mode(0o700)
        .create(desk.path(""))
        .unwrap();
    desk.refuses(THREE, "does not exist yet");
    fs::remove_dir(desk.path("")).unwrap();
    let warnings = desk.init("prod a=10.0.0.1 a=10.0.0.2 b=10.0.0.3");
    assert_eq!(warnings.matches("losing it loses the quorum").count(), 1);
    desk.refuses(THREE, "prod exists");
    desk.refuses("prod --add c=10.0.0.4 c=10.0.0.2", "the host of node-2");
    fs::remove_file(desk.path("ca/ca-key.pem")).unwrap();
    desk.refuses("prod --renew", "no ca/ca-key.pem");
}

#[test]
fn a_killed_add_leaves_no_node_without_its_certificate() {
    let _shared = MACHINE.read();
    let desk = Desk::new();
    desk.init(THREE);
    // What an earlier kill has left.
    fs::create_dir_all(desk.path("new-node/certs")).unwrap();
    let mut command = holdfast_command();
    command.args(["init", "prod", "--add", "c=10.0.0.4"]);
    let mut init = command.current_dir(desk.0.path()).spawn().unwrap();
    // No pause between the looks: the files are written within milliseconds.
    while !desk.path("node-4").exists() && init.try_wait().unwrap().is_none() {
        std::thread::yield_now();
    }
    init.kill().unwrap();
    init.wait().unwrap();
    let (config, _) = desk.node("node-4");
    assert_eq!(config.node.name, "node-4");
    assert!(!desk.path("new-node").exists());
}

#[test]
fn an_added_node_has_the_edits_of_the_first_and_a_name_that_was_never_used() {
    let _shared = MACHINE.read();
    let desk = Desk::new();
    desk.init(&format!("{THREE} --domain kv.example.com"));
    let file = desk.path("node-1/holdfast.toml");
    let edited = fs::read_to_string(&file).unwrap() + "[limits]\ntxn_ops_max = 77\n";
    let node =
        "/srv/data\"\nlisten_metrics_urls = ['http://10.0.0.1:2381', 'http://127.0.0.1:2382']";
    let edited = edited.replace("/var/lib/holdfast\"", node);
    fs::write(file, edited).unwrap();
    fs::remove_dir_all(desk.path("node-3")).unwrap();
    let mut before = desk.files();
    before.remove(&desk.path("ctl"));
    before.remove(&desk.path("ca/revoked.crl"));
    let for_drills = before.remove(&desk.path("cluster.toml")).unwrap();

    desk.init("prod --add c=10.0.0.4");
    let mut after = desk.files();
    let appended = after[&desk.path("cluster.toml")]
        .strip_prefix(&for_drills)
        .unwrap();
    assert!(
        appended.starts_with("\n[[nodes]]\nid = 4\nzone = \"c\"\nendpoint = \"10.0.0.4:2379\"\n"),
        "{appended}"
    );
    let endpoints = "'https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.4:2379'";
    assert!(after[&desk.path("ctl")].contains(endpoints));
    after.retain(|path, _| before.contains_key(path));
    assert!(before == after);
    let (config, certificate) = desk.node("node-4");
    assert_eq!(config.node.name, "node-4");
    assert_eq!(config.node.data_dir, Path::new("/srv/data"));
    let metrics = ["http://10.0.0.4:2381", "http://127.0.0.1:2382"];
    assert_eq!(config.node.listen_metrics_urls, metrics);
    assert_eq!(config.limits.txn_ops_max, 77);
    let join = ["https://10.0.0.1:2379", "https://10.0.0.2:2379"];
    assert_eq!(config.cluster.join, join);
    assert!(certificate.is_for_host("orders.kv.example.com"));
}

#[test]
fn after_a_removal_all_files_name_only_the_present_nodes() {
    let _shared = MACHINE.read();
    let desk = Desk::new();
    desk.init(THREE);
    desk.init("prod --add c=10.0.0.4");
    desk.init("prod --add c=10.0.0.5 far=10.0.0.6=reader");
    let file = desk.path("node-1/holdfast.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap() + "# Mine\n").unwrap();
    desk.refuses("prod --remove node-4,node-9", "no node `node-9`");
    desk.refuses("prod --remove root", "no node `root`");
    let all_full = "node-1,node-2,node-3,node-4,node-5";
    desk.refuses(&format!("prod --remove {all_full}"), "role full");
    let naming = |host: &str| {
        let mut files = desk.files();
        let is_former = |path: &Path| path.to_str().unwrap().contains("/former-");
        files.retain(|path, text| text.contains(host) && !is_former(path));
        files.retain(|path, _| !path.starts_with(desk.path("ca")));
        Vec::from_iter(files.into_keys())
    };

    desk.init("prod --remove node-4");
    assert_eq!(naming("10.0.0.4"), [""; 0].map(PathBuf::from));
    assert_eq!(desk.node("node-1").0.cluster.members.len(), 3);

    // The folder of this founder was deleted by hand.
    fs::remove_dir_all(desk.path("node-3")).unwrap();
    desk.init("prod --remove node-3");
    assert_eq!(naming("10.0.0.3"), [""; 0].map(PathBuf::from));
    let join = [1, 2, 5].map(|it| format!("https://10.0.0.{it}:2379"));
    for name in ["node-1", "node-2", "node-5", "node-6"] {
        let (config, _) = desk.node(name);
        assert_eq!((&*config.node.name, config.node.id), (name, 0));
        assert_eq!(config.cluster.join, join);
    }
    let files = desk.files();
    assert!(files[&file].contains("# Mine"));
    assert!(files[&desk.path("ctl")].contains(&join.join(",")));
    assert!(files.contains_key(&desk.path("former-1/node-4/holdfast.toml")));
    let for_drills: toml::Table = files[&desk.path("cluster.toml")].parse().unwrap();
    assert_eq!(for_drills["nodes"].as_array().unwrap().len(), 4);

    desk.init("prod --remove node-3,node-4");
    assert!(files == desk.files(), "a repeat has changed files");
    desk.init("prod --add c=10.0.0.3");
    assert_eq!(desk.node("node-7").0.cluster.join, join);
}

#[test]
fn a_renewal_replaces_only_certificates_and_ctl_and_follows_a_new_address() {
    let _shared = MACHINE.read();
    let desk = Desk::new();
    desk.init(THREE);
    let file = desk.path("node-2/holdfast.toml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(file, text.replace("10.0.0.2", "10.0.0.9")).unwrap();
    let before = desk.files();
    fs::remove_dir_all(desk.path("node-2/certs")).unwrap();

    desk.init("prod --renew");
    let is_renewed = |path: &Path| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.starts_with("node") || name.starts_with("root") || name == "ctl"
    };
    let mut after = desk.files();
    after.retain(|path, _| !path.starts_with(desk.path("ca/issued")));
    for (path, text) in after {
        assert_eq!(before[&path] != text, is_renewed(&path), "{path:?}");
    }
    let (_, certificate) = desk.node("node-2");
    assert!(certificate.is_for_host("10.0.0.9") && !certificate.is_for_host("10.0.0.2"));
}

#[test]
fn the_kill_for_drills_also_stops_the_unit_on_the_same_machine() {
    let _shared = MACHINE.read();
    let desk = Desk::new();
    desk.init(THREE);
    let file: toml::Table = desk.files()[&desk.path("cluster.toml")].parse().unwrap();
    let kill = file["nodes"][1]["kill"].as_str().unwrap();
    let system = r#"ssh() (host=$1; shift; eval "$*"); sudo() { echo "$host: $*"; }"#;
    let mut shell = std::process::Command::new("/bin/sh");
    shell.env("PATH", desk.0.path());
    let output = shell
        .arg("-c")
        .arg(format!("{system}; {kill}"))
        .output()
        .unwrap();
    assert_eq!(
        String::from_utf8(output.stdout).unwrap(),
        "10.0.0.2: systemctl kill --signal=SIGKILL --kill-who=main holdfast\n10.0.0.2: systemctl stop holdfast\n"
    );
}

#[test]
fn a_restore_keeps_the_ca_and_the_edits_but_not_the_time_of_an_earlier_restore() {
    let _shared = MACHINE.read();
    let desk = Desk::new();
    desk.refuses("prod --restore-from /mnt/b", "no ca/ca-key.pem");
    desk.init(&format!("{THREE} --restore-from /mnt/a"));
    desk.init("prod --add c=10.0.0.4");
    let file = desk.path("node-1/holdfast.toml");
    let edits =
        "at = '2026-03-01T12:00:00Z'\nidentity = '/key'\n[limits]\ntxn_ops_max = 77 # Mine\n";
    fs::write(&file, fs::read_to_string(&file).unwrap() + edits).unwrap();
    let ca = fs::read(desk.path("ca/ca.pem")).unwrap();
    desk.refuses("prod --restore-from b", "absolute path");
    desk.refuses("prod --restore-from /mnt/b --backup-to /mnt/c", "ZONE=HOST");

    let warnings = desk.init("prod --restore-from /mnt/b");
    assert!(warnings.contains("restore.at is removed"), "{warnings}");
    assert_eq!(desk.node("node-4").0.restore.from, "/mnt/b");
    let restore = desk.node("node-1").0.restore;
    assert_eq!([restore.from, restore.at], ["/mnt/b", ""]);
    assert_eq!(restore.identity, Path::new("/key"));

    fs::remove_dir_all(desk.path("node-3")).unwrap();
    desk.refuses("prod --restore-from /mnt/b", "give all nodes");
    desk.init("prod a=10.1.0.1 b=10.1.0.2 c=10.1.0.3 --restore-from /mnt/b --backup-to /mnt/c");
    let (config, certificate) = desk.node("node-3");
    assert_eq!(
        [config.restore.from, config.backup.to],
        ["/mnt/b", "/mnt/c"]
    );
    assert_eq!(config.limits.txn_ops_max, 77);
    assert!(certificate.is_for_host("10.1.0.3") && !desk.path("node-4").exists());
    assert_eq!(fs::read(desk.path("node-3/certs/ca.pem")).unwrap(), ca);
    assert!(desk.files()[&desk.path("former-1/node-1/holdfast.toml")].contains("# Mine"));
}

#[test]
fn all_nodes_get_the_same_revocation_list() {
    let _shared = MACHINE.read();
    let desk = Desk::new();
    let check = |args: &str, nodes: u32| {
        desk.init(args);
        let list = fs::read_to_string(desk.path("ca/revoked.crl")).unwrap();
        assert!(list.contains("X509 CRL"), "{args}: {list}");
        for number in 1..=nodes {
            let copy = desk.path(&format!("node-{number}/certs/revoked.crl"));
            assert_eq!(fs::read_to_string(copy).unwrap(), list, "{args}");
        }
    };
    check(THREE, 3);
    check("prod --add c=10.0.0.4", 4);
    for (args, nodes) in [
        ("prod --renew", 4),
        ("prod --restore-from /mnt/a", 4),
        ("prod a=10.1.0.1 b=10.1.0.2 --restore-from /mnt/a", 2),
    ] {
        fs::write(desk.path("ca/revoked.crl"), "damaged").unwrap();
        check(args, nodes);
    }
}
