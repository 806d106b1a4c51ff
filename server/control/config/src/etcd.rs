//! Handles etcd's flags. A flag with the same meaning here is an alias. Any other gets a tip.

/// Pairs of etcd's flag and the flag of `holdfast start` with the same meaning.
const ALIASES: &[(&str, &str)] = &[
    ("listen-client-urls", "client-addr"),
    ("listen-peer-urls", "peer-addr"),
    ("advertise-client-urls", "advertise-client-url"),
    ("initial-advertise-peer-urls", "advertise-peer-url"),
    ("initial-cluster-token", "cluster-name"),
    ("heartbeat-interval", "heartbeat-interval-ms"),
    ("max-request-bytes", "request-bytes-max"),
    ("max-txn-ops", "txn-ops-max"),
    (
        "experimental-watch-progress-notify-interval",
        "watch-progress-notify-interval",
    ),
];

/// Flags of etcd that are refused, and what to do instead. A final `*` matches any ending.
const TIPS: &[(&[&str], &str)] = &[
    (
        &["config-file"],
        "use --config with a TOML file; etcd's YAML is not read",
    ),
    (
        &["election-timeout"],
        "leave it out, because the failure detector starts elections; the fallback timers are \
         --election-timeout-min-ms and --election-timeout-max-ms",
    ),
    (
        &[
            "snapshot-count",
            "snapshot-catchup-entries",
            "max-snapshots",
            "max-wals",
        ],
        "use --log-entries-max and --log-bytes-max to limit the Raft log",
    ),
    (&["wal-dir"], "the Raft log is always inside --data-dir"),
    (
        &["quota-backend-bytes"],
        "each keyspace has its own quota (see `holdfastctl keyspace --help`); --reserve-bytes keeps disk space free",
    ),
    (
        &["backend-*"],
        "the closest flags are --flush-interval-ms and --table-bytes-max",
    ),
    (
        &["discovery*"],
        "list the nodes with --initial-cluster, or use --join",
    ),
    (
        &["force-new-cluster"],
        "use `holdfast recover`; see docs/membership.md",
    ),
    (
        &[
            "logger",
            "log-output*",
            "log-rotation-*",
            "enable-log-rotation",
            "debug",
        ],
        "logs go to standard error; use --log-level and --log-format",
    ),
    (
        &["metrics", "listen-client-http-urls", "enable-grpc-gateway"],
        "leave it out; the client port always serves /metrics, /health and the JSON gateway",
    ),
    (
        &["auto-tls", "peer-auto-tls"],
        "make certificates with `holdfastctl cert`; see docs/security.md",
    ),
    (
        &[
            "client-cert-file",
            "client-key-file",
            "peer-client-cert-file",
            "peer-client-key-file",
        ],
        "leave it out; a node calls others with --peer-cert-file",
    ),
    (
        &["client-cert-allowed-*"],
        "Holdfast accepts every certificate of its CAs, so give it a CA of its own; see docs/security.md",
    ),
    (
        &["unsafe-no-fsync"],
        "leave it out; every write is synced to disk",
    ),
    (
        &[
            "enable-pprof",
            "enable-v2",
            "cors",
            "pre-vote",
            "strict-reconfig-check",
            "initial-election-tick-advance",
            "max-concurrent-streams",
            "grpc-keepalive-*",
            "socket-reuse-*",
            "feature-gates",
            "experimental-*",
        ],
        "leave it out; Holdfast has no such setting",
    ),
];

/// Returns etcd's name for a flag of `holdfast start`, if the name differs. Names have no leading dashes.
pub fn alias(flag: &str) -> Option<&'static str> {
    ALIASES
        .iter()
        .find_map(|(etcd, ours)| (*ours == flag).then_some(*etcd))
}

/// Returns advice for a flag that only etcd has.
pub fn tip(flag: &str) -> Option<&'static str> {
    if ALIASES.iter().any(|(etcd, _)| *etcd == flag) {
        return None;
    }
    let matches = |pattern: &&str| match pattern.strip_suffix('*') {
        Some(prefix) => flag.starts_with(prefix),
        None => flag == *pattern,
    };
    TIPS.iter()
        .find_map(|(patterns, tip)| patterns.iter().any(matches).then_some(*tip))
}
