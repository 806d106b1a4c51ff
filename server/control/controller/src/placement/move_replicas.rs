//! Changes the members of a keyspace's group as placement decided, and keeps the registry in line with them.
//!
//! ```text
//!   joins    registry: learner ─▶ its node runs the group ─▶ group: learner ─▶ caught up ─▶ group: voter ─▶ registry
//!   leaves   group: learner ─▶ registry: learner ─▶ clients are served elsewhere
//!                           ─▶ registry: nothing ─▶ its node stops the group ─▶ group: nothing ─▶ its data goes
//! ```
//!
//! - A node runs the group if the registry names it, and serves clients if the registry names it as a voter. So a
//!   node enters the registry before it enters the group. It serves until neither lists it as a voter.
//! - The next pass of any controller completes an interrupted change. It ends a joint configuration that lasts longer
//!   than a change takes, and updates the registry to match the group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_consensus::raft::{MemberChange, NodeId, Voter};
use holdfast_placement::{Action, KeyspaceId, Observation, Observed, Step};
use holdfast_proto::{
    peer::{self, change_members_request::Change},
    v1::Keyspace,
};
use parking_lot::Mutex;

use super::{Controller, is_placed};
use crate::limits;
use holdfast_keyspace::placement_history::Outcome;
use holdfast_keyspace::{ChangeError, Contents, Keyspaces};

/// Time between two looks whether a node has stopped a group.
const STOPPED_POLL: Duration = Duration::from_millis(50);

/// Who the members of a group are, if this node leads it.
pub async fn members_here(
    keyspaces: &Keyspaces,
    request: peer::MembersRequest,
) -> peer::MembersResponse {
    let members = match keyspaces.by_id(request.group_id) {
        Some(group) => group.confirmed_members().await,
        None => None,
    };
    peer::MembersResponse {
        is_known: members.is_some(),
        node_ids: members.into_iter().flatten().collect(),
    }
}

/// Changes the members of a group that this node leads, because the controller asks for it.
pub async fn change_members_here(
    keyspaces: &Keyspaces,
    request: peer::ChangeMembersRequest,
) -> peer::ChangeMembersResponse {
    let refused = |refused_because: String| peer::ChangeMembersResponse { refused_because };
    let Some(group) = keyspaces.by_id(request.group_id) else {
        return refused(format!("group {} does not run here", request.group_id));
    };
    let change = match request.change {
        Some(Change::AddLearner(member)) => MemberChange::AddLearner(
            member.node_id,
            Voter {
                zone: member.zone,
                peer_url: member.peer_url,
                client_url: member.client_url,
            },
        ),
        Some(Change::RemoveLearner(node)) => MemberChange::RemoveLearner(node),
        Some(Change::NewVoters(new)) => MemberChange::Voters(new.node_ids.into_iter().collect()),
        Some(Change::End(_)) => MemberChange::End,
        None => return refused("it is no change that this program knows".to_owned()),
    };
    let voters: BTreeSet<NodeId> = request.voters.into_iter().collect();
    let learners: BTreeSet<NodeId> = request.learners.into_iter().collect();
    let deadline = Instant::now() + limits::MEMBERS_CHANGE_MAX;
    let changed = group
        .change_members((&voters, &learners), change, deadline)
        .await;
    refused(
        changed
            .err()
            .map_or_else(String::new, |why| why.to_string()),
    )
}

/// Keyspaces for which something is being done.
#[derive(Clone, Default)]
pub(super) struct Busy(Arc<Mutex<BTreeMap<KeyspaceId, usize>>>);

/// A keyspace is busy for as long as this is there.
pub(super) struct Place(Busy, KeyspaceId);

impl Drop for Place {
    fn drop(&mut self) {
        let mut busy = self.0.0.lock();
        if let Some(count) = busy.get_mut(&self.1) {
            *count -= 1;
            if *count == 0 {
                busy.remove(&self.1);
            }
        }
    }
}

/// What was busy at a moment.
pub(super) struct Quiet {
    busy: Busy,
    then: BTreeSet<KeyspaceId>,
}

impl Busy {
    pub(super) fn enter(&self, keyspace: KeyspaceId) -> Place {
        *self.0.lock().entry(keyspace).or_default() += 1;
        Place(self.clone(), keyspace)
    }

    pub(super) fn quiet(&self) -> Quiet {
        Quiet {
            then: self.0.lock().keys().copied().collect(),
            busy: self.clone(),
        }
    }
}

impl Quiet {
    /// A place, if nothing was being done for the keyspace then, and nothing is now.
    pub(super) fn enter(&self, keyspace: KeyspaceId) -> Option<Place> {
        let now = self.busy.0.lock().contains_key(&keyspace);
        (!now && !self.then.contains(&keyspace)).then(|| self.busy.enter(keyspace))
    }
}

/// What a change that was broken off has left behind.
#[derive(Debug, PartialEq)]
pub(super) enum LeftOver {
    /// Two sets of voters must agree, by the word of this leader.
    Joint(KeyspaceId, NodeId),
    /// The registry names other members than the leader, whose are these.
    Registry(Box<Keyspace>),
}

impl LeftOver {
    pub(super) fn keyspace(&self) -> KeyspaceId {
        match self {
            Self::Joint(keyspace, _) => *keyspace,
            Self::Registry(keyspace) => keyspace.group_id,
        }
    }
}

/// What is left over of changes, if nobody is at work on them.
pub(super) fn left_over(registry: &Contents, observed: &Observed) -> Vec<LeftOver> {
    let placed = registry
        .keyspaces
        .values()
        .filter(|keyspace| is_placed(keyspace));
    let left = placed.filter_map(|keyspace| {
        let id = keyspace.group_id;
        let seen = observed.keyspaces.get(&id)?;
        let leader = seen.leader?;
        if seen.changing {
            return Some(LeftOver::Joint(id, leader));
        }
        let same =
            seen.voters == sorted(&keyspace.voters) && seen.learners == sorted(&keyspace.learners);
        (!same).then(|| {
            LeftOver::Registry(Box::new(Keyspace {
                voters: seen.voters.iter().copied().collect(),
                learners: seen.learners.iter().copied().collect(),
                ..keyspace.clone()
            }))
        })
    });
    left.collect()
}

fn sorted(nodes: &[NodeId]) -> BTreeSet<NodeId> {
    nodes.iter().copied().collect()
}

impl Controller {
    /// Finishes what was broken off.
    pub(super) async fn finish(&self, left: LeftOver) {
        match left {
            LeftOver::Joint(group_id, leader) => {
                let request = peer::ChangeMembersRequest {
                    group_id,
                    change: Some(Change::End(peer::EndOfChange {})),
                    ..Default::default()
                };
                // One that is not broken off ends by itself, and the next look tells.
                match self.ask_leader(leader, request).await {
                    Ok(()) => tracing::info!(group = group_id, "a change of voters was finished"),
                    Err(why) => tracing::debug!(group = group_id, why, "voters still change"),
                }
            }
            LeftOver::Registry(keyspace) => self.write_members(*keyspace).await,
        }
    }

    /// Writes down who the members of a keyspace are, if nobody has changed it meanwhile.
    async fn write_members(&self, keyspace: Keyspace) {
        let deadline = Instant::now() + limits::MEMBERS_CHANGE_MAX;
        let (name, voters) = (&keyspace.name, &keyspace.voters);
        match self.registry.replace(&keyspace, deadline).await {
            Ok(true) => {
                tracing::info!(
                    keyspace = name,
                    ?voters,
                    "the registry names the members of the group again"
                );
            }
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(keyspace = name, %error, "members are not written down yet");
            }
        }
    }

    pub(super) async fn change_members(
        &self,
        name: &str,
        step: &Step,
        observed: &Observed,
    ) -> Outcome {
        let seen = observed.keyspaces.get(&step.keyspace);
        let Some((seen, leader)) = seen.and_then(|seen| Some((seen, seen.leader?))) else {
            return Outcome::Failed("nobody leads it".to_owned());
        };
        match self.try_change(name, step, seen, leader).await {
            Ok(()) => Outcome::Done,
            Err(why) => Outcome::Failed(why),
        }
    }

    async fn try_change(
        &self,
        name: &str,
        step: &Step,
        seen: &Observation,
        leader: NodeId,
    ) -> Result<(), String> {
        let id = step.keyspace;
        let change = match &step.action {
            Action::AddLearner(node) => {
                let member = self.new_member(*node)?;
                let joins = |keyspace: &mut Keyspace| {
                    if !keyspace.voters.contains(node) && !keyspace.learners.contains(node) {
                        keyspace.learners.push(*node);
                    }
                };
                self.registered(name, id, joins).await?;
                Change::AddLearner(member)
            }
            Action::RemoveLearner(node) => {
                let leaves = |keyspace: &mut Keyspace| keyspace.learners.retain(|n| n != node);
                self.registered(name, id, leaves).await?;
                self.until_stopped(id, *node).await;
                Change::RemoveLearner(*node)
            }
            Action::ChangeVoters(voters) => Change::NewVoters(peer::NewVoters {
                node_ids: voters.iter().copied().collect(),
            }),
            Action::TransferLeader { .. } => return Err("it changes no member".to_owned()),
        };
        let request = peer::ChangeMembersRequest {
            group_id: id,
            voters: seen.voters.iter().copied().collect(),
            learners: seen.learners.iter().copied().collect(),
            change: Some(change),
        };
        let Action::ChangeVoters(voters) = &step.action else {
            return self.ask_leader(leader, request).await;
        };
        let votes = |keyspace: &mut Keyspace| {
            let members = keyspace.voters.iter().chain(&keyspace.learners);
            let learners = members.copied().filter(|node| !voters.contains(node));
            keyspace.learners = learners.collect();
            keyspace.voters = voters.iter().copied().collect();
        };
        // Of the two sets the smaller one is on record throughout: it tells how few could go on serving the keyspace
        // after it was dropped.
        if voters.len() < seen.voters.len() {
            self.registered(name, id, votes).await?;
            return self.ask_leader(leader, request).await;
        }
        self.ask_leader(leader, request).await?;
        self.registered(name, id, votes).await
    }

    /// Has the leader of a group change its members.
    pub(super) async fn ask_leader(
        &self,
        leader: NodeId,
        request: peer::ChangeMembersRequest,
    ) -> Result<(), String> {
        let answer = match leader == self.node {
            true => change_members_here(&self.keyspaces, request).await,
            false => {
                let answer = self.peers.change_members(leader, request).await;
                answer.map_err(|e| e.to_string())?
            }
        };
        match answer.refused_because.is_empty() {
            true => Ok(()),
            false => Err(answer.refused_because),
        }
    }

    /// Waits until a node has stopped a group that it is to leave, so that it has all that is committed for as
    /// long as it runs it. One that cannot be asked, or takes long, is not waited for: what it serves then waits
    /// for entries that do not come, and is never old.
    async fn until_stopped(&self, group: KeyspaceId, node: NodeId) {
        let until = Instant::now() + limits::MEMBER_STOPS_WITHIN;
        while Instant::now() < until {
            let runs = match node == self.node {
                true => self.keyspaces.by_id(group).is_some(),
                false => match self.peers.placed(node).await {
                    Ok(told) => told
                        .groups
                        .iter()
                        .any(|placed| placed.group_id == group && !placed.elsewhere),
                    Err(_) => false,
                },
            };
            if !runs {
                return;
            }
            tokio::time::sleep(STOPPED_POLL).await;
        }
    }

    /// Changes what the registry says of the members of a keyspace, if it is the same keyspace still.
    async fn registered(
        &self,
        name: &str,
        id: KeyspaceId,
        change: impl Fn(&mut Keyspace),
    ) -> Result<(), String> {
        let deadline = Instant::now() + limits::MEMBERS_CHANGE_MAX;
        let alter = |_: &Contents, keyspace: &mut Keyspace| match keyspace.group_id == id {
            true => {
                change(keyspace);
                Ok(())
            }
            false => Err(ChangeError::Unknown(name.to_owned())),
        };
        let altered = self.registry.alter(name, alter, deadline).await;
        altered.map(drop).map_err(|e| e.to_string())
    }

    pub(super) fn new_member(&self, node: NodeId) -> Result<peer::NewMember, String> {
        let roster = self.registry.members.now();
        let member = roster
            .node(node)
            .ok_or_else(|| format!("node {node} is not a member of the cluster"))?;
        Ok(peer::NewMember {
            node_id: node,
            zone: member.zone.clone(),
            peer_url: member.peer_url.clone(),
            client_url: member.client_url.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry(voters: &[NodeId], learners: &[NodeId]) -> Contents {
        let keyspace = Keyspace {
            name: "orders".into(),
            group_id: 7,
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            founders: vec![1, 2, 3],
            mod_revision: 9,
            ..Default::default()
        };
        let mut contents = Contents::default();
        contents.keyspaces.insert("orders".into(), keyspace);
        contents
    }

    fn observed(leader: Option<NodeId>, voters: &[NodeId], learners: &[NodeId]) -> Observed {
        let spec = holdfast_keyspace::placement_spec::of(
            "orders",
            &Default::default(),
            &Default::default(),
        );
        let mut seen = Observation::new(spec, voters.iter().copied());
        seen.learners = sorted(learners);
        seen.leader = leader;
        Observed {
            keyspaces: [(7, seen)].into(),
            ..Default::default()
        }
    }

    #[test]
    fn the_registry_follows_the_leader_and_nothing_else() {
        let left = |voters: &[NodeId], learners: &[NodeId], seen| {
            left_over(&registry(voters, learners), &seen)
        };
        let same = left(&[3, 2, 1], &[4], observed(Some(2), &[1, 2, 3], &[4]));
        assert_eq!(same, [], "in any order");
        assert_eq!(left(&[1, 2, 3], &[4], observed(None, &[1, 2], &[])), []);
        let mut done = left(&[1, 2, 3], &[4], observed(Some(2), &[1, 2, 4], &[3]));
        let Some(LeftOver::Registry(done)) = done.pop() else {
            panic!("{done:?}");
        };
        assert_eq!((&*done.voters, &*done.learners), (&[1, 2, 4][..], &[3][..]));
        assert_eq!((done.mod_revision, &*done.founders), (9, &[1, 2, 3][..]));
    }

    #[test]
    fn a_change_that_nobody_is_at_work_on_is_ended_by_the_leader() {
        let mut changing = observed(Some(2), &[1, 2, 3, 4], &[]);
        changing.keyspaces.get_mut(&7).expect("made above").changing = true;
        let left = left_over(&registry(&[1, 2, 3], &[4]), &changing);
        assert_eq!(left, [LeftOver::Joint(7, 2)]);
    }

    #[test]
    fn a_keyspace_is_quiet_if_nothing_was_under_way_before_and_after_the_look() {
        let busy = Busy::default();
        let step = busy.enter(7);
        let look = busy.quiet();
        assert!(look.enter(7).is_none());
        drop(step);
        assert!(
            look.enter(7).is_none(),
            "what was seen may be from before its end"
        );
        let look = busy.quiet();
        let place = look.enter(7);
        assert!(place.is_some() && look.enter(7).is_none());
        drop(place);
        assert!(look.enter(7).is_some());
    }
}
