//! Records when this leader sent the last request that each follower has acknowledged.
//!
//! openraft keeps such times too, but matches answers to requests by log position. Several requests can end at the
//! same position, so an old answer can get the send time of a later request. Reads must not depend on that. Here an
//! answer has the time of its own request. This works with followers of every version.

use std::{collections::BTreeMap, time::Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, futures::Notified};

use super::{NodeId, Voters};

/// The acknowledgements that one group has received on this node.
#[derive(Default)]
pub(super) struct Acks {
    /// For each follower: the term and the send time of the last request that it acknowledged. The follower had not
    /// voted in a later term at that time.
    latest: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
    recorded: Notify,
}

impl Acks {
    /// Records that a follower accepted this node as the leader of `term`, in answer to a request sent at `sent`.
    pub(super) fn record(&self, follower: NodeId, term: u64, sent: Instant) {
        let ack = (term, sent);
        self.latest
            .lock()
            .entry(follower)
            .and_modify(|known| *known = ack.max(*known))
            .or_insert(ack);
        self.recorded.notify_waiters();
    }

    /// Resolves with the first acknowledgement that is recorded after this call.
    pub(super) fn next(&self) -> Notified<'_> {
        self.recorded.notified()
    }

    /// Returns the latest time at which a quorum still followed `leader` in `term`, according to the followers'
    /// answers.
    pub(super) fn quorum_time(
        &self,
        leader: NodeId,
        term: u64,
        voters: &Voters,
    ) -> Option<Instant> {
        let latest = self.latest.lock();
        let time = |node| {
            let (acked_term, sent) = *latest.get(&node)?;
            (acked_term == term).then_some(sent)
        };
        let is_confirmed =
            |at: &Instant| voters.is_quorum(|node| node == leader || time(node) >= Some(*at));
        let times = voters.iter().copied().filter_map(time);
        times.filter(is_confirmed).max()
    }
}

#[cfg(test)]
mod tests;
