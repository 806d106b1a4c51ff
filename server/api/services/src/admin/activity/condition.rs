//! Collects the facts about this node that `holdfast_health` judges.

use std::time::SystemTime;

use holdfast_access::audit::AuditLog;
use holdfast_detector::State;
use holdfast_proto::{
    etcdserverpb::{AlarmMember, AlarmType},
    v1::{KeyspaceAlarm, NodeCondition},
};
use holdfast_standing::Standing;

use crate::{context::ServiceContext, etcd::alarms};

/// Returns what this node knows of itself, with the alarms of these keyspaces. It asks no other node.
pub(crate) fn own_condition(context: &ServiceContext, keyspaces: &[&str]) -> NodeCondition {
    let now = SystemTime::now();
    let seconds_left = |end: SystemTime| match end.duration_since(now) {
        Ok(left) => left.as_secs().cast_signed(),
        Err(past) => -past.duration().as_secs().cast_signed(),
    };
    let ends = context.tls.expiries().into_iter();
    let mut unheard = context.reporter.report();
    unheard.retain(|it| matches!(it.state, State::Suspected(_)));
    let mut condition = NodeCondition {
        late_seconds: context.reporter.late_seconds().into_iter().collect(),
        unheard_peers_ms: unheard
            .iter()
            .map(|it| (it.node, it.since.unwrap_or_default().as_millis() as u64))
            .collect(),
        stays_out_because: context
            .standing
            .outward()
            .stays_out_because()
            .unwrap_or_default(),
        faults: faults(context),
        shared_settings: shared_settings(context).collect(),
        is_disk_full: (context.registry.system())
            .is_some_and(|it| it.raft().disk_space().is_short()),
        certificate_seconds: ends
            .map(|(file, end)| (file.display().to_string(), seconds_left(end)))
            .collect(),
        backup_problems: context.backups.problems(),
        archive_mark: context.backups.archive_mark(),
        ..NodeCondition::default()
    };
    for name in keyspaces {
        condition.alarms.extend(alarms_of(context, name));
        let group = context.keyspaces.by_name(name);
        if let Some(why) = group.and_then(|it| it.leadership().borrow().stopped.clone()) {
            condition.stopped_replicas.insert((*name).to_owned(), why);
        }
    }
    condition
}

fn shared_settings(context: &ServiceContext) -> impl Iterator<Item = (String, String)> {
    let settings = context.config.shared_settings().into_iter();
    let settings = settings.chain(context.access.tokens.key_marks());
    settings.map(|(name, value)| (name.to_owned(), value))
}

fn alarms_of(context: &ServiceContext, keyspace: &str) -> Vec<KeyspaceAlarm> {
    let alarm = |node_id, is_corrupt| KeyspaceAlarm {
        keyspace: keyspace.to_owned(),
        node_id,
        is_corrupt,
    };
    let of_etcd = |it: AlarmMember| alarm(it.member_id, it.alarm() == AlarmType::Corrupt);
    let mut found = Vec::from_iter(
        alarms::of_keyspace(context, keyspace)
            .into_iter()
            .map(of_etcd),
    );
    let group = context.keyspaces.by_name(keyspace);
    if let Some(group) = group.as_ref().filter(|it| it.is_led_here()) {
        found.extend(
            group
                .raft()
                .lost_acks()
                .iter()
                .map(|it| alarm(it.node, true)),
        );
    }
    let registered = || Some(context.registry.known()?.keyspaces.get(keyspace)?.group_id);
    let differing = group
        .map(|it| it.id())
        .or_else(registered)
        .map(|id| context.integrity.corrupt_in(id));
    found.extend(
        differing
            .into_iter()
            .flatten()
            .map(|node| alarm(node, true)),
    );
    found
}

/// Returns what is wrong with this node, if it costs data or service, now or at its next start.
fn faults(context: &ServiceContext) -> Vec<String> {
    let mut faults = context.tls.file_problems();
    faults.extend(
        context
            .gossip
            .transport
            .trust
            .own_problem(context.config.node.id),
    );
    faults.extend(context.standing.read(Standing::warnings));
    faults.extend(context.keyspaces.held_because());
    faults.extend(context.data.write_fault());
    faults.extend(context.monitor.crash_fault());
    faults.extend(context.integrity.clock_fault());
    faults.extend(context.access.audit.as_deref().and_then(AuditLog::fault));
    faults
}
