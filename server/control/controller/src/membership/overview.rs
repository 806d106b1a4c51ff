//! The current state of all members and their replicas, and the checks of whether a member can safely be removed.

use std::collections::BTreeSet;

use holdfast_consensus::raft::NodeId;
use holdfast_placement::{Health, Observation, Observed, forecast, wanted_readers, wanted_voters};
use holdfast_proto::v1::{
    Keyspace, ListMembersResponse, Member, MemberReplica, MemberRole, MemberStatus, Roster,
    SurvivalGoal,
};

use super::{Membership, MembershipError};
use crate::{
    limits,
    placement::{is_placed, observe::NodeReports, reports::copy_to, system, votes},
};
use holdfast_keyspace::{
    ChangeError, SYSTEM_GROUP,
    roster::{features, healing},
};

pub(super) struct Overview {
    pub(super) keyspaces: Vec<Keyspace>,
    pub(super) observed: Observed,
}

impl Membership {
    /// Returns the members and their replicas. Needs no quorum.
    pub async fn list(&self) -> Result<ListMembersResponse, MembershipError> {
        let (overview, unreached) = tokio::join!(Overview::take(self), self.unreached());
        let overview = overview?;
        let roster = self.registry.members.now();
        let leaderless = overview.all().filter(|(_, seen)| seen.leader.is_none());
        Ok(ListMembersResponse {
            cluster_id: roster.cluster_id,
            node_id: self.placement.node,
            members: roster
                .members
                .iter()
                .map(|member| overview.status(member))
                .collect(),
            paused_for_ms: self.registry.paused_for().map_or(0, millis),
            leaderless: leaderless
                .map(|(keyspace, _)| keyspace.name.clone())
                .collect(),
            is_settled: overview.is_settled(&roster),
            unreached_by_revocation: unreached?,
        })
    }

    /// Returns the members that have not confirmed the latest revocation of access rights.
    async fn unreached(&self) -> Result<Vec<u64>, ChangeError> {
        if self.registry.members.now().has_feature(features::AUTH) {
            // The caller may have revoked access rights through another node a moment ago.
            let reporter = &self.placement.observer.reporter;
            let deadline = reporter.deadline(limits::PLACED_WITHIN);
            self.registry.read_if_connected(deadline).await;
        }
        self.registry.unreached_by_revocation()
    }
}

/// How much loss of redundancy in the keyspaces the caller accepts for a membership change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consent {
    None,
    /// Each keyspace keeps replicas on at least two nodes, and in two zones if it was in two before.
    FewerVoters,
    Anything,
}

impl Consent {
    pub(super) fn of(force: bool, is_root: bool) -> Self {
        match (force, is_root) {
            (false, _) => Self::None,
            (true, false) => Self::FewerVoters,
            (true, true) => Self::Anything,
        }
    }
}

impl Overview {
    pub(super) async fn take(membership: &Membership) -> Result<Self, ChangeError> {
        Ok(Self::with_reports(membership).await?.0)
    }

    /// Returns the overview, and the reports from which it was made.
    pub(super) async fn with_reports(
        membership: &Membership,
    ) -> Result<(Self, NodeReports), ChangeError> {
        let Membership {
            registry,
            placement,
            ..
        } = membership;
        let system = registry.system().ok_or(ChangeError::NotRunning)?;
        let contents = registry.local(&system)?;
        // A node that has just joined may not know all keyspaces until it has applied its own admission.
        let has_caught_up = match &contents.roster {
            Some((roster, _)) => roster.member(placement.node).is_some(),
            None => !registry.members.now().has_changed,
        };
        if !has_caught_up {
            return Err(ChangeError::NotRunning);
        }
        let mut keyspaces: Vec<Keyspace> = contents.keyspaces.values().cloned().collect();
        keyspaces.push(registry.system_keyspace());
        let wanted: Vec<&Keyspace> = keyspaces.iter().collect();
        let (observer, here) = (&placement.observer, placement.here.keyspaces());
        let reports = observer.ask_all(here, &*placement.peers).await;
        let mut observed = observer.combine(&wanted, &reports);
        votes::settle_homes(&mut observed);
        let overview = Self {
            keyspaces,
            observed,
        };
        Ok((overview, reports))
    }

    /// Returns a keyspace in which the new member `id` still has to vote, or to take the place of its former id.
    pub(super) fn missing_vote(&self, roster: &Roster, id: NodeId) -> Option<&Keyspace> {
        votes::missing(roster.member(id)?, roster, &self.keyspaces, &self.observed)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&Keyspace, &Observation)> {
        let keyspaces = self.keyspaces.iter();
        keyspaces.filter_map(|keyspace| {
            Some((keyspace, self.observed.keyspaces.get(&keyspace.group_id)?))
        })
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.observed.cluster.is_up(node)
    }

    pub(super) fn is_caught_up(&self, seen: &Observation, node: NodeId) -> bool {
        self.is_up(node) && seen.is_caught_up(node, &self.observed.cluster.policy)
    }

    pub(super) fn follows_system(&self, node: NodeId) -> bool {
        let system = self.observed.keyspaces.get(&SYSTEM_GROUP);
        system.is_some_and(|seen| self.is_caught_up(seen, node))
    }

    /// Returns a keyspace that has `node` as a voter and has no leader.
    pub(super) fn leaderless_with(&self, node: NodeId) -> Option<&str> {
        let found = self
            .all()
            .find(|(_, seen)| seen.voters.contains(&node) && seen.leader.is_none());
        found.map(|(keyspace, _)| keyspace.name.as_str())
    }

    /// Returns a keyspace whose live voters lack a quorum without `node`. Its leader may not have noticed this yet.
    pub(super) fn without_quorum_but_for(&self, node: NodeId) -> Option<&str> {
        let is_needed =
            |seen: &Observation| healing::is_needed(node, &seen.voters, |id| self.is_up(id));
        let found = self.all().find(|(_, seen)| is_needed(seen));
        found.map(|(keyspace, _)| keyspace.name.as_str())
    }

    /// Fails if a keyspace of `node` has no quorum, before or after its replica goes. Also fails if a keyspace would
    /// lose more than the caller has accepted. The check counts all departing members, and the spare nodes that must
    /// replace them.
    pub(super) fn check_can_go(
        &self,
        node: NodeId,
        consent: Consent,
    ) -> Result<(), MembershipError> {
        // Only an operator can repair a lost quorum, so this refusal is final.
        for (keyspace, seen) in self.all().filter(|(_, seen)| seen.voters.contains(&node)) {
            let working = seen.voters.iter().filter(|id| self.is_up(**id)).count();
            let voters = seen.voters.len();
            if 2 * working <= voters {
                return Err(MembershipError::QuorumLost {
                    keyspace: keyspace.name.clone(),
                    working,
                    voters,
                });
            }
        }
        // A quorum without a leader will elect one, so the caller may try again.
        if let Some(keyspace) = self.leaderless_with(node) {
            return Err(MembershipError::Leaderless(keyspace.to_owned()));
        }
        let cluster = &self.observed.cluster;
        let stays = |id: &NodeId| *id != node && cluster.may_vote(*id);
        for (keyspace, seen) in self.all() {
            let staying: Vec<NodeId> = seen.voters.iter().copied().filter(stays).collect();
            let may_step_in = |id: &NodeId| {
                let is_allowed = cluster
                    .nodes
                    .get(id)
                    .is_some_and(|it| seen.spec.allows(&it.zone));
                is_allowed && cluster.may_vote(*id) && self.is_up(*id) && !seen.voters.contains(id)
            };
            let others = cluster.nodes.keys().filter(|id| **id != node);
            let candidates = Vec::from_iter(others.copied().filter(may_step_in));
            let going = seen.voters.len() - staying.len();
            let spares = candidates.len().min(going);
            let is_needed_spare = may_step_in(&node) && spares < going;
            if !seen.voters.contains(&node) && !is_needed_spare {
                continue;
            }
            let working = staying.iter().filter(|id| self.is_up(**id)).count() + spares;
            let voters = staying.len() + spares;
            if 2 * working <= voters {
                return Err(MembershipError::NoQuorum {
                    keyspace: keyspace.name.clone(),
                    working,
                    voters,
                });
            }
            if consent == Consent::None && spares < going && self.is_up(node) {
                return Err(MembershipError::NoSpare(with_settings(keyspace)));
            }
            let has_two_zones = |ids: &mut dyn Iterator<Item = &NodeId>| {
                let zones = ids.filter_map(|id| Some(&cluster.nodes.get(id)?.zone));
                BTreeSet::from_iter(zones).len() > 1
            };
            let loses_second_zone = has_two_zones(&mut seen.voters.iter())
                && !has_two_zones(&mut staying.iter().chain(&candidates));
            if consent == Consent::FewerVoters && (voters < 2 || loses_second_zone) {
                return Err(MembershipError::LastCopy(keyspace.name.clone()));
            }
        }
        if consent == Consent::None && self.is_up(node) {
            self.check_no_loss(node)?;
        }
        Ok(())
    }

    /// Fails if a keyspace would survive less without `node`, for example because the spare is in another zone.
    fn check_no_loss(&self, node: NodeId) -> Result<(), MembershipError> {
        let mut forecasts = forecast(&self.observed, node);
        for keyspace in &self.keyspaces {
            let losses = forecasts.remove(&keyspace.group_id).map(|it| it.losses);
            if let Some(loss) = losses.into_iter().flatten().next() {
                let keyspace = with_settings(keyspace);
                return Err(MembershipError::Weakened { keyspace, loss });
            }
        }
        Ok(())
    }

    /// Fails if a keyspace needs `node` to lead or to vote, and the new `role` (arbiter or reader) prevents that.
    pub(super) fn check_role(&self, node: NodeId, role: MemberRole) -> Result<(), MembershipError> {
        let mut after = self.observed.cluster.clone();
        let zone = after.nodes.remove(&node).map(|it| it.zone);
        let names_zone = |keyspace: &&Keyspace| {
            let settings = keyspace.settings.iter();
            let mut named = settings.flat_map(|it| it.failover.iter().chain([&it.home]));
            named.any(|it| Some(it) == zone.as_ref() && !after.can_lead(it))
        };
        if let Some(keyspace) = self.keyspaces.iter().find(names_zone) {
            return Err(MembershipError::NeededToLead(keyspace.name.clone()));
        }
        match role {
            MemberRole::Reader => self.check_can_go(node, Consent::None),
            MemberRole::Full | MemberRole::Arbiter => Ok(()),
        }
    }

    pub(super) fn is_settled(&self, roster: &Roster) -> bool {
        let is_settled = |(keyspace, seen): (&Keyspace, &Observation)| {
            let id = keyspace.group_id;
            let has_its_learners = if id == SYSTEM_GROUP {
                let mut nodes = roster
                    .nodes()
                    .map(|member| member.id)
                    .filter(|node| self.is_up(*node));
                nodes.all(|node| seen.voters.contains(&node) || seen.learners.contains(&node))
            } else {
                let readers = wanted_readers(&self.observed.cluster, seen);
                seen.learners == readers
                    && keyspace.learners.is_empty()
                    && keyspace.readers.len() == readers.len()
            };
            let may_move = if id == SYSTEM_GROUP {
                system::is_placed_by_planner(roster, self.observed.cluster.all_vote(&seen.spec))
            } else {
                roster.has_changed || is_placed(keyspace)
            };
            let has_its_voters =
                !may_move || wanted_voters(&self.observed, id).as_ref() == Some(&seen.voters);
            seen.leader.is_some() && !seen.changing && has_its_learners && has_its_voters
        };
        !roster.members.iter().any(Member::is_departing) && self.all().all(is_settled)
    }

    fn status(&self, member: &Member) -> MemberStatus {
        let (id, cluster) = (member.id, &self.observed.cluster);
        let health = cluster.nodes.get(&id).map(|node| node.health);
        let replicas = self
            .all()
            .filter(|(_, seen)| seen.voters.contains(&id) || seen.learners.contains(&id));
        let replicas = replicas.map(|(keyspace, seen)| MemberReplica {
            keyspace: keyspace.name.clone(),
            is_voter: seen.voters.contains(&id),
            is_leader: seen.leader == Some(id),
            lag_entries: seen.lag_of(id),
            is_caught_up: self.is_caught_up(seen, id),
            copy: copy_to(seen, id),
        });
        MemberStatus {
            member: Some(member.clone()),
            is_up: self.is_up(id),
            is_degraded: health == Some(Health::Sick),
            down_ms: match health {
                Some(Health::Down { since }) => millis(cluster.now.saturating_sub(since)),
                _ => 0,
            },
            replicas: replicas.collect(),
        }
    }
}

/// Formats the name of a keyspace with the settings that limit its placement: `"orders" (--zones a,b --replicas 5)`.
fn with_settings(keyspace: &Keyspace) -> String {
    let settings = keyspace.settings.clone().unwrap_or_default();
    let mut flags = Vec::new();
    if !settings.zones.is_empty() {
        flags.push(format!("--zones {}", settings.zones.join(",")));
    }
    if settings.replicas > 0 {
        flags.push(format!("--replicas {}", settings.replicas));
    }
    if settings.survive() == SurvivalGoal::Zone {
        flags.push("--survive zone".to_owned());
    }
    if flags.is_empty() {
        return format!("{:?}", keyspace.name);
    }
    format!("{:?} ({})", keyspace.name, flags.join(" "))
}

fn millis(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use holdfast_keyspace::placement_spec;
    use holdfast_placement::Node;
    use holdfast_proto::v1::KeyspaceSettings;

    use super::*;

    /// The nodes 1 to 3 vote in a keyspace, and node 4 is a spare. Each has its own zone.
    fn overview(settings: KeyspaceSettings) -> Overview {
        let mut observed = Observed::default();
        for (id, zone) in (1..).zip(["a", "b", "c", "d"]) {
            let (zone, health) = (zone.to_owned(), Health::Healthy);
            observed.cluster.nodes.insert(id, Node { zone, health });
        }
        let spec = placement_spec::of("", &settings, &observed.cluster);
        let mut seen = Observation::new(spec, 1..=3);
        seen.leader = Some(1);
        observed.keyspaces.insert(0, seen);
        let keyspaces = vec![Keyspace {
            settings: Some(settings),
            ..Keyspace::default()
        }];
        Overview {
            keyspaces,
            observed,
        }
    }

    /// Checks a new role of node 3.
    fn check(settings: KeyspaceSettings, role: MemberRole) -> Result<(), MembershipError> {
        overview(settings).check_role(3, role)
    }

    #[test]
    fn a_lost_quorum_refuses_a_removal_and_an_election_only_delays_it() {
        let remove = |node, down: &[NodeId], leader| {
            let mut overview = overview(KeyspaceSettings::default());
            let Observed { cluster, keyspaces } = &mut overview.observed;
            for id in down {
                cluster.nodes.get_mut(id).unwrap().health = Health::Down { since: cluster.now };
            }
            keyspaces.get_mut(&0).unwrap().leader = leader;
            overview.check_can_go(node, Consent::Anything)
        };
        // A leader may not have noticed yet that it has lost its quorum.
        for leader in [None, Some(3)] {
            let refused = remove(1, &[1, 2], leader);
            assert!(matches!(refused, Err(MembershipError::QuorumLost { .. })));
        }
        let delayed = remove(1, &[1], None);
        assert!(matches!(delayed, Err(MembershipError::Leaderless(_))));
        assert!(remove(1, &[1], Some(3)).is_ok());
        assert!(remove(4, &[1, 2], None).is_ok(), "the spare has no vote");
    }

    #[test]
    fn a_step_is_judged_together_with_those_under_way() {
        let after = |leaving: &[NodeId], node, consent| {
            let mut overview = overview(KeyspaceSettings::default());
            overview.observed.cluster.excluded.extend(leaving);
            overview.check_can_go(node, consent)
        };
        assert!(after(&[], 4, Consent::None).is_ok());
        assert!(matches!(
            after(&[3], 4, Consent::None),
            Err(MembershipError::NoSpare(_))
        ));
        assert!(after(&[3], 4, Consent::FewerVoters).is_ok());
        assert!(matches!(
            after(&[3, 4], 2, Consent::FewerVoters),
            Err(MembershipError::LastCopy(_))
        ));
        assert!(after(&[3, 4], 2, Consent::Anything).is_ok());
    }

    #[test]
    fn a_role_is_refused_while_a_keyspace_needs_the_node() {
        let mut settings = KeyspaceSettings::default();
        assert!(check(settings.clone(), MemberRole::Reader).is_ok());
        settings.zones = ["a", "b", "c"].map(str::to_owned).into();
        let refused = check(settings.clone(), MemberRole::Reader);
        assert!(
            matches!(refused, Err(MembershipError::NoSpare(it)) if it.contains("--zones a,b,c"))
        );
        assert!(check(settings.clone(), MemberRole::Arbiter).is_ok());
        settings.failover = vec!["c".to_owned()];
        let refused = check(settings, MemberRole::Arbiter);
        assert!(matches!(refused, Err(MembershipError::NeededToLead(_))));
    }
}
