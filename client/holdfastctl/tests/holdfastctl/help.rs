//! The examples in the help work when they are copied, also from a narrow terminal.

use crate::cluster::{Cluster, THREE_ZONES};

/// Runs the examples of a command and of its subcommands. Returns whether the command has any itself.
fn run_examples(cluster: &Cluster, command: &str) -> bool {
    let help = cluster.output(&format!("COLUMNS=40 {command} --help"));
    let examples = help.split_once("\nExamples:\n");
    if let Some((_, script)) = examples {
        // Retry, because a health check fails briefly after an earlier example has moved a leader.
        let ran = cluster.until_ok(script);
        assert!(!ran.stderr.contains("warning"), "{script}: {ran:?}");
    }
    let lists = help
        .split("\n\n")
        .filter(|part| part.starts_with("Commands"));
    let names: Vec<&str> = lists
        .flat_map(str::lines)
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !["", "help"].contains(name))
        .collect();
    for name in names {
        let has_examples = run_examples(cluster, &format!("{command} {name}"));
        assert!(has_examples || examples.is_some(), "{name} has no example");
    }
    examples.is_some()
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn every_example_runs() {
        let cluster = Cluster::start_with_backup(&THREE_ZONES, true);
        let short = cluster.output("holdfastctl -h");
        cluster.until_ok(short.split_once("\nExamples:\n").unwrap().1);
        run_examples(&cluster, "holdfastctl");
        // The example of the last command writes this file.
        cluster.output("test -s holdfastctl.bash");
        assert!(
            !cluster
                .output("holdfastctl keyspace list")
                .contains("bench")
        );
    }
}
