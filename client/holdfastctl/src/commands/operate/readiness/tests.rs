use holdfast_client::proto::v1::{Group, PlacedNode, ReplicaLag};

use super::*;

/// Builds a cluster of healthy nodes that all vote in the keyspace `orders`. Node 1 is the leader.
fn healthy(nodes: u64) -> ClusterState {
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
    ClusterState {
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

fn found(cluster: &ClusterState) -> Vec<(Topic, Option<u64>)> {
    let problems = cluster.problems().into_iter();
    problems.map(|p| (p.topic, p.node)).collect()
}

#[test]
fn three_healthy_voters_can_spare_one_and_two_cannot() {
    assert_eq!(found(&healthy(3)), []);
    assert_eq!(found(&healthy(2)), [(Topic::Survival, None)]);
}

#[test]
fn a_sick_node_is_a_problem_although_the_quorum_would_hold() {
    let mut cluster = healthy(5);
    cluster.overview.nodes[3].set_health(NodeHealth::Sick);
    assert_eq!(found(&cluster), [(Topic::Nodes, Some(4))]);
}

#[test]
fn entries_that_are_not_received_or_not_applied_count_as_lag() {
    let mut cluster = healthy(3);
    cluster.overview.keyspaces[0].lags[2].entries = 600;
    assert_eq!(found(&cluster), []);
    let own = cluster.groups.get_mut(&3).unwrap().as_mut().unwrap();
    own.groups[0].last_log_index = 600;
    let expected = [(Topic::Replicas, Some(3)), (Topic::Survival, None)];
    assert_eq!(found(&cluster), expected);
    assert_eq!(cluster.catch_up(3).left["orders"], Some(1_200));
}

#[test]
fn a_learner_means_that_a_change_is_under_way() {
    let mut cluster = healthy(4);
    cluster.overview.keyspaces[0].voters.pop();
    cluster.overview.keyspaces[0].learners.push(4);
    assert_eq!(found(&cluster), [(Topic::Members, None)]);
}

#[test]
fn a_sick_node_can_be_spared_and_then_no_other() {
    let mut cluster = healthy(3);
    cluster.overview.nodes[2].set_health(NodeHealth::Sick);
    assert!(cluster.is_the_only_problem(3));
    assert!(!cluster.has_quorums_without(1));
    cluster.overview.nodes[1].set_health(NodeHealth::Sick);
    assert!(!cluster.is_the_only_problem(3));
}

#[test]
fn a_node_that_only_this_tool_cannot_reach_is_not_down() {
    let mut cluster = healthy(3);
    cluster.groups.insert(3, Err("refused".to_owned()));
    assert!(!cluster.is_down(3));
    cluster.overview.nodes[2].set_health(NodeHealth::Down);
    assert!(cluster.is_down(3));
}
