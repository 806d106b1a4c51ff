//! The metrics that are read from the node's state at each scrape.
//!
//! etcd has one keyspace, so its gauges describe `default` and have no label. The gauges `holdfast_keyspace_*`
//! describe every replica on this node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::UNIX_EPOCH,
};

use holdfast_api_admin::activity::condition::warnings;
use holdfast_api_requests::build;
use holdfast_archiver::Archived;
use holdfast_consensus::{
    group::Group,
    raft::{NodeId, Status},
};
use holdfast_detector::State;
use holdfast_keyspace::{DEFAULT, SYSTEM};
use holdfast_mvcc::Revisions;
use holdfast_proto::v1::ReplicaCopy;
use holdfast_transport::traffic::Traffic;
use prometheus::proto::MetricFamily;

use super::families::Families;
use crate::{context::ServiceContext, services::node_parts};

/// One replica, with the values that a scrape reads once and uses for several metrics.
struct Replica<'a> {
    group: &'a Group,
    node: NodeId,
    leader: Option<NodeId>,
    status: Status,
    applied: u64,
    revisions: Revisions,
    /// The replica's size. `None` if the store cannot be read.
    bytes: Option<u64>,
    /// The keyspace's size quota. `None` if it has none.
    quota_bytes: Option<u64>,
}

impl<'a> Replica<'a> {
    fn of(context: &ServiceContext, group: &'a Group) -> Self {
        let (status, published) = (group.status(), group.read().0);
        let quota_bytes = context.registry.known().and_then(|registry| {
            let settings = registry.keyspaces.get(group.keyspace())?.settings.as_ref();
            Some(settings?.bytes_max).filter(|bytes| *bytes > 0)
        });
        Self {
            group,
            node: context.config.node.id,
            status,
            applied: published.index.unwrap_or(0),
            revisions: published.revisions,
            leader: group.reads().proven_leader(),
            bytes: group.raft().shared().store().size_bytes().ok(),
            quota_bytes,
        }
    }
}

/// Defines a per-replica gauge: its name after `holdfast_keyspace_`, its etcd names, its help text, and a function that
/// reads its value.
type Gauge = (
    &'static str,
    &'static [&'static str],
    &'static str,
    fn(&Replica) -> Option<f64>,
);

const GAUGES: &[Gauge] = &[
    (
        "has_leader",
        // `etcd_server_has_leader` is reported even without a local replica, so `collect` adds it.
        &[],
        "1 if a quorum follows a leader.",
        |r| Some(r.leader.is_some().into()),
    ),
    (
        "is_leader",
        &["etcd_server_is_leader"],
        "1 if this node leads.",
        |r| Some((r.leader == Some(r.node)).into()),
    ),
    (
        "is_learner",
        &["etcd_server_is_learner"],
        "1 if this replica does not vote yet.",
        |r| Some(r.status.learners.contains(&r.node).into()),
    ),
    (
        "is_degraded",
        &[],
        "1 if other nodes answer the clients of this replica.",
        |r| Some(r.group.is_degraded().into()),
    ),
    ("term", &[], "Raft term.", |r| {
        Some(r.status.leadership.term as f64)
    }),
    (
        "committed_index",
        &["etcd_server_proposals_committed_total"],
        "Index of the last committed log entry.",
        |r| Some(r.status.committed_index as f64),
    ),
    (
        "applied_index",
        &["etcd_server_proposals_applied_total"],
        "Index of the last applied log entry.",
        |r| Some(r.applied as f64),
    ),
    (
        "proposals_pending",
        &["etcd_server_proposals_pending"],
        "Writes on this node that wait for consensus.",
        |r| Some(r.group.proposals().in_flight() as f64),
    ),
    (
        "writes_waiting",
        &[],
        "Writes that wait on the leader, because the keyspace uses all its fair share.",
        |r| Some(r.group.quota().writes_waiting() as f64),
    ),
    (
        "reads_delayed",
        &[],
        "Large reads that have waited for the keyspace's fair share since the replica started.",
        |r| Some(r.group.quota().reads_delayed() as f64),
    ),
    (
        "revision",
        &["etcd_debugging_mvcc_current_revision"],
        "Current revision.",
        |r| Some(r.revisions.current as f64),
    ),
    (
        "compact_revision",
        &["etcd_debugging_mvcc_compact_revision"],
        "Revision of the last compaction.",
        |r| Some(r.revisions.compact.max(0) as f64),
    ),
    (
        "size_bytes",
        &[
            "etcd_mvcc_db_total_size_in_bytes",
            "etcd_mvcc_db_total_size_in_use_in_bytes",
        ],
        "Size of the replica, with its history.",
        |r| r.bytes.map(|bytes| bytes as f64),
    ),
    (
        "quota_bytes",
        &["etcd_server_quota_backend_bytes"],
        "Size quota. Absent if there is none.",
        |r| r.quota_bytes.map(|bytes| bytes as f64),
    ),
    (
        "leases",
        &[],
        "Leases. Only the leader reports them.",
        |r| r.group.leases().lease_count().map(|leases| leases as f64),
    ),
    (
        "snapshots_installed",
        &[],
        "Snapshots installed since the replica started.",
        |r| Some(r.group.raft().shared().snapshots_installed() as f64),
    ),
];

/// Reads the current values of the node's state metrics. May block on the disk.
pub(super) fn collect(context: &ServiceContext) -> Vec<MetricFamily> {
    let mut families = Families::default();
    let ends = context.tls.expiries().into_iter().map(|(file, end)| {
        let since_1970 = end.duration_since(UNIX_EPOCH).unwrap_or_default();
        ([file.display().to_string()], since_1970.as_secs_f64())
    });
    let help = "When a certificate file or CA file in use expires, in seconds since 1970.";
    families.gauges("holdfast_certificate_expiry_seconds", help, ["file"], ends);
    let help = "Number of warnings that `holdfastctl status` shows for this node.";
    let warnings = warnings(&node_parts(context)).len() as f64;
    families.gauge("holdfast_warnings", help, Some(warnings));
    let commit = build::COMMIT.get();
    let (hash, date) = commit
        .map(|it| (it.hash.to_owned(), it.date()))
        .unwrap_or_default();
    let build = [([build::VERSION.to_owned(), hash, date], 1.0)];
    let help = "The version of this program, with its commit and the commit date.";
    families.gauges(
        "holdfast_build_info",
        help,
        ["version", "commit", "date"],
        build,
    );
    let help = "Lines that the audit log has lost.";
    let lost = context
        .access
        .audit
        .as_ref()
        .map(|log| log.dropped() as f64);
    families.gauge("holdfast_audit_lines_lost", help, lost);
    let groups = context.keyspaces.all();
    let replicas: Vec<_> = groups.iter().map(|g| Replica::of(context, g)).collect();
    let default = replicas.iter().find(|r| r.group.keyspace() == DEFAULT);
    for (name, etcd_names, help, value) in GAUGES {
        let series = replicas.iter();
        let series = series.filter_map(|r| Some(([r.group.keyspace().to_owned()], value(r)?)));
        let name = format!("holdfast_keyspace_{name}");
        families.gauges(&name, help, ["keyspace"], series);
        for name in *etcd_names {
            families.gauge(name, help, default.and_then(value));
        }
    }
    families.gauge(
        "etcd_server_has_leader",
        "1 if a quorum follows a leader of the keyspace default.",
        default
            .map_or_else(|| default_is_led(context), |r| Some(r.leader.is_some()))
            .map(f64::from),
    );
    if let Some(group) = groups.first() {
        storage(&mut families, group);
    }
    if let Some(group) = context.keyspaces.by_name(DEFAULT) {
        super::keys::collect(&mut families, &group);
    }
    node(&mut families, context);
    traffic(&mut families, context);
    copies(&mut families, &groups);
    super::changes::settings(&mut families, context);
    super::changes::handshakes(&mut families, context);
    families.0.extend(context.integrity.metrics());
    families.0.extend(context.monitor.metrics());
    backups(&mut families, context);
    for (name, help, value) in holdfast_host::process::gauges() {
        families.gauge(name, help, value);
    }
    if let Some(seconds) = holdfast_host::process::cpu_seconds() {
        families.counter("process_cpu_seconds_total", "CPU time.", seconds);
    }
    // The Prometheus text format cannot express a metric without any time series.
    families.0.retain(|family| !family.get_metric().is_empty());
    families.0
}

/// Returns whether the keyspace `default` has a leader on another node. Returns `None` if it was dropped.
fn default_is_led(context: &ServiceContext) -> Option<bool> {
    let Some(registry) = context.registry.known() else {
        return Some(false);
    };
    let group = registry.keyspaces.get(DEFAULT)?.group_id;
    Some(context.replicas.remote_leader(group).is_some())
}

/// Adds the metrics of the log, the state store and the disk. All groups share these, so `group` can be any group.
fn storage(families: &mut Families, group: &Group) {
    let (log, store) = (group.log(), group.raft().shared().store());
    families.histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "Duration of a sync of the Raft log.",
        log.sync_durations(),
    );
    families.counter(
        "etcd_disk_wal_write_bytes_total",
        "Bytes written to the Raft log.",
        log.written_bytes() as f64,
    );
    families.histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "Duration of a flush of the memory tables. It runs in the background.",
        store.flush_durations(),
    );
    families.gauge(
        "holdfast_state_disk_bytes",
        "Size of the state store's files.",
        store.disk_bytes().ok().map(|bytes| bytes as f64),
    );
    families.gauge(
        "holdfast_disk_space_low",
        "1 if free space is below the reserve.",
        Some(group.raft().disk_space().is_short().into()),
    );
}

fn copies(families: &mut Families, groups: &[Arc<Group>]) {
    let of_group = |group: &Arc<Group>| {
        let keyspace = group.keyspace().to_owned();
        let copies = group.raft().copies().into_iter();
        copies.map(move |copy| ([keyspace.clone(), copy.node_id.to_string()], copy))
    };
    let copies = Vec::from_iter(groups.iter().flat_map(of_group));
    let mut add = |name: &str, help: &str, read: fn(&ReplicaCopy) -> u64| {
        let series = copies.iter();
        let series = series.map(|(labels, copy)| (labels.clone(), read(copy) as f64));
        let name = format!("holdfast_copy_{name}");
        families.gauges(&name, help, ["keyspace", "node"], series);
    };
    let help = "Estimated size of a copy that this node sends to another.";
    add("size_bytes", help, |it| it.total_bytes);
    add(
        "done_bytes",
        "The part of that copy which has arrived.",
        |it| it.done_bytes,
    );
    add("bytes_per_second", "Mean rate of that copy.", |it| {
        it.bytes_per_second
    });
    let help = "1 if that copy waits for space on the receiver's disk.";
    add("lacks_space", help, |it| it.lacks_space.into());
}

fn traffic(families: &mut Families, context: &ServiceContext) {
    let peers = context.gossip.transport.traffic();
    let mut add = |name: &str, help: &str, label, read: fn(&Traffic) -> &AtomicU64| {
        let series = peers.iter().map(|(id, traffic)| {
            let count = read(traffic).load(Ordering::Relaxed);
            ([format!("{id:x}")], count as f64)
        });
        let name = format!("etcd_network_peer_{name}_total");
        families.counters(&name, help, [label], series);
    };
    let help = "Bytes of Raft messages, snapshots and proposals sent to another node.";
    add("sent_bytes", help, "To", |it| &it.sent_bytes);
    let help = "Bytes of Raft messages, snapshots and proposals received from another node.";
    add("received_bytes", help, "From", |it| &it.received_bytes);
    let help = "Failed probes of another node. One is sent each second.";
    add("sent_failures", help, "To", |it| &it.failures);
}

fn backups(families: &mut Families, context: &ServiceContext) {
    let archived = context.backups.archived();
    let mut add = |name: &str, help: &str, read: fn(&Archived) -> f64| {
        let series = archived.iter().map(|it| ([it.keyspace.clone()], read(it)));
        families.gauges(name, help, ["keyspace"], series);
    };
    let help = "Age of the oldest write that is not backed up. The leader reports it.";
    add("holdfast_backup_lag_seconds", help, |it| {
        it.lag.as_secs_f64()
    });
    let help = "1 if the lag is longer than expected for the backup mode. The leader reports it.";
    add("holdfast_backup_is_behind", help, |it| it.is_behind.into());
    let help = "Last revision that is backed up. The leader reports it.";
    add("holdfast_backup_revision", help, |it| it.revision as f64);
    let help = "When the backup was last verified, or 0. The leader reports it.";
    add("holdfast_backup_verified_timestamp_seconds", help, |it| {
        it.verified_at_ms as f64 / 1e3
    });
    let health = archived.iter().map(|it| (&*it.keyspace, it.is_healthy()));
    let of_users = (context.backups.is_catalog_failing()).then_some((SYSTEM, false));
    families.gauges(
        "holdfast_backup_is_healthy",
        "0 if the backup fails, cannot be restored, is behind, or was not verified in time. The leader reports it.",
        ["keyspace"],
        (health.chain(of_users)).map(|(name, is_healthy)| ([name.to_owned()], is_healthy.into())),
    );
    let help = "Always 1. Nodes that reach the same archive have the same mark.";
    let mark = context.backups.archive_mark().map(|it| ([it], 1.0));
    families.gauges("holdfast_backup_archive_info", help, ["mark"], mark);
    if let Some(failures) = context.backups.failures() {
        let help = "Failed attempts to write, verify or prune backups.";
        families.counter("holdfast_backup_failures_total", help, failures as f64);
    }
}

fn node(families: &mut Families, context: &ServiceContext) {
    let node = &context.config.node;
    let id = format!("{:x}", node.id);
    let reported = context.config.etcd.reported();
    let (server, cluster) = (reported.to_string(), reported.of_cluster().to_string());
    for (name, label, value) in [
        ("etcd_server_id", "server_id", id.as_str()),
        ("etcd_server_version", "server_version", &server),
        (
            "etcd_cluster_version",
            "cluster_version",
            cluster.trim_end_matches(".0"),
        ),
    ] {
        let help = "Always 1. The label has the value.";
        families.gauges(name, help, [label], [([value.to_owned()], 1.0)]);
    }
    let info = [&node.id.to_string(), &node.zone, build::VERSION].map(str::to_owned);
    families.gauges(
        "holdfast_node_info",
        "Always 1. The labels describe the node.",
        ["node", "zone", "version"],
        [(info, 1.0)],
    );
    families.gauge(
        "holdfast_node_stays_out",
        "1 if the node refuses to take part in its cluster.",
        Some(context.standing.outward().stays_out().into()),
    );
    families.gauge(
        "holdfast_autopilot_paused_seconds",
        "Time until automatic actions resume; 0 if they are not paused.",
        Some(
            context
                .registry
                .paused_for()
                .unwrap_or_default()
                .as_secs_f64(),
        ),
    );
    families.gauge(
        "etcd_debugging_mvcc_watcher_total",
        "Watches, as they count against the node's limit.",
        Some(context.watches.in_use() as f64),
    );
    families.gauge(
        "holdfast_watch_memory_bytes",
        "Events that are held for watchers: cached, waiting to be sent, or copied to a connection.",
        Some(context.watches.bytes_in_use() as f64),
    );
    let peers = context.reporter.report().into_iter();
    let peers = peers.filter(|report| report.node != node.id);
    families.gauges(
        "holdfast_peer_up",
        "1 if the failure detector finds the other node healthy.",
        ["node"],
        peers.map(|peer| {
            let is_up = matches!(peer.state, State::Alive);
            ([peer.node.to_string()], f64::from(is_up))
        }),
    );
}
