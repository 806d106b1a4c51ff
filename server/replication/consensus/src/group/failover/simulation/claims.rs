//! The properties that failover must have in the simulated clusters, for every seed.

use super::*;

const SEEDS: std::ops::Range<u64> = 0..400;

fn size(seed: u64) -> u64 {
    3 + 2 * (seed % 2)
}

fn assert_campaigns(world: &World, seed: u64, count: usize) {
    let campaigns = &world.campaigns;
    assert_eq!(campaigns.len(), count, "seed {seed}: {campaigns:?}");
}

/// Asserts that the group has a leader, and that no further campaign starts.
fn assert_one_was_found(world: &mut World, seed: u64) {
    let campaigns = &world.campaigns;
    assert!(world.leader().is_some(), "seed {seed}: {campaigns:?}");
    world.assert_led(seed);
    world.assert_no_race(seed);
}

#[test]
fn a_dead_leader_is_replaced_by_one_campaign() {
    for seed in SEEDS {
        let mut world = World::new(seed, size(seed)).led();
        world.run(Duration::from_secs(2));
        assert_campaigns(&world, seed, 0);
        let leader = world.leader().expect("it leads");
        world.kill(leader, millis(1 + seed % 3 * 100));
        world.assert_led(seed);
        world.assert_no_race(seed);
        assert_campaigns(&world, seed, 1);
    }
}

/// An election between distant regions takes longer. No voter may mistake it for a failed election and campaign too.
#[test]
fn distance_makes_elections_slower_and_not_more() {
    for seed in SEEDS {
        let mut world = World::far(seed, size(seed)).led();
        world.run(Duration::from_secs(3));
        assert_campaigns(&world, seed, 0);
        let leader = world.leader().expect("it leads");
        world.kill(leader, world.round_trip() + millis(200));
        world.assert_led(seed);
        world.assert_no_race(seed);
        assert_campaigns(&world, seed, 1);
    }
}

#[test]
fn a_dead_leader_is_replaced_though_messages_are_lost() {
    for seed in SEEDS {
        let mut world = World::new(seed, size(seed)).led();
        world.run(Duration::from_secs(2));
        let leader = world.leader().expect("it leads");
        world.lost = 100;
        world.kill(leader, millis(1));
        // Lost reports of suspicions are repeated later.
        for id in world.others(leader) {
            for by in world.others(leader) {
                world.at(millis(100), Event::Heard(id, by, leader));
            }
        }
        world.run(Duration::from_secs(6));
        world.lost = 0;
        world.assert_led(seed);
    }
}

#[test]
fn a_cluster_that_starts_again_elects_at_once() {
    for seed in SEEDS {
        let mut world = World::new(seed, size(seed));
        for &id in world.voters.clone().iter() {
            let late = millis(world.rng.random_range(0..300));
            world.node(id).alive = false;
            world.at(late, Event::Start(id));
        }
        world.run(millis(900));
        assert_one_was_found(&mut world, seed);
    }
}

#[test]
fn voters_that_all_voted_for_themselves_agree_on_one() {
    for seed in SEEDS {
        let mut world = World::new(seed, size(seed));
        let now = world.now;
        for &id in world.voters.clone().iter() {
            let late = millis(world.rng.random_range(0..100));
            world.node(id).cast(now + late, id, 6, false);
        }
        world.run(millis(900));
        assert_one_was_found(&mut world, seed);
    }
}

#[test]
fn a_leader_that_restarts_before_it_is_suspected_is_replaced() {
    for seed in SEEDS {
        let mut world = World::new(seed, size(seed)).led();
        world.run(Duration::from_secs(2));
        let leader = world.leader().expect("it leads");
        world.node(leader).alive = false;
        world.at(millis(50), Event::Start(leader));
        world.run(millis(900));
        assert_one_was_found(&mut world, seed);
    }
}

#[test]
fn no_voter_campaigns_against_a_leader_that_a_minority_suspects() {
    for seed in SEEDS {
        let mut world = World::new(seed, size(seed)).led();
        let leader = world.leader().expect("it leads");
        // A minority loses its link to the leader, and one follower restarts repeatedly.
        let minority = usize::try_from(size(seed) / 2).expect("small");
        let suspecting = world.others(leader)[..minority].to_vec();
        for id in suspecting {
            world.at(millis(seed % 50), Event::Suspects(id, leader));
        }
        let restarted = *world.others(leader).last().expect("there is a follower");
        for n in 1..5 {
            world.at(Duration::from_secs(n), Event::Start(restarted));
        }
        world.run(Duration::from_secs(30));
        assert_campaigns(&world, seed, 0);
        assert_eq!(world.leader(), Some(leader), "seed {seed}");
    }
}
