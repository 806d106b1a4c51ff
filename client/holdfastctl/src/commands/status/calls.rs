//! Finds out what a client gets at the URL of each member, for `holdfast_health` to judge.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use holdfast_client::{
    Client,
    proto::v1::{Node, NodeHealth, OverviewResponse},
};
use holdfast_health::Call;

use super::{DOWN_ANSWERS_WITHIN, Row, SECOND_OPINION_WITHIN, strip};

const OTHER_NODE: &str = "it leads to another node";

/// Asks the members that are down for their peers whether they stay out. Returns their reasons, by member id.
pub(super) async fn outsiders(
    client: &Client,
    nodes: &BTreeMap<u64, Node>,
    overview: Option<&OverviewResponse>,
) -> BTreeMap<u64, String> {
    let client = client.with_timeout(DOWN_ANSWERS_WITHIN);
    let placed = overview.iter().flat_map(|it| &it.nodes);
    let down = placed.filter(|it| it.health() == NodeHealth::Down);
    let asked = down.map(async |node| {
        let groups = client.groups(&nodes.get(&node.id)?.client_url).await.ok()?;
        // A wiped node has the id of its configuration, which the cluster may have replaced long ago.
        let is_other_member = groups.node_id != node.id && nodes.contains_key(&groups.node_id);
        (!is_other_member).then_some((node.id, groups.stays_out_because))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

pub(super) async fn all(
    client: &Client,
    nodes: &BTreeMap<u64, Node>,
    rows: &BTreeMap<u64, Row>,
    outsiders: BTreeMap<u64, String>,
) -> Vec<Call> {
    let calls = nodes.values().map(async |node| {
        let row = rows.get(&node.id);
        let status = row.and_then(|it| it.status.as_ref().ok());
        Call {
            node: node.id,
            url: node.client_url.clone(),
            url_fault: url_fault(client, node, row).await,
            has_answered: status.is_some(),
            is_led: status.is_some_and(|it| it.leader != 0),
            stays_out_because: outsiders.get(&node.id).cloned().unwrap_or_default(),
        }
    });
    join_all(calls).await
}

async fn url_fault(client: &Client, node: &Node, row: Option<&Row>) -> Option<String> {
    let status = match row {
        None => return Some(OTHER_NODE.to_owned()),
        Some(row) if strip(&row.endpoint) == strip(&node.client_url) => row.status.clone(),
        Some(_) => {
            let client = client.with_timeout(SECOND_OPINION_WITHIN);
            client.status(&node.client_url).await
        }
    };
    match status.map(|it| it.header.unwrap_or_default()) {
        Ok(header) => {
            let is_ours = client.cluster_id().is_none_or(|it| it == header.cluster_id);
            (header.member_id != node.id || !is_ours).then(|| OTHER_NODE.to_owned())
        }
        Err(error) => Some(error.to_string()),
    }
}
