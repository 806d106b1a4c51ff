//! Runs the golden scripts under `tests/scripts`, and checks that the leadership comes to rest under any faults.
//!
//! Each script is one scenario, and its name states the expected behaviour. `runner.rs` lists the commands.
//! `UPDATE_GOLDENFILES=1 cargo test -p holdfast-leadership` rewrites the expected outputs. Review them before you commit.

#![allow(clippy::unwrap_used, reason = "a test fails by a panic")]

mod node;
mod runner;

use std::{fs, panic, time::Duration};

use holdfast_leadership::{Action, Event, NodeId, Permit, Voters};
use proptest::{collection::vec, prelude::*};

use self::node::Node;

#[test]
fn every_scenario_holds() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");
    let entries = fs::read_dir(directory).unwrap();
    let mut scripts: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    assert!(!scripts.is_empty(), "no scenarios in {directory}");
    scripts.retain(|script| {
        let run = || goldenscript::run(&mut runner::Runner::default(), script).unwrap();
        panic::catch_unwind(run).is_err()
    });
    assert!(
        scripts.is_empty(),
        "scenarios that do not hold: {scripts:#?}"
    );
}

/// Lasting faults among five voters.
#[derive(Debug)]
struct Faults {
    cut: Vec<(NodeId, NodeId)>,
    full: Vec<NodeId>,
    gave_way: Vec<NodeId>,
    arbiters: Vec<NodeId>,
}

/// Returns each voter to which `leader` may hand over.
fn targets_of(leader: NodeId, faults: &Faults) -> Vec<NodeId> {
    let mut node = Node::new(leader);
    node.voters = Voters::new(1..=5);
    node.preferences.arbiters.clone_from(&faults.arbiters);
    for &(one, other) in faults.cut.iter().filter(|(one, other)| one != other) {
        node.cut(one, other);
    }
    for voter in &faults.full {
        node.condition(*voter).is_short_of_space = true;
    }
    for voter in &faults.gave_way {
        node.condition(*voter).gave_way_in.insert(node::GROUP);
    }
    node.vote(leader, true);
    for _ in 0..2 {
        node.now += Duration::from_secs(10);
        node.step(Event::Tick);
    }
    match node.step(Event::Permitted(Permit::HandOver)).pop() {
        Some(Action::HandOver(among, _)) => among,
        _ => Vec::new(),
    }
}

proptest! {
    #[test]
    fn no_chain_of_hand_overs_returns_to_a_leader(
        cut in vec((1..=5_u64, 1..=5_u64), 0..8),
        full in vec(1..=5_u64, 0..4),
        gave_way in vec(1..=5_u64, 0..3),
        arbiters in vec(1..=5_u64, 0..2),
    ) {
        let faults = Faults { cut, full, gave_way, arbiters };
        let mut leaders = Vec::from_iter(1..=5);
        // Five hand-overs among five voters would repeat one of them.
        for _ in 0..5 {
            leaders = leaders.iter().flat_map(|leader| targets_of(*leader, &faults)).collect();
        }
        prop_assert!(leaders.is_empty());
    }
}

#[test]
fn a_full_disk_outranks_both_ends_of_a_broken_link_only() {
    let faults = Faults {
        cut: vec![(2, 3)],
        full: vec![1],
        gave_way: Vec::new(),
        arbiters: Vec::new(),
    };
    assert_eq!(targets_of(1, &faults), [4, 5]);
    let faults = Faults {
        full: vec![1, 4, 5],
        ..faults
    };
    assert_eq!(targets_of(2, &faults), [1, 4, 5]);
}
