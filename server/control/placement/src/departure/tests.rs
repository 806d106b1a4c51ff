//! Tests that a departure without force costs a keyspace nothing: it is refused, or it waits.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::*;
use crate::{
    Health, Survive,
    sketch::{World, secs, spec},
};

fn world(nodes: &str, survive: Survive, voters: &[NodeId]) -> World {
    let mut world = World::new(nodes);
    world.keyspace(7, spec(survive, "a"), voters);
    world
}

fn loss_without(world: &World, node: NodeId) -> Option<Loss> {
    let losses = forecast(&world.observed, node).remove(&7)?.losses;
    losses.into_iter().next()
}

fn ask_to_leave(world: &mut World, node: NodeId) {
    world.observed.cluster.excluded.insert(node);
    world.observed.cluster.need_replacement.insert(node);
}

#[test]
fn a_spare_in_the_wrong_zone_is_no_replacement() {
    let loss = |nodes, survive, voters, node| loss_without(&world(nodes, survive, voters), node);
    let three = &[1, 2, 3][..];
    assert_eq!(loss("a: 1, b: 2, c: 3 4", Survive::Zone, three, 3), None);
    assert_eq!(
        loss("a: 1, b: 2, c: 3, d: 4", Survive::Zone, three, 3),
        None
    );
    assert_eq!(
        loss("a: 1 4, b: 2, c: 3", Survive::Zone, three, 3),
        Some(Loss::Zone("a".into()))
    );
    assert_eq!(
        loss("a: 1 2 4, b: 3", Survive::Node, three, 3),
        Some(Loss::Copies("a".into()))
    );
    assert_eq!(
        loss("a: 1 2 6, b: 3 4, c: 5", Survive::Zone, &[1, 2, 3, 4, 5], 4),
        Some(Loss::Nodes {
            before: 2,
            after: 1
        })
    );
    assert_eq!(loss("a: 1, b: 2", Survive::Node, &[1], 1), None);
}

#[test]
fn a_forecast_names_every_loss() {
    let world = world("a: 1 2, b: 3 4, c: 5", Survive::Zone, &[1, 2, 3, 4, 5]);
    let nodes = Loss::Nodes {
        before: 2,
        after: 1,
    };
    let losses = &forecast(&world.observed, 5)[&7].losses;
    assert_eq!(*losses, [Loss::Zone("a".into()), nodes]);
}

#[test]
fn a_node_is_blamed_only_for_what_its_own_departure_costs() {
    let mut world = world("a: 1 5, b: 2, c: 3 4", Survive::Zone, &[1, 2, 3]);
    world.seen(7).spec.replicas = Some(3);
    ask_to_leave(&mut world, 3);
    assert_eq!(loss_without(&world, 4), Some(Loss::Zone("a".into())));
    assert_eq!(loss_without(&world, 5), None);
}

#[test]
fn a_voter_keeps_its_vote_until_a_replacement_has_the_data() {
    for all_vote in [false, true] {
        let mut world = world("a: 1, b: 2, c: 3 4", Survive::Zone, &[1, 2, 3]);
        let cluster = &mut world.observed.cluster;
        cluster
            .all_vote_in
            .extend(all_vote.then(|| "orders".to_owned()));
        ask_to_leave(&mut world, 3);
        assert_eq!(world.take(secs(1)), ["7: add learner 4"]);
        world.down(4);
        world.run(secs(10));
        assert!(
            all_vote || world.seen(7).learners == [4].into(),
            "the copy can go on"
        );
        world.run(secs(2_000));
        assert!(world.seen(7).voters.is_superset(&[1, 2, 3].into()));

        // A restart of the old node does not end the wait.
        world.down(3);
        world.run(secs(10));
        world.health(3, Health::Healthy);
        assert!(world.seen(7).voters.contains(&3));

        world.health(4, Health::Healthy);
        world.run(secs(10));
        assert_eq!(world.seen(7).voters, [1, 2, 4].into());
    }
}

#[test]
fn a_leader_stays_if_its_replacement_fails_during_the_hand_over() {
    let mut world = world("a: 1 4, b: 2, c: 3", Survive::Zone, &[1, 2, 3, 4]);
    ask_to_leave(&mut world, 1);
    world.down(4);
    world.run(secs(2_000));
    assert_eq!(world.seen(7).voters, [1, 2, 3].into());
}

#[test]
fn force_ends_the_wait() {
    let mut world = world("a: 1, b: 2, c: 3", Survive::Zone, &[1, 2, 3]);
    ask_to_leave(&mut world, 3);
    assert_eq!(world.run(secs(10)), [""; 0]);
    world.observed.cluster.need_replacement.clear();
    world.run(secs(10));
    assert_eq!(world.seen(7).voters, [1, 2].into());
}

/// Returns the number of voters that can fail, and the number of zones whose loss leaves no quorum.
fn strength(world: &World) -> (usize, usize) {
    let Observed { cluster, keyspaces } = &world.observed;
    let voters = &keyspaces[&7].voters;
    let up = Vec::from_iter(voters.iter().filter(|node| cluster.is_up(**node)));
    let is_fatal = |zone: &&str| {
        let left = up.iter().filter(|node| cluster.nodes[node].zone != *zone);
        2 * left.count() <= voters.len()
    };
    let fatal = cluster.zones().into_iter().filter(is_fatal).count();
    (up.len().saturating_sub(voters.len() / 2 + 1), fatal)
}

#[test]
fn an_accepted_departure_ends_and_costs_nothing_even_if_all_spares_fail() {
    let mut accepted = 0;
    for seed in 0..500 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let zones = &["a", "b", "c", "d"][..rng.random_range(1..=4)];
        let nodes =
            (4..=rng.random_range(4..=8)).map(|id| format!("{}: {id}", zones.choose(rng).unwrap()));
        let nodes = format!("a: 1 2 3, {}", Vec::from_iter(nodes).join(", "));
        let survive = *[Survive::Node, Survive::Zone].choose(rng).unwrap();
        let mut world = world(&nodes, survive, &[1, 2, 3]);
        world.observed.cluster.policy.dead_after = secs(5);
        world.observed.cluster.policy.zone_dead_after = secs(5);
        world.run(secs(15));
        let voters = Vec::from_iter(world.seen(7).voters.clone());
        let node = *voters.choose(rng).unwrap();
        if loss_without(&world, node).is_some() {
            continue;
        }
        accepted += 1;
        let before = strength(&world);
        ask_to_leave(&mut world, node);
        let spares_fail = rng.random();
        if spares_fail {
            let all = Vec::from_iter(world.observed.cluster.nodes.keys().copied());
            for spare in all.into_iter().filter(|id| !voters.contains(id)) {
                world.down(spare);
            }
        }
        world.run(secs(15));
        let after = strength(&world);
        assert!(
            after.0 >= before.0 && after.1 <= before.1,
            "seed {seed}: {before:?}, then {after:?}"
        );
        assert_eq!(
            world.seen(7).voters.contains(&node),
            spares_fail,
            "seed {seed}"
        );
    }
    assert!(accepted >= 100, "only {accepted} departures were accepted");
}
