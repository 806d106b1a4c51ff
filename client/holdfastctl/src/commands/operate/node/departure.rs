//! Requests a drain or a removal, or shows what it would do.

use clap::Args;
use holdfast_client::{
    Client, Error,
    proto::v1::{DepartureEffect, PlanDepartureRequest},
};
use serde_json::{Value, json};

use super::member_list::Listed;
use crate::{
    exit::{Code, Failure, warn},
    output::{Format, Screen, id},
};

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Departure {
    /// Proceed even if a keyspace then survives less, or loses a zone that it names; a quorum is never given up
    #[arg(long)]
    force: bool,
    /// Show the new voters of each keyspace and what it would lose, or the refusal, but change nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// Returns a line for each keyspace that loses something if this node is forced out. It is empty if the cluster has no
/// plan for that.
pub async fn forced_losses(client: &Client, id: u64, is_removal: bool) -> Vec<String> {
    let forced = Departure {
        force: true,
        dry_run: false,
    };
    let effects = forced.plan(client, id, is_removal).await;
    let effects = effects.unwrap_or_default().into_iter();
    let harmed = effects.filter(|it| !it.losses.is_empty());
    harmed
        .map(|it| {
            format!(
                "warning: keyspace {}: {}",
                it.keyspace,
                it.losses.join("; ")
            )
        })
        .collect()
}

impl Departure {
    async fn plan(
        self,
        client: &Client,
        id: u64,
        is_removal: bool,
    ) -> Result<Vec<DepartureEffect>, Error> {
        let request = PlanDepartureRequest {
            id,
            is_removal,
            force: self.force,
        };
        client.admin().plan_departure(request).await
    }

    /// Asks the cluster to drain or remove a node, and prints what each keyspace loses by that.
    pub async fn request(self, client: &Client, id: u64, is_removal: bool) -> Result<(), Error> {
        // Without `force`, the cluster refuses any loss. If it refuses the plan, the request gets the same answer.
        let mut losses = Vec::new();
        if self.force {
            losses = forced_losses(client, id, is_removal).await;
        }
        if is_removal {
            client.admin().remove_node(id, self.force).await?;
        } else {
            client.admin().drain_node(id, self.force).await?;
        }
        losses.into_iter().for_each(warn);
        Ok(())
    }

    /// Prints the dry run.
    pub async fn show(
        self,
        client: &Client,
        node: Listed<'_>,
        is_removal: bool,
        screen: &mut Screen,
    ) -> Result<Code, Failure> {
        let effects = self.plan(client, node.id(), is_removal).await?;
        if screen.format == Format::Json {
            let keyspaces = effects.iter().map(|it| {
                json!({
                    "name": it.keyspace,
                    "voters_before": it.voters_before,
                    "voters_after": it.voters_after,
                    "losses": it.losses,
                })
            });
            screen.json(&json!({
                "id": node.id(),
                "name": node.member.name,
                "is_dry_run": true,
                "keyspaces": keyspaces.collect::<Value>(),
            }))?;
            return Ok(Code::Ok);
        }
        let ids = |nodes: &[u64]| Vec::from_iter(nodes.iter().copied().map(id)).join(",");
        let rows = effects.iter().map(|it| {
            let (before, after) = (ids(&it.voters_before), ids(&it.voters_after));
            [it.keyspace.clone(), before, after, it.losses.join("; ")]
        });
        if !effects.is_empty() {
            screen.rows(&["keyspace", "voters", "voters afterwards", "loss"], rows)?;
        }
        let state = if is_removal { "removed" } else { "drained" };
        screen.line(format!(
            "{} would be {state}; nothing was changed",
            node.label()
        ))?;
        Ok(Code::Ok)
    }
}
