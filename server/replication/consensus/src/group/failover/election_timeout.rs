//! Raft's own way to elect a leader: an election timeout, a Pre-Vote and a campaign (Raft thesis, section 9.6).
//!
//! It needs neither the failure detector nor polls. So they can make a failover faster, but never prevent one.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream::FuturesUnordered};

use super::{Failover, Known, Watched};
use crate::{
    group::Group,
    raft::{ElectionState, Voters},
};

/// The election timer of one group.
#[derive(Debug, Default)]
pub(super) struct ElectionTimeout {
    /// How long the voter had been without a leader at the last check.
    unled_for: Duration,
    /// The time without a leader at which the timer fires next.
    fires_at: Option<Duration>,
}

impl ElectionTimeout {
    /// Returns the time until the timer fires, which is zero if it fires now. `timeout` draws a random timeout.
    fn check(&mut self, unled_for: Duration, timeout: impl Fn() -> Duration) -> Duration {
        if unled_for < self.unled_for {
            // A leader was heard or a vote was cast since the last check.
            self.fires_at = None;
        }
        self.unled_for = unled_for;
        let fires_at = *self.fires_at.get_or_insert_with(&timeout);
        let left = fires_at.saturating_sub(unled_for);
        if left.is_zero() {
            self.fires_at = Some(unled_for + timeout());
        }
        left
    }
}

impl Failover {
    /// Asks the voters for a Pre-Vote if this voter has had no leader for too long. Returns the time of the next check.
    pub(super) fn check_election_timeout(
        self: &Arc<Self>,
        watched: &mut Watched,
        group: &Arc<Group>,
        known: &Known<'_>,
        now: Instant,
    ) -> Option<Instant> {
        let surroundings = known.surroundings;
        let may_campaign = surroundings.quorum_age.is_none() && group.raft().may_campaign();
        let Some(unled_for) = surroundings.unled_for.filter(|_| may_campaign) else {
            watched.election_timeout = ElectionTimeout::default();
            return None;
        };
        let timeout = || group.raft().election_timeout();
        let left = watched.election_timeout.check(unled_for, timeout);
        if !left.is_zero() {
            return Some(now + left);
        }
        // The running election may be slower than the timeout that was drawn before it.
        if !known.election.settling {
            let (election, voters) = (*known.election, surroundings.voters.clone());
            holdfast_host::task::spawn(self.clone().pre_vote(group.clone(), election, voters));
        }
        None
    }

    /// Campaigns if a quorum has no leader and would vote for this node.
    async fn pre_vote(self: Arc<Self>, group: Arc<Group>, election: ElectionState, voters: Voters) {
        let (request, timeout) = (
            election.pre_vote(group.id(), self.me),
            group.raft().election_timeout(),
        );
        let others = voters.iter().copied().filter(|voter| *voter != self.me);
        let asked = others.map(|voter| {
            let answer = self.transport.vote(voter, request, timeout);
            async move { answer.await.is_ok_and(|it| it.granted).then_some(voter) }
        });
        let mut answers: FuturesUnordered<_> = asked.collect();
        let mut granted = BTreeSet::from([self.me]);
        while !voters.is_quorum(|voter| granted.contains(&voter)) {
            let Some(answer) = answers.next().await else {
                return;
            };
            granted.extend(answer);
        }
        let (now, surroundings) = group.raft().election_state();
        if surroundings.unled_for.is_none() || now.settling {
            return;
        }
        let (id, term) = (group.id(), election.ballot.term + 1);
        tracing::info!(
            group = id,
            term,
            "standing for election after the election timeout"
        );
        if let Err(error) = group.raft().campaign(&election).await {
            tracing::debug!(group = id, %error, "the campaign did not start");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timer_fires_once_per_timeout_and_restarts_with_each_vote() {
        let (mut timer, seconds) = (ElectionTimeout::default(), Duration::from_secs);
        let unled_for = [0, 2, 3, 4, 6, 1, 2, 3];
        let left = unled_for.map(|it| timer.check(seconds(it), || seconds(3)).as_secs());
        assert_eq!(left, [3, 1, 0, 2, 0, 2, 1, 0]);
    }
}
