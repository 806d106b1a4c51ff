//! Polls the voters of all groups with a suspected leader at once, and campaigns where this voter is the best
//! candidate.
//!
//! The peer protocol calls a poll a survey.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use holdfast_detector::Suspicions;
use holdfast_proto::peer;

use super::{
    Cause, Failover,
    decision::{self, Decision},
    is_dead,
};
use crate::{
    group::{Group, health},
    limits,
    raft::{ElectionState, GroupId, NodeId, Voters, settles_within},
};

/// A group whose leader is suspected.
pub(super) struct Asked {
    pub(super) id: GroupId,
    pub(super) group: Arc<Group>,
    pub(super) election: ElectionState,
    pub(super) voters: Voters,
    pub(super) cause: Cause,
}

/// What the voters said.
#[derive(Default)]
struct Told {
    elections: BTreeMap<GroupId, BTreeMap<NodeId, ElectionState>>,
    /// Whom each of those that answered holds for dead.
    suspects: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// Those that stay out of the cluster, and lead nothing.
    out: BTreeSet<NodeId>,
}

impl Failover {
    /// Where this node stands in the groups that a peer asks about, as far as it votes in them.
    pub fn answer(&self, from: NodeId, request: &peer::SurveyMessage) -> peer::SurveyMessage {
        let suspicions = self.suspicions.borrow().clone();
        let mut elections = Vec::new();
        {
            let mut groups = self.groups.lock();
            for asked in request.standings.iter().take(limits::SURVEY_GROUPS_MAX) {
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
                watched.told.insert(from, theirs);
                let follows = mine.ballot.committed && mine.ballot.node == from;
                if follows && !theirs.leads && theirs.ballot.term >= mine.ballot.term {
                    watched.resigned = Some((mine.ballot.term, Instant::now()));
                }
            }
        }
        // Whoever asks has a reason, which may be one for this node too.
        self.stirred.notify_one();
        peer::SurveyMessage {
            standings: elections,
            suspects: suspects(&suspicions),
            stays_out: false,
        }
    }

    /// Asks all voters of these groups that are not held for dead, then has the best placed stand.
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
        let suspects = suspects(&suspicions);
        let answers = peers.into_iter().map(|(node, elections)| {
            let (failover, suspects) = (&self, &suspects);
            async move { (node, failover.ask(node, elections, suspects).await) }
        });
        let answers = join_all(answers).await;
        let mut told = Told::default();
        for (node, messages) in answers {
            for message in messages {
                if message.stays_out {
                    told.out.insert(node);
                    continue;
                }
                told.suspects
                    .insert(node, message.suspects.into_iter().collect());
                for wire in &message.standings {
                    if let Ok(election) = ElectionState::from_wire(wire) {
                        let of_group = told.elections.entry(wire.group_id).or_default();
                        of_group.insert(node, election);
                    }
                }
            }
        }
        let election = self.conclude(asked, &mut told);
        for group in election {
            tokio::spawn(self.clone().stand(group));
        }
        self.stirred.notify_one();
    }

    /// Asks one peer about all groups in which it votes.
    async fn ask(
        &self,
        node: NodeId,
        elections: Vec<peer::Standing>,
        suspects: &[NodeId],
    ) -> Vec<peer::SurveyMessage> {
        let timeout = {
            let peers = self.peers.lock();
            let peer = peers.get(&node);
            let (round_trip, missed) =
                peer.map_or((Duration::ZERO, 0), |p| (p.answers_after(), p.missed));
            let timeout = limits::SURVEY_WAIT_MIN + 4 * round_trip;
            (timeout * 2_u32.pow(missed.min(6))).min(limits::SURVEY_WAIT_MAX)
        };
        let begun = Instant::now();
        let parts = elections.chunks(limits::SURVEY_GROUPS_MAX).map(|part| {
            let message = peer::SurveyMessage {
                standings: part.to_vec(),
                suspects: suspects.to_vec(),
                stays_out: false,
            };
            self.transport.survey(node, message, timeout)
        });
        let answers: Vec<_> = join_all(parts).await.into_iter().flatten().collect();
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        if answers.is_empty() {
            peer.missed = peer.missed.saturating_add(1);
        } else {
            peer.missed = 0;
            peer.answered_after = begun.elapsed();
        }
        answers
    }

    /// Judges each group by what the voters said. Those in which this node stands now.
    fn conclude(&self, asked: Vec<Asked>, told: &mut Told) -> Vec<Asked> {
        let suspicions = self.suspicions.borrow().clone();
        let now = Instant::now();
        let mut election = Vec::new();
        for group in asked {
            let mut elections = told.elections.remove(&group.id).unwrap_or_default();
            if let Some(watched) = self.groups.lock().get_mut(&group.id) {
                // What peers said of themselves when they asked is newer than an answer that is missing.
                for (node, election) in std::mem::take(&mut watched.told) {
                    elections.entry(node).or_insert(election);
                }
            }
            elections.insert(self.me, group.election);
            let is_dead = |node, term| {
                let suspects = Some(&told.suspects);
                told.out.contains(&node) || self.is_void(&suspicions, &group, node, term, suspects)
            };
            let answers = decision::Answers {
                group: group.id,
                me: self.me,
                voters: &group.voters,
                order: &group.group.election_order(),
                elections: &elections,
                is_dead: &is_dead,
                is_sick: &|node| !health::is_well(&suspicions, node),
            };
            let decision = match (group.cause, answers.decision()) {
                // openraft lets no leader stand, also one that could not hand over. The others do, now that they know.
                (Cause::Powerless, Decision::Stand { .. }) => Decision::NoQuorum,
                (_, decision) => decision,
            };
            let pace = self.pace(&group.voters);
            tracing::debug!(
                group = group.id,
                cause = ?group.cause,
                verdict = ?decision,
                standings = ?elections,
                "survey"
            );
            let mut groups = self.groups.lock();
            let Some(watched) = groups.get_mut(&group.id) else {
                continue;
            };
            if watched
                .suspicion
                .judge(group.election.ballot, decision, pace, now)
            {
                group.group.raft().queue_campaign(&group.election);
                drop(groups);
                election.push(group);
            }
        }
        election
    }

    /// Whether the leadership of a node in a term binds nobody any more, as far as others can tell.
    fn is_void(
        &self,
        suspicions: &Suspicions,
        group: &Asked,
        node: NodeId,
        term: u64,
        suspects: Option<&BTreeMap<NodeId, BTreeSet<NodeId>>>,
    ) -> bool {
        if node == self.me {
            return false;
        }
        // Its process of that term is gone, whatever became of it since.
        let (election, surroundings) = group.group.raft().election_state();
        let heard = surroundings
            .heard_age
            .and_then(|age| Instant::now().checked_sub(age));
        if term <= election.ballot.term && heard.is_some_and(|at| self.restarted_since(node, at)) {
            return true;
        }
        if health::is_overdue(suspicions, node, &group.voters)
            || health::hears_no_quorum(suspicions, node, &group.voters)
        {
            return true;
        }
        // Those that answered just now know better than the detector, whose reports may be older.
        let agree = |suspects: &BTreeMap<NodeId, BTreeSet<NodeId>>| {
            group.voters.is_quorum(|voter| {
                if voter == self.me {
                    return suspicions.suspicion(self.me, node).is_some();
                }
                let theirs = suspects.get(&voter);
                voter != node && theirs.is_some_and(|theirs| theirs.contains(&node))
            })
        };
        is_dead(suspicions, node, &group.voters, self.me) && suspects.is_none_or(agree)
    }

    /// Stands for election in a group, unless its leader has come back to life meanwhile.
    async fn stand(self: Arc<Self>, group: Asked) {
        let Ok(_place) = self.campaigns.acquire().await else {
            return;
        };
        self.campaign(&group).await;
        let pace = self.pace(&group.voters);
        if let Some(watched) = self.groups.lock().get_mut(&group.id) {
            let ballot = group.election.ballot;
            watched.suspicion.stood(ballot, pace, Instant::now());
        }
        self.stirred.notify_one();
    }

    async fn campaign(&self, asked: &Asked) {
        let (raft, election) = (asked.group.raft(), &asked.election);
        let (group, term) = (asked.id, election.ballot.term);
        if let Cause::Dead(leader) = asked.cause {
            let suspicions = self.suspicions.borrow().clone();
            if !self.is_void(&suspicions, asked, leader, term, None) {
                raft.give_campaign_up();
                return;
            }
        }
        let cause = asked.cause;
        tracing::info!(group, ?cause, term = term + 1, "standing for election");
        let mut leadership = asked.group.leadership();
        if let Err(error) = raft.campaign(election).await {
            tracing::debug!(group, %error, "no campaign");
            return;
        }
        // The place is kept until it is decided, so that not all groups campaign at once.
        let decided = leadership.wait_for(|now| now.leader.is_some() && now.term > term);
        // Whether it was won in time is for the next look to see.
        let timeout = settles_within(self.pace(&asked.voters).round_trip);
        let _ = tokio::time::timeout(timeout, decided).await;
    }
}

fn suspects(suspicions: &Suspicions) -> Vec<NodeId> {
    suspicions.suspicions().map(|(node, _)| node).collect()
}
