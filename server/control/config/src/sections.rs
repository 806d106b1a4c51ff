//! The sections of the configuration, with the type, unit and default of every value.
//!
//! The section `[node]` is in [`node_section`](super::node_section).

use std::time::Duration;

use holdfast_settings::value;
use serde::{Deserialize, Serialize};

use super::{
    AuditConfig, AuthConfig, BackupConfig, ClientsConfig, CompactionConfig, ConsoleConfig,
    EtcdConfig, RestoreConfig, TlsConfig, TracesConfig, node_section::NodeConfig,
};
use crate::{limits, setting::section};

/// The configuration of a node. After [`Config::resolve`]:
///
/// - every rule of [`Config::resolve`] holds;
/// - either the node joins a cluster, or `cluster.members` contains this node;
/// - no advertised URL is empty, and none ends with a slash.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The identity of this node and its addresses.
    pub node: NodeConfig,
    /// The cluster as it is first created.
    pub cluster: ClusterConfig,
    /// TLS certificates of the client port and the peer port.
    pub tls: TlsConfig,
    /// Tokens and passwords.
    pub auth: AuthConfig,
    /// The audit log.
    pub audit: AuditConfig,
    /// Limits per client.
    pub clients: ClientsConfig,
    /// Timing and retention of the Raft groups.
    pub raft: RaftConfig,
    /// Bounds that an operator may change.
    pub limits: LimitsConfig,
    /// Log segments, memory tables and the engine.
    pub storage: StorageConfig,
    /// The placement of the replicas of keyspaces.
    pub placement: PlacementConfig,
    /// How much history keyspaces keep by default.
    pub compaction: CompactionConfig,
    /// Scheduled and continuous backup.
    pub backup: BackupConfig,
    /// The backup with which a new cluster begins.
    pub restore: RestoreConfig,
    /// How the node appears to the tools of etcd.
    pub etcd: EtcdConfig,
    /// The web console.
    pub console: ConsoleConfig,
    /// OpenTelemetry traces.
    pub traces: TracesConfig,
    /// What the process writes to standard error.
    pub log: LogConfig,
    /// Which values of `node` no operator has given.
    #[serde(skip)]
    pub defaulted: Defaulted,
    /// Set for a node that runs as `etcd`. It is no setting.
    #[serde(skip)]
    pub etcd_directory: Option<crate::EtcdDirectory>,
}

/// The values that are only defaults. A member keeps what its cluster has recorded instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Defaulted {
    /// `node.name` is a default.
    pub name: bool,
    /// `node.zone` is a default.
    pub zone: bool,
}

section! {
    /// The initial cluster. All initial members must have the same values.
    pub struct ClusterConfig in "cluster" {
        /// Name of the cluster. Nodes with a different cluster name or different initial members cannot connect.
        /// A node that joins may have an empty name if the cluster has added its peer URL before.
        name: String = "holdfast".to_owned(), Text, "cluster-name";
        /// Client URLs of nodes of a running cluster that this node joins. Keep the flag when you restart the node. May
        /// be repeated.
        join: Vec<String> = Vec::new(), Urls, "join", "none: this node founds a cluster";
        /// Like --join, with peer URLs. The list may include this node. May be repeated.
        join_peers: Vec<String> = Vec::new(), Urls, "join-peers", "none";
        /// The nodes that found the cluster, including this one. Use the same list on each of them. Later nodes use
        /// --join. A founder with an empty client URL reports that and its zone when it has started. May be repeated.
        members: Vec<Member> = Vec::new(), Members, "initial-cluster", "this node alone";
        /// Peer URLs change only with `etcdctl member update`. --advertise-peer-url then counts only at the first start.
        fixed_peer_urls: bool = false, Switch, "fixed-peer-urls";
        /// If this node finds no quorum at its start, it recovers the cluster from its own data, as the only member.
        /// Writes may be lost. `holdfast recover` shows which, and can use several survivors.
        force_new: bool = false, Switch, "force-new-cluster";
        /// The revisions that --force-new-cluster skips. Choose more than the lost members can have written, or clients
        /// see a revision twice. With 0, it jumps to a revision that is safe, and has more than 32 bits.
        revision_bump: u32 = 0, Integer, "revision-bump";
    }
}

impl ClusterConfig {
    /// Returns whether the node joins a running cluster, instead of founding one.
    pub fn joins(&self) -> bool {
        !(self.join.is_empty() && self.join_peers.is_empty())
    }
}

/// An initial member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// The member id of the node, 1 or more.
    #[serde(deserialize_with = "value::number")]
    pub id: u64,
    /// Failure domain of the node.
    pub zone: String,
    /// The URL at which other nodes reach the member.
    pub peer_url: String,
    /// The URL at which clients reach the member. If it is empty, the member reports it later.
    pub client_url: String,
    /// The name of the member, if the list has one, as that of etcd does. Otherwise the member reports it later.
    #[serde(skip)]
    pub name: Option<String>,
}

section! {
    /// Timing and retention of the Raft groups.
    ///
    /// The timeouts are a fallback. The failure detector starts an election long before they expire if the leader is
    /// down, unreachable or stalled.
    pub struct RaftConfig in "raft" {
        /// Time between a leader's heartbeats. Must be less than half of the minimum election timeout.
        heartbeat_interval_ms: u64 = 1_000, Millis, "heartbeat-interval-ms";
        // Without the failure detector, a new election starts (max + min) to 2 × max after the leader's last message.
        /// Minimum time from the end of the leader's lease to an election. Must be at least ten times the worst round
        /// trip between voters.
        election_timeout_min_ms: u64 = 3_000, Millis, "election-timeout-min-ms";
        /// Maximum time from the end of the leader's lease to an election, and the length of that lease. Election
        /// timeouts are a fallback: the failure detector usually replaces a failed leader much sooner.
        election_timeout_max_ms: u64 = 5_000, Millis, "election-timeout-max-ms";
        /// How often a leader without a quorum tries to reach one. Must be at least twice the maximum election timeout.
        quorum_loss_probe_interval_ms: u64 = 0,
            Millis, "quorum-loss-probe-interval-ms", "twice the maximum election timeout";
        /// Your measured round-trip time to the farthest voter. The election timeout is checked against it.
        worst_voter_rtt_ms: u64 = 1, Millis, "worst-voter-rtt-ms";
        /// Maximum number of log entries in one message to a follower.
        max_payload_entries: u64 = limits::APPEND_ENTRIES_DEFAULT, Integer, "max-payload-entries";
        // The bound counts log entries, not writes: commands that arrive together share one entry.
        /// Number of log entries that a keyspace keeps after flushing them. A follower that is further behind gets a
        /// snapshot.
        log_entries_max: u64 = limits::LOG_ENTRIES_DEFAULT, Integer, "log-entries-max";
        /// Size of the log entries that a keyspace keeps after flushing them. A follower that is further behind gets a
        /// snapshot.
        log_bytes_max: u64 = limits::LOG_BYTES_DEFAULT, Bytes, "log-bytes-max";
    }
}

impl RaftConfig {
    /// `heartbeat_interval_ms` as a duration.
    pub fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(self.heartbeat_interval_ms)
    }

    /// `election_timeout_min_ms` as a duration.
    pub fn election_timeout_min(&self) -> Duration {
        Duration::from_millis(self.election_timeout_min_ms)
    }

    /// `election_timeout_max_ms` as a duration.
    pub fn election_timeout_max(&self) -> Duration {
        Duration::from_millis(self.election_timeout_max_ms)
    }

    /// `quorum_loss_probe_interval_ms` as a duration.
    pub fn quorum_loss_probe_interval(&self) -> Duration {
        Duration::from_millis(self.quorum_loss_probe_interval_ms)
    }
}

section! {
    /// Bounds that an operator may change. The other bounds are constants in each crate's `limits` module.
    pub struct LimitsConfig in "limits" {
        /// Memory that the node may use. The sizes of its caches and budgets follow from it.
        memory_bytes: u64 = 0, Bytes, "memory-bytes", "the limit of the container, or half of the machine's memory";
        /// Maximum size of a client request. Larger requests fail with InvalidArgument, as in etcd.
        request_bytes_max: usize = limits::REQUEST_BYTES_DEFAULT as usize, Bytes, "request-bytes-max";
        /// Maximum number of operations in each list of a transaction. Larger transactions fail with InvalidArgument,
        /// as in etcd.
        txn_ops_max: usize = limits::TXN_OPS_DEFAULT, Integer, "txn-ops-max";
        /// Quota of the keyspace default. It is set when the cluster is founded, and when a node restarts with another
        /// value.
        default_bytes_max: u64 = 0, Bytes, "default-bytes-max", "no quota";
        /// Open requests and streams of one HTTP/2 connection. Further ones wait in the client.
        connection_streams_max: u32 = 0, Integer, "connection-streams-max", "the most that a node allows";
        /// Maximum number of pending writes per keyspace on this node. Further writes fail with ResourceExhausted and
        /// have no effect.
        proposals_in_flight_max: usize = limits::PROPOSALS_IN_FLIGHT_DEFAULT, Integer, "proposals-in-flight-max";
        /// Maximum total size of pending writes per keyspace on this node. Further writes fail with ResourceExhausted
        /// and have no effect.
        proposals_in_flight_bytes_max: usize = 0,
            Bytes, "proposals-in-flight-bytes-max", "1/32 of limits.memory_bytes, at most 64 MiB";
        /// Maximum number of waiting linearizable reads per keyspace on this node. Further reads fail with
        /// ResourceExhausted.
        reads_waiting_max: usize = limits::READS_WAITING_DEFAULT, Integer, "reads-waiting-max";
        /// Maximum number of requests queued for one other node. Further requests fail with ResourceExhausted and have
        /// no effect.
        forward_queue_requests_max: usize = limits::FORWARD_QUEUE_REQUESTS_DEFAULT,
            Integer, "forward-queue-requests-max";
        /// Maximum amount of snapshot data that this node sends per second.
        snapshot_bytes_per_second_max: u64 = limits::SNAPSHOT_BYTES_PER_SECOND_DEFAULT,
            Bytes, "snapshot-bytes-per-second-max";
        /// Number of clients per keyspace that can safely retry writes. At the limit, the client that has been idle
        /// longest must register again. Applies to new keyspaces only.
        retry_clients_max: usize = limits::RETRY_CLIENTS_DEFAULT, Integer, "retry-clients-max";
        /// Total size of the responses that a keyspace keeps for retries. At the limit, the clients that have been idle
        /// longest must register again. Applies to new keyspaces only.
        retry_bytes_max: u64 = limits::RETRY_BYTES_DEFAULT, Bytes, "retry-bytes-max";
        /// Time between two progress notifications of a watch that asks for them and gets no events. As in etcd, 0
        /// selects the default, and a time below 100ms counts as 100ms.
        watch_progress_notify_interval_ms: u64 = limits::WATCH_PROGRESS_INTERVAL_MS_DEFAULT,
            Millis, "watch-progress-notify-interval";
    }
}

impl LimitsConfig {
    /// `watch_progress_notify_interval_ms` as the duration that applies.
    pub fn watch_progress_notify_interval(&self) -> Duration {
        Duration::from_millis(match self.watch_progress_notify_interval_ms {
            0 => limits::WATCH_PROGRESS_INTERVAL_MS_DEFAULT,
            ms => ms.max(limits::WATCH_PROGRESS_INTERVAL_MS_MIN),
        })
    }
}

section! {
    /// Log segments, memory tables and the engine. There is no switch that turns fsync off.
    pub struct StorageConfig in "storage" {
        /// Storage engine: lsm-tree or sled. After a change, the next start copies the data to the new engine.
        engine: EngineName = EngineName::LsmTree, Choice(&["sled", "lsm-tree"]), "storage-engine";
        /// Size of each preallocated log file. Must hold two requests of the maximum size; the default grows
        /// to that.
        log_segment_bytes: u64 = limits::LOG_SEGMENT_BYTES_DEFAULT, Bytes, "log-segment-bytes";
        /// Maximum total size of this node's log files. Above it, old entries are repacked or deleted. A follower that
        /// needs deleted entries gets a snapshot.
        log_bytes_max: u64 = 0, Bytes, "node-log-bytes-max", "twice raft.log_bytes_max plus eight segments";
        /// Size of the write buffer that all keyspaces share. A second buffer of this size is used during a flush.
        /// Writes wait when both are full.
        table_bytes_max: u64 = 0, Bytes, "table-bytes-max", "1/64 of limits.memory_bytes, at most 32 MiB";
        /// Size of the storage engine's read cache.
        cache_bytes: u64 = 0, Bytes, "cache-bytes", "from limits.memory_bytes; 160 MiB at 2 GiB";
        /// Disk space to keep free, capped at a quarter of the disk. With less free space, writes that add data fail
        /// with ResourceExhausted. Deletes and compactions still work.
        reserve_bytes: u64 = limits::RESERVE_BYTES_DEFAULT, Bytes, "reserve-bytes";
        /// Maximum time before writes are flushed to the storage engine. Acknowledged writes are already durable in the
        /// log.
        flush_interval_ms: u64 = 5_000, Millis, "flush-interval-ms";
    }
}

/// A storage engine of the state store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EngineName {
    /// sled 0.34.
    Sled,
    /// lsm-tree 3, the tree under fjall.
    LsmTree,
}

impl StorageConfig {
    /// `flush_interval_ms` as a duration.
    pub fn flush_interval(&self) -> Duration {
        Duration::from_millis(self.flush_interval_ms)
    }
}

section! {
    /// The placement of the replicas of keyspaces. The values on the leader of the group `system` apply.
    pub struct PlacementConfig in "placement" {
        /// How long a node must be unreachable before its replicas move to other nodes. Moving copies the data, so
        /// allow enough time for a reboot.
        dead_after_ms: u64 = 300_000, Millis, "dead-after-ms";
        /// How long all nodes of a zone must be unreachable before any replica moves off an unreachable node.
        zone_dead_after_ms: u64 = 0, Millis, "zone-dead-after-ms", "six times placement.dead_after_ms";
        /// As in etcd, each member that may vote does so in `system` and `default`, and takes clients only then. Their
        /// leaders stay where they are. Use the same value on all nodes.
        all_vote: bool = false, Switch, "all-vote";
    }
}

impl PlacementConfig {
    /// `dead_after_ms` as a duration.
    pub fn dead_after(&self) -> Duration {
        Duration::from_millis(self.dead_after_ms)
    }

    /// `zone_dead_after_ms` as a duration, or its default.
    pub fn zone_dead_after(&self) -> Duration {
        match self.zone_dead_after_ms {
            0 => self.dead_after().saturating_mul(6),
            ms => Duration::from_millis(ms),
        }
    }
}

section! {
    /// What the process writes to standard error.
    pub struct LogConfig in "log" {
        // The default silences openraft, which logs hundreds of failed messages per second for an unreachable peer.
        /// What to log: error, warn, info, debug, trace, off, or a filter such as
        /// info,holdfast_consensus::raft=debug.
        level: String = "info,openraft=error,lsm_tree=warn".to_owned(), Text, "log-level";
        /// Format of log lines: plain, json, or etcd, which is JSON with etcd's fields.
        format: LogFormat = LogFormat::Plain, Choice(&["plain", "json", "etcd"]), "log-format";
        /// Where the log goes: stderr, stdout, or a file to append to. May be repeated.
        outputs: Vec<String> = Vec::new(), Names, "log-outputs", "stderr";
    }
}

/// Form of the log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One line of text per event.
    Plain,
    /// One JSON object per event.
    Json,
    /// One JSON object per event, with `level`, `ts` and `msg` as in etcd.
    Etcd,
}

impl Config {
    /// Reads a configuration from the text of a TOML file, without checking the rules.
    pub fn from_toml(text: &str) -> Result<Config, toml::de::Error> {
        toml::from_str(text)
    }

    /// Writes the configuration as the text of a TOML file that [`Config::from_toml`] reads back.
    pub fn to_toml(&self) -> String {
        toml::to_string_pretty(self).expect("numbers, strings and addresses have a form in TOML")
    }

    /// Returns this node's entry in the list of initial members.
    pub fn this_member(&self) -> Option<&Member> {
        self.cluster
            .members
            .iter()
            .find(|member| member.id == self.node.id)
    }
}
