//! The commands `members` and `move-leader`.

use std::collections::BTreeMap;

use holdfast_client::{Client, Error, ErrorKind, proto::v1::Node};
use serde_json::json;

use crate::{
    args::MoveLeaderArgs,
    exit::{Code, Failure},
    output::{self, Format, Screen, id},
};

/// Returns the nodes by id. The map is empty if the server does not support the node list, as with etcd.
pub async fn nodes(client: &Client) -> Result<BTreeMap<u64, Node>, Error> {
    match client.admin().nodes().await {
        Ok(nodes) => Ok(nodes.into_iter().map(|node| (node.id, node)).collect()),
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => Ok(BTreeMap::new()),
        Err(error) => Err(error),
    }
}

pub async fn members(client: &Client, screen: &mut Screen) -> Result<Code, Failure> {
    let nodes = nodes(client).await?;
    let members = client.admin().members().await?;
    let zone = |id: u64| nodes.get(&id).map_or("", |node| &node.zone);
    let mut table = output::table(["id", "name", "zone", "peer", "client", "learner"]);
    let mut list = Vec::new();
    for m in &members {
        let cells = [
            id(m.id),
            m.name.clone(),
            zone(m.id).to_owned(),
            m.peer_ur_ls.join(","),
            m.client_ur_ls.join(","),
            m.is_learner.to_string(),
        ];
        match screen.format {
            Format::Plain => screen.line(cells.join("\t"))?,
            Format::Table => {
                table.add_row(cells);
            }
            Format::Json => list.push(json!({
                "id": m.id,
                "name": m.name,
                "zone": zone(m.id),
                "peer_urls": m.peer_ur_ls,
                "client_urls": m.client_ur_ls,
                "is_learner": m.is_learner,
            })),
        }
    }
    match screen.format {
        Format::Plain => {}
        Format::Table => screen.table(&table)?,
        Format::Json => screen.json(&json!(list))?,
    }
    Ok(Code::Ok)
}

/// Returns the leader's id as reported by the first node that answers, or 0.
async fn current_leader(client: &Client) -> u64 {
    for endpoint in client.endpoints() {
        if let Ok(status) = client.admin().status(&endpoint.url).await {
            return status.leader;
        }
    }
    0
}

pub async fn move_leader(
    client: &Client,
    args: &MoveLeaderArgs,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    if screen.like_etcdctl && screen.format != Format::Json {
        let old = current_leader(client).await;
        let new = client.admin().transfer_leader(args.node).await?;
        screen.line(format!("Leadership transferred from {old:x} to {new:x}"))?;
        return Ok(Code::Ok);
    }
    let leader = client.admin().transfer_leader(args.node).await?;
    match screen.format {
        Format::Json => screen.json(&json!({ "leader": leader }))?,
        Format::Plain | Format::Table => screen.line(format!("leader: {}", id(leader)))?,
    }
    Ok(Code::Ok)
}
