//! The `node` commands: `list`, `add`, `drain`, `remove` and `replace`.

mod change;
mod departure;
pub(super) mod member_list;

use clap::{Args, Subcommand};
use holdfast_client::{
    Client,
    proto::v1::{ListMembersResponse, MemberRole},
};
use serde_json::{Value, json};

pub use self::departure::forced_losses;
use self::{departure::Departure, member_list::Listed};
use super::{autopilot::pause_note, start_command::host_and_port, waiting::WaitArgs};
use crate::{
    commands::naming::{self, some_of},
    exit::{Code, Failure, warn},
    output::{self, Format, Screen, id},
};

pub const EXAMPLES: &str = "\
Every change is safe to interrupt and to repeat. Typical changes:
  holdfastctl node add http://10.0.4.5:2380 --name db4 --node-zone zone-a
  holdfastctl node drain db1
  holdfastctl node remove db1 --dry-run
  holdfastctl node remove db1
  holdfastctl node replace db2

Examples:
  holdfastctl node list
  holdfastctl node drain node-3 --cancel";

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the nodes with their state and their replicas
    List,
    /// Reserve an id for a new node, print the command that starts it, and wait until it has caught up
    Add(AddArgs),
    /// Move all replicas off a node; it stays a member and forwards requests
    Drain {
        #[command(flatten)]
        target: Target,
        /// Allow replicas on the node again; this also stops a removal
        #[arg(long, conflicts_with_all = ["force", "dry_run"])]
        cancel: bool,
        #[command(flatten)]
        departure: Departure,
    },
    /// Move all replicas off a node, and remove it from the cluster
    Remove {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        departure: Departure,
    },
    /// Wait until a healthy node can take the place of this one, and then remove it
    ///
    /// If there is no such node, this prints the command that starts one. Every keyspace keeps its number of voters and
    /// of zones.
    Replace(Target),
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// The URL at which other nodes will reach the node
    #[arg(value_parser = url)]
    peer_url: String,
    /// The name of the node [default: node-ID]
    #[arg(long)]
    name: Option<String>,
    /// The zone of the node, for the printed command
    #[arg(long, value_name = "ZONE")]
    node_zone: Option<String>,
    /// The role of the node: full, arbiter or reader
    #[arg(long, value_parser = role, default_value = "full")]
    role: MemberRole,
    /// The URL for clients, for the printed command [default: the peer URL with its port minus 1]
    #[arg(long, value_parser = url, value_name = "URL")]
    client_url: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
pub struct Target {
    /// The name or the id of the node
    node: String,
    #[command(flatten)]
    wait: WaitArgs,
}

fn role(text: &str) -> Result<MemberRole, &'static str> {
    let roles = [MemberRole::Full, MemberRole::Arbiter, MemberRole::Reader];
    let found = roles.into_iter().find(|role| role.name() == text);
    found.ok_or("write full, arbiter or reader")
}

fn url(text: &str) -> Result<String, String> {
    if host_and_port(text).is_none() {
        Err("write it as http://HOST:PORT".to_owned())
    } else if text.contains("://") {
        Ok(text.trim_end_matches('/').to_owned())
    } else {
        Ok(format!("http://{text}"))
    }
}

pub async fn run(
    client: &Client,
    command: NodeCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let list = client.admin().node_list().await?;
    let outcome = match command {
        NodeCommand::List => return show(&list, screen).map(|()| Code::Ok),
        NodeCommand::Add(args) => change::add(client, &list, &args, screen).await?,
        NodeCommand::Drain {
            target,
            cancel: true,
            ..
        } => change::cancel_drain(client, &list, &target).await?,
        NodeCommand::Drain {
            target, departure, ..
        } if departure.dry_run => {
            let node = change::existing(&list, &target.node)?;
            return departure.show(client, node, false, screen).await;
        }
        NodeCommand::Drain {
            target, departure, ..
        } => change::drain(client, &list, &target, departure).await?,
        NodeCommand::Remove { target, departure } if departure.dry_run => {
            let node = change::existing(&list, &target.node)?;
            return departure.show(client, node, true, screen).await;
        }
        NodeCommand::Remove { target, departure } => {
            change::remove(client, &list, &target, departure).await?
        }
        NodeCommand::Replace(target) => change::replace(client, &list, &target, screen).await?,
    };
    outcome.show(screen)?;
    Ok(Code::Ok)
}

fn show(list: &ListMembersResponse, screen: &mut Screen) -> Result<(), Failure> {
    if screen.format == Format::Json {
        return screen.json(&json!({
            "cluster_id": list.cluster_id,
            "answered_by": list.node_id,
            "paused_for_ms": list.paused_for_ms,
            "is_settled": list.is_settled,
            "leaderless": list.leaderless,
            "nodes": member_list::of(list).map(node_json).collect::<Value>(),
        }));
    }
    let head = [
        "id",
        "name",
        "zone",
        "address",
        "state",
        "health",
        "votes",
        "leads",
        "behind in",
    ];
    screen.rows(&head, member_list::of(list).map(|listed| row(list, listed)))?;
    screen.flush()?;
    pause_note(list.paused_for_ms).into_iter().for_each(warn);
    if !list.leaderless.is_empty() {
        warn(format_args!("no leader in {}", some_of(&list.leaderless)));
    }
    Ok(())
}

fn row(list: &ListMembersResponse, listed: Listed<'_>) -> [String; 9] {
    let Listed { member, status } = listed;
    let health = if !listed.member.has_started() {
        String::new()
    } else if !status.is_up {
        format!("down {}", output::time(status.down_ms))
    } else if status.is_degraded {
        "degraded".to_owned()
    } else {
        "up".to_owned()
    };
    let replicas = status.replicas.iter();
    let behind = replicas.clone().filter(|r| status.is_up && !r.is_caught_up);
    let behind = behind.filter(|r| !list.leaderless.contains(&r.keyspace));
    let behind: Vec<String> = behind.map(|r| r.keyspace.clone()).collect();
    [
        id(member.id),
        member.name.clone(),
        member.zone.clone(),
        member.client_url.trim_start_matches("http://").to_owned(),
        naming::with_role(listed.state(), member.role()),
        health,
        replicas.clone().filter(|r| r.is_voter).count().to_string(),
        replicas.filter(|r| r.is_leader).count().to_string(),
        some_of(&behind),
    ]
}

fn node_json(listed: Listed<'_>) -> Value {
    let Listed { member, status } = listed;
    let replicas = status.replicas.iter().map(|replica| {
        json!({
            "keyspace": replica.keyspace,
            "is_voter": replica.is_voter,
            "is_leader": replica.is_leader,
            "is_caught_up": replica.is_caught_up,
            "lag_entries": replica.lag_entries,
        })
    });
    json!({
        "id": member.id,
        "first_id": member.first_id,
        "name": member.name,
        "zone": member.zone,
        "peer_url": member.peer_url,
        "client_url": member.client_url,
        "role": member.role().name(),
        "state": listed.state(),
        "is_up": status.is_up,
        "is_degraded": status.is_degraded,
        "down_ms": status.down_ms,
        "replicas": replicas.collect::<Value>(),
    })
}
