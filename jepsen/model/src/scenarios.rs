//! The clients and bounds that are searched. All start with three voters.

use crate::{
    cluster::{Bounds, Membership},
    leader_read::LeaderRead,
    quorum_read::QuorumRead,
    search::{Client, NoClient, search},
    write::Write,
};

const THREE: &[Membership] = &[&[&[0, 1, 2]]];
/// Node 3 replaces node 2 through a joint membership.
const JOINT: &[Membership] = &[&[&[0, 1, 2]], &[&[0, 1, 2], &[0, 1, 3]], &[&[0, 1, 3]]];
/// Node 3 is added with one entry.
const ADDITION: &[Membership] = &[&[&[0, 1, 2]], &[&[0, 1, 2, 3]]];
/// Node 3 is added and node 2 is removed, each with one entry.
const SINGLE_STEPS: &[Membership] = &[&[&[0, 1, 2]], &[&[0, 1, 2, 3]], &[&[0, 1, 3]]];

pub struct Scenario {
    pub name: &'static str,
    pub bounds: Bounds,
    pub search: fn(Bounds) -> Result<String, String>,
}

const fn scenario<C: Client>(
    name: &'static str,
    memberships: &'static [Membership],
    elections: u8,
    writes: u8,
    crashes: u8,
) -> Scenario {
    Scenario {
        name,
        bounds: Bounds {
            memberships,
            elections,
            writes,
            crashes,
        },
        search: search::<C>,
    }
}

/// The numbers are those of elections, writes of other clients, and crashes.
pub const ALL: &[Scenario] = &[
    scenario::<NoClient>("short/commit-crash", THREE, 2, 1, 1),
    scenario::<NoClient>("short/commit-elections", THREE, 3, 1, 0),
    scenario::<NoClient>("short/commit-joint", JOINT, 1, 0, 1),
    scenario::<NoClient>("short/commit-single", SINGLE_STEPS, 1, 0, 1),
    scenario::<LeaderRead>("short/leader-read-crash", THREE, 1, 1, 1),
    scenario::<LeaderRead>("short/leader-read-joint", JOINT, 0, 1, 0),
    scenario::<LeaderRead>("short/leader-read-addition", ADDITION, 0, 1, 1),
    scenario::<QuorumRead>("short/quorum-read-crash", THREE, 1, 1, 1),
    scenario::<QuorumRead>("short/quorum-read-joint", JOINT, 0, 1, 0),
    scenario::<QuorumRead>("short/quorum-read-addition", ADDITION, 0, 1, 1),
    scenario::<Write>("short/write-crash", THREE, 1, 1, 1),
    scenario::<NoClient>("long/commit-crash", THREE, 3, 1, 1),
    scenario::<NoClient>("long/commit-joint", JOINT, 1, 1, 1),
    scenario::<NoClient>("long/commit-single", SINGLE_STEPS, 1, 1, 1),
    scenario::<LeaderRead>("long/leader-read-crash", THREE, 1, 2, 1),
    scenario::<LeaderRead>("long/leader-read-joint", JOINT, 0, 1, 1),
    scenario::<LeaderRead>("long/leader-read-single", SINGLE_STEPS, 0, 1, 0),
    scenario::<QuorumRead>("long/quorum-read-crash", THREE, 2, 1, 1),
    scenario::<QuorumRead>("long/quorum-read-joint", JOINT, 1, 0, 0),
    scenario::<QuorumRead>("long/quorum-read-single", SINGLE_STEPS, 0, 1, 0),
    scenario::<Write>("long/write-crash", THREE, 2, 0, 1),
    scenario::<Write>("long/write-addition", ADDITION, 1, 0, 0),
];
