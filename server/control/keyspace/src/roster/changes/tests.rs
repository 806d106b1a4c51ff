//! Tests the rules that assign member ids.

use holdfast_proto::v1::FormerMember;

use super::*;

const FOUNDING_ID: u64 = 77;

fn node(host: u64, incarnation: u64) -> Member {
    Member {
        zone: "a".into(),
        peer_url: format!("http://host-{host}:2380"),
        client_url: format!("http://host-{host}:2379"),
        incarnation,
        ..Member::default()
    }
}

fn join(
    roster: &mut Roster,
    node: Member,
    former: Option<(NodeId, u64)>,
) -> Result<Admission, RuleError> {
    let request = JoinRequest {
        member: Some(node),
        former: former.map(|(id, incarnation)| FormerMember {
            id,
            incarnation,
            founding_id: FOUNDING_ID,
            ..FormerMember::default()
        }),
        ..JoinRequest::default()
    };
    admit(roster, &request, FOUNDING_ID)
}

/// Returns a roster of members 1 to 3. Each one's host number and data directory id (incarnation) equal its id.
fn three() -> Roster {
    let mut roster = Roster {
        next_id: 1,
        ..Roster::default()
    };
    for id in 1..=3 {
        assert_eq!(
            join(&mut roster, node(id, id), None),
            Ok(Admission::Joined(id))
        );
    }
    roster
}

#[test]
fn a_repeated_request_gets_the_same_id_and_a_removed_id_never_returns() {
    let mut roster = three();
    assert_eq!(
        join(&mut roster, node(3, 3), None),
        Ok(Admission::Repeated(3))
    );
    roster.members.pop();
    assert_eq!(
        join(&mut roster, node(3, 30), None),
        Ok(Admission::Joined(4))
    );
}

#[test]
fn a_node_that_lost_its_data_keeps_its_name_and_its_state() {
    let mut roster = three();
    set_state(&mut roster, 2, MemberState::Draining).unwrap();
    assert_eq!(
        join(&mut roster, node(2, 20), Some((2, 2))),
        Ok(Admission::NotNeeded)
    );
    // At the second rejoin, the node's configuration still has id 2.
    for (incarnation, old, new) in [(20, 2, 4), (21, 4, 5)] {
        let admitted = join(&mut roster, node(2, incarnation), Some((2, 0)));
        assert_eq!(admitted, Ok(Admission::Replaces { old, new }));
        let member = roster.node(new).unwrap();
        assert_eq!(
            (&*member.name, member.first_id, member.state()),
            ("node-2", 2, MemberState::Draining)
        );
        assert_eq!(roster.node(old), None);
    }
}

#[test]
fn a_replaced_or_removed_machine_does_not_take_its_place_back() {
    let mut roster = three();
    let named = |host, incarnation| Member {
        name: "node-2".into(),
        ..node(host, incarnation)
    };
    assert_eq!(
        join(&mut roster, named(9, 90), None),
        Ok(Admission::Replaces { old: 2, new: 4 })
    );
    set_state(&mut roster, 3, MemberState::Leaving).unwrap();
    for (node, former) in [(named(2, 20), (2, 2)), (node(3, 30), (3, 0))] {
        let refused = join(&mut roster, node, Some(former));
        assert!(
            matches!(refused, Err(RuleError::NoFormerMember(_))),
            "{refused:?}"
        );
    }
}

#[test]
fn a_node_with_a_wrong_id_replaces_only_the_member_at_its_address() {
    let mut roster = three();
    assert_eq!(
        join(&mut roster, node(2, 20), Some((3, 0))),
        Ok(Admission::Replaces { old: 2, new: 4 })
    );
    assert!(roster.node(3).is_some());
}

#[test]
fn a_copy_at_another_address_does_not_replace_its_original() {
    let refused = join(&mut three(), node(9, 90), Some((2, 0)));
    assert!(
        matches!(refused, Err(RuleError::Elsewhere { id: 2, .. })),
        "{refused:?}"
    );
}

#[test]
fn data_is_set_aside_only_for_its_own_cluster_or_one_recovered_from_it() {
    let ask = |cluster_id, log_incarnation| {
        let mut roster = Roster {
            cluster_id: 10,
            former_cluster_ids: vec![11],
            ..three()
        };
        let request = JoinRequest {
            member: Some(node(2, 20)),
            former: Some(FormerMember {
                id: 2,
                founding_id: FOUNDING_ID,
                cluster_id,
                log_incarnation,
                ..FormerMember::default()
            }),
            ..JoinRequest::default()
        };
        admit(&mut roster, &request, FOUNDING_ID)
    };
    for (cluster_id, log_incarnation) in [(0, 0), (10, 0), (11, 0), (0, 2)] {
        let admitted = ask(cluster_id, log_incarnation);
        assert_eq!(admitted, Ok(Admission::Replaces { old: 2, new: 4 }));
    }
    assert_eq!(
        ask(12, 0),
        Err(RuleError::OtherCluster { found: 12, own: 10 })
    );
    assert_eq!(ask(0, 3), Err(RuleError::OtherLog(2)));
}

#[test]
fn a_reserved_id_goes_to_the_node_with_its_peer_url() {
    let mut roster = three();
    assert_eq!(
        reserve(&mut roster, "", "http://host-4:2380/", MemberState::Learner),
        Ok(4)
    );
    assert_eq!(
        join(&mut roster, node(5, 5), None),
        Ok(Admission::Joined(5))
    );
    assert_eq!(
        join(&mut roster, node(4, 4), None),
        Ok(Admission::Joined(4))
    );
    assert_eq!(roster.node(4).unwrap().state(), MemberState::Learner);
}

#[test]
fn malformed_values_the_last_member_and_a_full_cluster_are_refused() {
    let mut roster = three();
    let with_newline = Member {
        name: "a\nb".into(),
        ..node(4, 4)
    };
    assert!(matches!(
        join(&mut roster, with_newline, None),
        Err(RuleError::Invalid("name", _))
    ));
    set_state(&mut roster, 1, MemberState::Leaving).unwrap();
    set_state(&mut roster, 2, MemberState::Draining).unwrap();
    assert_eq!(
        set_state(&mut roster, 3, MemberState::Leaving),
        Err(RuleError::LastMember(3))
    );
    for id in 4..=limits::MEMBERS_MAX as u64 {
        join(&mut roster, node(id, id), None).unwrap();
    }
    assert_eq!(
        join(&mut roster, node(99, 99), None),
        Err(RuleError::TooMany)
    );
    assert!(
        join(&mut roster, node(3, 99), Some((3, 0))).is_ok(),
        "a full cluster still heals"
    );
}

#[test]
fn a_node_that_must_not_join_again_replaces_no_member() {
    let request = |host| JoinRequest {
        member: Some(node(host, 90)),
        only_as_new: true,
        ..JoinRequest::default()
    };
    assert_eq!(
        admit(&mut three(), &request(2), FOUNDING_ID),
        Err(RuleError::WouldReplace(2))
    );
    assert_eq!(
        admit(&mut three(), &request(4), FOUNDING_ID),
        Ok(Admission::Joined(4))
    );
}

#[test]
fn a_node_with_tls_gets_the_id_that_was_reserved_without_it() {
    let (mut roster, mut member) = (three(), node(4, 90));
    let id = reserve(&mut roster, "", &member.peer_url, MemberState::Active).unwrap();
    member.peer_url = member.peer_url.replace("http:", "https:");
    let request = JoinRequest {
        member: Some(member),
        ..JoinRequest::default()
    };
    let admitted = admit(&mut roster, &request, FOUNDING_ID);
    assert_eq!(admitted, Ok(Admission::Joined(id)));
}

#[test]
fn a_promotion_can_be_repeated_until_it_has_reported_its_success() {
    let mut roster = three();
    let id = reserve(&mut roster, "", "http://host-4:2380", MemberState::Learner).unwrap();
    join(&mut roster, node(4, 4), None).unwrap();
    promote(&mut roster, id).unwrap();
    let promoted = roster.clone();
    promote(&mut roster, id).unwrap();
    assert_eq!(roster, promoted);
    let member = member_mut(&mut roster, id).unwrap();
    assert!(member.awaits_votes && member.state() == MemberState::Active);
    member.awaits_votes = false;
    assert!(
        can_be_promoted(member),
        "it got its votes between two calls"
    );
    member.must_vote = false;
    assert!(!can_be_promoted(member));
}

#[test]
fn a_role_needs_the_feature_and_leaves_enough_voters_and_a_leader() {
    let mut roster = three();
    let refusal =
        |roster: &mut Roster, id, role| set_role(roster, id, role).unwrap_err().to_string();
    assert!(refusal(&mut roster, 3, MemberRole::Arbiter).contains("feature enable roles"));
    roster.features.push(features::ROLES.to_owned());
    assert!(refusal(&mut roster, 3, MemberRole::Reader).contains("fewer than three"));
    set_role(&mut roster, 3, MemberRole::Arbiter).unwrap();
    set_role(&mut roster, 2, MemberRole::Arbiter).unwrap();
    assert!(refusal(&mut roster, 1, MemberRole::Arbiter).contains("could lead"));
    let drained = set_state(&mut roster, 1, MemberState::Draining);
    assert_eq!(drained, Err(RuleError::LastMember(1)));
    join(&mut roster, node(4, 4), None).unwrap();
    set_role(&mut roster, 3, MemberRole::Reader).unwrap();
}

#[test]
fn a_node_gets_the_role_of_its_reservation_or_of_the_member_that_it_replaces() {
    let reader = |host, incarnation| Member {
        role: MemberRole::Reader.into(),
        ..node(host, incarnation)
    };
    let mut roster = three();
    assert!(
        join(&mut roster.clone(), reader(4, 4), None).is_ok(),
        "still founding"
    );
    roster.cluster_id = 9;
    assert!(matches!(
        join(&mut roster, reader(4, 4), None),
        Err(RuleError::Role(..))
    ));
    roster.features.push(features::ROLES.to_owned());
    let id = reserve(&mut roster, "", "http://host-4:2380", MemberState::Learner).unwrap();
    set_role(&mut roster, id, MemberRole::Reader).unwrap();
    join(&mut roster, node(4, 4), None).unwrap();
    join(&mut roster, reader(3, 33), None).unwrap();
    assert!(roster.with_role(MemberRole::Reader).eq([id]));
    assert_eq!(roster.member(id).unwrap().state(), MemberState::Active);
}
