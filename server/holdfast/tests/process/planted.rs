//! A build with planted bugs reports them in its version, and refuses an unknown bug.

use crate::cli_start::{holdfast_with, refused, stdout};

const VARIABLE: &str = "HOLDFAST_PLANTED_BUG";

#[test]
fn the_version_says_that_planted_bugs_are_compiled_in_and_which_is_active() {
    for (bug, active) in [
        (None, "none"),
        (Some((VARIABLE, "torn-batch")), "torn-batch"),
    ] {
        let output = holdfast_with(&["--version"], bug.as_slice());
        assert_eq!(output.status.code(), Some(0));
        let version = env!("CARGO_PKG_VERSION");
        let line = format!("holdfast {version} (planted bugs: compiled in; active: {active})\n");
        assert_eq!(stdout(&output), line);
    }
}

#[test]
fn an_unknown_name_is_refused_at_start_with_the_list() {
    refused(
        &holdfast_with(&["start", "--check"], &[(VARIABLE, "no-such-bug")]),
        &[
            VARIABLE,
            "`no-such-bug`",
            "ack-before-fsync",
            "vote-not-persisted",
        ],
    );
}
