//! Tests that placement never reduces a keyspace's fault tolerance by itself. The tests have their own code to count
//! the survivors of each loss.

use std::collections::BTreeSet;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    Health, Home, Node, NodeId, PlacementSpec, Survive, choose_voters,
    sketch::{World, cluster, millis, secs, set_round_trips, spec},
    wanted_voters, what_if,
};

const ZONES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Returns the spec of a keyspace without settings, such as `default`.
fn unstated(world: &World, home: Home) -> PlacementSpec {
    let zones = world.observed.cluster.voting_zones().len();
    PlacementSpec {
        survive: if zones >= 3 {
            Survive::Zone
        } else {
            Survive::Node
        },
        is_goal_stated: false,
        ..PlacementSpec::new("default", home)
    }
}

fn world(nodes: &str, home: Home, voters: &[NodeId]) -> World {
    let mut world = World::new(nodes);
    world.keyspace(7, unstated(&world, home), voters);
    world
}

/// Runs the planner, and returns one letter for the zone of each voter, such as "aab".
fn settled(world: &mut World) -> String {
    world.run(secs(30));
    let voters = world.observed.keyspaces[&7].voters.iter();
    let mut zones = Vec::from_iter(voters.map(|node| &*world.observed.cluster.nodes[node].zone));
    zones.sort_unstable();
    zones.concat()
}

#[test]
fn two_sites_get_their_copies_and_the_larger_its_majority_from_any_start() {
    for voters in [&[4, 1, 2, 3, 5][..], &[1, 2, 3], &[4, 5, 1]] {
        for home in [Home::Auto, Home::Found("a".into()), Home::Found("b".into())] {
            let mut world = world("a: 1 2 3, b: 4 5", home.clone(), voters);
            assert_eq!(settled(&mut world), "aaabb", "{voters:?} {home:?}");
            let mut stated = self::world("a: 1 2 3, b: 4 5", home.clone(), voters);
            stated.seen(7).spec.is_goal_stated = true;
            assert_eq!(settled(&mut stated), "aab", "{voters:?} {home:?}");
        }
    }
}

#[test]
fn an_operator_can_move_the_majority_and_forbid_the_copy() {
    let mut world = world("a: 1 2 3, b: 4 5", Home::Zone("b".into()), &[1, 2, 3, 4, 5]);
    assert_eq!(settled(&mut world), "abb");
    world.seen(7).spec.home = Home::Auto;
    world.seen(7).spec.zones = vec!["a".into()];
    assert_eq!(settled(&mut world), "aaa");
}

#[test]
fn a_home_with_all_copies_gives_one_away_when_another_zone_is_up() {
    let mut world = World::new("a: 1 2 3, b: 4, c: 5");
    world.keyspace(7, spec(Survive::Node, "a"), &[1, 2, 3]);
    world.down(4);
    world.down(5);
    assert_eq!(settled(&mut world), "aaa");
    world.health(4, Health::Healthy);
    world.health(5, Health::Healthy);
    assert_eq!(settled(&mut world), "aab");
    world.seen(7).spec.zones = vec!["a".into()];
    assert_eq!(settled(&mut world), "aaa");
}

#[test]
fn an_even_number_of_voters_gives_up_the_vote_that_helps_least() {
    for (nodes, wanted) in [
        ("a: 1 2, b: 3 4, c: 5 6", "aabbc"),
        ("a: 1 2 3, b: 4 5, c: 6", "aabbc"),
        ("a: 1 2 3, b: 4 5 6", "aaabb"),
        ("a: 1 2, b: 3, c: 4", "abc"),
    ] {
        let all = Vec::from_iter(cluster(nodes).nodes.into_keys());
        let mut world = world(nodes, Home::Found("a".into()), &all);
        assert_eq!(settled(&mut world), wanted, "{nodes}");
    }
}

#[test]
fn a_drain_leaves_the_majority_where_it_is_and_is_undone() {
    let mut world = world("a: 1 2 3, b: 4 5 6", Home::Auto, &[4, 1, 2, 3, 5]);
    world.observed.cluster.excluded.insert(1);
    assert_eq!(settled(&mut world), "aab");
    world.observed.cluster.excluded.clear();
    assert_eq!(settled(&mut world), "aaabb");
}

#[test]
fn only_a_stated_goal_trades_voters_for_a_zone() {
    let mut world = world("a: 1 2 3, b: 4, c: 5", Home::Auto, &[1, 2, 3, 4, 5]);
    assert_eq!(settled(&mut world), "aaabc");
    world.seen(7).spec.is_goal_stated = true;
    assert_eq!(settled(&mut world), "abc");
}

#[test]
fn a_created_keyspace_without_a_goal_survives_a_zone_once_there_are_three() {
    for nodes in ["a: 1 2, b: 3", "a: 1 2 4 5, b: 3", "a: 1 2 4, b: 3 5"] {
        for home in [Home::Auto, Home::Zone("a".into())] {
            let mut world = world(nodes, home, &[1, 2, 3]);
            world.seen(7).spec.is_compact = true;
            assert_eq!(settled(&mut world), "aab", "{nodes}");
            join(&mut world, "c");
            world.seen(7).spec.survive = Survive::Zone;
            let zones = settled(&mut world);
            assert!(["abc", "aabbc"].contains(&&*zones), "{nodes}: {zones}");
        }
    }
}

#[test]
fn a_far_voter_stays_while_an_outage_makes_it_count() {
    let mut world = world("a: 1 2, b: 3 4, c: 5, d: 6", Home::Auto, &[1, 2, 3, 5, 6]);
    set_round_trips(&mut world.observed.cluster, "a b 20, a c 20, a d 200");
    world.down(5);
    assert_eq!(settled(&mut world), "aabcd");
    world.health(5, Health::Healthy);
    assert_eq!(settled(&mut world), "aabbc");
}

/// A loss of nodes or of a zone that a keyspace survives.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Loss {
    Nodes(usize),
    ZoneWithQuorum(&'static str),
    ZoneWithCopy(&'static str),
}

fn survived(world: &World) -> BTreeSet<Loss> {
    let (cluster, voters) = (
        &world.observed.cluster,
        &world.observed.keyspaces[&7].voters,
    );
    let up = Vec::from_iter(voters.iter().filter(|node| cluster.is_up(**node)));
    let is_quorum = |left: usize| 2 * left > voters.len();
    let counts = (0..up.len()).filter(|lost| is_quorum(up.len() - lost));
    let mut losses = BTreeSet::from_iter(counts.map(Loss::Nodes));
    for zone in ZONES {
        let left = up
            .iter()
            .filter(|node| cluster.nodes[node].zone != zone)
            .count();
        losses.extend(is_quorum(left).then_some(Loss::ZoneWithQuorum(zone)));
        losses.extend((left > 0).then_some(Loss::ZoneWithCopy(zone)));
    }
    losses
}

fn join(world: &mut World, zone: &str) -> NodeId {
    let nodes = &mut world.observed.cluster.nodes;
    let id = nodes.keys().max().unwrap_or(&0) + 1;
    nodes.insert(
        id,
        Node {
            zone: zone.to_owned(),
            health: Health::Healthy,
        },
    );
    id
}

/// Generates random zones, roles and distances. The keyspace is on all founders, or is created with default settings.
fn random_world(rng: &mut StdRng) -> World {
    let mut world = World::new("a: 1");
    let zones = &ZONES[..[1, 2, 2, 2, 3, 3, 4, 5][rng.random_range(0..8)]];
    let size = rng.random_range(3..=9);
    while world.observed.cluster.candidates().count() < size {
        let id = join(&mut world, zones[rng.random_range(0..zones.len())]);
        match rng.random_range(0..10) {
            0 => world.observed.cluster.arbiters.extend([id]),
            1 => world.observed.cluster.readers.extend([id]),
            _ => {}
        }
    }
    let cluster = &mut world.observed.cluster;
    cluster.policy.dead_after = secs(60);
    cluster.policy.zone_dead_after = secs(60);
    for (at, one) in zones.iter().enumerate() {
        for other in &zones[..at] {
            let round_trip = millis([1, 20, 200][rng.random_range(0..3)]);
            cluster.round_trips.set(one, other, round_trip);
        }
    }
    let mut voters = Vec::from_iter(cluster.candidates().map(|(id, _)| *id));
    let mut spec = unstated(&world, Home::Auto);
    if rng.random() {
        spec.is_goal_stated = true;
        let home = &world.observed.cluster.nodes[&1].zone;
        if rng.random_bool(0.3) {
            (spec.survive, spec.home) = (Survive::Node, Home::Zone(home.clone()));
        }
        let choice = choose_voters(
            rng.random(),
            &spec,
            None,
            &world.observed.cluster,
            &[].into(),
        );
        voters = Vec::from_iter(choice.unwrap().nodes());
    }
    let leader = voters[rng.random_range(0..voters.len())];
    world.keyspace(7, spec, &voters).leader = Some(leader);
    world
}

/// Causes one random event, such as a node failure. No such event is an operator's request to move replicas.
fn disturb(world: &mut World, rng: &mut StdRng) {
    let cluster = &world.observed.cluster;
    let nodes = Vec::from_iter(cluster.candidates().map(|(id, _)| *id));
    let node = nodes[rng.random_range(0..nodes.len())];
    let zone = cluster.nodes[&node].zone.clone();
    let has_named_home = matches!(world.observed.keyspaces[&7].spec.home, Home::Zone(_));
    match rng.random_range(0..6) {
        0 => world.down(node),
        1 => nodes
            .iter()
            .for_each(|node| world.health(*node, Health::Healthy)),
        2 => _ = join(world, &zone),
        // The node has lost its disk, and returns with a new id.
        3 => {
            world.down(node);
            world.observed.cluster.excluded.insert(node);
            join(world, &zone);
        }
        4 if cluster.can_lead(&zone) && !has_named_home => {
            world.seen(7).spec.home = Home::Found(zone)
        }
        _ => world.memory = Default::default(),
    }
    let cluster = &world.observed.cluster;
    let seen = world.observed.keyspaces.get_mut(&7).unwrap();
    let mut candidates = seen.leader.into_iter().chain(seen.voters.clone());
    seen.leader = candidates.find(|node| cluster.is_up(*node));
}

/// Of two zones, returns the one that may get the majority: the only zone that can lead, or else the larger zone.
fn larger_of_two(world: &World) -> Option<&'static str> {
    let cluster = &world.observed.cluster;
    let weight = |zone| {
        let nodes = cluster.candidates().filter(|(_, node)| node.zone == zone);
        (cluster.can_lead(zone), nodes.count())
    };
    let zones = ZONES.into_iter().filter(|zone| weight(*zone).1 > 0);
    match Vec::from_iter(zones)[..] {
        [one, other] if weight(one) > weight(other) => Some(one),
        [one, other] if weight(one) < weight(other) => Some(other),
        _ => None,
    }
}

/// Runs the planner for 48 s, and checks each step.
fn run_checked(world: &mut World, seed: u64) {
    for _ in 0..12 {
        let voters = world.seen(7).voters.clone();
        let mut before = survived(world);
        if let Some(zone) = larger_of_two(world) {
            before.remove(&Loss::ZoneWithQuorum(zone));
        }
        // Do not count the loss of a configured home zone, because the operator has asked for the majority to be there.
        let home = &world.observed.keyspaces[&7].spec.home;
        let is_home = |zone: &str| *home == Home::Zone(zone.to_owned());
        before.retain(|loss| !matches!(loss, Loss::ZoneWithQuorum(zone) if is_home(zone)));
        let steps = world.take(world.now() + secs(4));
        let lost = Vec::from_iter(
            before
                .difference(&survived(world))
                .map(|loss| format!("{loss:?}")),
        );
        assert!(
            lost.is_empty(),
            "seed {seed}: {steps:?} from {voters:?} gives up {lost:?}: {:?}",
            world.observed
        );
        // The controller forgets a replaced member id once that id is no longer a voter.
        let (cluster, seen) = (&mut world.observed.cluster, &world.observed.keyspaces[&7]);
        cluster
            .nodes
            .retain(|id, _| !cluster.excluded.contains(id) || seen.voters.contains(id));
    }
    let survived = survived(world);
    for zone in ZONES {
        let outlook = &what_if(&world.observed, &[zone.to_owned()].into(), &[].into())[&7];
        let is_expendable = survived.contains(&Loss::ZoneWithQuorum(zone));
        assert_eq!(
            outlook.broken.is_empty(),
            is_expendable,
            "seed {seed}: what if {zone} is lost"
        );
    }
}

#[test]
fn no_step_in_any_topology_gives_up_a_loss_that_the_keyspace_survived() {
    for seed in 0..2_000 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let world = &mut random_world(rng);
        run_checked(world, seed);
        assert_eq!(
            wanted_voters(&world.observed, 7).unwrap(),
            world.seen(7).voters,
            "seed {seed}"
        );
        assert_eq!(world.seen(7).voters.len() % 2, 1, "seed {seed}");
        if world.observed.cluster.voting_zones().len() > 1 {
            let copies = BTreeSet::from(ZONES.map(Loss::ZoneWithCopy));
            assert!(survived(world).is_superset(&copies), "seed {seed}");
        }
        for _ in 0..6 {
            disturb(world, rng);
            run_checked(world, seed);
        }
    }
}
