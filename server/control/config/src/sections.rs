//! The sections of the configuration, with the type, unit and default of every value.
//!
//! The section `[node]` is in [`node_section`](super::node_section).

use std::time::Duration;

use holdfast_settings::value;
use serde::{Deserialize, Serialize};

use super::{
    AuditConfig, AuthConfig, BackupConfig, ClientsConfig, CompactionConfig, ConsoleConfig,
    TlsConfig, TracesConfig, node_section::NodeConfig, quantity,
};
use crate::limits;

/// The configuration of a node. After [`Config::resolve`]:
///
/// - every rule of [`Config::resolve`] holds;
/// - either `cluster.join` is set, or `cluster.members` contains this node;
/// - no advertised URL is empty, and none ends with a slash.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The identity of this node and its addresses.
    pub node: NodeConfig,
    /// The cluster as it is first created.
    pub cluster: ClusterConfig,
    /// Certificates.
    pub tls: TlsConfig,
    /// Tokens and passwords.
    pub auth: AuthConfig,
    /// The audit log.
    pub audit: AuditConfig,
    /// What one client may use.
    pub clients: ClientsConfig,
    /// Timing and retention of the Raft groups.
    pub raft: RaftConfig,
    /// Bounds that an operator may move.
    pub limits: LimitsConfig,
    /// Log segments, memory tables and the engine.
    pub storage: StorageConfig,
    /// The placement of the replicas of keyspaces.
    pub placement: PlacementConfig,
    /// How much history keyspaces keep by default.
    pub compaction: CompactionConfig,
    /// Scheduled and continuous backup.
    pub backup: BackupConfig,
    /// The web console.
    pub console: ConsoleConfig,
    /// OpenTelemetry traces.
    pub traces: TracesConfig,
    /// What the process writes to standard error.
    pub log: LogConfig,
}

/// The initial cluster. All initial members must have the same values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterConfig {
    /// The name of the cluster.
    pub name: String,
    /// Client URLs of a running cluster that this node joins. Empty for a node that founds one.
    #[serde(deserialize_with = "value::list")]
    pub join: Vec<String>,
    /// The initial members. Empty before `resolve` means this node alone. Empty for a node that joins.
    pub members: Vec<Member>,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        ClusterConfig {
            name: "holdfast".to_owned(),
            join: Vec::new(),
            members: Vec::new(),
        }
    }
}

/// An initial member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// Number of the node.
    #[serde(deserialize_with = "value::number")]
    pub id: u64,
    /// Failure domain of the node.
    pub zone: String,
    /// How other nodes reach it.
    pub peer_url: String,
    /// How clients reach it.
    pub client_url: String,
}

/// Timing and retention of the Raft groups.
///
/// The timeouts are a fallback. The failure detector has a dead, silent or stalled leader replaced long before they
/// expire.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftConfig {
    /// Time between heartbeats of a leader, in milliseconds.
    #[serde(with = "quantity::ms")]
    pub heartbeat_interval_ms: u64,
    /// Shortest time before a voter stands for election, counted from the end of the leader's
    /// lease, in milliseconds. The lease is `election_timeout_max_ms` long: a leader that the detector
    /// does not find dead is replaced between (max + min) and 2 × max after its last sign of life.
    #[serde(with = "quantity::ms")]
    pub election_timeout_min_ms: u64,
    /// Longest time before a voter stands for election after the leader's lease, and the length of
    /// that lease, in milliseconds.
    #[serde(with = "quantity::ms")]
    pub election_timeout_max_ms: u64,
    /// How often a leader without a quorum looks for one, in milliseconds. 0 before `resolve`
    /// means twice `election_timeout_max_ms`.
    #[serde(with = "quantity::ms")]
    pub quorum_loss_probe_interval_ms: u64,
    /// Declared round trip to the farthest voter, in milliseconds.
    #[serde(with = "quantity::ms")]
    pub worst_voter_rtt_ms: u64,
    /// Most entries in one append message.
    #[serde(deserialize_with = "value::number")]
    pub max_payload_entries: u64,
    /// Entries of a group kept in the log behind its checkpoint. Commands that arrive together share one.
    #[serde(deserialize_with = "value::number")]
    pub log_entries_max: u64,
    /// Bytes of a group kept in the log behind its checkpoint.
    #[serde(with = "quantity::bytes")]
    pub log_bytes_max: u64,
}

impl Default for RaftConfig {
    fn default() -> Self {
        RaftConfig {
            heartbeat_interval_ms: 1_000,
            election_timeout_min_ms: 3_000,
            election_timeout_max_ms: 5_000,
            quorum_loss_probe_interval_ms: 0,
            worst_voter_rtt_ms: 1,
            max_payload_entries: limits::APPEND_ENTRIES_DEFAULT,
            log_entries_max: limits::LOG_ENTRIES_DEFAULT,
            log_bytes_max: limits::LOG_BYTES_DEFAULT,
        }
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

/// Bounds that an operator may change. The other bounds are constants in each crate's `limits` module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsConfig {
    /// Largest request of a client, in bytes.
    #[serde(with = "quantity::bytes")]
    pub request_bytes_max: usize,
    /// Most operations in a list of a transaction.
    #[serde(deserialize_with = "value::number")]
    pub txn_ops_max: usize,
    /// Most proposals of a group under way on this node.
    #[serde(deserialize_with = "value::number")]
    pub proposals_in_flight_max: usize,
    /// Most bytes of proposals of a group under way on this node.
    #[serde(with = "quantity::bytes")]
    pub proposals_in_flight_bytes_max: usize,
    /// Most linearizable reads of a group waiting for their read index on this node.
    #[serde(deserialize_with = "value::number")]
    pub reads_waiting_max: usize,
    /// Most requests queued for one peer.
    #[serde(deserialize_with = "value::number")]
    pub forward_queue_requests_max: usize,
    /// Most bytes of snapshots sent per second, all receivers together.
    #[serde(with = "quantity::bytes")]
    pub snapshot_bytes_per_second_max: u64,
    /// Clients whose writes a new keyspace remembers.
    #[serde(deserialize_with = "value::number")]
    pub retry_clients_max: usize,
    /// Bytes of answers that a new keyspace remembers.
    #[serde(with = "quantity::bytes")]
    pub retry_bytes_max: u64,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        LimitsConfig {
            request_bytes_max: limits::REQUEST_BYTES_DEFAULT as usize,
            txn_ops_max: limits::TXN_OPS_DEFAULT,
            proposals_in_flight_max: limits::PROPOSALS_IN_FLIGHT_DEFAULT,
            proposals_in_flight_bytes_max: limits::PROPOSALS_IN_FLIGHT_BYTES_DEFAULT as usize,
            reads_waiting_max: limits::READS_WAITING_DEFAULT,
            forward_queue_requests_max: limits::FORWARD_QUEUE_REQUESTS_DEFAULT,
            snapshot_bytes_per_second_max: limits::SNAPSHOT_BYTES_PER_SECOND_DEFAULT,
            retry_clients_max: limits::RETRY_CLIENTS_DEFAULT,
            retry_bytes_max: limits::RETRY_BYTES_DEFAULT,
        }
    }
}

/// Log segments, memory tables and the engine. There is no switch that turns fsync off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StorageConfig {
    /// The engine that stores the state on disk.
    #[serde(deserialize_with = "value::word")]
    pub engine: EngineName,
    /// Size of a segment of the log, in bytes.
    #[serde(with = "quantity::bytes")]
    pub log_segment_bytes: u64,
    /// Bytes of all files of the log of this node. 0 before `resolve` means twice
    /// `raft.log_bytes_max` and eight segments.
    #[serde(with = "quantity::bytes")]
    pub log_bytes_max: u64,
    /// Bytes of the memory tables of all groups; as much again is on its way to the disk.
    #[serde(with = "quantity::bytes")]
    pub table_bytes_max: u64,
    /// Memory for pages of the database of the node, in bytes.
    #[serde(with = "quantity::bytes")]
    pub cache_bytes: u64,
    /// Bytes that stay free on the disk, and at most a quarter of it. With less free space, writes that grow the data
    /// are refused.
    #[serde(with = "quantity::bytes")]
    pub reserve_bytes: u64,
    /// Longest time before applied entries are made durable in the checkpoint, in milliseconds.
    #[serde(with = "quantity::ms")]
    pub flush_interval_ms: u64,
}

impl Default for StorageConfig {
    fn default() -> Self {
        StorageConfig {
            engine: EngineName::LsmTree,
            log_segment_bytes: limits::LOG_SEGMENT_BYTES_DEFAULT,
            log_bytes_max: 0,
            table_bytes_max: limits::TABLE_BYTES_DEFAULT,
            cache_bytes: limits::CACHE_BYTES_DEFAULT,
            reserve_bytes: limits::RESERVE_BYTES_DEFAULT,
            flush_interval_ms: 5_000,
        }
    }
}

/// A checkpoint engine.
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

/// The placement of the replicas of keyspaces. The values on the leader of the group `system` apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PlacementConfig {
    /// Time without a sign of life after which other nodes replace a node as voter, in milliseconds.
    #[serde(with = "quantity::ms")]
    pub dead_after_ms: u64,
    /// The same while a whole zone is down. 0 means six times `dead_after_ms`.
    #[serde(with = "quantity::ms")]
    pub zone_dead_after_ms: u64,
}

impl Default for PlacementConfig {
    fn default() -> Self {
        PlacementConfig {
            dead_after_ms: 300_000,
            zone_dead_after_ms: 0,
        }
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

/// What the process writes to standard error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogConfig {
    /// The events to log: a level, or directives such as `info,holdfast_consensus::raft=debug`.
    pub level: String,
    /// The format of the lines.
    #[serde(deserialize_with = "value::word")]
    pub format: LogFormat,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig {
            // openraft tells every failed message to a peer that is away, hundreds in a second.
            level: "info,openraft=error,lsm_tree=warn".to_owned(),
            format: LogFormat::Plain,
        }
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

    /// The member of the initial cluster that is this node.
    pub fn this_member(&self) -> Option<&Member> {
        self.cluster
            .members
            .iter()
            .find(|member| member.id == self.node.id)
    }
}
