//! Tracks whether the leader of a group is suspected, when to poll the voters, and when this voter campaigns.
//!
//! ```text
//!   settled ── cause ──▶ suspected ── poll ──▶ decision ──┬─ led, held, no quorum, … ──▶ poll again later
//!      ▲                                                  └─ can win ─ my turn? ─▶ campaign
//!      └──────────── a leader is heard, or this node leads ◀──────────────────────────┘
//! ```
//!
//! This is a pure state machine. Its inputs are the node's local state, the decisions from polls, and the time.
//!
//! - A poll is cheap and may be needless. A campaign needs a decision that allows it.
//! - The n-th best voter campaigns n turns after it first learned that it may. The count restarts when a candidate
//!   asks for its vote or a leader appears.
//! - Each failed campaign doubles the length of a voter's turns. After the second, it also lets the next voter go first.

use std::time::{Duration, Instant};

use super::decision::Decision;
use crate::{
    limits,
    raft::{Ballot, ElectionState, NodeId, Pace, Surroundings},
};

/// Why the leader of a group is suspected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// A majority of the voters, including this one, suspects that the leader has failed.
    Dead(NodeId),
    /// The leader has reported that it no longer leads, or has restarted since its last message.
    Resigned(NodeId),
    /// The leader has sent no message for a long time, or none since this node started.
    Unheard(NodeId),
    /// An election found no winner, or this node knows of no leader.
    Leaderless,
    /// This node is the leader, but it has lost its quorum or its leadership transfer is stuck.
    Powerless,
}

/// The local state of a group at the time of a failover check.
pub(super) struct Known<'a> {
    pub(super) me: NodeId,
    pub(super) election: &'a ElectionState,
    pub(super) surroundings: &'a Surroundings,
    /// Returns whether a majority suspects a node, or the node is stalled or cut off and must give up its leadership.
    pub(super) is_dead: &'a dyn Fn(NodeId) -> bool,
    /// Whether the leader has restarted or has reported that it no longer leads, since its last message.
    pub(super) resigned: bool,
}

impl Known<'_> {
    /// Returns the reason to suspect the leader, if any, and how long to wait before polling the voters.
    fn cause(&self) -> Option<(Cause, Duration)> {
        let Self {
            election,
            surroundings,
            ..
        } = self;
        let ballot = election.ballot;
        let voters = &surroundings.voters;
        let until_settled = surroundings
            .settles_within
            .saturating_sub(surroundings.ballot_age);
        // A learner never campaigns, and a leader with a quorum has no reason to.
        if !voters.contains(&self.me) || election.leads {
            return None;
        }
        // A single voter has no other node to wait for.
        if voters.len() == 1 {
            return Some((Cause::Leaderless, Duration::ZERO));
        }
        // This node was elected, but has no quorum. A new leader needs a moment to hear from its followers.
        if surroundings.quorum_age.is_some() {
            return Some((Cause::Powerless, until_settled));
        }
        // The candidate that has this node's vote gets the time to win.
        if !ballot.committed {
            return Some((Cause::Leaderless, until_settled));
        }
        let leader = ballot.node;
        // A committed vote for this node was read from disk after a restart. No election is running, so do not wait.
        if leader == self.me {
            return Some((Cause::Leaderless, Duration::ZERO));
        }
        if (self.is_dead)(leader) {
            return Some((Cause::Dead(leader), Duration::ZERO));
        }
        if self.resigned {
            return Some((Cause::Resigned(leader), Duration::ZERO));
        }
        // The detector's heartbeats prove nothing about the path of Raft's messages.
        let is_heard = surroundings
            .heard_age
            .is_some_and(|age| age <= surroundings.heard_age_max);
        if !is_heard {
            return Some((Cause::Unheard(leader), Duration::ZERO));
        }
        None
    }
}

/// What the failover loop must do next for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The group has a leader, so nothing is to be done.
    Settled,
    /// Check the group again at this time.
    Wait(Instant),
    /// Poll the voters, and pass the decision to [`LeaderSuspicion::judge`].
    Ask(Cause),
}

/// Returns how long a better candidate has to begin its campaign before the next candidate does. Disks do not matter
/// here, because a poll shows a campaign before its vote is synced.
fn turn(pace: Pace, campaigns: u32) -> Duration {
    let turn = limits::CAMPAIGN_TURN_MIN * 2_u32.pow(campaigns.min(8));
    turn.min(limits::CAMPAIGN_TURN_MAX) + 4 * pace.round_trip
}

/// Returns the pause before the next poll of the voters. It doubles with each poll.
fn pause(pace: Pace, asked: u32) -> Duration {
    let pause = limits::POLL_PAUSE_MIN + pace.round_trip;
    (pause * 2_u32.pow(asked.min(8))).min(limits::POLL_PAUSE_MAX)
}

/// Decides when this node polls the voters of one group and when it campaigns.
#[derive(Debug, Default)]
pub(super) struct LeaderSuspicion {
    episode: Option<Episode>,
    /// The number of this node's campaigns since it last saw a leader.
    campaigns: u32,
}

/// A period in which the leader is suspected and this node's vote stays the same. A new vote starts a new episode.
#[derive(Debug)]
struct Episode {
    ballot: Ballot,
    /// A poll or a campaign is in progress, so no new poll may start.
    asking: bool,
    /// How often the voters were asked about the leader since the suspicion began or this node's vote changed.
    asked: u32,
    ask_at: Instant,
    /// When a poll first showed that this node can win an election.
    eligible_since: Option<Instant>,
}

impl LeaderSuspicion {
    /// Checks the local state of the group, and returns what to do next.
    pub(super) fn check(&mut self, known: &Known<'_>, now: Instant) -> Action {
        let Some((cause, wait)) = known.cause() else {
            *self = Self::default();
            return Action::Settled;
        };
        let ballot = known.election.ballot;
        // What the polls have shown under another vote no longer holds.
        if self.episode.as_ref().is_none_or(|it| it.ballot != ballot) {
            self.episode = Some(Episode {
                ballot,
                asking: false,
                asked: 0,
                ask_at: now + wait.min(limits::POLL_PAUSE_MAX),
                eligible_since: None,
            });
        }
        let episode = self.episode.as_mut().expect("it was set above");
        if episode.asking {
            return Action::Wait(now + limits::POLL_PAUSE_MAX);
        }
        if now < episode.ask_at {
            return Action::Wait(episode.ask_at);
        }
        episode.asking = true;
        episode.asked += 1;
        Action::Ask(cause)
    }

    /// Makes the next poll due at once, because the failure detector has new information. Has no effect before the
    /// first poll, or while this node waits for its turn to campaign.
    pub(super) fn poll_now(&mut self, now: Instant) {
        if let Some(episode) = &mut self.episode
            && episode.eligible_since.is_none()
            && !episode.ballot_is_fresh()
        {
            episode.ask_at = episode.ask_at.min(now);
        }
    }

    /// Handles the decision from a poll that began when this node's vote was `ballot`. Returns whether to campaign now.
    /// If so, no poll starts until [`Self::campaigned`] is called.
    pub(super) fn judge(
        &mut self,
        ballot: Ballot,
        decision: Decision,
        pace: Pace,
        now: Instant,
    ) -> bool {
        let campaigns = self.campaigns;
        // The vote has changed or a leader has appeared during the poll, so its answers are out of date.
        let Some(episode) = self.episode.as_mut().filter(|e| e.ballot == ballot) else {
            return false;
        };
        episode.asking = false;
        let Decision::Stand { rank } = decision else {
            episode.eligible_since = None;
            let pause = match decision {
                Decision::Led(_) => limits::POLL_PAUSE_MAX,
                Decision::ElectionUnderWay => pace.settles_within().min(limits::POLL_PAUSE_MAX),
                _ => pause(pace, episode.asked),
            };
            debug_assert!(
                pause <= limits::POLL_PAUSE_MAX,
                "no poll for {pause:?} after {decision:?}"
            );
            episode.ask_at = now + pause;
            return false;
        };
        let since = *episode.eligible_since.get_or_insert(now);
        let rank = u32::try_from(rank).unwrap_or(u32::MAX);
        // After two failed campaigns, the next voter goes first. One turn would make both campaign together.
        let turns_yielded = if campaigns > 1 { 2 } else { 0 };
        let turns = rank.saturating_add(turns_yielded);
        let due = since + turn(pace, campaigns) * turns.min(limits::CAMPAIGN_TURNS_MAX);
        if now < due {
            // Poll again before the turn: entries in flight can still extend logs, and so change the order of the
            // candidates.
            episode.ask_at = due.min(now + pause(pace, episode.asked));
            return false;
        }
        self.campaigns += 1;
        episode.eligible_since = None;
        episode.asking = true;
        true
    }

    /// Records that this node has started or abandoned the campaign that was decided when its vote was `ballot`.
    pub(super) fn campaigned(&mut self, ballot: Ballot, pace: Pace, now: Instant) {
        // A campaign changes the vote, which starts a new episode. If the vote stays the same, poll and campaign again.
        if let Some(episode) = self.episode.as_mut().filter(|e| e.ballot == ballot) {
            episode.asking = false;
            let turn = turn(pace, self.campaigns.saturating_sub(1));
            episode.ask_at = now + pace.settles_within().min(limits::POLL_PAUSE_MAX) + turn;
        }
    }
}

impl Episode {
    /// Returns whether the voters have not been polled yet since this node's vote changed.
    fn ballot_is_fresh(&self) -> bool {
        self.asked == 0
    }
}
