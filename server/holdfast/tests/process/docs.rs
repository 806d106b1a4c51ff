//! Runs the samples of the manual as a reader would: page by page, in order, against `holdfast dev`.
//!
//! Every command must succeed, unless [`NOT_RUN`] lists it. In a `console` block its output must
//! match too. A `toml` block must be a node configuration that gives no warning.

mod getting_started;
mod markdown;
mod programs;
mod recipes;
mod reference;
mod rust_sample;
mod terminal;

use std::fs;

use self::{
    markdown::{Sample, pages, samples},
    terminal::Terminal,
};
use crate::harness::{MACHINE, repository};

/// The prefixes of the commands that no test runs, each with the reason. See [`check_without_running`].
const NOT_RUN: &[(&str, &str)] = &[
    ("cargo ", "it compiles for minutes"),
    ("HOLDFAST_TEST_", "it runs a test with other settings"),
    ("sha256sum --check", "`.ci/release-check` runs it"),
    ("tar -xzf holdfast-", "`.ci/release-check` runs it"),
    (".ci/run", "it runs this test"),
    (".ci/full", "it runs for hours"),
    ("go ", "it needs Go"),
    ("sudo ", "it changes the machine"),
    ("echo '127.0.0.1 orders.", "it changes /etc/hosts"),
    ("etcdctl --endpoints orders.", "it needs /etc/hosts changed"),
    ("kube-apiserver ", "it needs Kubernetes"),
    ("kubectl ", "it needs Kubernetes"),
    ("patronictl ", "it needs Patroni"),
    ("PATRONI_ETCD3_HOSTS=", "it needs Patroni"),
    ("docker ", "it needs a container engine and a registry"),
    ("holdfastctl rolling-restart --command", "it needs servers"),
    ("holdfastctl node drain", "it needs a spare node"),
    ("holdfastctl node re", "it needs a spare node"),
    ("holdfast proxy", "it needs servers"),
    (
        "holdfast start --config /etc/holdfast/holdfast.toml --restore-from",
        "it needs a bucket",
    ),
    ("holdfast recover", "it needs a cluster that has stopped"),
    ("holdfast dev --demo --trials", "it measures for minutes"),
    ("holdfastctl backup verify", "it needs a continuous backup"),
    ("holdfastctl restore", "it needs a continuous backup"),
    ("holdfast-jepsen suite", "it runs for minutes"),
    ("holdfast-jepsen run --nemesis zone", "it runs for a minute"),
    ("holdfast-jepsen run --cluster netns", "it needs root"),
    ("holdfast-jepsen run --exec", "the harness has this test"),
    (
        "holdfast-jepsen run --cut-home",
        "the harness has this test",
    ),
    ("holdfast-jepsen run --target etcd", "it needs etcd"),
    ("holdfast-jepsen compare", "it needs the run against etcd"),
];

/// Text replacements that adapt a command of the manual for a test. [`Terminal`] also replaces the ports.
const REPLACED: &[(&str, &str)] = &[
    ("cargo run --bin holdfast --", "holdfast"),
    ("--time 60s", "--time 6s --interval 1s --hold 1s"),
];

/// The pages of the manual whose samples need a real etcd.
const MIGRATION: &str = "docs/migrate-from-etcd.md";
const MIRROR: &str = "docs/mirror.md";

fn run_page(page: &str, terminal: &mut Terminal) {
    for sample in samples(page) {
        println!("{page}: {sample:?}");
        match sample {
            Sample::Config(text) => check_config(&text, terminal),
            // The tests in `docs/programs.rs` and `docs/recipes.rs` run the sample programs.
            Sample::Program { .. } => {}
            Sample::Command { line, output } => {
                let printed = run_command(line, terminal);
                if let Some(output) = output {
                    assert_eq!(printed, output, "{page}");
                }
            }
        }
    }
}

/// Runs a command, and returns its output. The output is empty for a command that keeps running.
fn run_command(mut line: String, terminal: &mut Terminal) -> String {
    for (old, new) in REPLACED {
        line = line.replace(old, new);
    }
    if let Some((_, reason)) = NOT_RUN.iter().find(|(start, _)| line.starts_with(start)) {
        println!("not run: {reason}");
        check_without_running(&line, terminal);
    } else if line.starts_with("export HOLDFAST_") {
        terminal.export(&line);
    } else if line == "holdfast dev" || line.starts_with("holdfast dev --") {
        terminal.start_cluster(&line);
    } else if ["holdfast start", "holdfast etcd"]
        .iter()
        .any(|start| line.starts_with(start))
        && !line.contains("--check")
    {
        // Only check the command, because the addresses in the samples belong to other machines.
        terminal.run(&format!("{line} --check"));
    } else if line.contains(" mirror ") && !line.contains("--once") && !line.contains("--switch") {
        terminal.spawn(&format!("{line} >mirror.log"));
        terminal.repeat_until_success("grep ' 0 behind' mirror.log && rm mirror.log");
    } else {
        if line.starts_with("holdfastctl") {
            terminal.ensure_cluster();
        }
        // These commands are retried, because they report a state that a cluster needs a moment to reach.
        let polls = [
            "--check",
            "upgrade check",
            "placement explain",
            "move-leader",
        ];
        if polls.iter().any(|word| line.contains(word)) {
            return terminal.repeat_until_success(&line);
        }
        return terminal.run(&line);
    }
    String::new()
}

/// Checks a command without running it: its shell syntax, the repository files that it names, and its flags.
fn check_without_running(line: &str, terminal: &Terminal) {
    terminal.run(&format!("set -n\n{line}"));
    for word in line.split_whitespace() {
        let folders = ["deploy/", "server/", ".ci/"];
        if folders.iter().any(|folder| word.starts_with(folder)) {
            assert!(repository().join(word).exists(), "{word} does not exist");
        }
    }
    // Appending `--help` checks the flags, because the programs refuse a wrong flag that comes before it.
    if line.starts_with("holdfast") {
        terminal.run(&format!("{line} --help"));
    } else if let Some(at) = line
        .find(" holdfast start ")
        .or(line.find(" holdfast proxy "))
    {
        terminal.run(&format!("{} --help", &line[at..]));
    }
}

fn check_config(text: &str, terminal: &Terminal) {
    fs::write(terminal.directory().join("holdfast.toml"), text).unwrap();
    let warnings = terminal.run("holdfast start --config holdfast.toml --check 2>&1 >/dev/null");
    assert_eq!(warnings, "");
}

#[test]
fn the_packaged_configuration_is_accepted() {
    let _shared = MACHINE.read();
    let text = fs::read_to_string(repository().join("deploy/holdfast.toml")).unwrap();
    let terminal = Terminal::new();
    terminal.run("holdfastctl cert node node-1 10.0.0.1");
    check_config(&text.replace("/etc/holdfast/", ""), &terminal);
}

#[test]
fn every_exception_applies_to_a_sample() {
    let samples: Vec<Sample> = pages().iter().flat_map(|page| samples(page)).collect();
    for (text, _) in NOT_RUN.iter().chain(REPLACED) {
        let is_used = samples
            .iter()
            .any(|sample| matches!(sample, Sample::Command { line, .. } if line.contains(text)));
        assert!(is_used, "no sample contains `{text}`");
    }
}

mod needs_etcd {
    use super::*;

    #[test]
    #[ignore = "needs etcd and etcdctl in PATH"]
    fn the_migration_copies_the_keys() {
        copies_the_keys(MIGRATION);
    }

    #[test]
    #[ignore = "needs etcd and etcdctl in PATH"]
    fn the_mirror_copies_the_keys() {
        copies_the_keys(MIRROR);
    }

    fn copies_the_keys(page: &str) {
        let _shared = MACHINE.read();
        let mut terminal = Terminal::new();
        terminal.ensure_cluster();
        terminal.spawn(
            "etcd --listen-client-urls http://localhost:12379 \
             --advertise-client-urls http://localhost:12379 \
             --listen-peer-urls http://127.0.0.1:0 2>etcd.log",
        );
        terminal.repeat_until_success("etcdctl --endpoints localhost:12379 put from etcd");
        run_page(page, &mut terminal);
        assert_eq!(terminal.run("holdfastctl get from"), "from\netcd\n");
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn the_samples_of_every_page_work() {
        let has_own_test = |page: &str| [MIGRATION, MIRROR, getting_started::PAGE].contains(&page);
        for page in pages().iter().filter(|page| !has_own_test(page)) {
            // Lock for one page at a time. All pages take minutes, and a test that waits to run alone blocks the rest.
            let _shared = MACHINE.read();
            run_page(page, &mut Terminal::new());
        }
    }
}
