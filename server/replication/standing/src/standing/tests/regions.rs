//! A node starts in a region that is cut off. Of five members, it reaches only member 2.

use super::*;

const ORDERS: GroupId = 3;
/// A keyspace with five voters.
const COMMON: GroupId = 4;
const NONE: [GroupId; 0] = [];

fn started_in_a_cut(voters_of_orders: &[NodeId], refused_by: &[NodeId]) -> Node {
    let mut node = Node::opened(refused_by);
    let mut more = roster(CLUSTER).members[1..].to_vec();
    more.iter_mut().for_each(|member| member.id += 2);
    node.roster.members.extend(more);
    node.groups = Keyspaces(vec![
        (ORDERS, voters_of_orders.iter().copied().collect()),
        (COMMON, (1..=5).collect()),
    ]);
    (3..=5).for_each(|member| node.step(Event::Silent(member)));
    node.hears(2, &news(2, false));
    node
}

fn groups_with(node: &Node, peer: NodeId) -> Vec<GroupId> {
    let groups = [SYSTEM, ORDERS, COMMON].into_iter();
    groups.filter(|it| node.outward().lets(*it, peer)).collect()
}

#[test]
fn a_node_votes_only_in_the_groups_whose_quorum_has_confirmed_it() {
    let mut node = started_in_a_cut(&[1, 2, 3], &[]);
    node.is_told(2, Verdict::Confirms);
    assert_eq!(groups_with(&node, 2), NONE, "the others may still object");
    node.waits(GRACE);
    assert_eq!(groups_with(&node, 2), [ORDERS]);
    assert_eq!(groups_with(&node, 3), NONE);

    node.is_told(4, Verdict::Confirms);
    assert_eq!(groups_with(&node, 4), [SYSTEM, ORDERS, COMMON]);
}

#[test]
fn a_group_that_starts_late_is_proven_then() {
    let mut node = started_in_a_cut(&[1, 2, 3], &[]);
    node.is_told(2, Verdict::Confirms);
    node.waits(GRACE);
    node.groups.0.push((9, [1, 2, 5].into()));
    node.waits(limits::TICK_INTERVAL_MAX);
    assert!(node.outward().lets(9, 2));
}

#[test]
fn an_objection_after_the_cut_ends_the_votes_in_all_groups() {
    let mut node = started_in_a_cut(&[1, 2, 3], &[]);
    node.is_told(2, Verdict::Confirms);
    node.waits(GRACE);
    node.is_told(5, objection());
    assert_eq!(groups_with(&node, 2), NONE);
}

#[test]
fn a_refused_directory_stays_out_although_its_region_confirms_it() {
    let mut node = started_in_a_cut(&[1, 2, 3], &[5]);
    node.hears(2, &news(2, true));
    node.is_told(2, Verdict::Confirms);
    node.waits(GRACE);
    assert!(!node.outward().takes_part());
}

#[test]
fn a_node_without_a_quorum_forwards_to_a_member_that_serves_and_votes_nowhere() {
    let mut node = started_in_a_cut(&[1, 3, 4], &[]);
    node.is_told(2, Verdict::Confirms);
    node.waits(GRACE);
    assert!(!node.outward().is_confirmed_by(2));

    node.hears(2, &news(2, true));
    assert!(node.outward().is_confirmed_by(2));
    assert_eq!(groups_with(&node, 2), NONE);
    let facts = facts(node.now, &node.roster, &node.groups);
    assert!(!node.standing.can_catch_up(facts));
}
