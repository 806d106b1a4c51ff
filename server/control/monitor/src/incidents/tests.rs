use holdfast_keyspace::Contents;
use holdfast_proto::{
    registry::{
        Fault, Outage,
        fault::{Cause, Ending},
    },
    v1::{Member, Roster},
};

use super::*;

const T: u64 = 1_769_860_800_000;

/// Nodes 1 to 3 are alone in their zones, and nodes 4 and 5 share one.
fn zone(node: u64) -> String {
    format!("zone-{}", node.min(4))
}

fn roster() -> Roster {
    let members = (1..=5).map(|id| Member {
        id,
        name: format!("node-{id}"),
        zone: zone(id),
        client_url: "url".into(),
        ..Default::default()
    });
    Roster {
        members: members.collect(),
        ..Default::default()
    }
}

/// Builds an observation in which `observer` sees `nodes` fail for 5 s. `outage` gives the downtime of the keyspace
/// `orders` in milliseconds, and its leader afterwards.
fn seen(
    observer: u64,
    at_ms: u64,
    cause: Cause,
    nodes: &[u64],
    outage: Option<(u64, u64)>,
) -> Observation {
    let faults = nodes.iter().map(|node| Fault {
        node_id: *node,
        name: format!("node-{node}"),
        zone: zone(*node),
        cause: cause.into(),
        began_at_ms: T + at_ms,
        noticed_at_ms: T + at_ms + 200,
        ended_at_ms: T + at_ms + 5_000,
        ending: Ending::Recovered.into(),
    });
    let outages = outage.map(|(ms, leader)| Outage {
        keyspace: "orders".into(),
        began_at_ms: T + at_ms,
        duration_ms: Some(ms),
        rto_objective_ms: 1_000,
        lacked_quorum: nodes.len() > 1,
        leader,
    });
    Observation {
        node_id: observer,
        began_at_ms: T + at_ms,
        ended_at_ms: T + at_ms + 5_000,
        written_at_ms: T + at_ms + 6_000,
        faults: faults.collect(),
        outages: outages.into_iter().collect(),
        requests: Vec::new(),
    }
}

fn incidents(observations: &[Observation]) -> Vec<Incident> {
    let merged = grouping::group(observations.to_vec(), &roster(), T + 100_000);
    let describe = |it| story::describe(it, &roster(), &Contents::default());
    merged.iter().map(describe).collect()
}

fn the_incident(observations: &[Observation]) -> Incident {
    let [incident] = incidents(observations).try_into().unwrap();
    incident
}

#[test]
fn a_node_that_was_cut_off_does_not_set_the_rto() {
    let incident = the_incident(&[
        seen(1, 0, Cause::Silent, &[2, 3], Some((5_000, 2))),
        seen(2, 0, Cause::Silent, &[1], Some((230, 2))),
        seen(3, 0, Cause::Silent, &[1], Some((240, 2))),
    ]);
    assert_eq!(incident.causes, ["zone-1: cut off"]);
    assert_eq!((incident.rto_ms, incident.objectives_missed), (240, 0));
    assert_eq!(
        incident.healed_by[0],
        "Writes to orders resumed after an election."
    );
}

#[test]
fn a_follower_that_was_cut_off_stopped_nothing() {
    let incident = the_incident(&[
        seen(1, 0, Cause::Silent, &[2, 3], Some((5_000, 2))),
        seen(2, 0, Cause::Silent, &[1], None),
        seen(3, 0, Cause::Silent, &[1], None),
    ]);
    assert_eq!((incident.rto_ms, incident.keyspaces.len()), (0, 0));
}

#[test]
fn the_only_survivor_is_believed() {
    let incident = the_incident(&[seen(3, 0, Cause::Gone, &[1, 2], Some((5_100, 1)))]);
    assert_eq!(
        incident.causes,
        ["zone-1: process gone", "zone-2: process gone"]
    );
    assert_eq!((incident.rto_ms, incident.objectives_missed), (5_100, 1));
    assert_eq!(
        incident.healed_by[0],
        "Writes to orders resumed when a quorum was back."
    );
}

#[test]
fn a_later_fault_of_the_only_survivor_does_not_erase_its_outage() {
    let incident = the_incident(&[
        seen(3, 0, Cause::Gone, &[1, 2], Some((5_100, 1))),
        seen(1, 4_000, Cause::Silent, &[3], None),
    ]);
    assert_eq!(incident.rto_ms, 5_100);
}

#[test]
fn an_election_is_credited_although_its_winner_had_an_earlier_fault() {
    let incident = the_incident(&[
        seen(3, 0, Cause::Stalled, &[2], None),
        seen(3, 8_000, Cause::Gone, &[1], Some((40, 2))),
    ]);
    assert!(incident.healed_by[0].ends_with("after an election."));
}

#[test]
fn a_zone_is_named_only_if_all_its_nodes_failed_together() {
    let causes = |observations: &[Observation]| the_incident(observations).causes;
    assert_eq!(
        causes(&[seen(1, 0, Cause::Silent, &[4, 5], None)]),
        ["zone-4: no answer"]
    );
    let in_turn = [
        seen(1, 0, Cause::Gone, &[4], None),
        seen(1, 8_000, Cause::Gone, &[5], None),
    ];
    assert_eq!(
        causes(&in_turn),
        ["node-4: process gone", "node-5: process gone"]
    );
}

#[test]
fn faults_far_apart_are_incidents_of_their_own_and_their_cause_recurs() {
    let incidents = incidents(&[
        seen(2, 0, Cause::Gone, &[1], None),
        seen(2, 20_000, Cause::Gone, &[3], None),
        seen(2, 40_000, Cause::Gone, &[1], None),
    ]);
    let ids: Vec<_> = incidents.iter().map(|it| it.id.as_str()).collect();
    assert_eq!(
        ids,
        ["20260131-120000", "20260131-120020", "20260131-120040"]
    );
    let [cause] = recurring(&incidents).try_into().unwrap();
    assert_eq!(
        (&*cause.cause, cause.incidents),
        ("zone-1: process gone", 2)
    );
}

#[test]
fn an_outage_that_lasts_grows_and_one_of_a_removed_observer_ends() {
    let mut open = seen(3, 0, Cause::Gone, &[1, 2], Some((0, 0)));
    (open.ended_at_ms, open.outages[0].duration_ms) = (0, None);
    let incident = the_incident(std::slice::from_ref(&open));
    assert_eq!((incident.ended_at_ms, incident.rto_ms), (0, 100_000));
    assert!(incident.keyspaces[0].is_stopped);
    open.node_id = 9;
    let incident = the_incident(&[open]);
    assert_eq!((incident.ended_at_ms, incident.rto_ms), (T + 6_000, 0));
}

#[test]
fn an_id_names_its_time() {
    assert_eq!(story::time_of(&story::id_of(T + 999)), Some(T));
    for wrong in [
        "",
        "latest",
        "20260131-1200",
        "2026013é-120000",
        "99999999-999999",
    ] {
        assert_eq!(story::time_of(wrong), None, "{wrong}");
    }
}
