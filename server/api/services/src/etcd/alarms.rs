//! The alarms that a node reports for a keyspace.
//!
//! ```text
//!   of the keyspace   raised by hand ──────────────── the registry   ─┬─▶ Alarm, Status, /health
//!                     writes are refused for space ── its leader     ─┤
//!   of nodes          a full disk, lost entries ───── this node      ─┘
//! ```
//!
//! All nodes report the alarms of a keyspace, up to one poll of its leader late. They do not affect other keyspaces.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use holdfast_consensus::{
    group::Group,
    raft::{Broken, GroupId, NodeId},
};
use holdfast_proto::{
    etcdserverpb::{AlarmMember, AlarmType},
    peer::LedAlarms,
};
use tokio::time::{sleep, timeout_at};
use tonic::Status;

use crate::{context::ServiceContext, limits, status};

/// The pause between two checks whether the leader already enforces a raised or disarmed alarm.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);

pub(super) fn alarm(member_id: NodeId, kind: AlarmType) -> AlarmMember {
    AlarmMember {
        member_id,
        alarm: kind.into(),
    }
}

fn group_id(context: &ServiceContext, keyspace: &str) -> Option<GroupId> {
    Some(context.registry.known()?.keyspaces.get(keyspace)?.group_id)
}

fn leader(context: &ServiceContext, id: GroupId) -> Option<NodeId> {
    match context.keyspaces.by_id(id) {
        Some(group) => group.leadership().borrow().leader,
        None => context.keyspaces.led.leader(id).map(|(node, _)| node),
    }
}

/// Returns the alarms that the leader of a group enforces, as far as this node knows.
fn led(context: &ServiceContext, id: GroupId) -> Option<LedAlarms> {
    match leader(context, id)? {
        me if me == context.config.node.id => Some(context.keyspaces.by_id(id)?.led_alarms()),
        other => context.keyspaces.led.alarms(other, id),
    }
}

async fn ask_leader(context: &ServiceContext, id: GroupId) {
    if let Some(leader) = leader(context, id).filter(|node| *node != context.config.node.id)
        && let Ok(Some(answer)) = context.gossip.transport.leading(leader).await
    {
        context.keyspaces.led.record_alarms(leader, &answer.groups);
    }
}

/// Updates what this node knows of a keyspace's alarms. Without a quorum it soon gives up.
pub(super) async fn refresh(context: &ServiceContext, keyspace: &str) {
    let Some(id) = group_id(context, keyspace) else {
        return;
    };
    let deadline = context.reporter.deadline(limits::REMOTE_HEADER_WAIT_MAX);
    let raised = context.registry.read_if_connected(deadline);
    let both = async { tokio::join!(raised, ask_leader(context, id)) };
    let _ = timeout_at(deadline.into(), both).await;
}

/// Returns the alarms for which a keyspace refuses writes.
pub(crate) fn of_keyspace(context: &ServiceContext, keyspace: &str) -> Vec<AlarmMember> {
    let Some(id) = group_id(context, keyspace) else {
        return Vec::new();
    };
    let raised = context
        .registry
        .known()
        .and_then(|it| it.alarms.get(&id).cloned());
    let (mut alarms, _) = raised.unwrap_or_default();
    let full = led(context, id).unwrap_or_default().no_space_nodes;
    alarms.extend(full.into_iter().map(|node| alarm(node, AlarmType::Nospace)));
    alarms
}

/// Returns the alarms of a keyspace and of the nodes, each once.
pub(super) fn all(context: &ServiceContext, keyspace: &str) -> Vec<AlarmMember> {
    let mut alarms = of_keyspace(context, keyspace);
    // Without a replica, use the group `system`, which every node runs.
    let group = context.keyspaces.by_name(keyspace);
    if let Some(group) = group.or_else(|| context.registry.system()) {
        alarms.extend(of_nodes(context.config.node.id, &group));
    }
    alarms.sort_by_key(|it| (it.alarm, it.member_id));
    alarms.dedup();
    alarms
}

/// Raises or disarms an alarm of a keyspace, and waits until its leader acts on that. Returns whether there was
/// something to do. An alarm whose cause remains comes back, as in etcd.
pub(super) async fn set(
    context: &ServiceContext,
    keyspace: &str,
    alarm: AlarmMember,
    is_raised: bool,
    deadline: Instant,
) -> Result<bool, Status> {
    if alarm.alarm() == AlarmType::None
        || !is_raised && !of_keyspace(context, keyspace).contains(&alarm)
    {
        return Ok(false);
    }
    let id = group_id(context, keyspace).ok_or_else(|| status::unknown_keyspace(keyspace))?;
    let written = context.registry.set_alarm(id, alarm, is_raised, deadline);
    let revision = written.await.map_err(status::registry)?;
    let (member, kind) = (alarm.member_id, alarm.alarm().as_str_name());
    tracing::warn!(
        keyspace,
        member,
        kind,
        is_raised,
        "an alarm was changed by hand"
    );
    let enforced = async {
        loop {
            ask_leader(context, id).await;
            if led(context, id).is_some_and(|led| led.raised_revision >= revision) {
                return true;
            }
            sleep(ASK_AGAIN_AFTER).await;
        }
    };
    timeout_at(deadline.into(), enforced).await.map_err(|_| {
        Status::unavailable(format!(
            "holdfast: the change is recorded, but keyspace {keyspace:?} has no leader that acts on it yet; \
             its nodes must be up and run this version"
        ))
    })
}

/// Returns the NOSPACE and CORRUPT alarms that node `this` knows for the members of a group.
pub(crate) fn of_nodes(this: NodeId, group: &Group) -> Vec<AlarmMember> {
    let disk_space = group.raft().disk_space();
    // A node knows the state of the followers only while it is their leader.
    let (mut short, broken) = if group.leadership().borrow().leader == Some(this) {
        (disk_space.short_peers(), group.raft().lost_acks())
    } else {
        Default::default()
    };
    if disk_space.is_short() {
        short.insert(this);
    }
    listed(short, &broken)
}

/// Lists NOSPACE for each node in `short`, whose disk is nearly full, and CORRUPT for each node in `broken`, whose log
/// lacks entries that it had acknowledged to this leader.
fn listed(short: BTreeSet<NodeId>, broken: &[Broken]) -> Vec<AlarmMember> {
    let short = short
        .into_iter()
        .map(|node| alarm(node, AlarmType::Nospace));
    let broken = broken.iter().map(|it| alarm(it.node, AlarmType::Corrupt));
    short.chain(broken).collect()
}

#[cfg(test)]
mod tests {
    use holdfast_consensus::raft::Reach;

    use super::*;

    #[test]
    fn a_full_disk_and_lost_entries_raise_different_alarms() {
        let lost = Broken {
            node: 3,
            group: 1,
            acked: Reach { term: 2, index: 9 },
            conflict: 5,
        };
        let nospace = |node| alarm(node, AlarmType::Nospace);
        let corrupt = |node| alarm(node, AlarmType::Corrupt);
        assert_eq!(listed([].into(), &[]), []);
        assert_eq!(
            listed([1, 3].into(), &[lost]),
            [nospace(1), nospace(3), corrupt(3)]
        );
    }
}
