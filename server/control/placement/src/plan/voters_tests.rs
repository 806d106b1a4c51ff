//! Tests the steps that replace, change and balance voters.

use std::time::Duration;

use crate::{
    Health, Node, NodeId, PlacementSpec, Survive,
    sketch::{World, only_in, secs, spec},
};

const NINE: &str = "a: 1 2 3, b: 4 5 6, c: 7 8 9";

/// Returns a cluster with keyspace 7, whose voter 5 has been down since the start.
fn with_voter_5_down(nodes: &str) -> World {
    let mut world = World::new(nodes);
    world.keyspace(7, spec(Survive::Zone, "a, b"), &[1, 2, 4, 5, 7]);
    world.run(secs(10));
    let since = Duration::ZERO;
    world.health(5, Health::Down { since });
    world
}

fn none() -> Vec<String> {
    Vec::new()
}

#[test]
fn a_replica_that_is_permanently_down_is_replaced_in_one_change() {
    let mut world = World::new(NINE);
    world.keyspace(7, spec(Survive::Zone, "a, b"), &[1, 2, 4, 5, 7]);
    world.run(secs(10));
    world.down(5);
    assert_eq!(world.run(secs(299)), none());
    let taken = world.run(secs(5));
    assert_eq!(
        taken,
        [
            "310 s: 7: add learner 6",
            "310 s: 7: change voters to 1, 2, 4, 6 and 7"
        ]
    );
    world.health(5, Health::Healthy);
    assert_eq!(world.run(secs(600)), none());
}

#[test]
fn a_learner_votes_only_when_it_has_caught_up() {
    let mut world = with_voter_5_down(NINE);
    assert_eq!(world.take(secs(400)), ["7: add learner 6"]);
    world.seen(7).lag.insert(6, 50_000);
    assert_eq!(world.take(secs(401)), none());
    world.seen(7).lag.remove(&6);
    assert_eq!(world.take(secs(402)), none());
    world.seen(7).lag.insert(6, 1_000);
    assert_eq!(
        world.take(secs(403)),
        ["7: change voters to 1, 2, 4, 6 and 7"]
    );
}

#[test]
fn a_learner_that_fails_is_given_up_for_another() {
    let mut world = with_voter_5_down("a: 1 2 3, b: 4 5 6 10, c: 7 8 9");
    let added = world.take(secs(400));
    let first = if added == ["7: add learner 6"] { 6 } else { 10 };
    let second = 16 - first;
    world.down(first);
    assert_eq!(
        world.take(secs(401)),
        [format!("7: remove learner {first}")]
    );
    assert_eq!(world.take(secs(402)), [format!("7: add learner {second}")]);
}

#[test]
fn voters_do_not_change_while_a_quorum_of_them_is_behind() {
    let mut world = with_voter_5_down(NINE);
    assert_eq!(world.take(secs(400)), ["7: add learner 6"]);
    world.seen(7).lag.insert(4, 90_000);
    world.seen(7).lag.insert(7, 90_000);
    assert_eq!(world.take(secs(401)), none());
    world.seen(7).lag.insert(7, 0);
    assert_eq!(
        world.take(secs(402)),
        ["7: change voters to 1, 2, 4, 6 and 7"]
    );
}

#[test]
fn without_a_quorum_nothing_is_changed() {
    let mut world = World::new(NINE);
    world.keyspace(7, spec(Survive::Zone, "a, b"), &[1, 2, 4, 5, 7]);
    world.run(secs(10));
    for node in [4, 5, 7] {
        world.down(node);
    }
    assert_eq!(world.run(secs(900)), none());
}

#[test]
fn a_lost_zone_is_replaced_only_as_far_as_spares_exist() {
    let mut world = World::new("a: 1 2, b: 3 4, c: 5 6");
    world.keyspace(7, spec(Survive::Zone, "a, b, c"), &[1, 2, 3, 4, 5]);
    world.run(secs(10));
    world.seen(7).leader = Some(3);
    world.down(1);
    world.down(2);
    world.observed.cluster.policy.zone_dead_after = secs(300);
    let taken = world.run(secs(310));
    // One spare replaces one voter. The other dead voter stays.
    assert_eq!(
        taken,
        [
            "310 s: 7: add learner 6",
            "310 s: 7: change voters to 2, 3, 4, 5 and 6"
        ]
    );
    world.health(1, Health::Healthy);
    world.health(2, Health::Healthy);
    let taken = world.run(secs(60));
    assert_eq!(taken[0], "320 s: 7: add learner 1");
    assert!(
        taken[1].starts_with("320 s: 7: change voters to 1, 2, 3, "),
        "{taken:?}"
    );
    assert!(
        taken[2].starts_with("330 s: 7: transfer leadership from 3 to "),
        "{taken:?}"
    );
    assert_eq!(taken.len(), 3);
}

#[test]
fn more_replicas_and_another_goal_are_reached_step_by_step() {
    let mut world = World::new(NINE);
    let mut asked = only_in("a");
    world.keyspace(7, asked.clone(), &[1, 2, 3]);
    assert_eq!(world.run(secs(60)), none());
    (asked.survive, asked.zones) = (Survive::Zone, Vec::new());
    asked.failover = vec!["b".to_owned(), "c".to_owned()];
    world.seen(7).spec = asked.clone();
    let taken = world.run(secs(60));
    assert_eq!(taken.len(), 4, "{taken:?}");
    assert!(taken[3].contains("change voters to 1, "), "{taken:?}");
    assert_eq!(world.seen(7).voters.len(), 5);
    asked.replicas = Some(3);
    world.seen(7).spec = asked;
    let taken = world.run(secs(60));
    assert_eq!(taken.len(), 1, "{taken:?}");
    assert_eq!(world.seen(7).leader, Some(1));
}

#[test]
fn a_leader_that_is_to_leave_hands_over_first() {
    let mut world = World::new(NINE);
    world.keyspace(7, only_in("a"), &[1, 2, 3]);
    world.run(secs(20));
    world.seen(7).spec = only_in("b");
    let taken = world.run(secs(60));
    let actions: Vec<&str> = taken
        .iter()
        .map(|step| &step[step.find("7: ").unwrap() + 3..])
        .collect();
    assert_eq!(
        actions[..3],
        ["add learner 4", "add learner 5", "add learner 6"]
    );
    assert_eq!(actions[3], "change voters to 1, 4, 5 and 6");
    assert!(
        actions[4].starts_with("transfer leadership from 1 to "),
        "{taken:?}"
    );
    assert_eq!(actions[5..], ["change voters to 4, 5 and 6"]);
}

#[test]
fn an_unwanted_learner_is_removed() {
    let mut world = World::new(NINE);
    let seen = world.keyspace(7, only_in("a"), &[1, 2, 3]);
    seen.learners.insert(9);
    assert_eq!(world.run(secs(60)), ["0 s: 7: remove learner 9"]);
}

#[test]
fn concurrent_voter_changes_are_limited() {
    let mut world = World::new(NINE);
    for id in 1..=20 {
        world.keyspace(id, spec(Survive::Zone, "a, b, c"), &[1, 2, 4, 5, 7]);
    }
    world.at(secs(1));
    world.health(
        1,
        Health::Down {
            since: Duration::ZERO,
        },
    );
    for id in 1..=20 {
        world.seen(id).leader = Some(2);
    }
    let begun = world.at(secs(400));
    assert_eq!(begun.len(), 4, "{begun:?}");
    assert_eq!(world.at(secs(401)), []);
}

#[test]
fn replicas_of_a_zone_are_evened_out_one_at_a_time() {
    let mut world = World::new("a: 1 2 3, b: 4, c: 5");
    for id in 1..=6 {
        world.keyspace(id, only_in("a"), &[1, 2, 3]);
    }
    let seats = |world: &World, node: NodeId| {
        let keyspaces = world.observed.keyspaces.values();
        keyspaces.filter(|seen| seen.voters.contains(&node)).count()
    };
    world.run(secs(60));
    let joined = Node {
        zone: "a".to_owned(),
        health: Health::Healthy,
    };
    world.observed.cluster.nodes.insert(10, joined);
    let taken = world.run(secs(9));
    assert_eq!(
        taken,
        none(),
        "a new node must first stay healthy for a while"
    );
    world.run(secs(60));
    let counts: Vec<usize> = [1, 2, 3, 10].map(|node| seats(&world, node)).into();
    assert_eq!(counts.iter().sum::<usize>(), 18);
    assert!(
        counts.iter().all(|count| (4..=5).contains(count)),
        "{counts:?}"
    );
    assert_eq!(world.run(secs(600)), none());
}

/// Creates keyspace 7 with five voters. Its new spec moves it to the nodes 1, 4 and 5, but 4 and 5 are down.
fn moving_to_nodes_that_are_down() -> World {
    let mut world = World::new("a: 1 2 3, b: 4 5");
    let five = PlacementSpec {
        replicas: Some(5),
        ..spec(Survive::Node, "a, b")
    };
    world.keyspace(7, five, &[1, 2, 3, 4, 5]);
    world.run(secs(20));
    world.down(4);
    world.down(5);
    world.seen(7).spec = PlacementSpec {
        replicas: Some(3),
        ..spec(Survive::Node, "b, a")
    };
    world
}

#[test]
fn a_refusal_names_the_lasting_cause_while_a_new_leader_does_not_know_all_lags() {
    let mut world = moving_to_nodes_that_are_down();
    world.seen(7).lag.remove(&2);
    assert_eq!(world.run(secs(20)), none());
    let refusals = world.memory.take_refusals();
    let [refusal] = &refusals[..] else {
        panic!("{refusals:?}");
    };
    assert!(refusal.why.contains("the new voters"), "{refusal:?}");
}

#[test]
fn a_change_that_would_lose_a_quorum_is_refused_and_told_once() {
    let mut world = moving_to_nodes_that_are_down();
    assert_eq!(world.run(secs(20)), none());
    let refusals = world.memory.take_refusals();
    let [refusal] = &refusals[..] else {
        panic!("{refusals:?}");
    };
    assert_eq!(
        refusal.step.action.to_string(),
        "change voters to 1, 4 and 5"
    );
    assert!(refusal.why.contains("1 of the 2 needed"), "{refusal:?}");
    assert_eq!(world.run(secs(20)), none());
    assert_eq!(world.memory.take_refusals(), []);
    world.health(4, Health::Healthy);
    assert_eq!(world.run(secs(1)), ["60 s: 7: change voters to 1, 4 and 5"]);
}
