//! Validates the settings of a keyspace, and translates them into the input of `holdfast-placement`.

use std::{collections::BTreeMap, time::Duration};

use holdfast_consensus::{group::KeyspaceLimits, raft::NodeId};
use holdfast_placement::{Cluster, Home, Load, Objectives, PlacementSpec, Survive, Unmet};
use holdfast_proto::v1::{Keyspace, KeyspaceSettings, Member, Roster, SurvivalGoal};

use super::{
    registry::{ChangeError, Contents},
    roster::features::KEYSPACE_ZONES,
};
use crate::limits::{
    KEYSPACE_FAILOVER_ZONES_MAX as FAILOVER_ZONES_MAX,
    KEYSPACE_OWNER_CHARACTERS_MAX as OWNER_CHARACTERS_MAX, KEYSPACE_REPLICAS_MAX as REPLICAS_MAX,
    KEYSPACE_ZONE_CHARACTERS_MAX as ZONE_CHARACTERS_MAX,
};

/// The number of zones that a keyspace needs to survive the loss of any one of them.
const ZONES_FOR_SURVIVAL: usize = 3;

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
fn check_feature(settings: &KeyspaceSettings, contents: &Contents) -> Result<(), ChangeError> {
    let is_enabled = |(roster, _): &(Roster, i64)| roster.has_feature(KEYSPACE_ZONES);
    if settings.zones.is_empty() || contents.roster.as_ref().is_some_and(is_enabled) {
        return Ok(());
    }
    Err(ChangeError::Refused(format!(
        "zones needs a feature that is not enabled yet; upgrade all nodes, and run `holdfastctl feature enable {KEYSPACE_ZONES}`"
    )))
}

/// Returns the record for a new keyspace, with its initial voters.
pub fn place(
    name: &str,
    settings: &KeyspaceSettings,
    cluster: &Cluster,
    contents: &Contents,
) -> Result<Keyspace, ChangeError> {
    check_feature(settings, contents)?;
    let spec = of(name, settings, cluster);
    let mut settings = settings.clone();
    let id = contents.next_group();
    let choice =
        holdfast_placement::choose_voters(id, &spec, None, cluster, &load(contents, cluster));
    let (voters, home) = match choice {
        Ok(choice) => {
            settings.survive = goal(spec.survive).into();
            (Vec::from_iter(choice.nodes()), choice.home)
        }
        // The survival goal stays unset, so that the keyspace gets the best possible one after the cluster has grown.
        Err(unmet) => {
            let voters = voters_of_small_cluster(&unmet, &settings, cluster, contents)?;
            let home = cluster.nodes[&voters[0]].zone.clone();
            (voters, home)
        }
    };
    Ok(Keyspace {
        name: name.to_owned(),
        group_id: id,
        found_home: match spec.home {
            Home::Auto => home,
            Home::Zone(_) => String::new(),
        },
        settings: Some(settings),
        founders: voters.clone(),
        voters,
        ..Keyspace::default()
    })
}

/// Returns the voters for a keyspace whose placement fails only because the cluster has one or two nodes, and whose
/// settings ask for no more nodes. The result is not empty. Refuses any other keyspace.
fn voters_of_small_cluster(
    unmet: &Unmet,
    settings: &KeyspaceSettings,
    cluster: &Cluster,
    contents: &Contents,
) -> Result<Vec<NodeId>, ChangeError> {
    let nodes = cluster.nodes.keys().copied();
    let mut nodes: Vec<NodeId> = nodes.filter(|id| cluster.may_vote(*id)).collect();
    let is_small = nodes.len() < NODES_FOR_SURVIVAL;
    // A second node that does not vote in `system` must not be needed by any keyspace.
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
    if !settings.zones.is_empty() && !names_wrong_zone {
        let zones = settings.zones.join(", ");
        return Err(ChangeError::Refused(format!(
            "too few nodes can vote in the zones {zones}; allow more zones. Within these, {unmet}"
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

/// Checks that the current nodes can satisfy a keyspace after `fields` were altered. Its voters move later.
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
    check_feature(&settings, contents)?;
    let load = load(contents, cluster);
    let choice = holdfast_placement::choose_voters(keyspace.group_id, &spec, None, cluster, &load);
    match choice {
        Ok(_) => Ok(()),
        Err(unmet) => voters_of_small_cluster(&unmet, &settings, cluster, contents).map(drop),
    }
}

/// Returns the best survival goal that these voters meet while all are healthy.
pub fn goal_of_voters(voters: &[NodeId], cluster: &Cluster) -> Survive {
    match zone_with_quorum(voters, cluster) {
        None => Survive::Zone,
        Some(_) => Survive::Node,
    }
}

/// Returns a zone whose loss would leave the voters without a quorum, if there is one.
fn zone_with_quorum<'a>(voters: &[NodeId], cluster: &'a Cluster) -> Option<&'a str> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for node in voters.iter().filter_map(|id| cluster.nodes.get(id)) {
        *counts.entry(&node.zone).or_default() += 1;
    }
    let survives = |count: usize| 2 * (voters.len() - count) > voters.len();
    let zone = counts.into_iter().find(|(_, count)| !survives(*count));
    zone.map(|(zone, _)| zone)
}

#[cfg(test)]
mod tests {
    use holdfast_placement::{Health, Node};

    use super::*;

    fn cluster(zones: &[&str]) -> Cluster {
        let nodes = (1..).zip(zones).map(|(id, zone)| {
            let node = Node {
                zone: (*zone).to_owned(),
                health: Health::Healthy,
            };
            (id, node)
        });
        Cluster {
            nodes: nodes.collect(),
            ..Cluster::default()
        }
    }

    #[test]
    fn settings_that_no_cluster_could_meet_are_refused_with_field_and_value() {
        let whole = KeyspaceSettings {
            home: "zone-a".into(),
            failover: vec!["zone-b".into()],
            owner: "shop@example.com".into(),
            ..Default::default()
        };
        assert_eq!(check(&whole), Ok(()));
        let wrong = |change: fn(&mut KeyspaceSettings)| {
            let mut settings = whole.clone();
            change(&mut settings);
            check(&settings).expect_err("it is wrong")
        };
        assert!(wrong(|s| s.survive = 7).starts_with("survive = 7"));
        assert!(wrong(|s| s.replicas = 11).starts_with("replicas = 11"));
        assert!(wrong(|s| s.availability_ppm = MILLION).starts_with("availability_ppm"));
        assert!(wrong(|s| s.latency = Some(Default::default())).starts_with("latency"));
        assert!(wrong(|s| s.failover.push(String::new())).starts_with("failover"));
        let long = wrong(|s| s.home = "z".repeat(1_000_000));
        assert!(
            long.starts_with("home") && long.len() < 1_000,
            "{}",
            long.len()
        );
        let long = wrong(|s| s.owner = "o".repeat(1_000_000));
        assert!(long.len() < 1_000, "{}", long.len());
        assert!(wrong(|s| s.owner = "two\nlines".into()).starts_with("owner"));
    }

    #[test]
    fn a_goal_that_was_not_stated_is_the_best_one_possible() {
        let three = cluster(&["a", "b", "c"]);
        let contents = Contents::default();
        let placed = place("orders", &KeyspaceSettings::default(), &three, &contents).unwrap();
        assert_eq!(placed.voters, [1, 2, 3]);
        assert_eq!(placed.settings.unwrap().survive(), SurvivalGoal::Zone);
        let two = cluster(&["a", "b", "b"]);
        let placed = place("orders", &KeyspaceSettings::default(), &two, &contents).unwrap();
        assert_eq!(placed.settings.unwrap().survive(), SurvivalGoal::Node);
        let zone = KeyspaceSettings {
            survive: SurvivalGoal::Zone.into(),
            ..Default::default()
        };
        let refused = place("orders", &zone, &two, &contents).unwrap_err();
        assert!(refused.to_string().contains("3 zones"), "{refused}");
    }

    #[test]
    fn a_refusal_names_the_setting_that_is_too_narrow() {
        let (three, contents) = (cluster(&["a", "b", "c"]), Contents::default());
        let refusal = |home: &str| {
            let settings = KeyspaceSettings {
                home: home.into(),
                zones: vec!["a".into()],
                survive: SurvivalGoal::Node.into(),
                ..Default::default()
            };
            let spec = of("orders", &settings, &three);
            let choice =
                holdfast_placement::choose_voters(2, &spec, None, &three, &BTreeMap::new());
            let voters =
                voters_of_small_cluster(&choice.unwrap_err(), &settings, &three, &contents);
            voters.unwrap_err().to_string()
        };
        assert!(refusal("a").starts_with("too few nodes can vote in the zones a; allow more"));
        assert!(refusal("b").starts_with("home names zone b"));
    }

    #[test]
    fn a_small_cluster_takes_a_keyspace_that_asks_for_no_goal() {
        let contents = Contents::default();
        let open = KeyspaceSettings::default();
        for (zones, voters) in [(&["a"][..], &[1][..]), (&["a", "b"], &[1, 2])] {
            let small = cluster(zones);
            let placed = place("orders", &open, &small, &contents).unwrap();
            assert_eq!((&*placed.voters, &*placed.founders), (voters, voters));
            assert_eq!(placed.settings, Some(open.clone()), "the goal stays open");
            assert!(check_altered(&placed, &["home".to_owned()], &small, &contents).is_ok());
            let refusal = |change: fn(&mut KeyspaceSettings)| {
                let mut settings = open.clone();
                change(&mut settings);
                let refused = place("orders", &settings, &small, &contents);
                refused.unwrap_err().to_string()
            };
            assert!(refusal(|s| s.replicas = 1).contains("leave out"));
            assert!(refusal(|s| s.set_survive(SurvivalGoal::Node)).contains("leave out"));
            assert!(refusal(|s| s.home = "x".into()).contains("has no node"));
        }
    }

    #[test]
    fn voters_at_the_home_that_was_found_stand_for_election_first() {
        let five = cluster(&["a", "a", "b", "b", "c"]);
        let contents = Contents::default();
        let placed = place("orders", &KeyspaceSettings::default(), &five, &contents).unwrap();
        let zones = five.nodes.iter();
        let zones: BTreeMap<NodeId, String> =
            zones.map(|(id, node)| (*id, node.zone.clone())).collect();
        assert!(zones.values().any(|zone| *zone == placed.found_home));
        for home in ["a", "b", "c"] {
            let found = Keyspace {
                found_home: home.to_owned(),
                ..placed.clone()
            };
            assert_eq!(zones[&election_order(&found, &zones)[0]], home);
        }
        let asked = KeyspaceSettings {
            home: "b".into(),
            ..Default::default()
        };
        let placed = place("orders", &asked, &five, &contents).unwrap();
        assert_eq!(placed.found_home, "", "the home is explicit");
    }

    #[test]
    fn altering_refuses_what_the_nodes_do_not_meet_and_nothing_else() {
        let five = cluster(&["a", "a", "a", "b", "c"]);
        let mut keyspace = Keyspace {
            name: "orders".into(),
            group_id: 7,
            voters: vec![1, 2, 3],
            ..Default::default()
        };
        let contents = Contents::default();
        let mut alter = |survive: SurvivalGoal, replicas| {
            keyspace.settings = Some(KeyspaceSettings {
                survive: survive.into(),
                replicas,
                ..Default::default()
            });
            let fields = ["survive".to_owned(), "replicas".to_owned()];
            check_altered(&keyspace, &fields, &five, &contents).map_err(|e| e.to_string())
        };
        assert_eq!(alter(SurvivalGoal::Zone, 3), Ok(()), "others will vote");
        assert_eq!(alter(SurvivalGoal::Node, 5), Ok(()));
        assert!(alter(SurvivalGoal::Zone, 5).is_err(), "three are in a");
        assert!(alter(SurvivalGoal::Node, 7).is_err());
    }
    #[test]
    fn a_limit_can_be_altered_while_nodes_are_dead() {
        let mut lost = cluster(&["a", "b", "c"]);
        lost.nodes.get_mut(&3).unwrap().health = Health::Down {
            since: Duration::ZERO,
        };
        lost.now = Duration::from_secs(1_000_000);
        let keyspace = Keyspace {
            name: "orders".into(),
            group_id: 7,
            voters: vec![1, 2, 3],
            settings: Some(KeyspaceSettings {
                survive: SurvivalGoal::Zone.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let alter = |field: &str| {
            let fields = ["owner".to_owned(), field.to_owned()];
            check_altered(&keyspace, &fields, &lost, &Contents::default())
        };
        assert!(alter("bytes_max").is_ok());
        assert!(alter("home").is_err(), "two zones are left");
    }
}
