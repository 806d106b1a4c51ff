//! What happens to the voters of a keyspace when nodes die, are drained, or return with a new id.

use crate::{
    Home, NodeId, Survive,
    sketch::{World, secs, spec},
};

fn world(nodes: &str, voters: &[NodeId]) -> World {
    let mut world = World::new(nodes);
    world.keyspace(7, spec(Survive::Zone, "a"), voters);
    world
}

/// Runs the planner for `seconds`, and returns its actions without timestamps.
fn steps(world: &mut World, seconds: u64) -> Vec<String> {
    let steps = world.run(secs(seconds)).into_iter();
    steps
        .map(|step| step.rsplit(": ").next().unwrap().to_owned())
        .collect()
}

#[test]
fn a_dead_voter_stays_while_no_node_can_replace_it() {
    let mut world = world("a: 1 2, b: 3 4, c: 5", &[1, 2, 3, 4, 5]);
    world.down(2);
    world.down(4);
    assert_eq!(steps(&mut world, 3_600), [""; 0]);
}

#[test]
fn two_dead_voters_are_replaced_one_after_the_other() {
    let mut world = world("a: 1 2 6, b: 3 4 7, c: 5", &[1, 2, 3, 4, 5]);
    world.down(2);
    world.down(4);
    let expected = [
        "add learner 6",
        "change voters to 1, 3, 4, 5 and 6",
        "add learner 7",
        "change voters to 1, 3, 5, 6 and 7",
    ];
    assert_eq!(steps(&mut world, 310), expected);
}

#[test]
fn a_lost_zone_gets_its_own_longer_time() {
    let mut world = world("a: 1 4, b: 2, c: 3", &[1, 2, 3]);
    world.down(3);
    assert_eq!(steps(&mut world, 1_799), [""; 0]);
    assert_eq!(
        steps(&mut world, 5),
        ["add learner 4", "change voters to 1, 2 and 4"]
    );
}

#[test]
fn a_new_id_replaces_the_old_one_at_once_and_in_one_change() {
    let mut world = world("a: 1, b: 2 4, c: 3", &[1, 2, 3]);
    world.down(2);
    world.observed.cluster.excluded.insert(2);
    assert_eq!(
        steps(&mut world, 2),
        ["add learner 4", "change voters to 1, 3 and 4"]
    );
}

#[test]
fn an_excluded_voter_goes_even_without_a_spare() {
    let mut world = world("a: 1, b: 2, c: 3", &[1, 2, 3]);
    assert_eq!(steps(&mut world, 2), [""; 0]);
    world.observed.cluster.excluded.insert(3);
    assert_eq!(steps(&mut world, 2), ["change voters to 1 and 2"]);
}

#[test]
fn the_only_voter_can_be_replaced() {
    let mut world = world("a: 1 2", &[1]);
    world.observed.cluster.excluded.insert(1);
    let expected = [
        "add learner 2",
        "change voters to 1 and 2",
        "transfer leadership from 1 to 2",
        "change voters to 2",
    ];
    assert_eq!(steps(&mut world, 5), expected);
}

#[test]
fn the_second_node_votes_only_on_request_and_then_stays() {
    let mut world = world("a: 1, b: 2", &[1]);
    assert_eq!(steps(&mut world, 2), [""; 0]);
    world.observed.cluster.must_vote.insert(2);
    assert_eq!(
        steps(&mut world, 2),
        ["add learner 2", "change voters to 1 and 2"]
    );
    world.observed.cluster.must_vote.clear();
    assert_eq!(steps(&mut world, 2), [""; 0]);
}

#[test]
fn an_arbiter_does_not_stay_the_only_voter_beside_a_full_node() {
    let mut world = world("a: 1, c: 2", &[2]);
    world.observed.cluster.arbiters.insert(2);
    world.run(secs(60));
    assert_eq!(world.seen(7).voters, [1, 2].into());
    assert_eq!(world.seen(7).leader, Some(1));
}

#[test]
fn without_spares_a_fourth_member_votes_and_keeps_a_leadership() {
    let mut world = world("a: 1, b: 2, c: 3, d: 4", &[1, 2, 3]);
    world.observed.cluster.all_vote_in.insert("orders".into());
    world.seen(7).spec.home = Home::Auto;
    let expected = ["add learner 4", "change voters to 1, 2, 3 and 4"];
    assert_eq!(steps(&mut world, 2), expected);
    world.seen(7).leader = Some(4);
    world.down(2);
    assert_eq!(steps(&mut world, 3_600), [""; 0]);
}

#[test]
fn without_spares_a_new_member_that_is_down_delays_no_removal() {
    let mut world = world("a: 1, b: 2, c: 3, d: 4", &[1, 2, 3]);
    world.observed.cluster.all_vote_in.insert("orders".into());
    world.down(4);
    world.observed.cluster.excluded.insert(3);
    assert_eq!(steps(&mut world, 2), ["change voters to 1 and 2"]);
}
