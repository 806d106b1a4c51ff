//! The planner's state for one keyspace: its target voters, its running step and its leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Changes, NodeRecord};
use crate::{
    Action, Cluster, Home, KeyspaceId, Load, NodeId, Observation, PlacementSpec, Policy,
    auto_home::AutoHome,
    choice::{ChoiceInput, hashed_home},
    index::{Index, State},
    quorum::is_fit,
    replacement::{all_voters, next_voters, weakens_unasked, without_replacement},
    wanted_readers,
};

/// A placement step that the planner has issued, and whose effect is not observed yet.
#[derive(Clone, Debug)]
pub(crate) struct Issued {
    pub(crate) action: Action,
    pub(crate) at: Duration,
    /// Whether the placement step is a rate-limited leadership transfer.
    pub(crate) is_paced: bool,
}

/// A move of a voter to another node of the same zone, for load balance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Swap {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
}

/// The inputs from which the target voters were chosen. The choice is valid until the usable nodes, the home or the
/// voters change. During a change of voters, any change of a node's health also invalidates it.
#[derive(Clone, Debug, Default)]
struct Basis {
    changes: Changes,
    home: Option<String>,
    voters: BTreeSet<NodeId>,
    /// Whether a replica move is postponed, because it would reduce the keyspace's fault tolerance. A change in any
    /// node's health may allow the move.
    is_held: bool,
}

/// The planner's state for one keyspace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    spec: PlacementSpec,
    /// The inputs from which `target` was chosen, besides the placement spec.
    basis: Basis,
    /// The voters that the keyspace should have.
    pub(crate) target: BTreeSet<NodeId>,
    /// The readers that the keyspace should have. They are permanent learners.
    pub(crate) readers: BTreeSet<NodeId>,
    /// The target voters that are currently counted in the nodes' replica counts. The flag is true for a voter in the
    /// home zone.
    seats: Vec<(NodeId, bool)>,
    pub(crate) swap: Option<Swap>,
    /// The time at which the current change of voters started.
    pub(crate) moving_since: Option<Duration>,
    pub(crate) issued: Option<Issued>,
    failures: u32,
    pub(crate) not_before: Duration,
    /// The leader, if it is already in the most preferred zone that is available.
    pub(crate) settled: Option<NodeId>,
    /// For each voter, since when it is healthy, caught up and well connected. Tracked only while the keyspace needs a
    /// step.
    fit_since: Vec<(NodeId, Duration)>,
    pub(crate) auto: Option<AutoHome>,
    /// Whether the last planner run found nothing to change for the keyspace.
    pub(crate) is_quiet: bool,
    /// The node change counters and the leader at the time when the keyspace became blocked. Set only while nothing but
    /// a change of a node or of the leader can unblock the keyspace.
    asleep: Option<(Changes, Option<NodeId>)>,
    /// The set of voters that the last planner run refused, because it would lose the quorum.
    refused: Option<BTreeSet<NodeId>>,
}

impl Record {
    pub(super) fn new(spec: PlacementSpec) -> Self {
        Self {
            spec,
            ..Self::default()
        }
    }

    /// Records which change of voters is refused now. Returns whether this refusal is new.
    pub(crate) fn refuse(&mut self, voters: Option<&BTreeSet<NodeId>>) -> bool {
        let is_new = voters.is_some() && self.refused.as_ref() != voters;
        if is_new || voters.is_none() {
            self.refused = voters.cloned();
        }
        is_new
    }

    /// Returns whether the planner can skip the keyspace: the last run found nothing to change, and all inputs are the
    /// same.
    pub(crate) fn stays_at_rest(
        &self,
        observation: &Observation,
        changes: Changes,
        now: Duration,
    ) -> bool {
        let is_at_rest = match self.asleep {
            Some(asleep) => asleep == (changes, observation.leader),
            None => {
                self.is_quiet
                    && self.basis.changes.usable == changes.usable
                    && (!self.basis.is_held || self.basis.changes == changes)
                    && observation.leader == self.settled
            }
        };
        is_at_rest
            && !observation.changing
            && observation.learners == self.readers
            && observation.voters == self.target
            && observation.spec == self.spec
            && self.auto.as_ref().is_none_or(|auto| now < auto.window_ends)
    }

    /// Records whether the keyspace needs no placement step, so that later planner runs can skip it. `is_up_to_nodes`
    /// means that no step is possible until a node or the leader changes.
    pub(crate) fn rest(
        &mut self,
        observation: &Observation,
        changes: Changes,
        is_up_to_nodes: bool,
    ) {
        let has_all = self.target == observation.voters
            && observation.learners == self.readers
            && self.issued.is_none()
            && !observation.changing;
        self.is_quiet = has_all && self.settled.is_some();
        let is_asleep = has_all && self.settled.is_none() && is_up_to_nodes;
        self.asleep = is_asleep.then_some((changes, observation.leader));
    }

    /// Returns the home zone, or `None` if an automatic home is not chosen yet.
    pub(crate) fn home<'a>(&'a self, spec: &'a PlacementSpec) -> Option<&'a str> {
        spec.home_zone(self.auto.as_ref().map(|auto| auto.home.as_str()))
    }

    /// Updates the record from an observation: the running step, the home, the target voters and the leader. Does not
    /// choose the next step.
    pub(crate) fn refresh(
        &mut self,
        keyspace: KeyspaceId,
        observation: &Observation,
        index: &Index<'_>,
        changes: Changes,
        nodes: &mut BTreeMap<NodeId, NodeRecord>,
    ) {
        let Cluster { now, policy, .. } = index.cluster;
        if self.asleep.take().is_some() {
            // The planner skipped this keyspace, so it does not know whether the voters stayed caught up. During that
            // time, none of them could take over the leadership.
            self.fit_since.clear();
        }
        self.conclude_issued(observation, *now, policy);
        self.update_auto_home(keyspace, observation, index);
        self.readers = wanted_readers(index.cluster, observation);
        let basis = &self.basis;
        let is_chosen = basis.changes.usable == changes.usable
            && basis.home.as_deref() == self.home(&observation.spec)
            && self.spec == observation.spec
            // After one voter is replaced, the next one may need a replacement too.
            && basis.voters == observation.voters
            && ((self.target == observation.voters && !basis.is_held) || basis.changes == changes);
        if !is_chosen {
            let chosen = self.choose(keyspace, observation, index, nodes);
            let unforced = &index.cluster.need_replacement;
            let is_held = chosen.is_none() || !unforced.is_disjoint(&observation.voters);
            let (target, swap) = chosen.unwrap_or_else(|| (observation.voters.clone(), None));
            self.swap = swap;
            let seats = self.seats_of(&target, &observation.spec, index);
            self.retarget(target, seats, nodes);
            self.basis = Basis {
                changes,
                home: self.home(&observation.spec).map(str::to_owned),
                voters: observation.voters.clone(),
                is_held,
            };
            if self.spec != observation.spec {
                self.spec = observation.spec.clone();
            }
        }
        if self.target == observation.voters {
            self.swap = None;
            if observation.learners == self.readers {
                self.moving_since = None;
            }
        }
        let settled = self.settled_leader(observation, index);
        self.settle_on(settled, nodes);
        if settled.is_some() && self.target == observation.voters {
            self.fit_since.clear();
        } else {
            let is_fit = |node: NodeId| {
                is_fit(index, observation, node) && !observation.poorly_linked.contains(&node)
            };
            self.fit_since
                .retain(|(node, _)| observation.voters.contains(node) && is_fit(*node));
            for node in &observation.voters {
                if is_fit(*node) && self.fit_for(*node, *now).is_none() {
                    self.fit_since.push((*node, *now));
                }
            }
        }
    }

    /// Returns the target voters of the keyspace, and its running rebalancing move if that is still valid. Returns
    /// `None` if the voters must stay, because a move would reduce the keyspace's fault tolerance.
    fn choose(
        &self,
        keyspace: KeyspaceId,
        observation: &Observation,
        index: &Index<'_>,
        nodes: &BTreeMap<NodeId, NodeRecord>,
    ) -> Option<(BTreeSet<NodeId>, Option<Swap>)> {
        let choose_in =
            |cluster: Cluster| self.choose(keyspace, observation, &Index::new(&cluster), nodes);
        if index.cluster.all_vote(&observation.spec) {
            let next = all_voters(observation, index);
            return match without_replacement(&next, observation, index) {
                Some(cluster) => choose_in(cluster),
                None => Some((next, None)),
            };
        }
        let load = |node| nodes.get(&node).map_or(Load::default(), |it| it.seats);
        let ideal = |voters: &BTreeSet<NodeId>| {
            let choice_input = self.choice_input(keyspace, observation, voters);
            let picked = choice_input.strict_or_lenient(index, &load)?;
            Some(picked.into_iter().map(|(node, _)| node).collect())
        };
        if let Some(Swap { from, to }) = self.swap
            && observation.voters.contains(&from)
            && index.state(to) == State::Healthy
            && index.is_usable(to)
        {
            let mut without = observation.voters.clone();
            without.remove(&to);
            if ideal(&without).as_ref() == Some(&without) {
                without.remove(&from);
                without.insert(to);
                return Some((without, self.swap));
            }
        }
        // The leader may be an extra voter that stays only until its leadership transfer. It is not a required replica.
        let is_handing_over = observation.voters.len() == self.target.len() + 1
            && observation
                .voters
                .iter()
                .all(|node| index.state(*node).votes())
            && observation.voters.is_superset(&self.target)
            && ideal(&self.target).as_ref() == Some(&self.target);
        if is_handing_over {
            return Some((self.target.clone(), None));
        }
        let next = next_voters(ideal(&observation.voters), observation, index);
        if let Some(cluster) = without_replacement(&next, observation, index) {
            return choose_in(cluster);
        }
        (!weakens_unasked(&next, observation, index)).then_some((next, None))
    }

    pub(crate) fn choice_input<'a>(
        &'a self,
        keyspace: KeyspaceId,
        observation: &'a Observation,
        voters: &'a BTreeSet<NodeId>,
    ) -> ChoiceInput<'a> {
        ChoiceInput {
            keyspace,
            spec: &observation.spec,
            home: self.home(&observation.spec),
            voters,
            learners: &observation.learners,
            leader: observation.leader,
        }
    }

    /// Returns an updated copy of a keyspace's record, without changing the planner's state. `known` is the stored
    /// record.
    pub(crate) fn peek(
        known: Option<&Self>,
        keyspace: KeyspaceId,
        observation: &Observation,
        index: &Index<'_>,
        nodes: &BTreeMap<NodeId, NodeRecord>,
    ) -> Self {
        let known = known.cloned();
        let mut record = known.unwrap_or_else(|| Self::new(observation.spec.clone()));
        if record.auto.is_none() {
            record.update_auto_home(keyspace, observation, index);
        }
        let chosen = record.choose(keyspace, observation, index, nodes);
        (record.target, record.swap) = chosen.unwrap_or_else(|| (observation.voters.clone(), None));
        record.readers = wanted_readers(index.cluster, observation);
        record.settled = record.settled_leader(observation, index);
        record
    }

    /// Returns the leader if it is a target voter and no voter is in a more preferred zone. Voters that are permanently
    /// down do not count.
    fn settled_leader(&self, observation: &Observation, index: &Index<'_>) -> Option<NodeId> {
        let spec = &observation.spec;
        let home = self.home(spec);
        let rank = |node: NodeId| index.rank(spec, home, node);
        let leader = observation.leader?;
        let own = rank(leader);
        let mut others = observation.voters.iter();
        let is_first = others.all(|node| own <= rank(*node) || index.state(*node) == State::Dead);
        (is_first && self.target.contains(&leader)).then_some(leader)
    }

    fn update_auto_home(
        &mut self,
        keyspace: KeyspaceId,
        observation: &Observation,
        index: &Index<'_>,
    ) {
        let (spec, writes) = (&observation.spec, &observation.writes_by_zone);
        let may_be_home = |zone: &str| spec.allows(zone) && index.cluster.can_lead(zone);
        let known = self.auto.take().filter(|auto| may_be_home(&auto.home));
        if spec.home != Home::Auto {
            return;
        }
        let index = &*index.for_spec(spec);
        let led = observation.leader.map(|leader| index.zone_of(leader));
        let home = led.filter(|zone| may_be_home(zone));
        // Runbooks for etcd move the leader away from a member before they stop it. So the home follows the leader, or
        // the leadership would move back.
        let follows_leader = home.is_some() && index.cluster.all_vote(spec);
        if let Some(mut auto) = known.filter(|_| !follows_leader) {
            auto.update(writes, index.cluster, |writes| {
                let latency = |home| {
                    let mut input = self.choice_input(keyspace, observation, &observation.voters);
                    input.home = Some(home);
                    input.mean_write_latency(index, writes)
                };
                index.possible_homes().map(|it| (it, latency(it))).collect()
            });
            self.auto = Some(auto);
            return;
        }
        // The leader's zone is the first home, until the write statistics select another zone.
        if let Some(home) = home.or_else(|| hashed_home(index, keyspace)) {
            self.auto = Some(AutoHome::new(home.to_owned(), false, writes, index.cluster));
        }
    }

    /// Clears the issued placement step if its effect is observed or it is obsolete. Marks it as failed after its
    /// timeout.
    fn conclude_issued(&mut self, observation: &Observation, now: Duration, policy: &Policy) {
        let Some(issued) = &self.issued else {
            return;
        };
        let Observation {
            voters,
            learners,
            leader,
            ..
        } = observation;
        let is_done = match &issued.action {
            Action::AddLearner(node) => learners.contains(node) || voters.contains(node),
            Action::RemoveLearner(node) => !learners.contains(node),
            Action::ChangeVoters(new) => voters == new,
            Action::TransferLeader { to, .. } => *leader == Some(*to),
        };
        let is_void = matches!(&issued.action, Action::TransferLeader { from, .. }
            if leader.is_some_and(|leader| leader != *from));
        if is_done {
            self.failures = 0;
        }
        if is_done || is_void {
            self.issued = None;
        } else if now.saturating_sub(issued.at) >= policy.step_patience {
            self.fail(now, policy);
        }
    }

    pub(super) fn fail(&mut self, now: Duration, policy: &Policy) {
        self.issued = None;
        let wait = policy.retry_wait.saturating_mul(1 << self.failures.min(16));
        self.not_before = now.saturating_add(wait.min(policy.retry_wait_max));
        self.failures += 1;
    }

    /// Returns how long a voter has been observed to be healthy and caught up.
    pub(crate) fn fit_for(&self, node: NodeId, now: Duration) -> Option<Duration> {
        let mut known = self.fit_since.iter();
        let (_, since) = known.find(|(known, _)| *known == node)?;
        Some(now.saturating_sub(*since))
    }

    /// Pairs each voter with whether it is in the home zone.
    pub(crate) fn seats_of(
        &self,
        voters: &BTreeSet<NodeId>,
        spec: &PlacementSpec,
        index: &Index<'_>,
    ) -> Vec<(NodeId, bool)> {
        let home = self.home(spec);
        let is_home = |node: NodeId| home == Some(index.zone_of(node));
        voters.iter().map(|node| (*node, is_home(*node))).collect()
    }

    pub(crate) fn has_seat(&self, node: NodeId, is_home: bool) -> bool {
        self.seats.contains(&(node, is_home))
    }

    pub(crate) fn retarget(
        &mut self,
        target: BTreeSet<NodeId>,
        seats: Vec<(NodeId, bool)>,
        nodes: &mut BTreeMap<NodeId, NodeRecord>,
    ) {
        debug_assert!(target.iter().eq(seats.iter().map(|(node, _)| node)));
        self.target = target;
        if seats == self.seats {
            return;
        }
        for (node, is_home) in &self.seats {
            let record = nodes
                .get_mut(node)
                .expect("a node with replicas has a record");
            record.seats.replicas -= 1;
            record.seats.home -= usize::from(*is_home);
        }
        for (node, is_home) in &seats {
            let record = nodes.entry(*node).or_default();
            record.seats.replicas += 1;
            record.seats.home += usize::from(*is_home);
        }
        self.seats = seats;
    }

    pub(super) fn settle_on(
        &mut self,
        leader: Option<NodeId>,
        nodes: &mut BTreeMap<NodeId, NodeRecord>,
    ) {
        if leader == self.settled {
            return;
        }
        if let Some(before) = self.settled {
            let record = nodes
                .get_mut(&before)
                .expect("a node that leads has a record");
            record.leaders -= 1;
        }
        if let Some(leader) = leader {
            nodes.entry(leader).or_default().leaders += 1;
        }
        self.settled = leader;
    }
}
