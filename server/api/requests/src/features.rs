//! Enables features of the cluster, at an operator's request or before authentication is switched on.

use std::time::Instant;

use holdfast_identity::DataDir;
use holdfast_proto::v1::Roster;
use holdfast_transport::roster_exchange::Gossip;
use tonic::Status;

use crate::status;

/// Enables the named features if every node supports the last one in the list.
pub async fn enable_features(
    gossip: &Gossip,
    data: &DataDir,
    names: &[String],
    deadline: Instant,
) -> Result<(), Status> {
    let initial = poll_nodes(gossip, data, names.last().map_or("", String::as_str)).await?;
    let enabled = gossip.membership.enable(names, &initial, deadline).await;
    enabled.map_err(status::membership)
}

/// Checks that every node supports a feature. Returns the member list, with the id of each node's data directory
/// (its incarnation) filled in.
async fn poll_nodes(gossip: &Gossip, data: &DataDir, feature: &str) -> Result<Roster, Status> {
    let mut roster = (*gossip.membership.registry.members.now()).clone();
    for id in roster.nodes().map(|member| member.id).collect::<Vec<_>>() {
        let incarnation = if id == gossip.sender.node_id {
            data.identity().incarnation
        } else {
            let refusal = |why: &dyn std::fmt::Display| {
                Status::failed_precondition(format!(
                    "holdfast: node {id} does not confirm that it knows the feature {feature}: {why}. Every node must \
                 be up and upgraded"
                ))
            };
            let news = gossip
                .exchange_with(id, roster.version)
                .await
                .map_err(|error| refusal(&error))?;
            if !news.features.iter().any(|known| known == feature) {
                return Err(refusal(&"it runs an older version"));
            }
            // A node that has lost its data also answers. Prefer the recorded incarnation, because the member id
            // belongs to the original data directory.
            data.known_peer(id).unwrap_or(news.incarnation)
        };
        let members = roster.members.iter_mut();
        members
            .filter(|member| member.id == id)
            .for_each(|member| member.incarnation = incarnation);
    }
    Ok(roster)
}
