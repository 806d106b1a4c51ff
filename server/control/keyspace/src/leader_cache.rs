//! Caches the leader of each group, as the leaders report it. This includes groups that have no replica on this node.
//!
//! One periodic query asks a node for all groups that it leads, so a look-up sends no message. An entry can be stale
//! by one interval between queries. A node that is wrongly taken for the leader has a replica, so it knows better.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use holdfast_consensus::raft::{GroupId, NodeId};
use parking_lot::RwLock;

/// What each node said last of the groups that it leads: when a quorum had answered it there.
#[derive(Default)]
pub struct LeaderCache(RwLock<HashMap<NodeId, HashMap<GroupId, Instant>>>);

impl LeaderCache {
    /// Takes the word of a node for all groups that it leads.
    pub fn told(&self, leader: NodeId, groups: HashMap<GroupId, Instant>) {
        self.0.write().insert(leader, groups);
    }

    /// Who leads a group, and the age of the proof. Of two that say so the one with the newer proof does.
    pub fn leader(&self, group: GroupId) -> Option<(NodeId, Duration)> {
        let led = self.0.read();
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
    fn the_newest_proof_counts_and_a_node_that_leads_no_longer_takes_its_word_back() {
        let led = LeaderCache::default();
        let now = Instant::now();
        let earlier = now.checked_sub(Duration::from_secs(2)).unwrap();
        led.told(1, HashMap::from([(7, earlier), (8, earlier)]));
        led.told(2, HashMap::from([(7, now)]));
        let leader = |group| led.leader(group).map(|(node, _)| node);
        assert_eq!((leader(7), leader(8), leader(9)), (Some(2), Some(1), None));
        led.told(1, HashMap::new());
        led.told(2, HashMap::new());
        assert_eq!((leader(7), leader(8)), (None, None));
    }
}
