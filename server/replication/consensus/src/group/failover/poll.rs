//! Polls the voters of all groups with a suspected leader at once, and campaigns where this voter is the best
//! candidate.
//!
//! The peer protocol calls a poll a survey.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use holdfast_detector::Suspicions;
use holdfast_proto::peer;

use super::{
    Cause, Failover, View,
    decision::{self, Decision},
};
use crate::{
    group::Group,
    limits,
    raft::{ElectionState, GroupId, NodeId, Pace, Voters},
};

/// A group whose leader is suspected.
pub(super) struct Asked {
    pub(super) id: GroupId,
    pub(super) group: Arc<Group>,
    pub(super) election: ElectionState,
    pub(super) voters: Voters,
    pub(super) cause: Cause,
}

/// The voters' answers to one round of questions about suspected leaders, for all groups.
#[derive(Default)]
struct PollAnswers {
    elections: BTreeMap<GroupId, BTreeMap<NodeId, ElectionState>>,
    /// For each node that answered: the nodes that it suspects.
    suspects: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// The nodes that answered that they run without voting or serving. They lead no group.
    out: BTreeSet<NodeId>,
}

impl Failover {
    /// Answers a peer's poll with this node's election state in each requested group that runs on this node.
    pub fn answer(&self, from: NodeId, request: &peer::SurveyMessage) -> peer::SurveyMessage {
        self.note_condition(from, request);
        let mut elections = Vec::new();
        {
            let mut groups = self.groups.lock();
            for asked in request.standings.iter().take(limits::POLL_GROUPS_MAX) {
                let Some(watched) = groups.get_mut(&asked.group_id) else {
                    continue;
                };
                let Some(group) = watched.group.upgrade() else {
                    continue;
                };
                let (mine, _) = group.raft().election_state();
                elections.push(mine.to_wire(asked.group_id));
                let Ok(theirs) = ElectionState::from_wire(asked) else {
                    continue;
                };
                watched.peer_states.insert(from, theirs);
                let follows = mine.ballot.committed && mine.ballot.node == from;
                // A poll from before the leader's term proves nothing.
                let is_current = theirs.ballot.term >= mine.ballot.term;
                if follows && is_current && !theirs.leads {
                    watched.resigned = Some(mine.ballot.term);
                }
            }
        }
        // The peer suspects a leader. Check at once whether this node should suspect it too.
        self.wake.notify_one();
        self.message(elections)
    }

    /// Returns a poll or an answer with these election states.
    pub(super) fn message(&self, standings: Vec<peer::Standing>) -> peer::SurveyMessage {
        let suspects = suspects(&self.suspicions.borrow());
        peer::SurveyMessage {
            standings,
            suspects,
            stays_out: false,
            condition: Some(self.conditions.lock().own.clone()),
        }
    }

    /// Polls all reachable voters of these groups. Then campaigns in the groups where this node is the best candidate.
    pub(super) async fn poll(self: Arc<Self>, asked: Vec<Asked>) {
        let suspicions = self.suspicions.borrow().clone();
        let mut peers: BTreeMap<NodeId, Vec<peer::Standing>> = BTreeMap::new();
        for group in &asked {
            let others = group.voters.iter().filter(|node| **node != self.me);
            for node in others.filter(|node| suspicions.suspicion(self.me, **node).is_none()) {
                let election = group.election.to_wire(group.id);
                peers.entry(*node).or_default().push(election);
            }
        }
        let answers = peers.into_iter().map(|(node, elections)| {
            let failover = &self;
            async move { (node, failover.ask(node, elections).await) }
        });
        let answers = join_all(answers).await;
        let mut polled = PollAnswers::default();
        for (node, messages) in answers {
            for message in messages {
                if message.stays_out {
                    polled.out.insert(node);
                    continue;
                }
                polled
                    .suspects
                    .insert(node, message.suspects.into_iter().collect());
                for wire in &message.standings {
                    if let Ok(election) = ElectionState::from_wire(wire) {
                        let of_group = polled.elections.entry(wire.group_id).or_default();
                        of_group.insert(node, election);
                    }
                }
            }
        }
        let election = self.conclude(asked, &mut polled);
        for group in election {
            holdfast_host::task::spawn(self.clone().run_campaign(group));
        }
        self.wake.notify_one();
    }

    /// Polls one peer about all suspected groups in which it votes.
    async fn ask(&self, node: NodeId, elections: Vec<peer::Standing>) -> Vec<peer::SurveyMessage> {
        let timeout = {
            let peers = self.peers.lock();
            let peer = peers.get(&node);
            let (round_trip, missed) =
                peer.map_or((Duration::ZERO, 0), |p| (p.answers_after(), p.missed));
            let backoff = limits::POLL_WAIT_MIN * 2_u32.pow(missed.min(6));
            backoff.min(limits::POLL_WAIT_MAX) + 4 * round_trip
        };
        let begun = Instant::now();
        let parts = elections.chunks(limits::POLL_GROUPS_MAX).map(|part| {
            let message = self.message(part.to_vec());
            self.transport.survey(node, message, timeout)
        });
        let answers: Vec<_> = join_all(parts).await.into_iter().flatten().collect();
        for answer in &answers {
            self.note_condition(node, answer);
        }
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        if answers.is_empty() {
            peer.missed = peer.missed.saturating_add(1);
        } else {
            peer.missed = 0;
            peer.answered_after = begun.elapsed().min(limits::POLL_WAIT_MAX);
        }
        answers
    }

    /// Decides for each group from the voters' answers. Returns the groups in which this node must campaign now.
    fn conclude(&self, asked: Vec<Asked>, polled: &mut PollAnswers) -> Vec<Asked> {
        let mut election = Vec::new();
        for group in asked {
            let view = self.view_now(group.voters.clone());
            let mut elections = polled.elections.remove(&group.id).unwrap_or_default();
            if let Some(watched) = self.groups.lock().get_mut(&group.id) {
                // If a peer did not answer, use the state that it sent in its own poll.
                for (node, election) in std::mem::take(&mut watched.peer_states) {
                    elections.entry(node).or_insert(election);
                }
            }
            elections.insert(self.me, group.election);
            let is_dead = |node, term| {
                let suspects = Some(&polled.suspects);
                polled.out.contains(&node)
                    || has_given_way(&group, node, &elections)
                    || self.is_void(&view, &group, node, term, elections.get(&node), suspects)
            };
            let answers = decision::Answers {
                group: group.id,
                me: self.me,
                voters: &group.voters,
                order: &group.group.election_order(),
                elections: &elections,
                is_dead: &is_dead,
                is_sick: &|node| !view.can_lead(node),
            };
            if answers.is_vote_lost() {
                let term = group.election.ballot.term;
                group.group.raft().close_election(term);
            }
            let decision = match (group.cause, answers.decision()) {
                // openraft does not let a leader campaign, even after a failed transfer. The poll has informed the
                // other voters, so one of them campaigns.
                (Cause::Powerless, Decision::Stand { .. }) => Decision::NoQuorum,
                (_, decision) => decision,
            };
            tracing::debug!(
                group = group.id,
                cause = ?group.cause,
                verdict = ?decision,
                standings = ?elections,
                "survey"
            );
            let pace = self.pace_of_turns(&view);
            let mut groups = self.groups.lock();
            let Some(watched) = groups.get_mut(&group.id) else {
                continue;
            };
            if matches!(decision, Decision::Led(_)) {
                watched.resigned = None;
            }
            if watched
                .suspicion
                .judge(group.election.ballot, decision, pace, view.now)
            {
                debug_assert!(
                    matches!(decision, Decision::Stand { .. }),
                    "a campaign after {decision:?}"
                );
                debug_assert_ne!(group.cause, Cause::Powerless, "a leader campaigns");
                group.group.raft().queue_campaign(&group.election);
                drop(groups);
                election.push(group);
            }
        }
        election
    }

    /// Returns the pace at which the candidates take turns. A minority that is far away does not slow it down.
    fn pace_of_turns(&self, view: &View) -> Pace {
        let longest = view.pace.round_trip;
        let of_quorum = self.round_trip_of_quorum(&view.voters).unwrap_or(longest);
        Pace {
            round_trip: longest.min(of_quorum + limits::CAMPAIGN_TURN_BEYOND_QUORUM_MAX),
            ..view.pace
        }
    }

    /// Returns whether `node` has failed as the leader of `term`, so that voters may ignore its leader lease. `answer`
    /// is its own answer to the poll.
    fn is_void(
        &self,
        view: &View,
        group: &Asked,
        node: NodeId,
        term: u64,
        answer: Option<&ElectionState>,
        suspects: Option<&BTreeMap<NodeId, BTreeSet<NodeId>>>,
    ) -> bool {
        if node == self.me {
            return false;
        }
        let (election, surroundings) = group.group.raft().election_state();
        let heard_at = surroundings
            .heard_age
            .and_then(|age| Instant::now().checked_sub(age));
        // A restart ends a leadership, even if the node is healthy now.
        let has_restarted = heard_at.is_some_and(|at| self.restarted_since(node, at));
        if has_restarted && is_ended_by_restart(term, election.ballot.term, answer) {
            return true;
        }
        // An unfit leader still answers, so no voter suspects it.
        if view.is_unfit(node) {
            return true;
        }
        if !view.is_dead(node) {
            return false;
        }
        // Just before a campaign, there is no new poll. The detector's reports decide alone.
        let Some(suspects) = suspects else {
            return true;
        };
        // The voters must confirm the suspicion in this poll, because the failure detector's reports may be older.
        let confirms = |voter| {
            if voter == self.me {
                return view.suspicions.suspicion(self.me, node).is_some();
            }
            let theirs = suspects.get(&voter);
            voter != node && theirs.is_some_and(|theirs| theirs.contains(&node))
        };
        group.voters.is_quorum(confirms)
    }

    /// Campaigns in a group, unless its leader has recovered meanwhile.
    async fn run_campaign(self: Arc<Self>, group: Asked) {
        let Ok(_place) = self.campaigns.acquire().await else {
            return;
        };
        self.campaign(&group).await;
        let pace = group.group.raft().pace();
        if let Some(watched) = self.groups.lock().get_mut(&group.id) {
            let ballot = group.election.ballot;
            watched.suspicion.campaigned(ballot, pace, Instant::now());
        }
        self.wake.notify_one();
    }

    async fn campaign(&self, asked: &Asked) {
        let (raft, election) = (asked.group.raft(), &asked.election);
        let (group, term) = (asked.id, election.ballot.term);
        if let Cause::Dead(leader) = asked.cause {
            let view = self.view_now(asked.voters.clone());
            if !self.is_void(&view, asked, leader, term, None, None) {
                raft.abandon_campaign();
                return;
            }
        }
        let cause = asked.cause;
        tracing::info!(group, ?cause, term = term + 1, "standing for election");
        let mut leadership = asked.group.leadership();
        if let Err(error) = raft.campaign(election).await {
            tracing::debug!(group, %error, "the campaign did not start");
            return;
        }
        // The caller holds a campaign permit until the election is decided. That limits concurrent campaigns.
        let decided = leadership.wait_for(|now| now.leader.is_some() && now.term > term);
        // A timeout needs no handling: the next failover check sees that there is no leader.
        let timeout = raft.pace().settles_within();
        tokio::select! {
            _ = tokio::time::timeout(timeout, decided) => {}
            never = self.ask_for_votes_early(asked) => match never {},
        }
    }

    /// Lets the voters sync their votes while this node syncs its own. openraft asks only afterwards. By then, a leader
    /// that still runs would have made their logs longer than this node's.
    ///
    /// The answers do not count. openraft asks again, and a voter that has voted answers at once.
    async fn ask_for_votes_early(&self, asked: &Asked) -> Infallible {
        let (raft, before) = (asked.group.raft(), asked.election.ballot);
        // Not earlier: the campaign may not begin, and openraft cannot handle a vote for itself that is above its term.
        raft.until_voting_for_itself(before.term + 1).await;
        let (now, surroundings) = raft.election_state();
        if now.ballot == before {
            let request = now.vote_request(asked.id, self.me);
            let others = asked.voters.iter().filter(|voter| **voter != self.me);
            let timeout = surroundings.settles_within;
            join_all(others.map(|voter| self.transport.vote(*voter, request, timeout))).await;
        }
        std::future::pending().await
    }
}

/// Returns whether a node that has restarted has lost the leadership of `term`. `known_term` is this voter's term.
fn is_ended_by_restart(term: u64, known_term: u64, answer: Option<&ElectionState>) -> bool {
    // The node may have won a later term since its restart.
    if term > known_term {
        return false;
    }
    // The detector can report a restart after the new process has won the known term. Only the node's answer shows that.
    let leads_again = answer.is_some_and(|it| it.leads && it.ballot.term >= known_term);
    !leads_again
}

/// Returns whether `node` is the leader that this voter has heard, and answers that it no longer leads. openraft does not
/// let such a leader campaign, so no voter may wait for it.
fn has_given_way(group: &Asked, node: NodeId, elections: &BTreeMap<NodeId, ElectionState>) -> bool {
    let ballot = group.election.ballot;
    let (_, surroundings) = group.group.raft().election_state();
    let has_followed = ballot.committed && ballot.node == node && surroundings.heard_age.is_some();
    let answer = elections.get(&node);
    has_followed && answer.is_some_and(|it| it.ballot == ballot && !it.leads)
}

fn suspects(suspicions: &Suspicions) -> Vec<NodeId> {
    suspicions.suspicions().map(|(node, _)| node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Ballot, LogEnd};

    fn answer(term: u64, leads: bool) -> ElectionState {
        ElectionState {
            ballot: Ballot {
                term,
                node: 1,
                committed: true,
            },
            log_end: LogEnd::default(),
            leads,
            settling: false,
        }
    }

    #[test]
    fn a_restart_ends_a_leadership() {
        assert!(is_ended_by_restart(2, 2, None));
        assert!(is_ended_by_restart(2, 2, Some(&answer(2, false))));
        let outdated = answer(1, true);
        assert!(is_ended_by_restart(1, 2, Some(&outdated)));
    }

    #[test]
    fn a_restart_that_is_reported_late_does_not_end_the_next_leadership() {
        assert!(!is_ended_by_restart(2, 2, Some(&answer(2, true))));
        assert!(!is_ended_by_restart(3, 2, None));
    }
}
