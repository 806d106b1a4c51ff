//! Simulates failover in small clusters, in virtual time. Leaders crash, restart and are wrongly suspected. Messages
//! are delayed and lost. The voters use the real [`LeaderSuspicion`] and [`Answers`].
//!
//! Elections follow openraft's rules: a campaign ignores leader leases, and votes compare terms and logs. The tests
//! check for every seed:
//!
//! - If the leader crashes and a majority is alive, the group soon has a new leader.
//! - Two voters with different logs never campaign at the same time, unless messages are lost.
//! - No voter campaigns against a leader that only a minority suspects.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    decision::Answers,
    suspicion::{Action, Known, LeaderSuspicion, Pace},
};
use crate::{
    limits,
    raft::{Ballot, ElectionState, LogEnd, NodeId, Surroundings, Voters, settles_within},
};

const HEARTBEAT: Duration = Duration::from_secs(1);
const fn millis(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[derive(Clone, Debug)]
enum Event {
    Check(NodeId),
    VoterPoll {
        from: NodeId,
        to: NodeId,
        number: u64,
        election: ElectionState,
    },
    Answer {
        from: NodeId,
        to: NodeId,
        number: u64,
        election: ElectionState,
        suspects: BTreeSet<NodeId>,
    },
    PollEnds(NodeId, u64),
    VoteAsked {
        from: NodeId,
        to: NodeId,
        term: u64,
        log_end: LogEnd,
    },
    VoteGiven {
        from: NodeId,
        to: NodeId,
        term: u64,
    },
    VoteRefused {
        to: NodeId,
        ballot: Ballot,
    },
    Heartbeat {
        from: NodeId,
        to: NodeId,
        term: u64,
    },
    HeartbeatAnswered {
        to: NodeId,
        term: u64,
    },
    /// A leader sends heartbeats.
    Beat(NodeId, u64),
    /// A node begins to suspect another.
    Suspects(NodeId, NodeId),
    /// The first node learns that the second node suspects the third.
    Heard(NodeId, NodeId, NodeId),
    Start(NodeId),
}

struct VoterPoll {
    number: u64,
    election: ElectionState,
    missing: usize,
    elections: BTreeMap<NodeId, ElectionState>,
    suspects: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

struct Node {
    alive: bool,
    ballot: Ballot,
    cast_at: Instant,
    log_end: LogEnd,
    /// Votes for this node in the term of its ballot.
    votes: BTreeSet<NodeId>,
    leads: bool,
    followed_at: Instant,
    heard_at: Option<Instant>,
    resigned: bool,
    /// For each observer, the nodes that it suspects, as known to this node.
    suspicions: BTreeMap<NodeId, BTreeSet<NodeId>>,
    suspicion: LeaderSuspicion,
    poll: Option<VoterPoll>,
}

#[derive(Debug)]
struct Campaign {
    node: NodeId,
    log_end: LogEnd,
    at: Instant,
    /// When a node won an election after this campaign began.
    decided: Option<Instant>,
}

struct World {
    rng: StdRng,
    now: Instant,
    queue: BinaryHeap<Reverse<(Instant, u64)>>,
    events: BTreeMap<(Instant, u64), Event>,
    next: u64,
    nodes: BTreeMap<NodeId, Node>,
    voters: Voters,
    campaigns: Vec<Campaign>,
    /// The number of messages that are lost, per thousand.
    lost: u32,
    delay_ms_max: u64,
}

impl World {
    fn new(seed: u64, size: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let now = Instant::now() + Duration::from_secs(3_600);
        let voters = Voters::new(1..=size);
        let leader = rng.random_range(1..=size);
        let nodes = voters.iter().map(|id| {
            let ballot = Ballot {
                term: 5,
                node: leader,
                committed: true,
            };
            // Each follower lacks up to two entries.
            let index = 100 - rng.random_range(0..3) * u64::from(*id != leader);
            (*id, Node::new(now, ballot, LogEnd { term: 5, index }))
        });
        let nodes = nodes.collect();
        let delay_ms_max = rng.random_range(1..20);
        let mut world = Self {
            rng,
            now,
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            next: 0,
            nodes,
            voters,
            campaigns: Vec::new(),
            lost: 0,
            delay_ms_max,
        };
        for id in 1..=size {
            world.at(Duration::ZERO, Event::Check(id));
        }
        world
    }

    /// Creates a cluster whose voters are in distant regions.
    fn far(seed: u64, size: u64) -> Self {
        let mut world = Self::new(seed, size);
        world.delay_ms_max = world.rng.random_range(40..150);
        world
    }

    fn round_trip(&self) -> Duration {
        millis(2 * self.delay_ms_max)
    }

    /// Makes the first leader an established one, which all followers have heard.
    fn led(mut self) -> Self {
        let leader = self.nodes[&1].ballot.node;
        for node in self.nodes.values_mut() {
            node.heard_at = Some(self.now);
        }
        let node = self.node(leader);
        (node.leads, node.heard_at) = (true, None);
        self.at(Duration::ZERO, Event::Beat(leader, 5));
        self
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("a voter")
    }

    fn at(&mut self, delay: Duration, event: Event) {
        let key = (self.now + delay, self.next);
        self.next += 1;
        self.queue.push(Reverse(key));
        self.events.insert(key, event);
    }

    /// Delivers a message after a random delay, or drops it.
    fn send(&mut self, event: Event) {
        if self.rng.random_range(0..1_000) >= self.lost {
            let delay =
                Duration::from_micros(self.rng.random_range(100..self.delay_ms_max * 1_000));
            self.at(delay, event);
        }
    }

    fn others(&self, id: NodeId) -> Vec<NodeId> {
        let others = self.voters.iter().filter(|other| **other != id);
        others.copied().collect()
    }

    /// Stops a node. Each other node suspects it after `notice`, plus a small random delay.
    fn kill(&mut self, id: NodeId, notice: Duration) {
        self.node(id).alive = false;
        for other in self.others(id) {
            let late = millis(self.rng.random_range(0..5));
            self.at(notice + late, Event::Suspects(other, id));
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(Reverse(key)) = self.queue.peek().copied()
            && key.0 <= end
        {
            self.queue.pop();
            let event = self.events.remove(&key).expect("queued together");
            self.now = key.0;
            self.happen(event);
        }
        self.now = end;
    }

    fn is_dead(&self, me: NodeId, node: NodeId) -> bool {
        let suspicions = &self.nodes[&me].suspicions;
        let suspect = |by: &&NodeId| suspicions.get(by).is_some_and(|s| s.contains(&node));
        let others = self.voters.iter().filter(|by| **by != node);
        suspect(&&me) && others.filter(suspect).count() > self.voters.len() / 2
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Check(id) => self.check(id),
            Event::Suspects(id, whom) => {
                self.node(id).suspicions.entry(id).or_default().insert(whom);
                for other in self.others(id) {
                    self.send(Event::Heard(other, id, whom));
                }
                self.poll_now(id);
            }
            Event::Heard(id, by, whom) => {
                self.node(id).suspicions.entry(by).or_default().insert(whom);
                self.poll_now(id);
            }
            Event::Start(id) => {
                let now = self.now;
                let node = self.node(id);
                let fresh = Node::new(now, node.ballot, node.log_end);
                *node = fresh;
                for other in self.others(id) {
                    for suspicions in self.node(other).suspicions.values_mut() {
                        suspicions.remove(&id);
                    }
                }
                self.check(id);
            }
            Event::VoterPoll {
                from,
                to,
                number,
                election,
            } => {
                if !self.nodes[&to].alive {
                    return;
                }
                let (now, settles) = (self.now, settles_within(self.round_trip()));
                let node = self.node(to);
                let mine = node.election_state(now, settles);
                if let Some(poll) = &mut node.poll {
                    poll.elections.entry(from).or_insert(election);
                }
                let follows = mine.ballot.committed && mine.ballot.node == from;
                node.resigned |=
                    follows && !election.leads && election.ballot.term >= mine.ballot.term;
                let suspects = node.suspicions.get(&to).cloned().unwrap_or_default();
                self.send(Event::Answer {
                    from: to,
                    to: from,
                    number,
                    election: mine,
                    suspects,
                });
                self.check(to);
            }
            Event::Answer {
                from,
                to,
                number,
                election,
                suspects,
            } => {
                let Some(poll) = self.node(to).poll.as_mut().filter(|s| s.number == number) else {
                    return;
                };
                poll.missing -= 1;
                poll.elections.insert(from, election);
                poll.suspects.insert(from, suspects);
                if poll.missing == 0 {
                    self.conclude(to);
                }
            }
            Event::PollEnds(id, number) => {
                if self.nodes[&id]
                    .poll
                    .as_ref()
                    .is_some_and(|s| s.number == number)
                {
                    self.conclude(id);
                }
            }
            Event::VoteAsked {
                from,
                to,
                term,
                log_end,
            } => {
                let now = self.now;
                let node = self.node(to);
                let known = node.ballot;
                let new = term > known.term || (term == known.term && known.node == from);
                if node.alive && new && log_end >= node.log_end {
                    node.cast(now, from, term, false);
                    let synced = millis(self.rng.random_range(1..8));
                    self.at(
                        synced,
                        Event::VoteGiven {
                            from: to,
                            to: from,
                            term,
                        },
                    );
                    self.check(to);
                } else if node.alive {
                    let ballot = known;
                    self.send(Event::VoteRefused { to: from, ballot });
                }
            }
            Event::VoteRefused { to, ballot } => {
                let now = self.now;
                let node = self.node(to);
                if node.alive && !node.leads && ballot.term > node.ballot.term {
                    node.cast(now, ballot.node, ballot.term, false);
                    self.check(to);
                }
            }
            Event::VoteGiven { from, to, term } => self.vote_given(from, to, term),
            Event::Heartbeat { from, to, term } => {
                let now = self.now;
                let node = self.node(to);
                if !node.alive || term < node.ballot.term {
                    return;
                }
                node.cast(now, from, term, true);
                node.heard_at = Some(now);
                node.resigned = false;
                self.send(Event::HeartbeatAnswered { to: from, term });
                self.check(to);
            }
            Event::HeartbeatAnswered { to, term } => {
                let now = self.now;
                let node = self.node(to);
                if node.leads && node.ballot.term == term {
                    node.followed_at = now;
                }
            }
            Event::Beat(id, term) => {
                let node = &self.nodes[&id];
                if !node.alive || !node.leads || node.ballot.term != term {
                    return;
                }
                for to in self.others(id) {
                    self.send(Event::Heartbeat { from: id, to, term });
                }
                self.at(HEARTBEAT, Event::Beat(id, term));
            }
        }
    }

    fn vote_given(&mut self, from: NodeId, to: NodeId, term: u64) {
        let (now, majority) = (self.now, self.voters.len() / 2 + 1);
        let node = self.node(to);
        let mine = Ballot {
            term,
            node: to,
            committed: false,
        };
        if !node.alive || node.ballot != mine {
            return;
        }
        node.votes.insert(from);
        if node.votes.len() < majority {
            return;
        }
        node.cast(now, to, term, true);
        (node.leads, node.followed_at) = (true, now);
        let open = self.campaigns.iter_mut().filter(|c| c.decided.is_none());
        for campaign in open {
            campaign.decided = Some(now);
        }
        self.at(Duration::ZERO, Event::Beat(to, term));
    }

    fn poll_now(&mut self, id: NodeId) {
        let now = self.now;
        self.node(id).suspicion.poll_now(now);
        self.check(id);
    }

    fn check(&mut self, id: NodeId) {
        let now = self.now;
        if !self.nodes[&id].alive {
            return;
        }
        let mut suspicion = std::mem::take(&mut self.node(id).suspicion);
        let node = &self.nodes[&id];
        let settles = settles_within(self.round_trip());
        let election = node.election_state(now, settles);
        let surroundings = node.surroundings(now, &self.voters, settles);
        let known = Known {
            me: id,
            election: &election,
            surroundings: &surroundings,
            is_dead: &|other| self.is_dead(id, other),
            resigned: node.resigned,
        };
        let action = suspicion.check(&known, now);
        self.node(id).suspicion = suspicion;
        match action {
            Action::Settled => self.at(limits::FAILOVER_CHECK_EVERY, Event::Check(id)),
            Action::Wait(until) => {
                self.at(until.duration_since(now).max(millis(1)), Event::Check(id));
            }
            Action::Ask(_) => self.ask(id, election),
        }
    }

    fn ask(&mut self, id: NodeId, election: ElectionState) {
        let suspected = self.nodes[&id].suspicions.get(&id).cloned();
        let suspected = suspected.unwrap_or_default();
        let mut asked = self.others(id);
        asked.retain(|other| !suspected.contains(other));
        let number = self.next;
        self.next += 1;
        let mine = self.nodes[&id].suspicions.get(&id).cloned();
        self.node(id).poll = Some(VoterPoll {
            number,
            election,
            missing: asked.len(),
            elections: BTreeMap::from([(id, election)]),
            suspects: BTreeMap::from([(id, mine.unwrap_or_default())]),
        });
        for to in &asked {
            self.send(Event::VoterPoll {
                from: id,
                to: *to,
                number,
                election,
            });
        }
        let timeout = limits::POLL_WAIT_MIN + 4 * self.round_trip();
        self.at(timeout, Event::PollEnds(id, number));
        if asked.is_empty() {
            self.conclude(id);
        }
    }

    fn conclude(&mut self, id: NodeId) {
        let now = self.now;
        let poll = self.node(id).poll.take().expect("checked by the caller");
        let agree = |whom: NodeId| {
            let by = poll.suspects.iter().filter(|(by, _)| **by != whom);
            by.filter(|(_, s)| s.contains(&whom)).count() > self.voters.len() / 2
        };
        let answers = Answers {
            group: 0,
            me: id,
            voters: &self.voters,
            order: &[],
            elections: &poll.elections,
            is_dead: &|node, _| node != id && self.is_dead(id, node) && agree(node),
            is_sick: &|_| false,
        };
        let decision = answers.decision();
        let pace = Pace {
            round_trip: self.round_trip(),
        };
        let ballot = poll.election.ballot;
        let alive = self.nodes[&id].alive;
        if self.node(id).suspicion.judge(ballot, decision, pace, now) && alive {
            self.campaign(id, ballot);
            self.node(id).suspicion.campaigned(ballot, pace, now);
        }
        self.check(id);
    }

    fn campaign(&mut self, id: NodeId, ballot: Ballot) {
        let now = self.now;
        let node = self.node(id);
        if node.ballot != ballot {
            return;
        }
        let term = ballot.term + 1;
        node.cast(now, id, term, false);
        node.votes = BTreeSet::from([id]);
        let log_end = node.log_end;
        self.campaigns.push(Campaign {
            node: id,
            log_end,
            at: now,
            decided: None,
        });
        for to in self.others(id) {
            self.send(Event::VoteAsked {
                from: id,
                to,
                term,
                log_end,
            });
        }
    }

    /// Returns the leader that a majority follows, if there is one.
    fn leader(&self) -> Option<NodeId> {
        let nodes = self.nodes.iter();
        let leaders = nodes.filter(|(_, node)| node.alive && node.leads);
        let leader = leaders.max_by_key(|(_, node)| node.ballot.term)?;
        let followers = self.nodes.values().filter(|node| {
            node.alive && node.ballot.node == *leader.0 && node.ballot.term == leader.1.ballot.term
        });
        (followers.count() > self.voters.len() / 2).then_some(*leader.0)
    }

    fn assert_led(&mut self, seed: u64) {
        self.run(Duration::from_secs(4));
        assert!(
            self.leader().is_some(),
            "seed {seed}: no leader after {:?}",
            self.campaigns
        );
        let campaigns = self.campaigns.len();
        self.run(Duration::from_secs(5));
        assert_eq!(
            self.campaigns.len(),
            campaigns,
            "seed {seed}: a campaign followed the election"
        );
    }

    /// Asserts that concurrent candidates have logs of the same length.
    fn assert_no_race(&self, seed: u64) {
        for (n, campaign) in self.campaigns.iter().enumerate() {
            let until = campaign.decided.unwrap_or(campaign.at + millis(50));
            let meanwhile = self.campaigns[n + 1..].iter().filter(|c| c.at < until);
            for other in meanwhile {
                assert!(
                    other.node == campaign.node || other.log_end == campaign.log_end,
                    "seed {seed}: {campaign:?} and {other:?}"
                );
            }
        }
    }
}

impl Node {
    fn new(now: Instant, ballot: Ballot, log_end: LogEnd) -> Self {
        Self {
            alive: true,
            ballot,
            cast_at: now,
            log_end,
            votes: BTreeSet::new(),
            leads: false,
            followed_at: now,
            heard_at: None,
            resigned: false,
            suspicions: BTreeMap::new(),
            suspicion: LeaderSuspicion::default(),
            poll: None,
        }
    }

    fn cast(&mut self, now: Instant, node: NodeId, term: u64, committed: bool) {
        let ballot = Ballot {
            term,
            node,
            committed,
        };
        if ballot == self.ballot {
            return;
        }
        if (ballot.term, ballot.node) != (self.ballot.term, self.ballot.node) {
            self.leads = false;
            self.heard_at = None;
        }
        self.ballot = ballot;
        self.cast_at = now;
    }

    fn election_state(&self, now: Instant, settles_within: Duration) -> ElectionState {
        let age = now.duration_since(self.cast_at);
        ElectionState {
            ballot: self.ballot,
            log_end: self.log_end,
            leads: self.leads && now.duration_since(self.followed_at) < Duration::from_secs(5),
            settling: !self.ballot.committed && age < settles_within,
        }
    }

    fn surroundings(
        &self,
        now: Instant,
        voters: &Voters,
        settles_within: Duration,
    ) -> Surroundings {
        Surroundings {
            voters: voters.clone(),
            ballot_age: now.duration_since(self.cast_at),
            heard_age: self.heard_at.map(|at| now.duration_since(at)),
            quorum_age: self.leads.then(|| now.duration_since(self.followed_at)),
            heard_age_max: HEARTBEAT * limits::HEARTBEATS_MISSED_MAX + limits::HEARTBEAT_DELAY_MAX,
            settles_within,
        }
    }
}

mod claims;
