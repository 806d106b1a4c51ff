//! This node's election state in a group, and campaigns that do not wait for the election timeout.
//!
//! A voter that suspects the leader need not wait for the leader's lease. openraft ignores leases when it grants
//! votes for a leadership transfer, and [`RaftGroup::campaign`] asks for such votes.
//!
//! **No read depends on a lease**: [`RaftGroup::read_index`] asks a quorum each time. Votes still compare logs. So a
//! campaign against a live leader costs only an election. `holdfast-leadership` decides which voter campaigns.

use std::{sync::Arc, time::Duration};

use holdfast_leadership::{ElectionState, LogEnd, Pace, Surroundings};
use openraft::{Instant as _, async_runtime::WatchReceiver};
use tokio::sync::watch;

use super::{
    KnownLeader, ProposeError, Raft, RaftGroup,
    election_wire::ballot,
    sync_time::SyncTime,
    timing::Timing,
    type_config::{Membership, NodeId},
    workarounds,
};
use crate::limits;

/// Returns whether `node` is the only voter. It does not allocate, because it is called often for all groups.
fn is_alone(membership: &Membership, node: NodeId) -> bool {
    let mut configs = membership.get_joint_config().iter();
    configs.all(|voters| voters.len() == 1 && voters.contains(&node))
}

impl RaftGroup {
    /// Returns this node's election state as Raft alone sees it, and the local timing data that failover needs.
    pub fn election_state(&self) -> (ElectionState, Surroundings) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let timing = &self.timing;
        let log = self.log.state();
        let end = log.last.max(log.purged);
        let membership = metrics.membership_config.membership();
        let voters = super::voters::voters_of(membership);
        let ballot = ballot(&metrics.vote);
        let ballot_age = timing.ballot_age(ballot);
        let settles_within = timing.pace().settles_within();
        let quorum_age = metrics.state.is_leader().then(|| {
            let acked = metrics.last_quorum_acked.as_ref();
            let acked = acked.map(|at| at.into_inner().elapsed());
            match voters.len() {
                0 | 1 => Duration::ZERO,
                _ => acked.unwrap_or(Duration::MAX).min(ballot_age),
            }
        });
        let heard_age = timing.heard_age(ballot.term);
        let lease = if ballot.committed {
            timing.lease()
        } else {
            Duration::ZERO
        };
        let contact_age = quorum_age.or(heard_age).unwrap_or(ballot_age);
        let unled_for = contact_age.checked_sub(lease);
        let election = ElectionState {
            ballot,
            log_end: LogEnd {
                term: end.map_or(0, |end| end.term),
                index: end.map_or(0, |end| end.index),
            },
            leads: quorum_age.is_some() && unled_for.is_none(),
            // Term 0 has no election.
            settling: !ballot.committed && ballot.term > 0 && ballot_age < settles_within,
        };
        let surroundings = Surroundings {
            voters,
            ballot_age,
            heard_age,
            quorum_age,
            heard_age_max: timing.heard_age_max(),
            unled_for,
            is_silent: quorum_age.is_some_and(|age| timing.is_silent(age)),
        };
        (election, surroundings)
    }

    /// Returns whether the leader that this node follows has gone silent. It may have a successor that this node cannot hear.
    pub(crate) fn misses_leader(&self) -> bool {
        // This node can know its leader from a snapshot, without any heartbeat since. Then use the age of the vote.
        let heard_age = self.timing.heard_age(self.term());
        let age = heard_age.unwrap_or_else(|| self.election_state().1.ballot_age);
        age > self.timing.heard_age_max()
    }

    /// Sets the measured round trip and sync time of the voters. Timeouts of elections and transfers grow with them.
    pub(crate) fn set_pace(&self, pace: Pace) {
        self.timing.set_pace(pace);
    }

    /// Returns the last measured round trip, sync time and pauses of the voters.
    pub fn pace(&self) -> Pace {
        self.timing.pace()
    }

    /// Returns the longest round-trip time to a voter, as last measured.
    pub fn round_trip(&self) -> Duration {
        self.pace().round_trip
    }

    /// Returns how long this group's writes wait for the disk of this node.
    pub(crate) fn sync_time(&self) -> SyncTime {
        self.sync_timer.read()
    }

    /// Returns a random time that a voter waits after the leader's lease has ended, before it campaigns.
    pub(crate) fn election_timeout(&self) -> Duration {
        self.timing.election_timeout()
    }

    /// Stops or resumes the regular heartbeats.
    pub(crate) fn set_silent(&self, is_silent: bool) {
        let config = self.raft.runtime_config();
        // Call the setter only for a change, because each call wakes openraft.
        if config.is_heartbeat_enabled() == is_silent {
            config.heartbeat(!is_silent);
        }
    }

    /// Returns the age of the last request of this leader that a quorum acknowledged. Returns `None` if this node is
    /// not the leader, or no quorum has answered yet.
    pub fn quorum_age(&self) -> Option<Duration> {
        let leads = {
            let server = self.raft.server_metrics();
            let server = server.borrow_watched();
            let alone = || is_alone(server.membership_config.membership(), server.id);
            server.state.is_leader().then(alone)
        };
        match leads {
            None => None,
            Some(true) => Some(Duration::ZERO),
            Some(false) => {
                let data = self.raft.data_metrics();
                let acked = data.borrow_watched().last_quorum_acked?;
                Some(super::runtime::age(acked.into_inner()))
            }
        }
    }

    /// Returns the last index that this node knows to be committed.
    pub fn committed_index(&self) -> u64 {
        let data = self.raft.data_metrics();
        let committed = data.borrow_watched().local_committed;
        committed.map_or(0, |id| id.index)
    }

    /// Campaigns at once. Voters grant their votes even while the leader's lease is valid.
    ///
    /// The caller must be sure that the group has no working leader. Does nothing if this node's vote has changed since
    /// `election` was read. Returns whether the campaign has begun.
    pub async fn campaign(&self, election: &ElectionState) -> Result<bool, ProposeError> {
        let wait = limits::CAMPAIGN_BEGINS_WITHIN + self.pace().two_steps();
        let begun = workarounds::campaign(&self.raft, election.ballot, wait).await;
        begun.map_err(|e| ProposeError::Stopped(e.to_string()))
    }

    /// Waits until openraft is a candidate in `term`, and has begun to write its vote.
    pub(crate) async fn until_voting_for_itself(&self, term: u64) {
        if self
            .own_vote
            .clone()
            .wait_for(|it| *it == term)
            .await
            .is_err()
        {
            // The group has stopped, so it never becomes a candidate.
            std::future::pending().await
        }
    }

    /// Sends a heartbeat at once, if this node leads and has not paused its heartbeats.
    pub async fn beat(&self) {
        if self.election_state().1.is_silent {
            return;
        }
        // Ignore the error: a stopped group needs no heartbeat.
        let _ = self.raft.trigger().heartbeat().await;
    }
}

/// Publishes changes of the leader and the term on a tokio watch channel, which `group/` and the API wait on.
///
/// The task watches only the vote on disk. openraft's full metrics change with every message of a leader, and would
/// wake hundreds of groups needlessly.
pub(super) fn follow_leadership(raft: &Raft, timing: Arc<Timing>, tx: watch::Sender<KnownLeader>) {
    let (mut votes, mut whole) = (raft.watch_vote_progress(), raft.metrics());
    holdfast_host::task::spawn(async move {
        loop {
            let (vote, leader) = {
                let whole = whole.borrow_and_update();
                (whole.vote, whole.current_leader)
            };
            // openraft updates the metrics a moment later. Wait for them, so that the status is not older than the
            // published leader.
            let is_behind = votes.get() != Some(vote);
            if is_behind && whole.changed().await.is_ok() {
                continue;
            }
            timing.ballot_age(ballot(&vote));
            let now = KnownLeader {
                leader,
                term: vote.leader_id.term,
                stopped: None,
            };
            tx.send_if_modified(|seen| {
                let changed = *seen != now;
                if changed {
                    *seen = now;
                }
                changed
            });
            tokio::select! {
                changed = votes.changed() => if changed.is_err() {
                    // openraft has stopped. Its full metrics already hold the reason.
                    let why = whole.borrow_watched().running_state.as_ref().err().map(ToString::to_string);
                    tx.send_modify(|seen| {
                        seen.leader = None;
                        seen.stopped = Some(why.unwrap_or_else(|| "shut down".to_string()));
                    });
                    return;
                },
                () = tx.closed() => return,
            }
        }
    });
}
