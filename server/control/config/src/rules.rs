//! The rules that a configuration must satisfy.
//!
//! A broken rule reports the field, its value and what would be correct, so the operator need not read the source.
//! Checking continues after the first problem.

mod derived;
mod initial_cluster;

pub use self::initial_cluster::{client_url_problem, name_problem, url_problem};
use super::{
    error::{ConfigError, Problem},
    quantity::{format_bytes, format_ms},
    sections::Config,
};
use crate::limits;

impl Config {
    /// Fills in derived values, then checks every rule. All problems are reported together.
    pub fn resolve(mut self) -> Result<Config, ConfigError> {
        derived::complete(&mut self);
        let problems = problems(&self);
        if problems.is_empty() {
            Ok(self)
        } else {
            Err(ConfigError::Invalid(problems))
        }
    }
}

/// Checks every rule on a configuration whose derived values are filled in.
fn problems(config: &Config) -> Vec<Problem> {
    let mut rules = Rules {
        problems: Vec::new(),
    };
    rules.node(config);
    rules.cluster(config);
    rules.raft(config);
    rules.limits(config);
    rules.storage(config);
    rules.placement(config);
    if let Err(remedy) = config.compaction.policy() {
        rules.refuse("compaction.retention", &config.compaction.retention, remedy);
    }
    rules.auth(config);
    rules.audit(config);
    for (field, value, remedy) in [
        config.backup.problems(),
        config.restore.problems(),
        config.etcd.problems(),
        config.console.problems(),
        config.traces.problems(),
        config.tls.problems(),
    ]
    .concat()
    {
        rules.refuse(field, &value, remedy);
    }
    rules.tls(config);
    rules.log(config);
    rules.problems
}

struct Rules {
    problems: Vec<Problem>,
}

impl Rules {
    fn refuse(
        &mut self,
        field: impl Into<String>,
        value: impl ToString,
        remedy: impl Into<String>,
    ) {
        let field = field.into();
        // Only the first problem of a field is reported, because later ones are its consequences.
        if self.problems.iter().any(|problem| problem.field == field) {
            return;
        }
        self.problems.push(Problem {
            field,
            value: value.to_string(),
            remedy: remedy.into(),
            origin: None,
        });
    }

    fn within(&mut self, field: &str, value: u64, min: u64, max: u64) {
        if !(min..=max).contains(&value) {
            self.refuse(field, value, format!("must be from {min} to {max}"));
        }
    }

    fn bytes_within(&mut self, field: &str, value: u64, min: u64, max: u64) {
        if !(min..=max).contains(&value) {
            let (min, max) = (format_bytes(min), format_bytes(max));
            self.refuse(
                field,
                format_bytes(value),
                format!("must be from {min} to {max}"),
            );
        }
    }

    fn bytes_at_least(&mut self, field: &str, value: u64, min: u64) {
        if value < min {
            let remedy = format!("must be at least {}", format_bytes(min));
            self.refuse(field, format_bytes(value), remedy);
        }
    }

    fn name(&mut self, field: &str, name: &str, example: &str) {
        if let Some(problem) = name_problem(name) {
            self.refuse(field, name, format!("{problem}, such as {example}"));
        }
    }

    fn raft(&mut self, config: &Config) {
        let raft = &config.raft;
        let (min, max) = (raft.election_timeout_min_ms, raft.election_timeout_max_ms);
        if raft.heartbeat_interval_ms == 0 {
            self.refuse(
                "raft.heartbeat_interval_ms",
                "0ms",
                "must be at least 1ms; 1s suits any cluster",
            );
        }
        if raft.heartbeat_interval_ms.saturating_mul(2) >= min {
            self.refuse(
                "raft.heartbeat_interval_ms",
                format_ms(raft.heartbeat_interval_ms),
                format!(
                    "must be less than half of raft.election_timeout_min_ms ({}), so that one late heartbeat \
                     does not cause an election: lower it, or raise the timeout above {}",
                    format_ms(min),
                    format_ms(raft.heartbeat_interval_ms.saturating_mul(2))
                ),
            );
        }
        if min >= max {
            self.refuse(
                "raft.election_timeout_min_ms",
                format_ms(min),
                format!(
                    "must be less than raft.election_timeout_max_ms ({}), so that voters do not campaign at the \
                     same moment; twice as long is usual",
                    format_ms(max)
                ),
            );
        }
        let rtt = raft.worst_voter_rtt_ms;
        if rtt == 0 {
            self.refuse(
                "raft.worst_voter_rtt_ms",
                "0ms",
                "must be at least 1ms; round a shorter round trip up",
            );
        }
        if min < rtt.saturating_mul(10) {
            self.refuse(
                "raft.election_timeout_min_ms",
                format_ms(min),
                format!(
                    "must be at least ten times raft.worst_voter_rtt_ms ({}): give {} or more",
                    format_ms(rtt),
                    format_ms(rtt.saturating_mul(10))
                ),
            );
        }
        let probe = raft.quorum_loss_probe_interval_ms;
        if probe < max.saturating_mul(2) {
            self.refuse(
                "raft.quorum_loss_probe_interval_ms",
                format_ms(probe),
                format!(
                    "must be at least twice raft.election_timeout_max_ms ({}): give {} or more, or leave it out",
                    format_ms(max),
                    format_ms(max.saturating_mul(2))
                ),
            );
        }
        const DAY_MS: u64 = 24 * 3_600_000;
        for (field, value) in [
            ("raft.election_timeout_max_ms", max),
            ("raft.quorum_loss_probe_interval_ms", probe),
        ] {
            if value > DAY_MS {
                self.refuse(field, format_ms(value), "must be at most 24h");
            }
        }
        self.within(
            "raft.max_payload_entries",
            raft.max_payload_entries,
            1,
            limits::APPEND_ENTRIES_CEILING,
        );
        if raft.log_entries_max == 0 {
            self.refuse(
                "raft.log_entries_max",
                0,
                format!(
                    "must be at least 1; the default is {}",
                    limits::LOG_ENTRIES_DEFAULT
                ),
            );
        }
        let segments = config.storage.log_segment_bytes.saturating_mul(2);
        if raft.log_bytes_max < segments {
            self.refuse(
                "raft.log_bytes_max",
                format_bytes(raft.log_bytes_max),
                format!(
                    "must be at least two segments of the log (storage.log_segment_bytes is {}): give {} or more",
                    format_bytes(config.storage.log_segment_bytes),
                    format_bytes(segments)
                ),
            );
        }
    }

    fn limits(&mut self, config: &Config) {
        let given = &config.limits;
        self.bytes_within(
            "limits.request_bytes_max",
            given.request_bytes_max as u64,
            limits::REQUEST_BYTES_MIN,
            limits::REQUEST_BYTES_CEILING,
        );
        self.within(
            "limits.txn_ops_max",
            given.txn_ops_max as u64,
            1,
            limits::TXN_OPS_CEILING as u64,
        );
        let proposals = limits::PROPOSALS_IN_FLIGHT_CEILING as u64;
        self.within(
            "limits.proposals_in_flight_max",
            given.proposals_in_flight_max as u64,
            1,
            proposals,
        );
        self.within(
            "limits.reads_waiting_max",
            given.reads_waiting_max as u64,
            1,
            proposals,
        );
        self.within(
            "limits.forward_queue_requests_max",
            given.forward_queue_requests_max as u64,
            1,
            proposals,
        );
        self.within(
            "limits.retry_clients_max",
            given.retry_clients_max as u64,
            1,
            limits::RETRY_CLIENTS_CEILING as u64,
        );
        self.bytes_within(
            "limits.retry_bytes_max",
            given.retry_bytes_max,
            limits::RETRY_BYTES_MIN,
            limits::RETRY_BYTES_CEILING,
        );
        self.bytes_at_least(
            "limits.memory_bytes",
            given.memory_bytes,
            limits::MEMORY_BYTES_MIN,
        );
        if given.proposals_in_flight_bytes_max < given.request_bytes_max {
            self.refuse(
                "limits.proposals_in_flight_bytes_max",
                format_bytes(given.proposals_in_flight_bytes_max as u64),
                format!(
                    "must hold one request of the largest size (limits.request_bytes_max is {})",
                    format_bytes(given.request_bytes_max as u64)
                ),
            );
        }
        if given.snapshot_bytes_per_second_max < limits::SNAPSHOT_CHUNK_BYTES {
            self.refuse(
                "limits.snapshot_bytes_per_second_max",
                format_bytes(given.snapshot_bytes_per_second_max),
                format!(
                    "must be at least one chunk per second, {}",
                    format_bytes(limits::SNAPSHOT_CHUNK_BYTES)
                ),
            );
        }
    }

    fn storage(&mut self, config: &Config) {
        let storage = &config.storage;
        self.bytes_within(
            "storage.log_segment_bytes",
            storage.log_segment_bytes,
            limits::LOG_SEGMENT_BYTES_MIN,
            limits::LOG_SEGMENT_BYTES_CEILING,
        );
        let segments = limits::LOG_BUDGET_SLACK_SEGMENTS;
        let segments = storage.log_segment_bytes.saturating_mul(segments);
        if storage.log_bytes_max < segments {
            self.refuse(
                "storage.log_bytes_max",
                format_bytes(storage.log_bytes_max),
                format!(
                    "must be at least {} segments of the log (storage.log_segment_bytes is {}): give {} or more",
                    limits::LOG_BUDGET_SLACK_SEGMENTS,
                    format_bytes(storage.log_segment_bytes),
                    format_bytes(segments)
                ),
            );
        }
        let two_requests = 2 * config.limits.request_bytes_max as u64;
        for (field, value, min) in [
            (
                "storage.log_segment_bytes",
                storage.log_segment_bytes,
                limits::LOG_SEGMENT_BYTES_MIN,
            ),
            (
                "storage.table_bytes_max",
                storage.table_bytes_max,
                limits::TABLE_BYTES_MIN,
            ),
        ] {
            if value >= min && value < two_requests {
                self.refuse(
                    field,
                    format_bytes(value),
                    format!(
                        "must hold two requests of the largest size (limits.request_bytes_max is {}): give {} or more",
                        format_bytes(config.limits.request_bytes_max as u64),
                        format_bytes(two_requests)
                    ),
                );
            }
        }
        self.bytes_at_least(
            "storage.table_bytes_max",
            storage.table_bytes_max,
            limits::TABLE_BYTES_MIN,
        );
        self.bytes_at_least(
            "storage.cache_bytes",
            storage.cache_bytes,
            limits::CACHE_BYTES_MIN,
        );
        if !(10..=3_600_000).contains(&storage.flush_interval_ms) {
            self.refuse(
                "storage.flush_interval_ms",
                format_ms(storage.flush_interval_ms),
                "must be from 10ms to 1h: a shorter time adds disk load, a longer one slows the start after a crash",
            );
        }
    }

    fn placement(&mut self, config: &Config) {
        let dead_after_ms = config.placement.dead_after_ms;
        if !(1_000..=limits::DEAD_AFTER_MS_CEILING).contains(&dead_after_ms) {
            self.refuse(
                "placement.dead_after_ms",
                format_ms(dead_after_ms),
                "must be from 1s to 168h: with a shorter time, a restart of a node would move its replicas",
            );
        }
        if config.placement.zone_dead_after() < config.placement.dead_after() {
            self.refuse(
                "placement.zone_dead_after_ms",
                format_ms(config.placement.zone_dead_after_ms),
                "must be at least placement.dead_after_ms",
            );
        }
    }

    /// Checks the section `[auth]`. The key files are checked later, when the node starts.
    fn auth(&mut self, config: &Config) {
        let auth = &config.auth;
        if let Err(remedy) = auth.token_kind() {
            self.refuse("auth.token", &auth.token, remedy);
        }
        if auth.found_with_root && !config.tls.client_cert_auth {
            let remedy = "needs --client-cert-auth, because root signs in with a certificate";
            self.refuse("auth.found_with_root", true, remedy);
        }
        if auth.token_ttl_seconds == 0 {
            self.refuse("auth.token_ttl_seconds", 0, "must be 1 or more");
        }
        self.within("auth.bcrypt_cost", auth.bcrypt_cost.into(), 4, 31);
        if auth.staleness_max_ms < 1_000 {
            let remedy = "must be at least 1s";
            self.refuse("auth.staleness_max_ms", auth.staleness_max_ms, remedy);
        }
    }

    fn audit(&mut self, config: &Config) {
        let audit = &config.audit;
        if let Err((rule, remedy)) = audit.rules() {
            self.refuse("audit.rules", rule, remedy);
        }
        if audit.file_bytes_max < 4096 {
            let remedy = "must be at least 4 KiB";
            self.refuse("audit.file_bytes_max", audit.file_bytes_max, remedy);
        }
        self.within("audit.files_kept", audit.files_kept.into(), 1, 1000);
    }

    fn log(&mut self, config: &Config) {
        if let Some(problem) = log_level_problem(&config.log.level) {
            self.refuse("log.level", &config.log.level, problem);
        }
    }
}

/// Returns why a log filter is refused. The log library would take a misspelt level for a module, and log nothing.
pub fn log_level_problem(filter: &str) -> Option<&'static str> {
    let is_level = |word: &str| {
        ["error", "warn", "info", "debug", "trace", "off"].contains(&word.to_lowercase().as_str())
    };
    let is_directive = |part: &str| match part.split_once('=') {
        Some((target, level)) => !target.trim().is_empty() && is_level(level.trim()),
        None => is_level(part.trim()),
    };
    (!filter.split(',').all(is_directive)).then_some(
        "must be error, warn, info, debug, trace or off, or a filter such as \
         info,holdfast_consensus::raft=debug",
    )
}
