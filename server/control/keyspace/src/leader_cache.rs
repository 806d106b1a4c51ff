//! Caches the leader of each group, as the leaders report it. This includes groups that have no replica on this node.
//!
//! One periodic query asks a node for all groups that it leads, so a look-up sends no message. An entry can be stale by
//! one query interval. That is harmless: a former leader has a replica, so it can forward the request.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use holdfast_consensus::raft::{GroupId, NodeId};
use holdfast_proto::peer::{Led, LedAlarms};
use parking_lot::RwLock;

/// What each node last reported about the groups that it leads.
#[derive(Default)]
pub struct LeaderCache {
    /// The time at which a quorum last confirmed each claim to lead.
    claims: RwLock<HashMap<NodeId, HashMap<GroupId, Instant>>>,
    alarms: RwLock<HashMap<NodeId, HashMap<GroupId, LedAlarms>>>,
}

impl LeaderCache {
    /// Replaces the list of groups that `leader` claims to lead.
    pub fn record(&self, leader: NodeId, groups: HashMap<GroupId, Instant>) {
        self.claims.write().insert(leader, groups);
    }

    /// Replaces the alarms of the groups that `leader` claims to lead.
    pub fn record_alarms(&self, leader: NodeId, groups: &[Led]) {
        let alarms = groups
            .iter()
            .filter_map(|led| Some((led.group_id, led.alarms.clone()?)));
        self.alarms.write().insert(leader, alarms.collect());
    }

    /// Returns the alarms that `leader` last reported for a group.
    pub fn alarms(&self, leader: NodeId, group: GroupId) -> Option<LedAlarms> {
        self.alarms.read().get(&leader)?.get(&group).cloned()
    }

    /// Returns the leader of a group and the age of its quorum confirmation. If two nodes claim it, the newer one wins.
    pub fn leader(&self, group: GroupId) -> Option<(NodeId, Duration)> {
        let led = self.claims.read();
        let claims = led
            .iter()
            .filter_map(|(node, groups)| Some((*groups.get(&group)?, *node)));
        let (acked, node) = claims.max()?;
        Some((node, acked.elapsed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_confirmation_wins_and_a_new_report_replaces_the_old_claims() {
        let led = LeaderCache::default();
        let now = Instant::now();
        let earlier = now.checked_sub(Duration::from_secs(2)).unwrap();
        led.record(1, HashMap::from([(7, earlier), (8, earlier)]));
        led.record(2, HashMap::from([(7, now)]));
        let leader = |group| led.leader(group).map(|(node, _)| node);
        assert_eq!((leader(7), leader(8), leader(9)), (Some(2), Some(1), None));
        led.record(1, HashMap::new());
        led.record(2, HashMap::new());
        assert_eq!((leader(7), leader(8)), (None, None));
    }
}
