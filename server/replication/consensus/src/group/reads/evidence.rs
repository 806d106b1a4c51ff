//! Decides from reads and polls whether a quorum still follows the leader.

use std::time::{Duration, Instant};

use super::Reads;
use crate::{limits, raft::NodeId};

/// This node's evidence that the leader has a quorum. Each read index is such evidence. So is the leader's answer to
/// the regular poll, which says when a quorum last followed it.
///
/// - `unconfirmed_since` is no later than any read-index request since the last confirmation.
#[derive(Debug, Default)]
pub(super) struct Confirmation {
    /// The latest time at which a quorum is known to have followed the leader.
    given: Option<Instant>,
    /// The start of the last read that a quorum of voters confirmed without the leader. The leader was not suspected
    /// then.
    pub quorum_read: Option<Instant>,
    /// Until this time, reads ask the leader for a read index, and not the nearest quorum of voters.
    pub quorum_reads_resume: Option<Instant>,
    /// The time since which all read-index requests have failed.
    unconfirmed_since: Option<Instant>,
    /// When the regular poll of the leader began. The poll confirms the quorum even without reads.
    polled_since: Option<Instant>,
    /// An index that is committed but not applied locally, and when this node learned of it.
    behind: Option<(u64, Instant)>,
}

impl Confirmation {
    pub fn asked(&mut self, at: Instant) {
        self.unconfirmed_since.get_or_insert(at);
    }

    pub fn given(&mut self, asked: Instant) {
        self.given = self.given.max(Some(asked));
        self.unconfirmed_since = None;
    }

    fn led(&mut self, acked: Instant, committed: u64, applied: u64) {
        self.given = self.given.max(Some(acked));
        if self.unconfirmed_since.is_some_and(|since| since <= acked) {
            self.unconfirmed_since = None;
        }
        if self.behind.is_none_or(|(index, _)| index <= applied) {
            self.behind = (committed > applied).then(|| (committed, Instant::now()));
        }
        debug_assert!(
            self.behind.is_none_or(|(index, _)| index > applied),
            "the replica counts as behind {:?}, but has applied index {applied}",
            self.behind
        );
    }

    /// Returns for how long reads and polls have failed to confirm a quorum. For polls, `proof_age_max` is subtracted,
    /// because their confirmations can be that old in a healthy group.
    fn unconfirmed(&self, proof_age_max: Duration) -> Duration {
        let asked = self.unconfirmed_since.map(|at| at.elapsed());
        let last_poll = self.polled_since.max(self.polled_since.and(self.given));
        let polled = last_poll.map(|at| at.elapsed().saturating_sub(proof_age_max));
        asked.max(polled).unwrap_or_default()
    }
}

impl Reads {
    /// Returns whether a quorum has confirmed the leader or a read within `age_max`, and the leader has not been lost since.
    pub fn led_within(&self, age_max: Duration) -> bool {
        let given = {
            let confirmation = self.confirmation.lock();
            confirmation.given.max(confirmation.quorum_read)
        };
        given.is_some_and(|at| holdfast_clock::age(at) <= age_max) && !self.leader_is_lost()
    }

    /// Returns whether no quorum has confirmed a leader for longer than an election takes. Returns true sooner if the
    /// leader is also unknown, suspected or cut off.
    pub fn leader_is_lost(&self) -> bool {
        let unconfirmed = self.confirmation.lock().unconfirmed(self.proof_age_max);
        unconfirmed > self.leader_silence_max()
            || (self.seems_leaderless()
                && (unconfirmed > self.failover_time() || self.sees_no_quorum()))
    }

    /// Returns whether the leader is lost, and no failover can be expected to help this node. That is the case if this
    /// node reaches no quorum, or if even the slowest failover would have finished.
    pub fn leader_stays_lost(&self) -> bool {
        let unconfirmed = self.confirmation.lock().unconfirmed(self.proof_age_max);
        let is_overdue =
            unconfirmed > limits::GREY_FAILOVER_MAX + 2 * self.replica.raft.pace().two_steps();
        // The leader also counts as lost if its link drops large messages: it still confirms reads, but no entries
        // arrive.
        let leader = self.replica.leadership().borrow().leader;
        let view = self.replica.elector.view();
        let is_lost = self.leader_is_lost()
            || leader.is_some_and(|it| view.is_blocked(self.replica.node_id, it));
        is_lost && (is_overdue || !view.reaches_quorum(self.replica.node_id))
    }

    /// Returns how long an ordinary failover leaves reads unconfirmed. No request should fail within this time.
    fn failover_time(&self) -> Duration {
        limits::LEADER_LOSS_SHOWN_AFTER + self.replica.raft.pace().settles_within()
    }

    /// Returns how long it may take until a quorum confirms the leader. This node asks the leader, which asks a quorum.
    pub fn leader_silence_max(&self) -> Duration {
        let pace = self.replica.raft.pace();
        self.leader_silence_max + 2 * pace.round_trip + pace.grace()
    }

    /// Returns whether this node has heard too few voters for a quorum, for longer than their usual pauses explain.
    fn sees_no_quorum(&self) -> bool {
        let view = self.replica.elector.view();
        view.hears_no_quorum_for(self.replica.node_id, view.pace.grace())
    }

    /// Returns whether the leader is unknown or suspected, or whether this node leads but reaches no quorum.
    pub(super) fn seems_leaderless(&self) -> bool {
        let leader = self.replica.leadership().borrow().leader;
        let Some(leader) = leader else {
            return true;
        };
        if self.replica.leads(leader) {
            return self.replica.elector.is_powerless();
        }
        // A later confirmation by a quorum overrides a suspicion.
        let proven = self.confirmation.lock().given;
        let suspicions = self.replica.suspicions.borrow();
        let suspicion = suspicions.suspicion(self.replica.node_id, leader);
        suspicion.is_some_and(|suspicion| proven <= Some(suspicion.since))
    }

    /// Waits until the leader is lost. The first check comes after a short pause, so that a leader can be found again
    /// first.
    pub async fn leader_lost(&self) {
        loop {
            tokio::time::sleep(limits::LEADER_LOSS_CHECK_EVERY).await;
            if self.leader_is_lost() {
                return;
            }
        }
    }

    /// Records that this node now polls the leader regularly. From then on, missing confirmations of a quorum count as
    /// a lost leader.
    pub fn leader_polled(&self) {
        let mut confirmation = self.confirmation.lock();
        confirmation.polled_since.get_or_insert_with(Instant::now);
    }

    /// Records the answer of the leader `by` to a poll: a quorum followed it at `acked`, and `committed` is its commit
    /// index.
    pub fn led(&self, by: NodeId, acked: Instant, committed: u64) {
        // Ignore the answer unless `by` is the leader that this node knows.
        if self.replica.leadership().borrow().leader == Some(by) {
            let applied = self.replica.shared().applied_index().unwrap_or(0);
            self.confirmation.lock().led(acked, committed, applied);
        }
    }

    /// Returns the leader, unless it has lost its quorum.
    pub fn proven_leader(&self) -> Option<NodeId> {
        let leader = self.replica.leadership().borrow().leader;
        leader.filter(|_| !self.leader_is_lost())
    }

    /// Returns the leader if this node can serve linearizable reads: a quorum follows the leader, and this replica
    /// keeps up with the commits.
    pub fn serving_leader(&self) -> Option<NodeId> {
        let leader = self.replica.leadership().borrow().leader?;
        if self.leader_is_lost() {
            return None;
        }
        let confirmation = self.confirmation.lock();
        let lag_max = self.leader_silence_max() + self.replica.raft.pace().two_steps();
        let late = |at: Instant| at.elapsed() > lag_max;
        let serves = confirmation.given.is_some()
            && !confirmation.behind.is_some_and(|(_, since)| late(since));
        serves.then_some(leader)
    }

    /// Returns the time since which this replica has not applied an entry that the leader reported as committed.
    pub(in crate::group) fn behind_since(&self) -> Option<Instant> {
        let (index, since) = self.confirmation.lock().behind?;
        (self.replica.shared().applied_index() < Some(index)).then_some(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENCE: Duration = Duration::from_secs(1);

    fn ago(time: Duration) -> Instant {
        Instant::now()
            .checked_sub(time)
            .expect("the clock began long ago")
    }

    #[test]
    fn a_leader_is_lost_when_neither_reads_nor_polls_confirm_its_quorum() {
        let mut quiet = Confirmation::default();
        assert!(
            quiet.unconfirmed(Duration::ZERO) <= SILENCE,
            "no read or poll yet"
        );
        quiet.given(ago(60 * SILENCE));
        assert!(
            quiet.unconfirmed(Duration::ZERO) <= SILENCE,
            "no request since the last read"
        );
        quiet.polled_since = Some(ago(SILENCE / 2));
        assert!(
            quiet.unconfirmed(Duration::ZERO) <= SILENCE,
            "the polls have just begun"
        );
        quiet.polled_since = Some(ago(60 * SILENCE));
        assert!(
            quiet.unconfirmed(60 * SILENCE) <= SILENCE,
            "confirmations may be that old"
        );
        assert!(
            quiet.unconfirmed(Duration::ZERO) > SILENCE,
            "the polls have confirmed no quorum"
        );
        quiet.led(ago(SILENCE / 2), 0, 0);
        assert!(quiet.unconfirmed(Duration::ZERO) <= SILENCE);

        let mut read = Confirmation::default();
        read.asked(ago(2 * SILENCE));
        assert!(read.unconfirmed(Duration::ZERO) > SILENCE);
        read.led(ago(3 * SILENCE), 0, 0);
        assert!(
            read.unconfirmed(Duration::ZERO) > SILENCE,
            "the confirmation is older than the request"
        );
        read.led(ago(SILENCE / 2), 0, 0);
        assert!(read.unconfirmed(Duration::ZERO) <= SILENCE);
    }

    #[test]
    fn a_node_is_behind_until_it_has_applied_what_was_committed_when_it_fell_behind() {
        let mut confirmation = Confirmation::default();
        confirmation.led(Instant::now(), 5, 5);
        assert_eq!(confirmation.behind, None);
        confirmation.led(Instant::now(), 9, 5);
        let since = confirmation.behind;
        assert_eq!(since.map(|(index, _)| index), Some(9));
        confirmation.led(Instant::now(), 20, 8);
        assert_eq!(confirmation.behind, since, "the start of the lag is kept");
        confirmation.led(Instant::now(), 20, 9);
        assert_eq!(confirmation.behind.map(|(index, _)| index), Some(20));
        confirmation.led(Instant::now(), 20, 20);
        assert_eq!(confirmation.behind, None);
    }
}
