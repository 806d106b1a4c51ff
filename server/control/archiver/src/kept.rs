//! Drops a keyspace that a restore has replaced, when the time for undoing that restore is over.
//!
//! The keyspace may hold the last copy of some writes. So a clock that jumps is not enough to drop it: the leader of
//! `system` must also have seen it for a while, and automatic actions must not be paused.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    time::{Duration, Instant},
};

use holdfast_backup::time;
use holdfast_consensus::raft::{GroupId, NodeId};
use holdfast_keyspace::{Registry, events::Kind};

use crate::limits;

fn is_due(kept_until_ms: u64, now_ms: u64, seen_for: Duration) -> bool {
    now_ms >= kept_until_ms && seen_for >= limits::KEPT_SEEN_FOR_MIN
}

pub(super) async fn drop_when_due(registry: &Registry, node: NodeId) -> Infallible {
    let mut seen_since = BTreeMap::<GroupId, Instant>::new();
    loop {
        tokio::time::sleep(limits::BACKUP_CHECK_EVERY).await;
        let (Some(system), Some(contents)) = (registry.system(), registry.known()) else {
            continue;
        };
        let may_act = system.proven_leader() == Some(node) && registry.paused_for().is_none();
        drop(system);
        seen_since.retain(|group, _| !contents.dropped.contains(*group));
        for kept in contents.keyspaces.values().filter(|it| it.is_kept()) {
            let since = seen_since.entry(kept.group_id).or_insert_with(Instant::now);
            if !may_act || !is_due(kept.kept_until_ms, time::now_ms(), since.elapsed()) {
                continue;
            }
            let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
            // After a failure or a conflict, the next pass tries again.
            if let Ok(true) = registry.drop_if_unchanged(&contents, kept, deadline).await {
                let text = "dropped: the time for undoing the restore that replaced it is over";
                registry.events.record(Kind::Backup, &kept.name, text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_clock_alone_drops_nothing() {
        assert!(is_due(100, 100, limits::KEPT_SEEN_FOR_MIN));
        assert!(!is_due(100, 99, Duration::MAX));
        assert!(!is_due(100, u64::MAX, Duration::from_secs(60)));
    }
}
