//! Validates the settings of a keyspace, and translates them into the input of `holdfast-placement`.

use std::{collections::BTreeMap, time::Duration};

use holdfast_consensus::{group::KeyspaceLimits, raft::NodeId};
use holdfast_placement::{Cluster, Home, Load, Objectives, PlacementSpec, Survive, Unmet};
use holdfast_proto::{
    v1::{Keyspace, KeyspaceSettings, Member, MemberState, Roster, StaleRights, SurvivalGoal},
    zones::ZONES_FOR_SURVIVAL,
};

use super::roster::features::KEYSPACE_ZONES;
use crate::{
    DEFAULT, SYSTEM,
    error::ChangeError,
    limits::{
        KEYSPACE_FAILOVER_ZONES_MAX as FAILOVER_ZONES_MAX,
        KEYSPACE_OWNER_CHARACTERS_MAX as OWNER_CHARACTERS_MAX,
        KEYSPACE_REPLICAS_MAX as REPLICAS_MAX, KEYSPACE_ZONE_CHARACTERS_MAX as ZONE_CHARACTERS_MAX,
    },
    records::Contents,
};

/// The number of nodes that a keyspace needs to survive the loss of any one of them.
const NODES_FOR_SURVIVAL: usize = 3;

/// The value of 100% in objectives, which are given in parts per million.
pub const MILLION: u32 = 1_000_000;

/// Quotes the start of a client's value for an error message. It is truncated because a gRPC status must stay small.
pub fn beginning(value: &str) -> String {
    format!(
        "{:?}",
        value.chars().take(OWNER_CHARACTERS_MAX).collect::<String>()
    )
}

/// Refuses settings that no cluster could meet.
pub fn check(settings: &KeyspaceSettings) -> Result<(), String> {
    let refuse = |field: &str, value: &dyn std::fmt::Display, right: &str| {
        Err(format!("{field} = {value}: {right}"))
    };
    let survive = settings.survive;
    if SurvivalGoal::try_from(survive).is_err() {
        return refuse("survive", &survive, "must be node or zone");
    }
    if StaleRights::try_from(settings.stale_rights).is_err() {
        return refuse(
            "stale_rights",
            &settings.stale_rights,
            "must be refuse or serve",
        );
    }
    if settings.replicas > REPLICAS_MAX {
        let right = format!("must be at most {REPLICAS_MAX}");
        return refuse("replicas", &settings.replicas, &right);
    }
    for (field, zones) in [("failover", &settings.failover), ("zones", &settings.zones)] {
        if zones.len() > FAILOVER_ZONES_MAX {
            let right = format!("must name at most {FAILOVER_ZONES_MAX} zones");
            return refuse(field, &zones.len(), &right);
        }
        if zones.iter().any(String::is_empty) {
            return refuse(field, &"\"\"", "must be names of zones");
        }
    }
    let mut zones = settings
        .failover
        .iter()
        .chain(&settings.zones)
        .chain([&settings.home]);
    if let Some(zone) = zones.find(|zone| zone.chars().count() > ZONE_CHARACTERS_MAX) {
        let right = format!("a zone has at most {ZONE_CHARACTERS_MAX} characters");
        return refuse("home, failover, zones", &beginning(zone), &right);
    }
    if let Some(policy) = settings.auto_compaction
        && policy.revisions > 0
        && policy.period_ms > 0
    {
        let right = "must be 0 if period_ms is set";
        return refuse("auto_compaction.revisions", &policy.revisions, right);
    }
    let share = "must be below 1000000, because an objective of 100% leaves no budget";
    if settings.availability_ppm >= MILLION {
        return refuse("availability_ppm", &settings.availability_ppm, share);
    }
    match settings.latency {
        Some(latency) if latency.target_ppm >= MILLION => {
            return refuse("latency.target_ppm", &latency.target_ppm, share);
        }
        Some(latency) if latency.target_ppm == 0 || latency.within_ms == 0 => {
            return refuse("latency", &0, "must have a share and a time above 0");
        }
        _ => {}
    }
    let owner = &settings.owner;
    if owner.chars().count() > OWNER_CHARACTERS_MAX || owner.chars().any(char::is_control) {
        let right = format!("must be one line of at most {OWNER_CHARACTERS_MAX} characters");
        return refuse("owner", &beginning(owner), &right);
    }
    Ok(())
}

/// Converts the settings of a keyspace into the planner's spec.
pub fn of(name: &str, settings: &KeyspaceSettings, cluster: &Cluster) -> PlacementSpec {
    PlacementSpec {
        name: name.to_owned(),
        home: match settings.home.as_str() {
            "" => Home::Auto,
            zone => Home::Zone(zone.to_owned()),
        },
        failover: settings.failover.clone(),
        zones: settings.zones.clone(),
        survive: match settings.survive() {
            SurvivalGoal::Node => Survive::Node,
            SurvivalGoal::Zone => Survive::Zone,
            SurvivalGoal::Unspecified => possible_goal(&settings.zones, cluster),
        },
        is_goal_stated: settings.survive() != SurvivalGoal::Unspecified,
        is_compact: name != DEFAULT && name != SYSTEM,
        replicas: usize::try_from(settings.replicas).ok().filter(|n| *n > 0),
    }
}

/// Returns the best survival goal that the `allowed` zones of the cluster can meet. An empty list allows all.
fn possible_goal(allowed: &[String], cluster: &Cluster) -> Survive {
    let mut zones = cluster.voting_zones();
    zones.retain(|zone| allowed.is_empty() || allowed.iter().any(|it| it == zone));
    if zones.len() >= ZONES_FOR_SURVIVAL {
        Survive::Zone
    } else {
        Survive::Node
    }
}

/// Converts a survival goal to its API type.
pub fn goal(survive: Survive) -> SurvivalGoal {
    match survive {
        Survive::Node => SurvivalGoal::Node,
        Survive::Zone => SurvivalGoal::Zone,
    }
}

/// Returns the RTO and RPO in a keyspace's settings.
pub fn objectives(settings: &KeyspaceSettings) -> Objectives {
    Objectives {
        rto: Some(settings.rto_ms)
            .filter(|ms| *ms > 0)
            .map(Duration::from_millis),
        rpo: settings.rpo_ms.map(Duration::from_millis),
    }
}

/// Returns the size quota and the request rate limit of a keyspace.
pub fn limits(keyspace: &Keyspace) -> KeyspaceLimits {
    let settings = keyspace.settings.as_ref();
    settings.map_or_else(KeyspaceLimits::default, |settings| KeyspaceLimits {
        bytes_max: settings.bytes_max,
        requests_per_second_max: settings.requests_per_second_max,
        owner: settings.owner.clone(),
    })
}

/// Counts the voting replicas of each node, and how many of them are in their keyspace's home zone.
fn load(contents: &Contents, cluster: &Cluster) -> BTreeMap<NodeId, Load> {
    let mut load: BTreeMap<NodeId, Load> = BTreeMap::new();
    for keyspace in contents.keyspaces.values() {
        let home = keyspace
            .settings
            .as_ref()
            .map_or("", |settings| &settings.home);
        for node in &keyspace.voters {
            let load = load.entry(*node).or_default();
            load.replicas += 1;
            load.home += usize::from(
                cluster
                    .nodes
                    .get(node)
                    .is_some_and(|node| node.zone == home),
            );
        }
    }
    load
}

/// Refuses the setting `zones` until its cluster feature is enabled, because a member of an older version ignores it.
pub fn check_feature(settings: &KeyspaceSettings, roster: &Roster) -> Result<(), ChangeError> {
    if settings.zones.is_empty() || roster.has_feature(KEYSPACE_ZONES) {
        return Ok(());
    }
    Err(ChangeError::Refused(format!(
        "zones needs a feature that is not enabled yet; upgrade all nodes, and run `holdfastctl feature enable {KEYSPACE_ZONES}`"
    )))
}

/// Returns the cluster as it is after its drains are cancelled. A drain is temporary, so it must not decide settings.
fn undrained(cluster: &Cluster, contents: &Contents) -> Cluster {
    let mut cluster = cluster.clone();
    let members = contents
        .recorded_roster()
        .into_iter()
        .flat_map(Roster::nodes);
    for member in members.filter(|it| it.state() == MemberState::Draining) {
        cluster.excluded.remove(&member.id);
    }
    cluster
}

/// Returns the record for a new keyspace, with its initial voters. It stores no survival goal that `settings` do not
/// state, so that the goal follows the zones of the cluster.
pub fn place(
    name: &str,
    settings: &KeyspaceSettings,
    cluster: &Cluster,
    contents: &Contents,
) -> Result<Keyspace, ChangeError> {
    let spec = of(name, settings, cluster);
    let id = contents.next_group();
    let load = load(contents, cluster);
    let choose = |spec: &PlacementSpec, cluster: &Cluster| {
        holdfast_placement::choose_voters(id, spec, None, cluster, &load)
    };
    let mut choice = choose(&spec, cluster);
    let is_held_by_drain = choice.is_err() && choose(&spec, &undrained(cluster, contents)).is_ok();
    if is_held_by_drain && !spec.is_goal_stated {
        // The planner moves the voters to the better goal when the drain is cancelled.
        let meanwhile = PlacementSpec {
            survive: Survive::Node,
            ..spec.clone()
        };
        choice = choose(&meanwhile, cluster);
    }
    let (voters, home) = match choice {
        Ok(choice) => (Vec::from_iter(choice.nodes()), choice.home),
        Err(unmet) if is_held_by_drain && (spec.is_goal_stated || spec.replicas.is_some()) => {
            return Err(ChangeError::Refused(format!(
                "{unmet}. Drained nodes do not count; `holdfastctl node drain --cancel` brings one back"
            )));
        }
        Err(unmet) => {
            let voters = voters_of_small_cluster(&unmet, settings, cluster, contents)?;
            let home = cluster.nodes[&voters[0]].zone.clone();
            (voters, home)
        }
    };
    Ok(Keyspace {
        name: name.to_owned(),
        group_id: id,
        found_home: match spec.home {
            Home::Auto | Home::Found(_) => home,
            Home::Zone(_) => String::new(),
        },
        settings: Some(settings.clone()),
        founders: voters.clone(),
        voters,
        ..Keyspace::default()
    })
}

/// Returns the voters for a keyspace in a cluster of one or two nodes. The result is never empty. Fails unless the
/// cluster's size is the only obstacle to placement, and the settings do not explicitly ask for more nodes.
fn voters_of_small_cluster(
    unmet: &Unmet,
    settings: &KeyspaceSettings,
    cluster: &Cluster,
    contents: &Contents,
) -> Result<Vec<NodeId>, ChangeError> {
    let nodes = cluster.nodes.keys().copied();
    let mut nodes: Vec<NodeId> = nodes.filter(|id| cluster.may_vote(*id)).collect();
    let is_small = nodes.len() < NODES_FOR_SURVIVAL;
    // If the second node of a cluster does not vote in `system`, no keyspace may depend on its vote.
    let is_spare = |member: &Member| member.awaits_votes && !member.must_vote;
    let member = |id| contents.roster.as_ref()?.0.member(id);
    nodes.retain(|id| cluster.is_up(*id) && !member(*id).is_some_and(is_spare));
    let names_wrong_zone = matches!(
        unmet,
        Unmet::UnknownZone { .. }
            | Unmet::RepeatedZone { .. }
            | Unmet::CannotLead { .. }
            | Unmet::OutsideZones { .. }
    );
    let lacks_nodes = matches!(
        unmet,
        Unmet::TooFewNodes { .. } | Unmet::TooFewZones { .. } | Unmet::ZonesTooSmall { .. }
    );
    if !settings.zones.is_empty() && lacks_nodes {
        let zones = settings.zones.join(", ");
        return Err(ChangeError::Refused(format!(
            "too few nodes can vote in the zones {zones}; allow more zones. Within these, {unmet}. Readers do not count"
        )));
    }
    if !is_small || names_wrong_zone || nodes.is_empty() {
        return Err(ChangeError::Refused(unmet.to_string()));
    }
    if settings.survive() != SurvivalGoal::Unspecified || settings.replicas != 0 {
        return Err(ChangeError::Refused(format!(
            "a cluster of fewer than {NODES_FOR_SURVIVAL} nodes survives no failure; add nodes, or leave out \
             `survive` and `replicas`: the keyspace then gets more voters when the cluster grows"
        )));
    }
    Ok(nodes)
}

/// Returns the voters of a keyspace in order of preference for leadership. Without a home zone, the order is derived
/// from the group id.
pub fn election_order(keyspace: &Keyspace, zones: &BTreeMap<NodeId, String>) -> Vec<NodeId> {
    let settings = keyspace.settings.clone().unwrap_or_default();
    let spec = of(&keyspace.name, &settings, &Cluster::default());
    let voters = keyspace
        .voters
        .iter()
        .filter_map(|node| Some((*node, zones.get(node)?.clone())));
    let found = Some(keyspace.found_home.as_str()).filter(|home| !home.is_empty());
    holdfast_placement::election_order(&spec, found, &voters.collect(), keyspace.group_id)
}

/// The settings that affect placement. Other settings can be altered whatever the state of the nodes.
const PLACING: [&str; 5] = ["home", "failover", "zones", "survive", "replicas"];

/// Checks that the members can satisfy a keyspace after `fields` were altered. Its voters move later.
pub fn check_altered(
    keyspace: &Keyspace,
    fields: &[String],
    cluster: &Cluster,
    contents: &Contents,
) -> Result<(), ChangeError> {
    if !fields.iter().any(|field| PLACING.contains(&&**field)) {
        return Ok(());
    }
    let settings = keyspace.settings.clone().unwrap_or_default();
    let spec = of(&keyspace.name, &settings, cluster);
    let load = load(contents, cluster);
    let choose = |spec: &PlacementSpec, cluster: &Cluster| {
        holdfast_placement::choose_voters(keyspace.group_id, spec, None, cluster, &load)
    };
    let stored = contents.keyspaces.get(&keyspace.name);
    let before = stored.and_then(|it| it.settings.as_ref());
    let before = before.map(|settings| of(&keyspace.name, settings, cluster));
    // If a drain already keeps the keyspace from its placement, the new settings are not to blame for that.
    let was_unmet = before
        .as_ref()
        .is_some_and(|it| choose(it, cluster).is_err());
    let undrained = undrained(cluster, contents);
    let cluster = if was_unmet { &undrained } else { cluster };
    if let Err(unmet) = choose(&spec, cluster) {
        voters_of_small_cluster(&unmet, &settings, cluster, contents)?;
    }
    let survived_zone = before.is_some_and(|it| it.survive == Survive::Zone);
    if survived_zone && spec.survive == Survive::Node && !spec.is_goal_stated {
        return Err(ChangeError::Refused(format!(
            "in fewer than {ZONES_FOR_SURVIVAL} zones, the keyspace would no longer survive the loss of a zone; name \
             more in --zones, or accept this with --survive node"
        )));
    }
    Ok(())
}

/// Returns the best survival goal that these voters meet while all are healthy.
pub fn goal_of_voters(voters: &[NodeId], cluster: &Cluster) -> Survive {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for node in voters.iter().filter_map(|id| cluster.nodes.get(id)) {
        *counts.entry(&node.zone).or_default() += 1;
    }
    let keeps_quorum = |lost: usize| 2 * (voters.len() - lost) > voters.len();
    if counts.into_values().all(keeps_quorum) {
        Survive::Zone
    } else {
        Survive::Node
    }
}

#[cfg(test)]
mod tests;
