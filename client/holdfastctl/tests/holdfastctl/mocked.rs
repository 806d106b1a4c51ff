//! The tool's output and exit codes, against a mock cluster.

use std::{
    fs::File,
    io::Write,
    process::{Command, Output, Stdio},
};

use holdfast_launcher::MACHINE;
use tonic::Status;

use crate::mock::{Fate, Mock};

fn run(endpoints: &[String], args: &[&str], stdin: &[u8]) -> Output {
    let mut child = Command::new(env!("CARGO_BIN_EXE_holdfastctl"))
        .env_remove("HOLDFAST_KEYSPACE")
        .env_remove("HOLDFAST_ZONE")
        .env("HOLDFAST_ENDPOINTS", endpoints.join(","))
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the tool starts");
    // Ignore a write error, because holdfastctl may exit before it has read all input.
    let _ = child.stdin.take().expect("piped").write_all(stdin);
    child.wait_with_output().expect("the tool ends")
}

#[track_caller]
fn expect(output: &Output, code: i32, stdout: &str) {
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(
        (output.status.code(), &*text),
        (Some(code), stdout),
        "stderr: {errors}"
    );
}

#[track_caller]
fn expect_error(output: &Output, code: i32, text: &str) {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "stderr: {errors}");
    assert!(errors.contains(text), "stderr: {errors}");
    assert!(output.stdout.is_empty(), "nothing but the error");
}

#[test]
fn what_was_put_can_be_got_in_every_form() {
    let mock = Mock::holdfast(&["zone-a"]);
    let urls = mock.urls();
    expect(&run(&urls, &["put", "k", "v"], b""), 0, "OK\n");
    expect(&run(&urls, &["get", "k"], b""), 0, "k\nv\n");
    expect(
        &run(&urls, &["get", "k", "--print-value-only"], b""),
        0,
        "v\n",
    );
    expect(&run(&urls, &["get", "k", "--keys-only"], b""), 0, "k\n");
    expect(&run(&urls, &["get", "k", "--count-only"], b""), 0, "1\n");
    expect(&run(&urls, &["get", "k", "--base64"], b""), 2, "");
    expect(
        &run(&urls, &["get", "aw==", "--base64"], b""),
        0,
        "aw==\ndg==\n",
    );
    let json = r#"{"count":1,"header":{"cluster_id":7,"member_id":1,"raft_term":1,"revision":1},"kvs":[{"create_revision":0,"key":"k","lease":0,"mod_revision":1,"value":"v","version":0}],"more":false}"#;
    expect(
        &run(&urls, &["get", "k", "-o", "json"], b""),
        0,
        &format!("{json}\n"),
    );
    let table = run(&urls, &["get", "k", "-o", "table"], b"");
    let text = String::from_utf8(table.stdout).expect("UTF-8");
    assert!(
        text.contains("│ key ┆ value ┆") && text.contains("│ k   ┆ v     ┆"),
        "{text}"
    );
}

#[test]
fn a_stale_read_shows_its_age_in_json_and_tables() {
    let mock = Mock::holdfast(&["zone-a"]);
    let urls = mock.urls();
    expect(&run(&urls, &["put", "k", "v"], b""), 0, "OK\n");
    for stale in [["--consistency", "s"], ["--max-staleness", "1s"]] {
        let got = |form| {
            run(
                &urls,
                &[&["get", "k", "-o", form], &stale[..]].concat(),
                b"",
            )
        };
        expect(&got("plain"), 0, "k\nv\n");
        for (form, age) in [
            ("json", r#""staleness_ms":7"#),
            ("table", "at most 7ms old"),
        ] {
            let text = String::from_utf8(got(form).stdout).expect("UTF-8");
            assert!(text.contains(age), "{text}");
        }
    }
}

#[test]
fn any_bytes_survive() {
    let mock = Mock::holdfast(&["zone-a"]);
    let urls = mock.urls();
    let all: Vec<u8> = (0..=255).collect();
    let hex: String = all.iter().map(|byte| format!("{byte:02x}")).collect();
    expect(&run(&urls, &["put", "raw", "-"], &all), 0, "OK\n");
    let output = run(&urls, &["get", "raw", "--print-value-only"], b"");
    assert_eq!(output.stdout, [&all[..], b"\n"].concat());
    expect(
        &run(&urls, &["get", "726177", "--hex"], b""),
        0,
        &format!("726177\n{hex}\n"),
    );
    expect(&run(&urls, &["put", "--hex", "ff00", &hex], b""), 0, "OK\n");
    expect(
        &run(&urls, &["get", "--hex", "ff00"], b""),
        0,
        &format!("ff00\n{hex}\n"),
    );
}

#[test]
fn exit_codes() {
    // The short timeouts need an idle machine.
    let _alone = MACHINE.write();
    let mut mock = Mock::holdfast(&["zone-a"]);
    let urls = mock.urls();
    // Exit code 5: the key was not found. A count of zero is not a failure.
    expect(&run(&urls, &["get", "k"], b""), 5, "");
    expect(&run(&urls, &["get", "k", "--count-only"], b""), 0, "0\n");
    // Exit code 2: a usage error. No request is sent.
    expect_error(&run(&urls, &["get"], b""), 2, "KEY");
    expect_error(
        &run(&urls, &["txn"], b"nonsense\n"),
        2,
        "line 1: a comparison looks like",
    );
    expect_error(
        &run(&urls, &["txn", "--json", "-"], b"[]"),
        2,
        "object is expected",
    );
    expect_error(
        &run(&urls, &["get", "k", "--cacert", "missing.pem"], b""),
        2,
        "TLS: missing.pem: No such file",
    );
    expect_error(
        &run(&urls, &["get", "k", "--keyspace", "a b"], b""),
        2,
        "visible ASCII",
    );
    // Exit code 1: the server refused the request.
    let refuse =
        |message: &'static str| move |_: &_| Fate::Refused(Status::invalid_argument(message));
    mock.world
        .script(refuse("etcdserver: request is too large"));
    expect_error(&run(&urls, &["put", "k", "v"], b""), 1, "too large");
    // Exit code 3: the outcome of a write is unknown.
    mock.world.script(|_| Fate::Silence);
    let args = ["put", "k", "v", "--timeout", "300ms"];
    expect_error(&run(&urls, &args, b""), 3, "effect unknown");
    // Exit code 4: a read timed out.
    mock.nodes[0].stall();
    let read = ["get", "k", "--timeout", "300ms"];
    expect_error(&run(&urls, &read, b""), 4, "300ms");
    mock.nodes[0].resume();
    // Exit code 4: no node has a leader, or no node is reachable.
    mock.world
        .script(|_| Fate::Refused(Status::unavailable("etcdserver: no leader")));
    // On a slow machine, the timeout can expire before the refusal arrives. That gives exit code 3.
    let refused = (0..10)
        .map(|_| run(&urls, &args, b""))
        .find(|run| run.status.code() != Some(3));
    expect_error(&refused.expect("one is in time"), 4, "no leader");
    mock.nodes[0].kill();
    expect_error(&run(&urls, &args, b""), 4, "cannot connect");
}

#[test]
fn a_write_whose_answer_cannot_be_printed_is_not_reported_as_failed() {
    let mock = Mock::holdfast(&["zone-a"]);
    let urls = mock.urls();
    let full = File::options().write(true).open("/dev/full");
    let output = Command::new(env!("CARGO_BIN_EXE_holdfastctl"))
        .args(["--endpoints", &urls[0], "put", "k", "v"])
        .stdout(full.expect("it is there"))
        .output()
        .expect("the tool runs");
    expect_error(&output, 3, "the answer could not be written");
    expect(&run(&urls, &["get", "k"], b""), 0, "k\nv\n");
}

#[test]
fn the_timeout_that_was_given_holds_at_first_contact() {
    let mock = Mock::holdfast(&["zone-a"]);
    let urls = mock.urls();
    mock.nodes[0].stall();
    std::thread::scope(|scope| {
        let patient = scope.spawn(|| run(&urls, &["put", "k", "v", "--timeout", "60s"], b""));
        // Wait longer than the client's default connect timeout of two seconds.
        std::thread::sleep(std::time::Duration::from_secs(3));
        mock.nodes[0].resume();
        expect(&patient.join().expect("the tool was run"), 0, "OK\n");
    });
}

#[test]
fn members_are_shown_with_their_zones() {
    let mock = Mock::holdfast(&["zone-a", "zone-b"]);
    let urls = mock.urls();
    let expected: String = urls
        .iter()
        .zip(["zone-a", "zone-b"])
        .zip(1..)
        .map(|((url, zone), id)| format!("{id}\tn{id}\t{zone}\t\t{url}\tfalse\n"))
        .collect();
    expect(&run(&urls, &["members"], b""), 0, &expected);
    expect(&run(&urls, &["move-leader", "2"], b""), 0, "leader: 2\n");
}

#[test]
fn hashes_are_of_one_revision() {
    let mock = Mock::holdfast(&["zone-a", "zone-b"]);
    let urls = mock.urls();
    for value in ["1", "2"] {
        expect(&run(&urls, &["put", "k", value], b""), 0, "OK\n");
    }
    let shown = run(&urls, &["status", "--hash"], b"");
    let text = String::from_utf8(shown.stdout).expect("UTF-8");
    assert_eq!(text.matches("0000abc2 at 2").count(), 2, "{text}");
}

#[test]
fn bench_measures_and_reports() {
    // The short timeouts need an idle machine.
    let _alone = MACHINE.write();
    let mock = Mock::holdfast(&["zone-a", "zone-b"]);
    let pid = std::process::id().to_string();
    let args = format!(
        "bench mixed --concurrency 1,8 --duration 200ms --warmup 50ms --keys 10 --pids {pid} -o json"
    );
    let runs = bench(&mock, &args);
    assert_eq!(runs.len(), 2);
    for (run, concurrency) in runs.iter().zip([1, 8]) {
        assert_eq!(
            (&run["op"], &run["concurrency"]),
            (&"mixed".into(), &concurrency.into())
        );
        assert!(run["operations"].as_u64() > Some(0), "{run}");
        assert_eq!(run["errors"], 0);
        assert!(run["p50_ms"].as_f64() <= run["p99_ms"].as_f64(), "{run}");
        assert!(run["cpu_ms_per_1000_ops"].is_number(), "{run}");
    }
    let state = mock.world.state.lock();
    assert!(
        state.reads.len() == 2,
        "both endpoints were used: {:?}",
        state.reads
    );
}

/// Runs a benchmark, and returns its JSON output.
fn bench(mock: &Mock, args: &str) -> Vec<serde_json::Value> {
    let output = run(&mock.urls(), &args.split(' ').collect::<Vec<_>>(), b"");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{errors}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[test]
fn a_fill_puts_every_key_once_although_a_node_is_down() {
    let mut mock = Mock::holdfast(&["zone-a", "zone-b"]);
    let args = "bench fill --concurrency 8 --keys 200 -o json";
    let whole = &bench(&mock, args)[0];
    assert_eq!(whole["op"], "fill");
    assert_eq!(
        (&whole["operations"], &whole["errors"]),
        (&200.into(), &0.into())
    );
    assert!(whole["stall_ms"].as_f64() > Some(0.0), "{whole}");

    mock.nodes[1].kill();
    let half = &bench(&mock, args)[0];
    assert_eq!(half["operations"], 200);
    assert!(half["errors"].as_u64() > Some(0), "{half}");
}

#[test]
fn completions_and_help_need_no_cluster() {
    let unreachable = ["127.0.0.1:1".to_owned()];
    for shell in ["bash", "zsh", "fish"] {
        let output = run(&unreachable, &["completions", shell], b"");
        assert_eq!(output.status.code(), Some(0));
        assert!(
            String::from_utf8_lossy(&output.stdout).contains("move-leader"),
            "{shell}"
        );
    }
    let help = run(&unreachable, &["--help"], b"");
    assert!(String::from_utf8_lossy(&help.stdout).contains("Exit codes:"));
}

#[test]
fn a_port_that_hangs_up_gets_a_hint_about_tls() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = [port.local_addr().unwrap().to_string()];
    // A TLS port reads the first bytes before it closes.
    std::thread::spawn(move || {
        for socket in port.incoming() {
            std::thread::spawn(move || std::io::Read::read_exact(&mut socket?, &mut [0; 100]));
        }
    });
    expect_error(
        &run(&urls, &["get", "k", "--timeout", "3s"], b""),
        4,
        "give --cacert",
    );
}
