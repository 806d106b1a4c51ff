use std::{collections::BTreeSet, fs, path::Path, process};

use super::*;

/// The commands that no plan has, grouped by the reason.
#[rustfmt::skip]
const NOT_DRAWN: &[(&str, &[&str])] = &[
    ("they change nothing", &[
        "holdfastctl alarm list", "holdfastctl auth status", "holdfastctl autopilot status", "holdfastctl backup verify",
        "holdfastctl completions", "holdfastctl drills", "holdfastctl endpoint hashkv", "holdfastctl endpoint health",
        "holdfastctl endpoint status", "holdfastctl events", "holdfastctl feature list", "holdfastctl get",
        "holdfastctl incident list", "holdfastctl incident report", "holdfastctl incident show",
        "holdfastctl keyspace describe", "holdfastctl keyspace list", "holdfastctl lease list",
        "holdfastctl lease timetolive", "holdfastctl member list", "holdfastctl members", "holdfastctl node list",
        "holdfastctl placement explain", "holdfastctl placement history", "holdfastctl role get", "holdfastctl role list",
        "holdfastctl slo", "holdfastctl snapshot status", "holdfastctl status", "holdfastctl switch list",
        "holdfastctl upgrade check", "holdfastctl user get", "holdfastctl user list", "holdfastctl watch",
        "holdfastctl what-if",
        "etcdctl alarm list", "etcdctl auth status", "etcdctl completion bash", "etcdctl completion fish",
        "etcdctl completion powershell", "etcdctl completion zsh", "etcdctl endpoint hashkv", "etcdctl endpoint health",
        "etcdctl endpoint status", "etcdctl get", "etcdctl help", "etcdctl lease list", "etcdctl lease timetolive",
        "etcdctl member list", "etcdctl role get", "etcdctl role list", "etcdctl snapshot status", "etcdctl user get",
        "etcdctl user list", "etcdctl version", "etcdctl watch",
    ]),
    ("a set-up or the loss of a cluster runs them", &[
        "holdfastctl snapshot keygen", "holdfast init --domain", "holdfast init --restore-from",
    ]),
    ("it is drawn under its other name, compaction", &["holdfastctl compact"]),
    ("it only writes the setting backup.to, which the nodes get as a flag", &["holdfast init --backup-to"]),
    ("they are loads that take all cores, and would starve the other seeds", &[
        "holdfastctl bench", "holdfastctl bench zones", "etcdctl check datascale", "etcdctl check perf",
    ]),
    ("it writes a data directory of etcd, and calls no cluster; holdfast-parity runbooks draws it", &[
        "etcdctl snapshot restore",
    ]),
];

fn steps() -> impl Iterator<Item = Step> {
    (0..1000).flat_map(|seed| plan(seed).steps)
}

/// Fails unless each of these commands of a tool is either drawn or listed.
fn assert_drawn_or_listed(tool: Tool, commands: &BTreeSet<String>) {
    let lines = steps().filter_map(|step| match step.action {
        Action::Run(it) if it.tool == tool => Some(format!("{} {} ", tool.name(), it.line)),
        _ => None,
    });
    let lines: BTreeSet<String> = lines.map(|it| it.replace("init {site}", "init")).collect();
    let is_drawn = |command: &str| {
        lines
            .iter()
            .any(|it| it.starts_with(&format!("{command} ")))
    };
    let not_drawn = commands.iter().map(String::as_str);
    let not_drawn: BTreeSet<&str> = not_drawn.filter(|it| !is_drawn(it)).collect();
    let listed = NOT_DRAWN.iter().flat_map(|(_, it)| it.iter().copied());
    let is_of_tool = |it: &&str| it.split(' ').next() == Some(tool.name());
    let listed: BTreeSet<&str> = listed.filter(is_of_tool).collect();
    let (untested, outdated) = (&not_drawn - &listed, &listed - &not_drawn);
    assert!(
        untested.is_empty(),
        "draw these in jepsen/src/suite/operator/draw, or give a reason: {untested:?}"
    );
    assert!(
        outdated.is_empty(),
        "these need no reason any more: {outdated:?}"
    );
}

/// Returns the heading and the text of each section of the reference. Another test keeps it equal to the programs' help.
fn reference() -> Vec<(String, String)> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference.md");
    let text = fs::read_to_string(file).unwrap();
    let sections = text.split("\n##").filter_map(|it| it.split_once('\n'));
    let section = |(heading, text): (&str, &str)| {
        (
            heading.trim_start_matches(['#', ' ']).to_owned(),
            text.to_owned(),
        )
    };
    sections.map(section).collect()
}

#[test]
fn each_command_of_holdfastctl_is_drawn_or_has_a_reason() {
    let mut sections = reference();
    sections.retain(|(heading, text)| {
        heading.starts_with("holdfastctl ") && !text.contains("[OPTIONS] <COMMAND>\n")
    });
    let commands = sections.into_iter().map(|(heading, _)| heading).collect();
    assert_drawn_or_listed(Tool::Holdfastctl, &commands);
}

#[test]
fn each_option_of_init_is_drawn_or_has_a_reason() {
    let (_, text) = reference()
        .into_iter()
        .find(|it| it.0 == "holdfast init")
        .unwrap();
    let options = text
        .lines()
        .filter_map(|line| line.strip_prefix("| `--")?.split([' ', '`']).next());
    let commands = options
        .map(|option| format!("holdfast init --{option}"))
        .collect();
    assert_drawn_or_listed(Tool::Holdfast, &commands);
}

#[test]
fn a_seed_always_draws_the_same_plan() {
    assert!((0..100).all(|seed| plan(seed) == plan(seed) && plan(seed) != plan(seed + 1)));
}

mod needs_etcd {
    use super::*;

    #[test]
    #[ignore = "needs etcdctl in PATH"]
    fn each_command_of_etcdctl_is_drawn_or_has_a_reason() {
        let help = process::Command::new("etcdctl").arg("--help").output();
        let help = String::from_utf8(help.unwrap().stdout).unwrap();
        let (_, rest) = help.split_once("COMMANDS:\n").unwrap();
        let lines = rest.lines().take_while(|line| !line.is_empty());
        let names = lines.filter_map(|line| line.trim().split('\t').next());
        let commands = names
            .map(|name| format!("etcdctl {}", name.trim()))
            .collect();
        assert_drawn_or_listed(Tool::Etcdctl, &commands);
    }
}
