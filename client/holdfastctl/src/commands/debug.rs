//! `debug groups`: creates, drops and lists Raft groups directly, for tests and measurements. The nodes are called one
//! by one. The command stops at the first failure, and can be run again.

use clap::Subcommand;
use holdfast_client::{Client, proto::v1::NewGroup};
use serde_json::json;

use crate::{
    exit::{Code, Failure},
    output::{Format, Screen},
};

#[derive(Debug, Subcommand)]
pub enum DebugCommand {
    /// Start, drop or list groups on all nodes; they need a file `debug-groups` in their data directories
    #[command(subcommand)]
    Groups(DebugGroups),
}

#[derive(Debug, Subcommand)]
pub enum DebugGroups {
    /// Start groups with ids that no node has used
    Create {
        /// Number of groups
        #[arg(long, default_value_t = 1)]
        count: u64,
        /// Prefix of the keyspace names; the group id follows it
        #[arg(long, default_value = "debug-")]
        prefix: String,
    },
    /// Drop groups and their data
    Drop {
        /// Ids of the groups
        #[arg(required = true)]
        ids: Vec<u64>,
    },
    /// List the groups that each node runs
    List,
}

pub async fn groups(
    client: &Client,
    command: DebugGroups,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let nodes: Vec<String> = {
        let nodes = client.admin().nodes().await?.into_iter();
        nodes.map(|node| node.client_url).collect()
    };
    match command {
        DebugGroups::Create { count, prefix } => {
            let mut first = 0;
            for node in &nodes {
                first = client.admin().groups(node).await?.next_group_id.max(first);
            }
            let groups = (first..first + count).map(|id| NewGroup {
                id,
                keyspace: format!("{prefix}{id}"),
                voters: Vec::new(),
            });
            let groups: Vec<NewGroup> = groups.collect();
            for node in &nodes {
                client
                    .admin()
                    .debug_create_groups(node, groups.clone())
                    .await?;
            }
            match screen.format {
                Format::Json => {
                    let ids: Vec<u64> = groups.iter().map(|group| group.id).collect();
                    screen.json(&json!({ "groups": ids }))?;
                }
                Format::Plain | Format::Table => {
                    for group in groups {
                        screen.line(format!("{} {}", group.id, group.keyspace))?;
                    }
                }
            }
        }
        DebugGroups::Drop { ids } => {
            for node in &nodes {
                let response = client.admin().groups(node).await?.groups;
                let here = |id: &u64| response.iter().any(|group| group.id == *id);
                let here: Vec<u64> = ids.iter().copied().filter(here).collect();
                client.admin().debug_drop_groups(node, here).await?;
            }
        }
        DebugGroups::List => {
            for node in &nodes {
                let response = client.admin().groups(node).await?;
                for group in response.groups {
                    screen.line(format!(
                        "node {} group {} {} leader {} term {}",
                        response.node_id, group.id, group.keyspace, group.leader, group.term
                    ))?;
                }
            }
        }
    }
    Ok(Code::Ok)
}
