//! Tests the parity program with etcd as both servers. Changing a flag of one etcd creates a known difference.

#![allow(
    clippy::unwrap_used,
    reason = "clippy knows test functions, not the functions that they share"
)]

use std::{fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

/// Runs the parity program. Returns its exit code and all its output.
fn parity(arguments: &str) -> (i32, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_holdfast-parity"))
        .args(arguments.split_whitespace())
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

fn write_script(path: &Path, commands: &str) {
    fs::write(path, format!("#!/bin/sh\n{commands}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn a_missing_server_is_no_pass() {
    let (code, text) = parity("check --etcd /nonexistent/etcd");
    assert_eq!(code, 2, "{text}");
    assert!(text.contains("cannot run /nonexistent/etcd"), "{text}");
}

#[test]
fn a_run_without_requests_is_no_pass() {
    for command in ["check", "auth"] {
        for flag in ["--sequences", "--requests"] {
            let (code, text) = parity(&format!("{command} {flag} 0"));
            assert!(code == 2 && text.contains("compares nothing"), "{text}");
        }
    }
}

#[test]
fn runbooks_that_compared_nothing_are_no_pass() {
    for flag in ["--sequences", "--steps"] {
        let (code, text) = parity(&format!("runbooks {flag} 0"));
        assert!(code == 2 && text.contains("compares nothing"), "{text}");
    }

    let directory = tempfile::tempdir().unwrap();
    for name in ["etcd", "etcdctl", "etcdutl"] {
        write_script(&directory.path().join(name), "echo etcd; exit 1");
    }
    let (code, text) = parity(&format!(
        "runbooks --sequences 2 --etcd {0} --holdfast {0}",
        directory.path().join("etcd").display()
    ));
    assert!(code == 2 && text.contains("compared nothing"), "{text}");
    assert!(
        text.contains("0 equal, 0 with a difference, 2 cut short"),
        "{text}"
    );
}

mod needs_etcd {
    use super::*;

    #[test]
    #[ignore = "needs etcd 3.5 in PATH"]
    fn etcd_equals_itself_until_a_difference_is_planted() {
        let check = "check --seed 1 --sequences 6 --pairs 1 --holdfast";
        let (code, text) = parity(&format!("{check} etcd"));
        assert_eq!(code, 0, "{text}");
        assert!(text.contains("watch events"), "{text}");

        let directory = tempfile::tempdir().unwrap();
        let planted = directory.path().join("planted");
        write_script(&planted, "exec etcd --max-txn-ops 2 \"$@\"");
        let (code, text) = parity(&format!("{check} {}", planted.display()));
        assert_eq!(code, 1, "{text}");
        assert!(text.contains("Shrunk to 1 of 100 requests."), "{text}");
        assert!(text.contains("too many operations"), "{text}");
    }

    #[test]
    #[ignore = "needs etcd 3.5 in PATH"]
    fn a_benchmark_counts_every_event() {
        let (code, text) = parity(
            "bench --holdfast etcd --only fan-out --rounds 1 --duration 200ms --watchers 7 \
             --connections 3",
        );
        assert_eq!(code, 0, "{text}");
        assert!(text.contains("| fan-out | events lost | 0 | 0 |"), "{text}");
        assert!(!text.contains("| events/s | 0 |"), "{text}");
    }
}
