//! Tests of `run --exec`, which runs a tester's own program under faults. The example in `jepsen/shop` tests the
//! hazards.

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
    // The script's background process must not outlive the run.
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

/// Shell functions for a test script that uses the JSON gateway. `eA==` is the key `x` in base64.
const JSON_CLIENT: &str = r#"
set -euo pipefail
post() (
  address=${1%%/*}
  exec 3<>"/dev/tcp/${address/://}"
  printf 'POST /%s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\nContent-Length: %s\r\n\r\n%s' \
    "${1#*/}" "${host:-$address}" ${#2} "$2" >&3
  cat <&3
)
has() { grep -F "$1"; }
order() { post "${HOLDFAST_FAULTS_URL#http://}/$1" "${2:-}"; }
call() { post "$HOLDFAST_ENDPOINTS/v3/$1" "$2"; }
get() { call kv/range '{"key":"eA=="}'; }
put() { call kv/put "{\"key\":\"eA==\",\"value\":\"$(printf "$1" | base64)\"${2:-}}"; }
"#;

/// Runs a script on one node. The script itself must succeed.
fn run_script(dir: &Path, script: &str, options: &str) -> (i32, Value) {
    let ctl = holdfast_testing::program("holdfastctl");
    let ctl = format!("ctl() {{ {} --timeout 30s \"$@\"; }}", ctl.display());
    fs::write(dir.join("script"), [JSON_CLIENT, &ctl, script].join("\n")).unwrap();
    let options = format!("--nodes 1 --seed 1 {options}");
    let (code, results, _) = run(dir, "run", "bash script", &options);
    let program = &results["program"];
    assert_eq!(program["ending"]["code"], 0, "{:#}", program["output"]);
    (code, results)
}

fn junit(dir: &Path) -> String {
    fs::read_to_string(dir.join("run/junit.xml")).unwrap()
}

const COUNTS_TWICE: &str = r#"
for n in 1 3 5 7; do
  order lost-answer '{"prefix":"x"}' | has ready
  ctl put other $n
  get; put $n | has 'request timed out'
  get; put $((n + 1)) | has '200 OK'
done"#;

#[test]
fn a_counter_in_json_and_in_another_keyspace_is_found_each_time() {
    let dir = tempdir().unwrap();
    let script = format!("ctl keyspace create shop; host=shop.localhost; {COUNTS_TWICE}");
    let (code, results) = run_script(dir.path(), &script, "--accept-unsafe repeated-update:y");
    assert_eq!((code, hazards(&results)), (1, ["repeated-update"].into()));
    assert_eq!(results["program"]["hazards"][3]["keyspace"], "shop");
    assert_eq!(results["program"]["coverage"]["read"]["shop"], 16);
    assert!(junit(dir.path()).contains(r#"name="unsafe"><failure"#));
    assert!(dir.path().join("run/node-1").exists());
}

#[test]
fn orders_end_a_lease_and_compact_a_watch_in_another_keyspace() {
    let dir = tempdir().unwrap();
    let script = r#"
ctl keyspace create shop; host=shop.localhost
call cluster/member/list '{}' | has "$HOLDFAST_ENDPOINTS"
call lease/grant '{"ID":7,"TTL":600}'; put v ',"lease":7'
call watch '{"create_request":{"key":"eA=="}}' >events &
until has created <events; do sleep 0.05; done
order end-lease | has ready
until has DELETE <events; do sleep 0.05; done
order compact-watch '{"hold":"0s"}' | has ready
wait
call kv/range '{"key":"eA==","revision":2}' | has compacted"#;
    let (code, results) = run_script(dir.path(), script, "");
    assert_eq!((code, &results["faults"]["total"]["seen"]), (0, &2.into()));
}

#[test]
fn calls_and_faults_that_never_happened_give_no_pass() {
    let dir = tempdir().unwrap();
    let script = r#"
call maintenance/status '{}'; order lost-answer; order typo | has 400
order 'slow-answer?prefix=x' | has 400
post "${HOLDFAST_FAULTS_URL#http://}" '{}' | has 400"#;
    let (code, _) = run_script(dir.path(), script, "--nemesis application");
    assert_eq!(code, 2);
    let junit = junit(dir.path());
    for expected in [
        r#"failures="0" errors="3""#,
        "the harness read no call",
        "application was requested but none of its faults was applied",
        "lost-answer among all keys, which hit nothing",
        "typo, which was refused",
        "slow-answer, which was refused",
        "a fault without a name, which was refused",
    ] {
        assert!(junit.contains(expected), "{expected}: {junit}");
    }
}

#[test]
fn a_fault_that_was_over_before_the_first_call_gives_no_pass() {
    let dir = tempdir().unwrap();
    // The harness starts no fault after `--time` has passed.
    let script = "sleep 4; until has healed <run/history.jsonl; do sleep 0.05; done; put 1";
    let options = "--nemesis pause --blast-radius all --time 4s --interval 2s --hold 10ms";
    let (code, results) = run_script(dir.path(), script, options);
    let reason = "pause struck only before the program's first call or after its last";
    assert_eq!((code, &results["reasons"]), (2, &vec![reason].into()));
}

#[test]
fn faults_reach_the_default_keyspace_of_a_user() {
    let dir = tempdir().unwrap();
    let script = r#"
ctl keyspace create shop
ctl user set-default-keyspace root shop
for keyspace in '' --keyspace=default; do
  ctl $keyspace put x leased --lease "$(ctl $keyspace lease grant 600 | cut -d' ' -f2)"
  order end-lease | has ready
  [ -z "$(ctl $keyspace get x)" ]
done"#;
    let (code, results) = run_script(dir.path(), script, "--users");
    let read = serde_json::json!({"default": 3, "shop": 3});
    assert_eq!((code, &results["program"]["coverage"]["read"]), (0, &read));
}

mod needs_node {
    use super::*;

    /// Makes `call` use HTTP/2, as curl does with TLS. It fails if its stream is reset.
    const OVER_HTTP2: &str = r#"
call() { node - "$@" <<'END'
const [fs, http2] = [require("fs"), require("http2")];
const [ca, cert, key] = ["CACERT", "CERT", "KEY"].map((it) => fs.readFileSync(process.env[`HOLDFAST_${it}`]));
const session = http2.connect(`https://${process.env.HOLDFAST_ENDPOINTS}`, { ca, cert, key });
const stream = session.request({ ":method": "POST", ":path": `/v3/${process.argv[2]}` });
stream.on("response", (head) => console.log("status", head[":status"]));
stream.on("close", () => process.exit(stream.rstCode));
stream.end(process.argv[3]).pipe(process.stdout);
END
}"#;

    #[test]
    #[ignore = "needs node in PATH"]
    fn faults_and_findings_cover_json_with_tls_and_http2() {
        let (_shared, dir) = (MACHINE.blocking_read(), tempdir().unwrap());
        let script = r#"
call watch '{"create_request":{"key":"eA=="}}' >events &
until has created <events; do sleep 0.05; done
order lost-answer
get; put 1 | has 'status 503'
get; put 2 | has 'status 200'
until has Mg== <events; do sleep 0.05; done
order break-watch '{"hold":"0s"}'
! wait $!"#;
        let (code, results) = run_script(dir.path(), &[OVER_HTTP2, script].concat(), "--tls");
        assert_eq!((code, hazards(&results)), (1, ["repeated-update"].into()));
        assert_eq!(results["program"]["coverage"]["read"]["default"], 5);
    }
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

    #[test]
    #[ignore = "slow"]
    fn accepted_and_harmless_findings_pass_and_leave_no_data() {
        let dir = tempdir().unwrap();
        let script = format!("{COUNTS_TWICE}; order lost-answer; put same; put same");
        let (code, results) = run_script(dir.path(), &script, "--accept-unsafe repeated-update:x");
        assert_eq!(
            (code, hazards(&results)),
            (0, ["repeated-update", "repeated-write"].into())
        );
        assert!(junit(dir.path()).contains(r#"failures="0" errors="0""#));
        assert!(!dir.path().join("run/node-1").exists());
    }
}

mod needs_etcd {
    use super::*;

    /// etcd closes a connection that pings too often. The harness would then count each new connection.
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
    #[ignore = "needs go in PATH"]
    fn the_wrong_shop_has_all_three_hazards_and_the_right_one_none() {
        let (_shared, dir) = (MACHINE.blocking_read(), tempdir().unwrap());
        let script = format!(
            "test -z \"$(gofmt -d .)\" && go vet && go build -o {}/shop",
            dir.path().display()
        );
        let mut build = Command::new("sh");
        build.args(["-c", &script]);
        let built = build
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/shop"))
            .output()
            .unwrap();
        assert!(built.status.success(), "{built:?}");

        let shop = |version, nemesis| {
            let options =
                format!("--nemesis {nemesis} --time 30s --interval 1s --hold 1s --seed 1");
            run(
                dir.path(),
                version,
                &format!("./shop {version} 30"),
                &options,
            )
        };
        let (wrong, right) = std::thread::scope(|scope| {
            // Omit the fault of slow responses: it could keep every lock holder from writing just when its lease ends.
            let wrong = scope.spawn(|| shop("wrong", "lost-answer,compact-watch,end-lease"));
            let right = shop("right", "application");
            (wrong.join().unwrap(), right)
        });
        let all = ["repeated-write", "unfenced-write", "watch-gap"];
        assert_eq!((wrong.0, hazards(&wrong.1)), (1, all.into()));
        assert_eq!((right.0, hazards(&right.1)), (0, [].into()));
    }
}
