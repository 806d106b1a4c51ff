//! What a seed of the suite `mixed` chooses, as flags of `holdfast-jepsen run`.
//!
//! Each setting of the server must appear here, or have a reason in `server/holdfast/tests/source/settings.rs`.

/// One option of a run's set-up, with the values from which a seed chooses.
pub(super) struct Choice {
    pub name: &'static str,
    /// The alternatives, as (name, flags). Each name is unique among all choices. The `--nemesis` lists of the chosen
    /// values are joined. The flags after `--` go to the nodes.
    pub values: &'static [(&'static str, &'static str)],
}

/// The flags of every run. The nodes share one machine.
pub(super) const ALWAYS: &str =
    "--audit --beside=election --faults-min=1 --blast-radius=all -- --worker-threads=2";

/// `UPGRADED` needs `--old-bin`, and the next two values need root. Without that, the choice's first value is used.
pub(super) const UPGRADED: &str = "upgraded";
pub(super) const DISK_IMAGES: &str = "disk-images";
pub(super) const COPY_TO_TIGHT_DISK: &str = "copy-to-tight-disk";

#[rustfmt::skip]
pub(super) const CHOICES: &[Choice] = &[
    // Each name lists the number of founders in each zone.
    Choice { name: "sites", values: &[
        ("4", "--nodes=4 --zones=1"),
        ("2+2", "--nodes=4 --zones=2"),
        ("3+2", "--nodes=5 --zones=2"),
        ("1+1+1", "--nodes=3"),
        ("2+2+1", "--nodes=5 --zones=3"),
        ("1+1+1+1+1", "--nodes=5"),
        ("2+1+1+1+1", "--nodes=6 --zones=5"),
    ] },
    Choice { name: "distance", values: &[
        ("near", ""),
        ("far", "--rtt-ms=20 -- --worst-voter-rtt-ms=20"),
    ] },
    Choice { name: "roles", values: &[
        ("full-nodes", ""),
        ("arbiter", "--arbiter"),
        ("reader", "--reader"),
        ("spare", "--spares=zone-a --nemesis=join"),
    ] },
    Choice { name: "start", values: &[
        ("start", ""),
        ("as-etcd", "--as-etcd"),
    ] },
    Choice { name: "peers", values: &[
        ("peer-addresses", ""),
        ("peer-names", "--peer-names"),
    ] },
    Choice { name: "release", values: &[
        ("one-release", ""),
        (UPGRADED, "--nemesis=upgrade"),
    ] },
    Choice { name: "engine", values: &[
        ("lsm-tree", ""),
        ("sled", "-- --storage-engine=sled"),
    ] },
    Choice { name: "disks", values: &[
        ("directories", ""),
        (DISK_IMAGES, "--disk-images -- --reserve-bytes=64MiB"),
    ] },
    Choice { name: "memory", values: &[
        ("default-memory", ""),
        ("least-memory", "-- --memory-bytes=128MiB"),
    ] },
    Choice { name: "flushes", values: &[
        ("default-flushes", ""),
        ("short-flushes", "-- --flush-interval-ms=20 --table-bytes-max=4MiB --cache-bytes=4MiB"),
    ] },
    Choice { name: "log", values: &[
        ("default-log", ""),
        ("short-log", "-- --log-entries-max=20 --log-bytes-max=8MiB --log-segment-bytes=4MiB \
            --node-log-bytes-max=48MiB --max-payload-entries=8 --snapshot-bytes-per-second-max=16MiB"),
    ] },
    Choice { name: "values", values: &[
        ("small-values", ""),
        ("mixed-values", "--mixed-values"),
    ] },
    Choice { name: "upkeep", values: &[
        ("no-upkeep", ""),
        ("compact-and-defrag", "--nemesis=compact,defrag"),
        ("auto-compaction", "-- --auto-compaction-mode=periodic --auto-compaction-retention=3s"),
        ("backup", "--backup"),
        ("remove", "--nemesis=remove"),
        ("move-home", "--nemesis=move-home"),
        ("change-voters", "--nemesis=change-voters"),
    ] },
    Choice { name: "tuning", values: &[
        ("untuned", ""),
        ("short-timers", "-- --heartbeat-interval-ms=250 --election-timeout-min-ms=1500 \
            --election-timeout-max-ms=2000 --quorum-loss-probe-interval-ms=4s --watch-progress-notify-interval=100ms"),
        ("short-queues", "-- --proposals-in-flight-max=16 --proposals-in-flight-bytes-max=4MiB --reads-waiting-max=1024 \
            --forward-queue-requests-max=16 --retry-clients-max=16 --retry-bytes-max=1MiB \
            --request-bytes-max=1200KiB --txn-ops-max=101"),
        // The load stays below these limits, so a refusal shows that a fault has left a usage counter too high.
        ("client-limits", "-- --address-connections-max=200 --address-requests-per-second-max=2000 \
            --address-watches-max=40 --user-connections-max=200 --user-requests-per-second-max=2000 \
            --user-watches-max=40 --auth-staleness-max-ms=3s"),
        ("audit-log", "-- --audit-to=stdout --audit-keys=true --log-format=json"),
    ] },
    Choice { name: "switches", values: &[
        ("all-on", ""),
        ("flip-switches", "--nemesis=flip-switches"),
        ("one-process", "-- --memory-process=false"),
    ] },
    Choice { name: "entrance", values: &[
        ("nodes", ""),
        ("forwarders", "--through=forwarders"),
        ("proxy", "--through=proxy"),
    ] },
    Choice { name: "protocol", values: &[
        ("grpc", ""),
        ("json", "--json"),
    ] },
    Choice { name: "transport", values: &[
        ("plain", ""),
        ("tls", "--tls -- --tls-max-version=TLS1.2"),
        ("strict-tls", "--tls --revocation -- --tls-min-version=TLS1.3 --peer-client-cert-auth=true"),
    ] },
    Choice { name: "users", values: &[
        ("no-users", ""),
        ("simple-tokens", "--users"),
        ("jwt", "--users --sign-in=jwt"),
        ("user-certificates", "--users --sign-in=certificate"),
    ] },
    Choice { name: "keyspace", values: &[
        ("default-keyspace", ""),
        ("by-header", "--keyspaces=1 --keyspace-by=header"),
        ("by-host", "--keyspaces=1 --keyspace-by=host -- --keyspace-domains=example.com,localhost"),
        ("by-user", "--keyspaces=1 --keyspace-by=user"),
    ] },
    Choice { name: "workload", values: &[
        ("register", "--workload=register --rate=100"),
        ("set", "--workload=set --rate=100 --ops-per-key=50"),
        ("append", "--workload=append --rate=100"),
        ("bank", "--workload=bank --rate=100"),
        ("counter-retry", "--workload=counter-retry --rate=100 --timeout=10s"),
        ("stale", "--workload=stale --rate=100"),
        ("long-ranges", "--workload=register --long-ranges --rate=30"),
    ] },
    Choice { name: "beside", values: &[
        ("watch", "--beside=watch"),
        ("lease", "--beside=lease"),
        ("lock", "--beside=lock"),
    ] },
    Choice { name: "node faults", values: &[
        ("kill", "--nemesis=kill"),
        ("silent-kill", "--nemesis=silent-kill"),
        ("pause", "--nemesis=pause"),
        ("restart", "--nemesis=restart,move-leader"),
        ("power", "--nemesis=power"),
        ("disk", "--nemesis=disk"),
        ("stuck-disk", "--nemesis=stuck-disk"),
        ("scarcity", "--nemesis=scarcity"),
        ("clock", "--nemesis=clock"),
        ("damage", "--nemesis=damage"),
        ("lost-memory", "--nemesis=memory"),
    ] },
    Choice { name: "link faults", values: &[
        ("good-links", ""),
        ("partition", "--nemesis=partition"),
        ("zone", "--nemesis=zone"),
        ("slow", "--nemesis=slow"),
        ("direction", "--nemesis=direction"),
        ("large-packets", "--nemesis=large-packets"),
    ] },
    // A long fault outlasts the leases, and Raft's own timers.
    Choice { name: "length of faults", values: &[
        ("short-faults", "--hold=1500ms --interval=1500ms --time=10s"),
        ("long-faults", "--hold=9s --interval=4s --time=14s"),
    ] },
];

/// Choices that depend on the values of `CHOICES`. They are drawn afterwards, and cycle through their allowed values.
#[rustfmt::skip]
pub(super) const DEPENDENT_CHOICES: &[Choice] = &[
    Choice { name: "cut", values: &[
        ("no-cut", ""),
        ("cut-home", "--cut-home=nothing"),
        ("cut-home-restart", "--cut-home=restart"),
        ("cut-home-power", "--cut-home=power"),
        ("cut-home-old-disk", "--cut-home=old-disk"),
        ("cut-home-revocation", "--cut-home=revocation"),
        ("cut-home-backup", "--cut-home=backup --backup"),
    ] },
    // The default home is the first zone, which has the most nodes.
    Choice { name: "home", values: &[
        ("home-a", ""),
        ("home-b", "--home=zone-b"),
    ] },
    Choice { name: "survival goal", values: &[
        ("default-goal", ""),
        ("survive-node", "--survive=node"),
        ("survive-zone", "--survive=zone"),
    ] },
    Choice { name: "stale rights", values: &[
        ("default-rights", ""),
        ("stale-refuse", "--stale-rights=refuse"),
        ("stale-serve", "--stale-rights=serve"),
    ] },
    Choice { name: "copy", values: &[
        ("no-copy", ""),
        ("copy-under-writes", "--in-copy=writes"),
        (COPY_TO_TIGHT_DISK, "--in-copy=tight-disk"),
        ("copy-over-broken-link", "--in-copy=broken-link"),
    ] },
];

/// Combinations of values that no run may have. A name that ends with `*` matches every name with that prefix.
pub(super) const EXCLUDED: &[&[&str]] = &[
    // In these excluded pairs, the second value needs more zones than the first has.
    &["4", "far"],
    &["4", "zone"],
    &["4", "arbiter"],
    &["2+2", "arbiter"],
    &["3+2", "arbiter"],
    &["4", "move-home"],
    &["4", "cut-home*"],
    &["4", "home-b"],
    &["4", "survive-zone"],
    &["2+2", "survive-zone"],
    &["3+2", "survive-zone"],
    // In these excluded pairs, the second value needs more nodes than the first has.
    &["1+1+1", "remove"],
    &["1+1+1", "change-voters"],
    &["2+2", "change-voters"],
    &["4", "change-voters"],
    // In these excluded pairs, the second value needs a keyspace that the run has created.
    &["default-keyspace", "move-home"],
    &["default-keyspace", "change-voters"],
    &["default-keyspace", "cut-home*"],
    &["default-keyspace", "home-b"],
    &["default-keyspace", "survive-*"],
    &["default-keyspace", "stale-*"],
    // `--cut-home` is slow, so use it only if the home zone can hold a quorum by itself.
    &["cut-home*", "1+1+1"],
    &["cut-home*", "1+1+1+1+1"],
    &["cut-home*", "2+1+1+1+1", "home-b"],
    &["cut-home*", "survive-zone"],
    // Here every founder has a replica, so no node would have to forward.
    &["forwarders", "1+1+1"],
    &["forwarders", "default-keyspace"],
    // The node that is removed may be the only node without a replica.
    &["forwarders", "remove"],
    &["by-user", "no-users"],
    &["stale-*", "no-users"],
    &["cut-home-revocation", "no-users"],
    &["user-certificates", "plain"],
    &["copy-*", "default-log"],
    &[COPY_TO_TIGHT_DISK, "directories"],
    // The lists of `append` are not padded, so they cannot have mixed sizes.
    &["append", "mixed-values"],
    // The checker of watches must know when a compaction ran.
    &["watch", "auto-compaction"],
    // The last release has no kill switches.
    &[UPGRADED, "flip-switches"],
    &[UPGRADED, "one-process"],
    // The last release also lacks the setting `stale_rights`.
    &[UPGRADED, "stale-serve"],
    // `--cut-home` runs after the upgrade and the other faults, which may have removed a node permanently.
    &[UPGRADED, "cut-home-old-disk", "damage"],
    &[UPGRADED, "cut-home-old-disk", "lost-memory"],
    &[UPGRADED, "cut-home-old-disk", "remove"],
    // With the last release, a real power cut can destroy the state of sled.
    &[UPGRADED, "sled", "power"],
];
