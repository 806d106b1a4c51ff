//! The layout of the help: commands in groups by task, a short `-h`, and a complete `--help`.
//!
//! clap has only one list of commands. This module hides that list and writes the groups in its place.

use clap::Command;

use crate::exit;

/// The width is fixed, because line breaks for a narrow terminal would split the examples.
const WIDTH: usize = 80;

/// Each task with its commands. A test checks that every command is in exactly one group.
const GROUPS: [(&str, &[&str]); 11] = [
    ("keys", &["put", "get", "del", "txn", "watch"]),
    ("coordination", &["lease", "lock", "elect"]),
    (
        "monitoring",
        &["status", "endpoint", "events", "incident", "slo", "drills"],
    ),
    ("nodes", &["node", "members", "member", "autopilot"]),
    (
        "upgrades",
        &["upgrade", "rolling-restart", "switch", "feature"],
    ),
    ("disk space", &["compact", "alarm", "defrag"]),
    (
        "backups and copies",
        &["mirror", "backup", "snapshot", "restore"],
    ),
    ("security", &["auth", "user", "role", "cert"]),
    ("keyspaces", &["keyspace", "placement", "move-leader"]),
    ("planning", &["what-if", "bench"]),
    ("the shell", &["completions"]),
];

/// The global options that `-h` shows.
const COMMON_OPTIONS: [&str; 3] = ["endpoints", "keyspace", "output"];

const LAYOUT: &str =
    "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}";

const SHORT_ENDING: &str = "\
`holdfastctl COMMAND -h` explains a command. `holdfastctl --help` describes all
commands, the options for TLS and users, and the exit codes.

Examples:
  holdfastctl put greeting hello
  holdfastctl get greeting
  holdfastctl status";

/// Lays out the help of the program. Do not generate completions from the result, because its commands are hidden.
pub fn arrange(program: Command) -> Command {
    let names = GROUPS.map(|(task, names)| format!("  {task:20}{}", names.join(", ")));
    let descriptions = GROUPS.map(|(task, names)| describe(&program, task, names));
    program
        .term_width(WIDTH)
        .help_template(LAYOUT)
        .override_usage("holdfastctl [OPTIONS] <COMMAND>")
        .before_help(format!("Commands by task:\n{}", names.join("\n")))
        .before_long_help(descriptions.join("\n\n"))
        .after_help(SHORT_ENDING)
        .after_long_help(exit::HELP)
        .mut_subcommands(|command| command.hide(true))
        .mut_args(|option| {
            let is_common = COMMON_OPTIONS.contains(&option.get_id().as_str());
            option.hide_short_help(!is_common)
        })
}

/// Returns the list of one group, with a description of each command.
fn describe(program: &Command, task: &str, names: &[&'static str]) -> String {
    let entries = names.iter().map(|name| {
        let command = program
            .find_subcommand(name)
            .expect("a group names only commands that exist");
        let mut about = command.get_about().cloned().unwrap_or_default();
        for alias in command.get_visible_aliases() {
            about.push_str(&format!(" [alias: {alias}]"));
        }
        Command::new(name).about(about)
    });
    let list = Command::new("group")
        .subcommands(entries)
        .disable_help_subcommand(true)
        .term_width(WIDTH)
        .help_template(format!("Commands for {task}:\n{{subcommands}}"))
        .render_help();
    list.to_string().trim_end().to_owned()
}
