//! The script `install`, with all its paths moved into a temporary directory. Shell functions stand in for the system.

use std::{env, fs, path::PathBuf, process::Command};

use holdfast_server::config::Config;
use holdfast_testing::program;
use holdfast_tls::{Credentials, authority};

use super::{Desk, THREE};
use crate::harness::MACHINE;

/// Shell functions that replace system commands. The files `read-only`, `mounted`, `no-unit` and `dies` in `$ROOT`
/// change their results.
const SYSTEM: &str = r#"
id() { echo 0; }
sleep() { :; }
setpriv() { shift 5; [ "$2" != -w ] || [ ! -e "$ROOT/read-only" ] || return 1; "$@"; }
stat() {
  [ "$2" != %u ] || { echo 777; return; }
  [ "$3" = "$ROOT/share" ] && [ -e "$ROOT/mounted" ] && echo 1 || echo 2
}
systemctl() {
  [ "$1" != cat ] || { [ ! -e "$ROOT/no-unit" ]; return; }
  echo "$*" >>"$ROOT/calls"
  case $1 in
    stop) rm -f "$ROOT/runs" ;;
    enable) [ -e "$ROOT/dies" ] || touch "$ROOT/runs" ;;
    show) [ -e "$ROOT/runs" ] && echo 7 || echo 0 ;;
  esac
}
"#;

/// The machine of `node-1`.
struct Host(Desk);

impl Host {
    fn new(args: &str) -> Self {
        let host = Self(Desk::new());
        host.0.init(args);
        host
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.0.path().join(file)
    }

    fn write(&self, file: &str, text: &str) {
        fs::create_dir_all(self.path(file).parent().unwrap()).unwrap();
        fs::write(self.path(file), text).unwrap();
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    fn edit(&self, from: &str, to: &str) {
        let file = "prod/node-1/holdfast.toml";
        assert!(self.read(file).contains(from), "{from}");
        self.write(file, &self.read(file).replace(from, to));
    }

    /// Runs a copy of the folder's script, checks its exit code, and returns its report or its error.
    fn install(&self, args: &[&str], code: i32) -> String {
        let root = self.0.0.path().to_str().unwrap();
        let moved = |file: &str| {
            let text = self.read(&format!("prod/node-1/{file}"));
            let text = text
                .replace("\"/mnt/", "\"@ROOT/")
                .replace("\"/var/lib/", "\"@ROOT/");
            text.replace("/etc/", "@ROOT/etc/").replace("@ROOT", root)
        };
        self.write("copy/holdfast.toml", &moved("holdfast.toml"));
        for entry in fs::read_dir(self.path("prod/node-1/certs")).unwrap() {
            let file = &format!("certs/{}", entry.unwrap().file_name().display());
            self.write(&format!("copy/{file}"), &moved(file));
        }
        // Replace the list of directories that systemd hides, because the test's temporary directory may be in one of
        // them.
        let script = moved("install").replace("'/home /root /tmp /var/tmp'", "/hidden");
        self.write(
            "copy/install",
            &[SYSTEM, &script.replace(" -o holdfast", "")].concat(),
        );

        let (holdfast, inherited) = (program("holdfast"), env::var_os("PATH").unwrap());
        let programs = holdfast.parent().map(PathBuf::from).into_iter();
        let path = env::join_paths(programs.chain(env::split_paths(&inherited)));
        let mut command = Command::new("sh");
        command
            .arg(self.path("copy/install"))
            .args(args)
            .env_clear();
        let output = command
            .env("PATH", path.unwrap())
            .env("ROOT", root)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        if code == 0 {
            assert!(output.stderr.is_empty(), "{output:?}");
            return String::from_utf8(output.stdout).unwrap();
        }
        assert!(output.stdout.is_empty(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    fn refuses(&self, why: &str) {
        let state =
            || ["calls", "etc/holdfast/certs/node.pem"].map(|it| fs::read(self.path(it)).ok());
        let before = state();
        let error = self.install(&[], 2);
        assert!(error.contains(why), "{error}");
        assert!(before == state(), "{why}: the machine has changed");
    }
}

#[test]
fn a_successful_install_says_what_it_did() {
    let _shared = MACHINE.read();
    let host = Host::new(THREE);
    assert!(host.install(&[], 0).contains("Started the node"));
    assert!(host.install(&[], 0).contains("The node keeps running"));
    host.edit("client_addr = \"10.0.0.1", "client_addr = \"0.0.0.0");
    assert!(host.install(&[], 0).contains("Restarted the node"));
}

#[test]
fn several_nodes_need_a_mounted_share_unless_the_check_is_skipped() {
    let _shared = MACHINE.read();
    let host = Host::new(&format!("{THREE} --backup-to /mnt/share"));
    host.refuses("is missing");
    host.write("share/file", "");
    host.write("read-only", "");
    host.refuses("(id 0) cannot write");
    host.refuses("whose owner has the id 777:");
    fs::remove_file(host.path("read-only")).unwrap();
    host.refuses("same file system");
    host.install(&["--skip-backup-check"], 0);
    host.write("mounted", "");
    host.install(&[], 0);

    let alone = Host::new("prod a=10.0.0.1 --backup-to /mnt/share");
    alone.write("share/file", "");
    alone.install(&[], 0);
    let joiner = Host::new("prod a=10.0.0.1=reader b=10.0.0.2 --backup-to /mnt/share");
    joiner.write("share/file", "");
    joiner.refuses("same file system");
}

#[test]
fn a_node_needs_its_unit_and_the_archive_that_it_restores() {
    let _shared = MACHINE.read();
    let host = Host::new(&format!("{THREE} --restore-from /mnt/archive"));
    host.write("no-unit", "");
    host.refuses("no unit holdfast");
    fs::remove_file(host.path("no-unit")).unwrap();
    host.refuses("correct restore.from");
    host.write("archive/file", "");
    host.install(&[], 0);

    // A later renewal does not need the archive.
    host.write("holdfast/identity.json", "{}");
    fs::remove_dir_all(host.path("archive")).unwrap();
    host.install(&[], 0);
}

#[test]
fn s3_needs_both_keys_or_a_role() {
    let _shared = MACHINE.read();
    let host = Host::new("prod a=10.0.0.1 --backup-to s3://b/p?endpoint=http://127.0.0.1:1");
    host.refuses("AWS_ACCESS_KEY_ID");
    host.write("etc/holdfast/s3.env", "AWS_ACCESS_KEY_ID=a\n");
    host.refuses("AWS_SECRET_ACCESS_KEY");
    host.write(
        "etc/holdfast/s3.env",
        "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n",
    );
    host.install(&[], 0);
    fs::remove_file(host.path("etc/holdfast/s3.env")).unwrap();
    // No node starts in this test, so nothing fetches the IAM role's credentials.
    host.edit("127.0.0.1:1", "127.0.0.1:1&credentials=role");
    host.install(&[], 0);
}

#[test]
fn a_failed_start_is_reported_and_the_folder_can_be_corrected_until_the_node_has_data() {
    let _shared = MACHINE.read();
    let host = Host::new(THREE);
    host.edit("data_dir", "data_dri");
    host.refuses("data_dri");
    host.edit("data_dri", "data_dir");
    host.write("dies", "");
    assert!(host.install(&[], 1).contains("journalctl -u holdfast"));

    fs::remove_file(host.path("dies")).unwrap();
    host.edit("client_addr = \"10.0.0.1", "client_addr = \"0.0.0.0");
    host.install(&[], 0);
    assert!(
        host.read("etc/holdfast/holdfast.toml")
            .contains("0.0.0.0:2379")
    );

    host.write("holdfast/identity.json", "{}");
    host.write("calls", "");
    host.install(&[], 0);
    assert!(!host.read("calls").contains("stop"));
    host.edit("/var/lib/holdfast", "/var/lib/other");
    host.refuses("if this node has never started, remove");
    host.write("holdfast/log/segment", "");
    host.refuses("copy holdfast.toml there");
}

#[test]
fn a_node_with_data_takes_the_lists_of_a_removal_without_a_restart() {
    let _shared = MACHINE.read();
    let host = Host::new(THREE);
    host.install(&[], 0);
    host.write("holdfast/identity.json", "{}");
    for (name, gone) in [("node-3", "10.0.0.3"), ("node-2", "10.0.0.2")] {
        host.0.init(&format!("prod --remove {name}"));
        assert!(host.install(&[], 0).contains("The node keeps running"));
        assert!(!host.read("etc/holdfast/holdfast.toml").contains(gone));
    }
    host.edit("name = \"node-1\"", "name = \"node-2\"");
    host.refuses("holdfast.toml differs");
}

#[test]
fn the_unit_follows_the_edited_directories() {
    let _shared = MACHINE.read();
    let host = Host::new(&format!("{THREE} --backup-to /mnt/first"));
    host.edit("/var/lib/holdfast", "/var/lib/ssd");
    host.edit("/mnt/first", "/hidden/b");
    host.refuses("hides from the node");
    host.edit("/hidden/b", "/var/lib/ssd/b");
    host.refuses("in the data directory");
    host.edit("/var/lib/ssd/b", "/mnt/share");
    host.write("share/file", "");
    host.write("mounted", "");
    host.install(&[], 0);
    let (data, share) = (host.path("ssd"), host.path("share"));
    let line = format!("\nReadWritePaths={} -{}\n", data.display(), share.display());
    let unit = host.read("etc/systemd/system/holdfast.service.d/init.conf");
    assert!(unit.contains(&line) && data.is_dir(), "{unit}");
}

#[test]
fn a_revocation_reaches_a_node_of_an_older_init_with_one_restart() {
    let _shared = MACHINE.read();
    let host = Host::new(THREE);
    for setting in ["client", "peer"] {
        host.edit(
            &format!("{setting}_crl_file = \"/etc/holdfast/certs/revoked.crl\"\n"),
            "",
        );
    }
    fs::remove_file(host.path("prod/node-1/certs/revoked.crl")).unwrap();
    host.install(&[], 0);
    host.write("holdfast/identity.json", "{}");
    host.write("prod/node-1/install", "exit 9");
    let renewal_restarts = || {
        host.0.init("prod --renew");
        host.write("calls", "");
        host.install(&[], 0);
        host.read("calls").contains("stop")
    };
    assert!(!renewal_restarts());

    let ca = host.path("prod/ca");
    for (name, restarts) in [("root", true), ("node-2", false)] {
        let leaked = Credentials::load(authority::files(&ca, name)).unwrap();
        let mut revoke = Command::new(program("holdfastctl"));
        let output = revoke
            .args(["cert", "revoke", name, "--dir"])
            .arg(&ca)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(renewal_restarts(), restarts);

        let settings = Config::from_toml(&host.read("etc/holdfast/holdfast.toml")).unwrap();
        for list in [settings.tls.client_crl_file, settings.tls.peer_crl_file] {
            let renewed =
                Credentials::load_with_revocations(authority::files(&ca, name), Some(list))
                    .unwrap();
            assert!(renewed.is_revoked(&leaked.certificate().unwrap()));
            assert!(!renewed.is_revoked(&renewed.certificate().unwrap()));
        }
    }
    // `install` refuses any other change, so the revocation list cannot be removed from the settings by mistake.
    host.edit("peer_crl_file", "# peer_crl_file");
    host.refuses("holdfast.toml differs");
}
