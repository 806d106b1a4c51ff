//! Serves linearizable reads by ReadIndex (Raft thesis, section 6.4), on the node where they arrive.

#[cfg(feature = "planted-bugs")]
mod planted;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_planted::planted;
use holdfast_proto::peer::{self, forward, forward_error::Kind, forward_reply};

use super::{Group, GroupError, leader_retry::Asked, left, read_batcher::JoinError};
use crate::{
    limits,
    raft::{NodeId, ReadIndexAck, ReadIndexError, TransportError},
};

/// Why a leader gave no read index.
pub(super) enum NoIndex {
    /// Retry, on the given node if the answer named a leader.
    Ask(Option<NodeId>),
    /// A queue on this node or on the leader is full.
    Overloaded,
}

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
    quorum_read: Option<Instant>,
    /// Until this time, reads ask the leader for a read index, and not the nearest quorum of voters.
    quorum_reads_resume: Option<Instant>,
    /// Since when all read-index requests have been without success.
    unconfirmed_since: Option<Instant>,
    /// When the regular poll of the leader began. The poll confirms the quorum even without reads.
    polled_since: Option<Instant>,
    /// An index that is committed but not applied locally, and when this node learned of it.
    behind: Option<(u64, Instant)>,
}

impl Confirmation {
    fn asked(&mut self, at: Instant) {
        self.unconfirmed_since.get_or_insert(at);
    }

    fn given(&mut self, asked: Instant) {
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

impl Group {
    /// Returns whether a quorum has confirmed the leader or a read within `age_max`, and the leader has not been lost since.
    pub fn led_within(&self, age_max: Duration) -> bool {
        let given = {
            let confirmation = self.confirmation.lock();
            confirmation.given.max(confirmation.quorum_read)
        };
        given.is_some_and(|at| at.elapsed() <= age_max) && !self.leader_is_lost()
    }

    /// Returns whether no quorum has confirmed a leader for longer than an election takes. Returns true sooner if the
    /// leader is also unknown, suspected or cut off.
    pub fn leader_is_lost(&self) -> bool {
        let unconfirmed = self.confirmation.lock().unconfirmed(self.proof_age_max);
        unconfirmed > self.leader_silence_max()
            || (self.seems_leaderless()
                && (unconfirmed > self.failover_time() || self.sees_no_quorum()))
    }

    /// Returns whether the leader is lost, and no failover can be expected to help this node: it reaches no quorum, or
    /// even the slowest failover would be over.
    pub fn leader_stays_lost(&self) -> bool {
        let unconfirmed = self.confirmation.lock().unconfirmed(self.proof_age_max);
        let is_overdue = unconfirmed > limits::GREY_FAILOVER_MAX + 2 * self.raft.pace().two_steps();
        // Small messages confirm a leader whose entries do not arrive.
        let leader = self.leadership().borrow().leader;
        let view = self.elector.view();
        let is_lost =
            self.leader_is_lost() || leader.is_some_and(|it| view.is_blocked(self.node_id, it));
        is_lost && (is_overdue || !view.reaches_quorum(self.node_id))
    }

    /// Returns how long an ordinary failover leaves reads unconfirmed. No request should fail within it.
    fn failover_time(&self) -> Duration {
        limits::LEADER_LOSS_SHOWN_AFTER + self.raft.pace().settles_within()
    }

    /// Returns how long a quorum may take to confirm the leader. This node asks the leader, and the leader a quorum.
    pub fn leader_silence_max(&self) -> Duration {
        let pace = self.raft.pace();
        self.leader_silence_max + 2 * pace.round_trip + pace.grace()
    }

    /// Returns whether this node suspects so many voters that the rest is no quorum, and no lapses explain that.
    fn sees_no_quorum(&self) -> bool {
        let view = self.elector.view();
        view.hears_no_quorum_for(self.node_id, view.pace.grace())
    }

    /// Returns whether the leader is unknown or suspected, or is this node and reaches no quorum.
    fn seems_leaderless(&self) -> bool {
        let leader = self.leadership().borrow().leader;
        let Some(leader) = leader else {
            return true;
        };
        if self.leads(leader) {
            return self.elector.is_powerless();
        }
        // A later confirmation by a quorum overrides a suspicion. This matters for old versions without a failure
        // detector, which are always suspected.
        let proven = self.confirmation.lock().given;
        let suspicions = self.suspicions.borrow();
        let suspicion = suspicions.suspicion(self.node_id, leader);
        suspicion.is_some_and(|suspicion| proven <= Some(suspicion.since))
    }

    /// Starts a read in the background if `node` leads. Its answer proves that a quorum follows that node.
    pub fn probe_leader(&self, node: NodeId) {
        if self.leadership().borrow().leader == Some(node) {
            self.read_batcher.begin_another();
        }
    }

    /// Waits until the leader is lost. The first check comes after a short pause, so that a lost leader can be found
    /// again.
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
        if self.leadership().borrow().leader == Some(by) {
            let applied = self.raft.shared().applied_index().unwrap_or(0);
            self.confirmation.lock().led(acked, committed, applied);
        }
    }

    /// Returns the leader, unless it has lost its quorum.
    pub fn proven_leader(&self) -> Option<NodeId> {
        let leader = self.leadership().borrow().leader;
        leader.filter(|_| !self.leader_is_lost())
    }

    /// Returns the leader if this node can serve linearizable reads: a quorum follows the leader, and this replica
    /// keeps up with the commits.
    pub fn serving_leader(&self) -> Option<NodeId> {
        let leader = self.leadership().borrow().leader?;
        if self.leader_is_lost() {
            return None;
        }
        let confirmation = self.confirmation.lock();
        let lag_max = self.leader_silence_max() + self.raft.pace().two_steps();
        let late = |at: Instant| at.elapsed() > lag_max;
        let serves = confirmation.given.is_some()
            && !confirmation.behind.is_some_and(|(_, since)| late(since));
        serves.then_some(leader)
    }

    /// Waits until the local state has every write that was acknowledged before this call.
    ///
    /// If a queue is full because no leader answers, the error is `NoLeader` instead of `Overloaded`. A retry later or
    /// on another node may then succeed.
    pub async fn linearizable(&self, deadline: Instant) -> Result<(), GroupError> {
        if let Some(why) = self.leadership().borrow().stopped.clone() {
            return Err(GroupError::Stopped(why));
        }
        self.raft.stall_monitor().needs_peers();
        let done = match tokio::time::timeout(left(deadline), self.read_batcher.join()).await {
            Ok(Ok(done)) => done,
            Ok(Err(JoinError::Full)) => Err(GroupError::Overloaded),
            Ok(Err(JoinError::Ended)) => {
                Err(GroupError::Stopped("it no longer serves reads".into()))
            }
            Err(_) => Err(GroupError::TimedOut),
        };
        match done {
            Err(GroupError::Overloaded) if self.leader_is_lost() => Err(GroupError::NoLeader),
            // The group that now has the name may have acknowledged later writes.
            Ok(()) if self.raft.shared().has_lost_its_name() => {
                Err(GroupError::Stopped("a restore has replaced it".into()))
            }
            done => done,
        }
    }

    /// Returns since when this replica has failed to apply an entry that the leader reported as committed.
    pub(super) fn behind_since(&self) -> Option<Instant> {
        let (index, since) = self.confirmation.lock().behind?;
        (self.raft.shared().applied_index() < Some(index)).then_some(since)
    }

    /// Runs one read-index round. Fails as soon as the replica is degraded, so that the reads can go to another node.
    pub(super) async fn read_round_unless_degraded(self: Arc<Self>) -> Result<(), GroupError> {
        if !self.is_degraded() {
            let group = self.clone();
            let mut round = Box::pin(async move { group.read_round().await });
            tokio::select! {
                biased;
                done = &mut round => return done,
                // Let the round finish in the background, because openraft logs an error for every abandoned request.
                () = self.until_degraded() => drop(holdfast_host::task::spawn(round)),
            }
        }
        Err(GroupError::Stopped("its replica is degraded".into()))
    }

    /// Tries to confirm a round of reads with the nearest quorum. Returns whether the local state may now be read.
    async fn read_nearby(&self) -> bool {
        // Health checks use reads to test the leader, so a leader that is in doubt must be asked.
        let follows = self.serving_leader().is_some_and(|it| !self.leads(it));
        let asked = Instant::now();
        let is_paused = self.confirmation.lock().quorum_reads_resume > Some(asked);
        if !follows || is_paused || self.seems_leaderless() {
            return false;
        }
        let Some(index) = self.read_from_nearest_quorum().await else {
            // Ask only the leader for a while. The cause of the failure tends to last, such as older-version voters.
            let resume = Instant::now() + limits::QUORUM_READ_RETRY_AFTER;
            self.confirmation.lock().quorum_reads_resume = Some(resume);
            return false;
        };
        self.learn_read_index(index, asked);
        let mut confirmation = self.confirmation.lock();
        confirmation.quorum_read = confirmation.quorum_read.max(Some(asked));
        true
    }

    /// Runs one read-index round: gets a read index from the leader, and waits until it is applied locally. Retries
    /// until it succeeds, finds a queue full, or has taken longer than any caller waits.
    async fn read_round(&self) -> Result<(), GroupError> {
        let deadline = Instant::now() + self.raft.read_round_max();
        let reads_nearby = self.raft.is_distant() && !self.raft.is_follower_commit_off();
        if reads_nearby && Box::pin(self.read_nearby()).await {
            return Ok(());
        }
        let mut retry = self.leader_retry(deadline);
        loop {
            let asked = Instant::now();
            self.confirmation.lock().asked(asked);
            let ask = |leader| {
                let answer = self.ask_index(leader);
                #[cfg(feature = "planted-bugs")]
                let answer = planted::index_or_the_last(self.id(), answer);
                answer
            };
            match retry.ask(ask).await {
                Asked::Answered(Ok(index)) => {
                    planted!(ReadIndexNotAwaited => return Ok(()));
                    self.confirmation.lock().given(asked);
                    let mut published = self.raft.shared().watch();
                    let applied = published.until(|p| p.index >= Some(index));
                    return match tokio::time::timeout(left(deadline), applied).await {
                        // The wait cannot fail, because the sender lives as long as the group's state.
                        Ok(reached) => {
                            debug_assert!(
                                matches!(reached, Ok(now) if now.index >= Some(index)),
                                "a read is served before index {index} is applied: {reached:?}"
                            );
                            self.learn_read_index(index, asked);
                            Ok(())
                        }
                        Err(_) => Err(GroupError::NoLeader),
                    };
                }
                Asked::Answered(Err(NoIndex::Overloaded)) => return Err(GroupError::Overloaded),
                Asked::Answered(Err(NoIndex::Ask(other))) => retry.hint(other),
                Asked::Deposed | Asked::NoLeader => {}
                Asked::OutOfTime => return Err(GroupError::NoLeader),
                Asked::Stopped(why) => return Err(GroupError::Stopped(why)),
            }
            if !retry.again().await {
                return Err(GroupError::NoLeader);
            }
        }
    }

    /// Asks `leader` for a read index once.
    async fn ask_index(&self, leader: NodeId) -> Result<u64, NoIndex> {
        if self.leads(leader) {
            return match self.leader_index().await {
                Ok(index) => Ok(index),
                Err(ReadIndexError::NotLeader(other)) => {
                    Err(NoIndex::Ask(other.filter(|n| !self.leads(*n))))
                }
                Err(ReadIndexError::Overloaded) => Err(NoIndex::Overloaded),
                Err(ReadIndexError::NoQuorum | ReadIndexError::Stopped(_)) => {
                    Err(NoIndex::Ask(None))
                }
            };
        }
        if self.is_dead(leader) {
            return Err(NoIndex::Ask(None));
        }
        let question = self
            .raft
            .read_index_ack()
            .await
            .map_or_else(peer::ReadIndex::default, |ReadIndexAck { voter, term }| {
                peer::ReadIndex { voter, term }
            });
        let question = peer::Forward {
            id: 0,
            group_id: self.id(),
            request: Some(forward::Request::ReadIndex(question)),
            ..Default::default()
        };
        match self.transport.forward(leader, question).await {
            Ok(peer::ForwardReply {
                reply: Some(forward_reply::Reply::ReadIndex(reply)),
                ..
            }) => Ok(reply.index),
            Ok(peer::ForwardReply {
                reply: Some(forward_reply::Reply::Error(error)),
                ..
            }) => Err(match error.kind() {
                Kind::Overloaded => NoIndex::Overloaded,
                _ => {
                    let other = Some(error.leader);
                    NoIndex::Ask(other.filter(|node| *node != 0 && *node != leader))
                }
            }),
            Err(TransportError::Overloaded { .. }) => Err(NoIndex::Overloaded),
            Ok(_) | Err(_) => Err(NoIndex::Ask(None)),
        }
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
