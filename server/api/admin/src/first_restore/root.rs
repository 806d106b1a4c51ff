//! Switches authentication on before a new cluster serves, for the setting `auth.found_with_root`.
//!
//! The roster's feature `auth` is set last, and is never removed. So any node can finish what another has begun, and a
//! later `auth disable` stays in force although the setting stays.

use holdfast_access::{Change, Identity, ROOT};
use holdfast_api_requests::status;
use holdfast_keyspace::roster::features;

use super::own_cluster::{OwnCluster, Refusal};
use crate::limits;

/// Why clients are refused until [`until_founded`] has ended.
pub(super) const WAITING: &str =
    "the cluster serves when it has switched authentication on (auth.found_with_root)";

/// Returns whether this node must serve no client before [`until_founded`] has ended.
pub(super) fn is_due(cluster: &OwnCluster) -> bool {
    let roster = cluster.registry.members.now();
    cluster.config.auth.found_with_root && !roster.has_feature(features::AUTH)
}

/// Adds `root` and switches authentication on, unless the cluster has used it. This node then enforces the result.
pub(super) async fn until_founded(cluster: &OwnCluster) {
    while let Err(error) = found(cluster).await {
        cluster.hold(Some(format!("{WAITING}, which is delayed: {error}")));
        tokio::time::sleep(limits::FIRST_RESTORE_POLL_INTERVAL).await;
    }
}

async fn found(cluster: &OwnCluster) -> Result<(), Refusal> {
    cluster.catch_up().await?;
    let (policies, deadline) = (&cluster.access.policies, super::deadline());
    if is_due(cluster) {
        let mut changes = Vec::new();
        // A restore may have brought `root` with its password.
        if !policies.known().record().users.contains_key(ROOT) {
            changes.push(Change::AddUser {
                user: ROOT.to_owned(),
                password_hash: String::new(),
            });
        }
        changes.push(Change::GrantRole {
            user: ROOT.to_owned(),
            role: ROOT.to_owned(),
        });
        changes.push(Change::Enable);
        policies.change(&Identity::Node, &changes, deadline).await?;
        let (names, roster) = ([features::AUTH.to_owned()], cluster.registry.members.now());
        let enabled = cluster.membership.enable(&names, &roster, deadline);
        enabled.await.map_err(status::membership)?;
    }
    // A peer may have sent the roster after the first read, so the local users can be older than the feature.
    Ok(policies.catch_up(deadline).await?)
}
