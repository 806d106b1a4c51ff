//! Drains and removals of members. A request and its dry run pass the same checks.

use std::time::Instant;

use holdfast_consensus::raft::NodeId;
use holdfast_keyspace::roster::changes::{self, RuleError};
use holdfast_placement::forecast;
use holdfast_proto::v1::{DepartureEffect, Keyspace, Member, MemberRole, MemberState, Roster};

use super::{
    Membership, MembershipError,
    overview::{Consent, Overview},
};

impl Membership {
    /// Drains or removes a member, or makes it active. Without `force`, no keyspace may survive less afterwards.
    pub async fn set_state(
        &self,
        id: NodeId,
        is_root: bool,
        state: MemberState,
        force: bool,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        let action = match state {
            MemberState::Active => "may hold replicas",
            MemberState::Learner | MemberState::Draining => "is to be drained",
            MemberState::Leaving | MemberState::Replaced => "is to leave",
        };
        loop {
            let mut draft = self.draft(deadline).await?;
            self.change_state(&mut draft.roster, id, is_root, state, force)
                .await?;
            if draft.roster == draft.read.0 {
                return Ok(());
            }
            let text = format!("member {id} {action}: an operator asked for it");
            if self.commit(draft, id, &text, deadline).await?.is_some() {
                return Ok(());
            }
        }
    }

    /// Fails as [`Self::set_state`] would, or returns what it would do to each affected keyspace. Changes no member.
    pub async fn plan_departure(
        &self,
        id: NodeId,
        is_root: bool,
        state: MemberState,
        force: bool,
        deadline: Instant,
    ) -> Result<Vec<DepartureEffect>, MembershipError> {
        let mut draft = self.draft(deadline).await?;
        self.change_state(&mut draft.roster, id, is_root, state, force)
            .await?;
        let overview = Overview::take(self).await?;
        let mut forecasts = forecast(&overview.observed, id);
        let effects = overview.all().filter_map(|(keyspace, seen)| {
            let forecast = forecasts.remove(&keyspace.group_id);
            let named = named_zone(keyspace, &draft.read.0, id);
            let named = named.filter(|_| state == MemberState::Leaving);
            if forecast.is_none() && named.is_none() {
                return None;
            }
            let voters = forecast.as_ref().map_or(&seen.voters, |it| &it.voters);
            let losses = forecast.iter().flat_map(|it| &it.losses);
            Some(DepartureEffect {
                keyspace: keyspace.name.clone(),
                voters_before: seen.voters.iter().copied().collect(),
                voters_after: voters.iter().copied().collect(),
                losses: losses.map(ToString::to_string).chain(named).collect(),
            })
        });
        Ok(effects.collect())
    }

    /// Changes the state of a member in `roster`, if the cluster can afford that.
    async fn change_state(
        &self,
        roster: &mut Roster,
        id: NodeId,
        is_root: bool,
        state: MemberState,
        force: bool,
    ) -> Result<(), MembershipError> {
        let before = roster.clone();
        let member = before.member(id).ok_or(RuleError::NotFound(id))?;
        // A caller with only the right `operate` must not cancel a removal by root, or promote a learner.
        if !is_root && !matches!(member.state(), MemberState::Active | MemberState::Draining) {
            return Err(MembershipError::NeedsRoot(id));
        }
        changes::set_state(roster, id, state)?;
        let ends_wait = force && member.needs_replacement;
        if *roster == before && !ends_wait {
            return Ok(());
        }
        let mut needs_replacement = false;
        if state != MemberState::Active {
            let overview = Overview::take(self).await?;
            overview.check_can_go(id, Consent::of(force, is_root))?;
            if state == MemberState::Leaving && !force {
                check_named_zones(&overview.keyspaces, &before, id)?;
            }
            // A later request without `force` does not take back the consent of an earlier one.
            let was_forced = member.state() != MemberState::Active && !member.needs_replacement;
            needs_replacement = !force && !was_forced && overview.is_up(id);
        }
        if let Some(member) = roster.members.iter_mut().find(|it| it.id == id) {
            member.needs_replacement = needs_replacement;
        }
        Ok(())
    }

    /// Returns whether some keyspace still counts on the vote of a departing member, as far as this node knows. Until
    /// that ends, the member must not be reported as removed.
    pub fn is_still_needed(&self, id: NodeId) -> bool {
        let (system, contents) = (self.registry.system_keyspace(), self.registry.known());
        let roster = self.registry.members.now();
        let is_up = self.placement.observer.cluster().is_up(id);
        let keyspaces = contents.iter().flat_map(|it| it.keyspaces.values());
        let mut keyspaces = keyspaces.chain([&system]);
        keyspaces.any(|it| counts_on(id, is_up, &it.voters, &roster))
    }
}

/// Returns whether `voters` need more nodes for a quorum, or have more that work, than they will without the member `id`.
fn counts_on(id: NodeId, is_up: bool, voters: &[NodeId], roster: &Roster) -> bool {
    let is_leaving = |id: NodeId| {
        let state = roster.member(id).map(Member::state);
        state == Some(MemberState::Leaving)
    };
    let staying = voters.iter().filter(|id| !is_leaving(**id)).count();
    // Even a member that is down counts for the size of the quorum. Of two voters, the other cannot go on without it.
    let raises_quorum = is_leaving(id) && voters.len() / 2 > staying / 2;
    voters.contains(&id) && (is_up || raises_quorum)
}

fn check_named_zones(
    keyspaces: &[Keyspace],
    roster: &Roster,
    id: NodeId,
) -> Result<(), MembershipError> {
    for keyspace in keyspaces {
        if let Some(why) = named_zone(keyspace, roster, id) {
            let keyspace = keyspace.name.clone();
            return Err(MembershipError::NamedZone { keyspace, why });
        }
    }
    Ok(())
}

/// Describes the setting of a keyspace that names a zone which, without the member `id`, can no longer do that part.
fn named_zone(keyspace: &Keyspace, roster: &Roster, id: NodeId) -> Option<String> {
    let (settings, member) = (keyspace.settings.as_ref()?, roster.node(id)?);
    let zone = &member.zone;
    let staying = roster
        .nodes()
        .filter(|it| it.id != id && !it.is_departing());
    let roles = Vec::from_iter(staying.filter(|it| it.zone == *zone).map(Member::role));
    let is_last_leader = member.role() == MemberRole::Full && !roles.contains(&MemberRole::Full);
    let (flag, lack) = if is_last_leader && settings.home == *zone {
        ("--home", "no node that can lead")
    } else if is_last_leader && settings.failover.contains(zone) {
        ("--failover", "no node that can lead")
    } else if roles.is_empty() && settings.zones.contains(zone) {
        ("--zones", "no node")
    } else {
        return None;
    };
    Some(format!(
        "its {flag} names zone {zone}, which would have {lack}"
    ))
}

#[cfg(test)]
mod tests {
    use holdfast_proto::v1::KeyspaceSettings;

    use super::*;

    /// Returns members with the ids 1, 2 and so on in these zones. Those in `leaving` are being removed.
    fn roster(zones: &[&str], leaving: &[NodeId]) -> Roster {
        let mut roster = Roster::default();
        for (id, zone) in (1..).zip(zones) {
            let mut member = Member {
                id,
                zone: (*zone).to_owned(),
                client_url: "http://host:2379".into(),
                ..Member::default()
            };
            if leaving.contains(&id) {
                member.set_state(MemberState::Leaving);
            }
            roster.members.push(member);
        }
        roster
    }

    #[test]
    fn a_member_that_is_down_is_needed_while_it_raises_the_quorum() {
        for (count, leaving, is_needed) in [
            (2, &[1][..], true),
            (3, &[1], false),
            (3, &[1, 2], true),
            (4, &[1], true),
            (5, &[1], false),
        ] {
            let (voters, roster) = (Vec::from_iter(1..=count), roster(&["a"; 5], leaving));
            assert_eq!(counts_on(1, false, &voters, &roster), is_needed, "{count}");
            assert!(counts_on(1, true, &voters, &roster));
            assert!(!counts_on(1, true, &voters[1..], &roster));
        }
    }

    #[test]
    fn the_last_node_of_a_named_zone_names_the_setting() {
        let why = |change: fn(&mut KeyspaceSettings), roster: &Roster| {
            let mut keyspace = Keyspace::default();
            change(keyspace.settings.insert(KeyspaceSettings::default()));
            named_zone(&keyspace, roster, 2).unwrap_or_default()
        };
        let home = |it: &mut KeyspaceSettings| it.home = "b".into();
        let zones = |it: &mut KeyspaceSettings| it.zones = vec!["a".into(), "b".into()];
        let last = roster(&["a", "b", "b"], &[3]);
        assert!(why(home, &last).contains("--home"));
        assert!(why(|it| it.failover = vec!["b".into()], &last).contains("--failover"));
        assert!(why(zones, &last).contains("--zones"));
        assert_eq!(why(|it| it.home = "a".into(), &last), "");

        let mut beside = roster(&["a", "b", "b"], &[]);
        assert_eq!(why(home, &beside), "");
        beside.members[2].set_role(MemberRole::Arbiter);
        assert!(why(home, &beside).contains("--home"));
        assert_eq!(why(zones, &beside), "");
    }
}
