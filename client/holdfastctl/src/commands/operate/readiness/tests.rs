use holdfast_client::proto::v1::{Group, PlacedNode, ReplicaLag};

use super::*;

/// Healthy nodes that all vote in the keyspace `orders`, led by node 1.
fn healthy(nodes: u64) -> Survey {
    let ids = 1..=nodes;
    let placed = |id| PlacedNode {
        id,
        health: NodeHealth::Healthy.into(),
        ..PlacedNode::default()
    };
    let lag = |node_id| ReplicaLag {
        node_id,
        entries: 0,
    };
    let orders = PlacedKeyspace {
        name: "orders".to_owned(),
        leader: 1,
        voters: ids.clone().collect(),
        lags: ids.clone().map(lag).collect(),
        ..PlacedKeyspace::default()
    };
    let groups = GroupsResponse {
        groups: vec![Group {
            leader: 1,
            ..Group::default()
        }],
        ..GroupsResponse::default()
    };
    let node = |id| Node {
        id,
        ..Node::default()
    };
    Survey {
        nodes: ids.clone().map(node).collect(),
        overview: OverviewResponse {
            nodes: ids.clone().map(placed).collect(),
            keyspaces: vec![orders],
            ..OverviewResponse::default()
        },
        members: None,
        groups: ids.map(|id| (id, Ok(groups.clone()))).collect(),
    }
}

fn found(survey: &Survey) -> Vec<(Topic, Option<u64>)> {
    let problems = survey.problems().into_iter();
    problems.map(|p| (p.topic, p.node)).collect()
}

#[test]
fn three_healthy_voters_can_spare_one_and_two_cannot() {
    assert_eq!(found(&healthy(3)), []);
    assert_eq!(found(&healthy(2)), [(Topic::Survival, None)]);
}

#[test]
fn a_sick_node_is_a_problem_although_the_quorum_would_hold() {
    let mut survey = healthy(5);
    survey.overview.nodes[3].set_health(NodeHealth::Sick);
    assert_eq!(found(&survey), [(Topic::Nodes, Some(4))]);
}

#[test]
fn entries_that_are_not_received_or_not_applied_count_as_lag() {
    let mut survey = healthy(3);
    survey.overview.keyspaces[0].lags[2].entries = 600;
    assert_eq!(found(&survey), []);
    let own = survey.groups.get_mut(&3).unwrap().as_mut().unwrap();
    own.groups[0].last_log_index = 600;
    let expected = [(Topic::Replicas, Some(3)), (Topic::Survival, None)];
    assert_eq!(found(&survey), expected);
    assert_eq!(survey.catch_up(3).left["orders"], Some(1_200));
}

#[test]
fn a_learner_means_that_a_change_is_under_way() {
    let mut survey = healthy(4);
    survey.overview.keyspaces[0].voters.pop();
    survey.overview.keyspaces[0].learners.push(4);
    assert_eq!(found(&survey), [(Topic::Members, None)]);
}
