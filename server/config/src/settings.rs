//! The list of all settings.
//!
//! The list generates the flags of `holdfast start`, their help with default and unit, the names of the environment
//! variables, and the paths in the TOML file. A test checks that the list and [`Config`](super::Config) have the same
//! values.

pub use super::kind::Kind;

/// One value of the configuration.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// Section of the TOML file.
    pub section: &'static str,
    /// Name in the section.
    pub name: &'static str,
    /// Flag of `holdfast start`, without the dashes.
    pub flag: &'static str,
    /// Kind of the value.
    pub kind: Kind,
    /// What the default is, when it is not simply a value; empty when there is none.
    pub default: Option<&'static str>,
    /// What it does, with the behaviour at the bound if it is one.
    pub help: &'static str,
}

impl Setting {
    /// Path of the field, such as `raft.heartbeat_interval_ms`.
    pub fn field(&self) -> String {
        format!("{}.{}", self.section, self.name)
    }

    /// Name of the environment variable, such as `HOLDFAST_RAFT_HEARTBEAT_INTERVAL_MS`.
    pub fn variable(&self) -> String {
        format!("HOLDFAST_{}_{}", self.section, self.name).to_uppercase()
    }
}

const fn setting(
    section: &'static str,
    name: &'static str,
    flag: &'static str,
    kind: Kind,
    default: Option<&'static str>,
    help: &'static str,
) -> Setting {
    Setting {
        section,
        name,
        flag,
        kind,
        default,
        help,
    }
}

/// Everything that can be configured, in the order of `--help`.
pub const SETTINGS: &[Setting] = &[
    setting(
        "node",
        "id",
        "id",
        Kind::Integer,
        Some(""),
        "Number of this node in --initial-cluster, 1 or more. Leave it out with --join",
    ),
    setting(
        "node",
        "name",
        "name",
        Kind::Text,
        Some("node- and its first member id"),
        "Name of this node. A node that joins with the name of a member that is down takes its place",
    ),
    setting(
        "node",
        "rejoin",
        "rejoin",
        Kind::Choice(&["auto", "never"]),
        None,
        "What to do if the data directory is empty, old, foreign or damaged: auto gets a new member id and copies the data from other nodes; never stays out of the cluster",
    ),
    setting(
        "node",
        "zone",
        "zone",
        Kind::Text,
        Some(""),
        "Failure domain of this node, such as its data centre",
    ),
    setting(
        "node",
        "data_dir",
        "data-dir",
        Kind::Text,
        Some(""),
        "Directory for all data of this node. Each node needs its own",
    ),
    setting(
        "node",
        "client_addr",
        "client-addr",
        Kind::Addresses,
        None,
        "Addresses to listen on for clients. May be repeated",
    ),
    setting(
        "node",
        "advertise_client_url",
        "advertise-client-url",
        Kind::Text,
        Some("http:// and the client address"),
        "URL at which clients reach this node. Required if the client address is a wildcard such as 0.0.0.0",
    ),
    setting(
        "node",
        "peer_addr",
        "peer-addr",
        Kind::Address,
        None,
        "Address to listen on for other nodes",
    ),
    setting(
        "node",
        "advertise_peer_url",
        "advertise-peer-url",
        Kind::Text,
        Some("http:// and the peer address"),
        "URL at which other nodes reach this node. Required if the peer address is a wildcard such as 0.0.0.0",
    ),
    setting(
        "node",
        "peer_routes",
        "peer-route",
        Kind::Routes,
        Some("the peers' own URLs"),
        "Connect to another node at this URL instead of its advertised one, for example through a tunnel or a proxy. May be repeated",
    ),
    setting(
        "node",
        "worker_threads",
        "worker-threads",
        Kind::Integer,
        Some("one for each core"),
        "Number of threads for requests and replication. If nodes share a machine, divide its cores among them",
    ),
    setting(
        "node",
        "keyspace_domains",
        "keyspace-domains",
        Kind::Domains,
        Some("localhost"),
        "Domains whose subdomains select a keyspace. With example.com, a request to orders.example.com uses the keyspace `orders`",
    ),
    setting(
        "cluster",
        "name",
        "cluster-name",
        Kind::Text,
        None,
        "Name of the cluster. Nodes with a different cluster name or different initial members cannot connect",
    ),
    setting(
        "cluster",
        "join",
        "join",
        Kind::Urls,
        Some("none: this node founds a cluster"),
        "Client URLs of nodes of a running cluster that this node joins. Keep the flag when you restart the node. May be repeated",
    ),
    setting(
        "cluster",
        "members",
        "initial-cluster",
        Kind::Members,
        Some("this node alone"),
        "The nodes that found the cluster, including this one. Use the same list on each of them. Later nodes use --join. May be repeated",
    ),
    setting(
        "raft",
        "heartbeat_interval_ms",
        "heartbeat-interval-ms",
        Kind::Millis,
        None,
        "Time between a leader's heartbeats. Must be less than half of the minimum election timeout",
    ),
    setting(
        "raft",
        "election_timeout_min_ms",
        "election-timeout-min-ms",
        Kind::Millis,
        None,
        "Minimum time from the end of the leader's lease to an election. Must be at least ten times the worst round trip between voters",
    ),
    setting(
        "raft",
        "election_timeout_max_ms",
        "election-timeout-max-ms",
        Kind::Millis,
        None,
        "Maximum time from the end of the leader's lease to an election, and the length of that lease. Election timeouts are a fallback: the failure detector usually replaces a failed leader much sooner",
    ),
    setting(
        "raft",
        "quorum_loss_probe_interval_ms",
        "quorum-loss-probe-interval-ms",
        Kind::Millis,
        Some("twice the maximum election timeout"),
        "How often a leader without a quorum tries to reach one. Must be at least twice the maximum election timeout",
    ),
    setting(
        "raft",
        "worst_voter_rtt_ms",
        "worst-voter-rtt-ms",
        Kind::Millis,
        None,
        "Your measured round-trip time to the farthest voter. The election timeout is checked against it",
    ),
    setting(
        "raft",
        "max_payload_entries",
        "max-payload-entries",
        Kind::Integer,
        None,
        "Maximum number of log entries in one message to a follower",
    ),
    setting(
        "raft",
        "log_entries_max",
        "log-entries-max",
        Kind::Integer,
        None,
        "Number of log entries that a keyspace keeps after flushing them. A follower that is further behind gets a snapshot",
    ),
    setting(
        "raft",
        "log_bytes_max",
        "log-bytes-max",
        Kind::Bytes,
        None,
        "Size of the log entries that a keyspace keeps after flushing them. A follower that is further behind gets a snapshot",
    ),
    setting(
        "limits",
        "request_bytes_max",
        "request-bytes-max",
        Kind::Bytes,
        None,
        "Maximum size of a client request. Larger requests fail with InvalidArgument, as in etcd",
    ),
    setting(
        "limits",
        "txn_ops_max",
        "txn-ops-max",
        Kind::Integer,
        None,
        "Maximum number of operations in each list of a transaction. Larger transactions fail with InvalidArgument, as in etcd",
    ),
    setting(
        "limits",
        "proposals_in_flight_max",
        "proposals-in-flight-max",
        Kind::Integer,
        None,
        "Maximum number of pending writes per keyspace on this node. Further writes fail with ResourceExhausted and have no effect",
    ),
    setting(
        "limits",
        "proposals_in_flight_bytes_max",
        "proposals-in-flight-bytes-max",
        Kind::Bytes,
        None,
        "Maximum total size of pending writes per keyspace on this node. Further writes fail with ResourceExhausted and have no effect",
    ),
    setting(
        "limits",
        "reads_waiting_max",
        "reads-waiting-max",
        Kind::Integer,
        None,
        "Maximum number of waiting linearizable reads per keyspace on this node. Further reads fail with ResourceExhausted",
    ),
    setting(
        "limits",
        "forward_queue_requests_max",
        "forward-queue-requests-max",
        Kind::Integer,
        None,
        "Maximum number of requests queued for one other node. Further requests fail with ResourceExhausted and have no effect",
    ),
    setting(
        "limits",
        "snapshot_bytes_per_second_max",
        "snapshot-bytes-per-second-max",
        Kind::Bytes,
        None,
        "Maximum amount of snapshot data that this node sends per second",
    ),
    setting(
        "limits",
        "retry_clients_max",
        "retry-clients-max",
        Kind::Integer,
        None,
        "Number of clients per keyspace that can safely retry writes. At the limit, the client that has been idle longest must register again. Applies to new keyspaces only",
    ),
    setting(
        "limits",
        "retry_bytes_max",
        "retry-bytes-max",
        Kind::Bytes,
        None,
        "Total size of the responses that a keyspace keeps for retries. At the limit, the clients that have been idle longest must register again. Applies to new keyspaces only",
    ),
    setting(
        "storage",
        "engine",
        "storage-engine",
        Kind::Choice(&["sled", "lsm-tree"]),
        None,
        "Storage engine: lsm-tree or sled. After a change, the next start copies the data to the new engine",
    ),
    setting(
        "storage",
        "log_segment_bytes",
        "log-segment-bytes",
        Kind::Bytes,
        None,
        "Size of each preallocated log file. Must hold two requests of the maximum size",
    ),
    setting(
        "storage",
        "log_bytes_max",
        "node-log-bytes-max",
        Kind::Bytes,
        Some("twice raft.log_bytes_max plus eight segments"),
        "Maximum total size of this node's log files. Above it, old entries are repacked or deleted. A follower that needs deleted entries gets a snapshot",
    ),
    setting(
        "storage",
        "table_bytes_max",
        "table-bytes-max",
        Kind::Bytes,
        None,
        "Size of the write buffer that all keyspaces share. A second buffer of this size is used during a flush. Writes wait when both are full",
    ),
    setting(
        "storage",
        "cache_bytes",
        "cache-bytes",
        Kind::Bytes,
        None,
        "Size of the storage engine's read cache",
    ),
    setting(
        "storage",
        "reserve_bytes",
        "reserve-bytes",
        Kind::Bytes,
        None,
        "Disk space to keep free, capped at a quarter of the disk. With less free space, writes that add data fail with ResourceExhausted. Deletes and compactions still work",
    ),
    setting(
        "storage",
        "flush_interval_ms",
        "flush-interval-ms",
        Kind::Millis,
        None,
        "Maximum time before writes are flushed to the storage engine. Acknowledged writes are already durable in the log",
    ),
    setting(
        "placement",
        "dead_after_ms",
        "dead-after-ms",
        Kind::Millis,
        None,
        "How long a node must be unreachable before its replicas move to other nodes. Moving copies the data, so allow enough time for a reboot",
    ),
    setting(
        "placement",
        "zone_dead_after_ms",
        "zone-dead-after-ms",
        Kind::Millis,
        Some("six times placement.dead_after_ms"),
        "How long all nodes of a zone must be unreachable before any replica moves off an unreachable node",
    ),
    setting(
        "compaction",
        "mode",
        "auto-compaction-mode",
        Kind::Choice(&["periodic", "revision"]),
        None,
        "What the retention measures: periodic for a time, or revision for a number of revisions",
    ),
    setting(
        "compaction",
        "retention",
        "auto-compaction-retention",
        Kind::Text,
        None,
        "History that automatic compaction keeps: a time such as 30m, a number of hours, or a number of revisions. 0 keeps all. A keyspace's own setting overrides it. Use the same value on every node",
    ),
    setting(
        "log",
        "level",
        "log-level",
        Kind::Text,
        None,
        "What to log to standard error: error, warn, info, debug, trace, off, or a filter such as info,holdfast_consensus::raft=debug",
    ),
    setting(
        "log",
        "format",
        "log-format",
        Kind::Choice(&["plain", "json"]),
        None,
        "Format of log lines: plain or json",
    ),
];
