//! Collects the facts about this node from which `holdfast_health` derives its findings.

use std::time::SystemTime;

use holdfast_access::audit::AuditLog;
use holdfast_api_requests::{
    build,
    keyspace::{alarms, group_id},
};
use holdfast_detector::State;
use holdfast_proto::{
    etcdserverpb::{AlarmMember, AlarmType},
    v1::{KeyspaceAlarm, NodeCondition},
};
use holdfast_standing::Standing;

use super::NodeParts;

/// Returns this node's own view of its condition, with the alarms of these keyspaces. It asks no other node.
pub fn own_condition(parts: &NodeParts, keyspaces: &[&str]) -> NodeCondition {
    let now = SystemTime::now();
    let seconds_left = |end: SystemTime| match end.duration_since(now) {
        Ok(left) => left.as_secs().cast_signed(),
        Err(past) => -past.duration().as_secs().cast_signed(),
    };
    let ends = parts.tls.expiries().into_iter();
    let mut unheard = parts.reporter.report();
    unheard.retain(|it| matches!(it.state, State::Suspected(_)));
    let mut condition = NodeCondition {
        late_seconds: parts.reporter.late_seconds().into_iter().collect(),
        unheard_peers_ms: unheard
            .iter()
            .map(|it| (it.node, it.since.unwrap_or_default().as_millis() as u64))
            .collect(),
        stays_out_because: parts
            .standing
            .outward()
            .stays_out_because()
            .unwrap_or_default(),
        faults: faults(parts),
        shared_settings: shared_settings(parts).collect(),
        is_disk_full: (parts.registry.system()).is_some_and(|it| it.raft().disk_space().is_short()),
        certificate_seconds: ends
            .map(|(file, end)| (file.display().to_string(), seconds_left(end)))
            .collect(),
        backup_problems: parts.backups.problems(),
        archive_mark: parts.backups.archive_mark(),
        ..NodeCondition::default()
    };
    for name in keyspaces {
        condition.alarms.extend(alarms_of(parts, name));
        let group = parts.keyspaces.by_name(name);
        if let Some(why) = group.and_then(|it| it.leadership().borrow().stopped.clone()) {
            condition.stopped_replicas.insert((*name).to_owned(), why);
        }
    }
    condition
}

fn shared_settings(parts: &NodeParts) -> impl Iterator<Item = (String, String)> {
    let settings = parts.config.shared_settings().into_iter();
    let settings = settings.chain(parts.access.tokens.key_marks());
    settings.map(|(name, value)| (name.to_owned(), value))
}

fn alarms_of(parts: &NodeParts, keyspace: &str) -> Vec<KeyspaceAlarm> {
    let alarm = |node_id, is_corrupt| KeyspaceAlarm {
        keyspace: keyspace.to_owned(),
        node_id,
        is_corrupt,
    };
    let of_etcd = |it: AlarmMember| alarm(it.member_id, it.alarm() == AlarmType::Corrupt);
    let mut found = Vec::from_iter(
        alarms::of_keyspace(&parts.replicas, keyspace)
            .into_iter()
            .map(of_etcd),
    );
    let group = parts.keyspaces.by_name(keyspace);
    if let Some(group) = group.as_ref().filter(|it| it.is_led_here()) {
        let lost_acks = group.raft().lost_acks();
        found.extend(lost_acks.iter().map(|it| alarm(it.node, true)));
    }
    let registered = || group_id(&parts.replicas, keyspace);
    if let Some(id) = group.map(|it| it.id()).or_else(registered) {
        let differing = parts.integrity.corrupt_in(id).into_iter();
        found.extend(differing.map(|node| alarm(node, true)));
    }
    found
}

/// Returns this node's problems that can cause data loss or an outage, now or at its next start.
fn faults(parts: &NodeParts) -> Vec<String> {
    let trust = &parts.gossip.transport.trust;
    let mut faults = parts.tls.file_problems();
    faults.extend(trust.own_problem(parts.config.node.id));
    faults.extend(parts.standing.read(Standing::warnings));
    faults.extend(parts.keyspaces.held_because());
    faults.extend(parts.data.write_fault());
    faults.extend(parts.monitor.crash_fault());
    faults.extend(parts.integrity.clock_fault());
    faults.extend(parts.access.audit.as_deref().and_then(AuditLog::fault));
    faults
}

/// Returns this node's warnings for operators, such as an expiring certificate or an old build.
pub fn warnings(parts: &NodeParts) -> Vec<String> {
    let trust = &parts.gossip.transport.trust;
    let mut warnings = parts.tls.warnings();
    warnings.extend(trust.own_problem(parts.config.node.id));
    warnings.extend(trust.client_warning());
    warnings.extend(parts.gossip.transport.warnings());
    warnings.extend(parts.standing.read(Standing::warnings));
    if parts.access.policies.known().is_enabled() && !parts.tls.peers.is_required() {
        let warning = "authentication is on, but the peer port has no TLS, so anyone who can reach it can pose as a node; see docs/security.md";
        warnings.push(warning.to_owned());
    }
    if parts.access.policies.known().is_enabled() {
        warnings.extend(parts.registry.stale_rights_warning());
    }
    warnings.extend(parts.backups.warnings());
    let dropped = parts.access.audit.as_deref().map_or(0, AuditLog::dropped);
    warnings.extend((dropped > 0).then(|| format!("the audit log has lost {dropped} lines")));
    warnings.extend(
        build::COMMIT
            .get()
            .and_then(|it| it.age_warning(SystemTime::now())),
    );
    warnings
}
