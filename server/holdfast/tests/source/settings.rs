//! Checks that `holdfast-jepsen suite mixed` varies each server setting at random, or that the setting has a listed
//! exception.

use std::{collections::BTreeSet, fs, path::Path};

use holdfast_server::config::settings::SETTINGS;

/// The harness's source files: the suite's table of choices, and the files that turn the choices into node flags.
const SOURCES: [&str; 7] = [
    "suite/mixed/choices.rs",
    "cluster/local/launch.rs",
    "cluster/target.rs",
    "run/backup.rs",
    "run/scenario.rs",
    "tls.rs",
    "users.rs",
];

/// The flags that appear in none of the files in [`SOURCES`], grouped by the reason.
#[rustfmt::skip]
const NOT_DRAWN: &[(&str, &[&str])] = &[
    ("the harness sets them with --tls, through holdfast-tls", &[
        "cert-file", "key-file", "trusted-ca-file", "peer-cert-file", "peer-key-file", "peer-trusted-ca-file",
    ]),
    ("they name a further address of the same services, and the harness has one link for each port", &[
        "plain-client-urls", "listen-metrics-urls", "peer-route", "join-peers",
    ]),
    ("they decide once who may connect; the process tests of TLS try both outcomes", &[
        "peer-cert-allowed-cn", "cipher-suites", "allow-plain",
    ]),
    ("no run lasts until these times, and the suite healing shortens those of placement", &[
        "auth-token-ttl", "backup-keep", "dead-after-ms", "zone-dead-after-ms",
    ]),
    ("with never, a damaged node waits for an operator, and the suite has none", &["rejoin"]),
    ("the checker of backups reads every revision from the archive, without a key", &[
        "backup-mode", "backup-encrypt-to",
    ]),
    ("they act before a cluster serves; the suite operator and the tests of restores try them", &[
        "restore-from", "restore-at", "restore-history", "restore-identity", "restore-allow-earlier",
        "restore-allow-incomplete",
        "restore-default-settings", "restore-lift-zones",
    ]),
    ("`holdfast init` sets it, and the process tests of TLS try it", &["auth-found-with-root"]),
    ("the start as etcd sets them", &["etcd-version", "etcd-snapshot-format"]),
    ("they stand for flags of etcd, and the process tests under that name try them", &[
        "dual-stack", "extra-peer-addrs", "connection-streams-max", "default-bytes-max", "cert-self-signed",
        "peer-cert-self-signed", "peer-client-cert-file", "peer-client-key-file", "peer-identity",
        "client-allow-plain", "peer-allow-plain",
    ]),
    ("they are etcd's rules for members, which the random runbooks test", &[
        "all-vote", "auth-serve-stale-rights", "fixed-peer-urls", "force-new-cluster", "revision-bump",
    ]),
    ("they change what a node reports, and no answer to a client", &[
        "audit-rule", "audit-file-bytes-max", "audit-files-kept", "console-hosts", "traces-to",
        "traces-sample-one-in", "log-level", "log-outputs",
    ]),
];

/// Returns the flags in the code of [`SOURCES`], without their dashes.
fn drawn() -> BTreeSet<String> {
    let harness = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../jepsen/src");
    let mut flags = BTreeSet::new();
    for source in SOURCES {
        let text = fs::read_to_string(harness.join(source)).unwrap();
        let code = text.lines().filter(|line| !line.trim().starts_with("//"));
        let words = code.flat_map(|line| line.split([' ', '"', '=']));
        flags.extend(words.filter_map(|word| word.strip_prefix("--").map(str::to_owned)));
    }
    flags
}

#[test]
fn each_setting_is_drawn_by_the_suite_mixed_or_has_a_reason() {
    let drawn = drawn();
    let flags = SETTINGS.iter().map(|setting| setting.flag);
    let not_drawn: BTreeSet<&str> = flags.filter(|flag| !drawn.contains(*flag)).collect();
    let listed: BTreeSet<&str> = NOT_DRAWN
        .iter()
        .flat_map(|(_, flags)| flags.iter().copied())
        .collect();
    let untested = &not_drawn - &listed;
    assert!(
        untested.is_empty(),
        "draw these in jepsen/src/suite/mixed/choices.rs, or give a reason: {untested:?}"
    );
    let outdated = &listed - &not_drawn;
    assert!(
        outdated.is_empty(),
        "these need no reason any more: {outdated:?}"
    );
}
