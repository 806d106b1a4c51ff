//! `run --exec`: a tester's own program under faults. The example in `jepsen/shop` is the test of the hazards.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use serde_json::Value;
use tempfile::tempdir;

use crate::nodes::{self, MACHINE, harness, processes_naming};

/// Runs a command under the harness, in `dir`. Returns the exit code, the results and the report.
fn run(dir: &Path, out: &str, command: &str, options: &str) -> (i32, Value, String) {
    let mut harness = harness();
    harness
        .current_dir(dir)
        .args(["run", "--exec", command, "--out", out]);
    if !options.contains("--target") {
        harness.arg("--bin").arg(nodes::holdfast());
    }
    let output = harness.args(options.split_whitespace()).output().unwrap();
    println!(
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
    let read = |name| fs::read_to_string(dir.join(out).join(name)).unwrap();
    let results = serde_json::from_str(&read("results.json")).unwrap();
    (output.status.code().unwrap(), results, read("report.html"))
}

fn hazards(results: &Value) -> BTreeSet<&str> {
    let listed = results["program"]["hazards"].as_array().unwrap();
    listed
        .iter()
        .map(|it| it["name"].as_str().unwrap())
        .collect()
}

#[test]
fn the_exit_code_decides_and_the_output_stays_text() {
    let dir = tempdir().unwrap();
    let (ctl, path) = (
        holdfast_testing::program("holdfastctl"),
        dir.path().display(),
    );
    // The child in the background must not outlive the run.
    let script = format!(
        "sh -c 'sleep 600; : {path}' & {} --timeout 30s put a 1 && printf '<script>\\033' && exit 7",
        ctl.display()
    );
    let (code, results, report) = run(dir.path(), "run", &script, "--nodes 1 --tls --users");
    assert_eq!(
        (code, &results["program"]["ending"]["code"]),
        (1, &7.into())
    );
    assert!(
        report.contains("&lt;script&gt;\u{fffd}") && !report.contains("<script>"),
        "{report}"
    );
    assert_eq!(processes_naming(dir.path()), [""; 0]);
    let again = harness().arg("check").arg(dir.path().join("run")).output();
    assert_eq!(again.unwrap().status.code(), Some(1));
}

mod slow {
    use super::*;

    /// `holdfastctl` discovers the nodes, and sends retry ids.
    #[test]
    #[ignore = "slow"]
    fn a_client_that_retries_safely_has_no_hazard_and_a_hang_gives_no_verdict() {
        let (_shared, dir) = (MACHINE.blocking_read(), tempdir().unwrap());
        let ctl = holdfast_testing::program("holdfastctl");
        let script = format!(
            "for n in $(seq 10); do {} --timeout 30s put shop/$n v || exit; sleep 0.3; done; sleep 600",
            ctl.display()
        );
        let options =
            "--nemesis lost-answer --interval 500ms --hold 1s --time 12s --exec-grace 0s --seed 1";
        let (code, results, _) = run(dir.path(), "run", &script, options);
        assert_eq!(
            (code, &results["program"]["ending"]["was_stopped"]),
            (2, &true.into())
        );
        assert!(results["faults"]["total"]["seen"].as_u64() > Some(0));
        assert_eq!(hazards(&results), [].into());
    }
}

mod needs_etcd {
    use super::*;

    /// etcd closes a connection that pings often. Each new connection would be counted.
    #[test]
    #[ignore = "needs etcd and etcdctl in PATH"]
    fn an_idle_watch_keeps_its_connection_and_a_program_can_answer_sigterm() {
        let (_shared, dir) = (MACHINE.blocking_read(), tempdir().unwrap());
        let script =
            "sh -c 'trap \"sleep 0.5; exit 0\" TERM; etcdctl --dial-timeout 30s watch key'";
        let (code, results, _) = run(
            dir.path(),
            "run",
            script,
            "--target etcd --nodes 1 --time 8s --exec-grace 0s",
        );
        assert_eq!((code, &results["program"]["connections"]), (0, &1.into()));
    }
}

mod needs_go {
    use super::*;

    #[test]
    #[ignore = "needs go in PATH, and etcd's client in GOPATH"]
    fn the_wrong_shop_has_all_three_hazards_and_the_right_one_none() {
        let (_shared, dir) = (MACHINE.blocking_read(), tempdir().unwrap());
        let script = format!(
            "test -z \"$(gofmt -d .)\" && go vet && go build -o {}/shop",
            dir.path().display()
        );
        let mut build = Command::new("sh");
        build.args(["-c", &script]).env("GO111MODULE", "off");
        let built = build
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/shop"))
            .output()
            .unwrap();
        assert!(built.status.success(), "{built:?}");

        let shop = |version, nemesis| {
            let options = format!(
                "--nemesis {nemesis} --time 30s --interval 1s --hold 1s --fail-on-unsafe --seed 1"
            );
            run(
                dir.path(),
                version,
                &format!("./shop {version} 30"),
                &options,
            )
        };
        let (wrong, right) = std::thread::scope(|scope| {
            // Slow answers could keep each holder from writing while its lease ends.
            let wrong = scope.spawn(|| shop("wrong", "lost-answer,compact-watch,end-lease"));
            let right = shop("right", "application");
            (wrong.join().unwrap(), right)
        });
        let all = ["repeated-write", "unfenced-write", "watch-gap"];
        assert_eq!((wrong.0, hazards(&wrong.1)), (1, all.into()));
        assert_eq!((right.0, hazards(&right.1)), (0, [].into()));
    }
}
