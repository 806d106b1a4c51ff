//! Requests a membership change, and waits until the cluster has carried it out.
//!
//! A node name is resolved to an id once, at the start, because a replacement node may take over the name.

use holdfast_client::{
    Client,
    proto::v1::{ListMembersResponse, MemberState},
};
use serde_json::json;

use super::{
    AddArgs, Target,
    departure::Departure,
    member_list::{self, Listed},
};
use crate::{
    commands::{
        naming::some_of,
        operate::{
            start_command::StartCommand,
            waiting::{Pending, WaitArgs, Waiter},
        },
    },
    exit::{Code, Failure, warn},
    output::{Format, Screen},
};

/// The state of a node when a command ends.
pub struct Outcome {
    /// The member id. `None` if the node was removed earlier and only its name is known.
    id: Option<u64>,
    name: String,
    state: &'static str,
    start_command: Option<String>,
}

impl Outcome {
    fn new(node: Listed<'_>, state: &'static str) -> Self {
        Self {
            id: Some(node.id()),
            name: node.member.name.clone(),
            state,
            start_command: None,
        }
    }

    pub fn show(&self, screen: &mut Screen) -> Result<(), Failure> {
        if screen.format == Format::Json {
            return screen.json(&json!({
                "id": self.id,
                "name": self.name,
                "state": self.state,
                "start_command": self.start_command,
            }));
        }
        let state = match self.state {
            "unstarted" => "added, and has not started yet",
            "spare" | "active" => "ready",
            "learner" => "a learner",
            state => state,
        };
        let label = self.id.map(|id| member_list::label(&self.name, id));
        let label = label.as_ref().unwrap_or(&self.name);
        screen.line(format!("{label} is {state}"))
    }
}

/// Polls the member list until `pending` returns `None`, and returns the last list.
async fn until(
    client: &Client,
    mut waiter: Waiter,
    pending: impl Fn(&ListMembersResponse) -> Option<Pending>,
) -> Result<ListMembersResponse, Failure> {
    loop {
        match client.admin().node_list().await {
            Ok(list) => match pending(&list) {
                None => return Ok(list),
                Some(pending) => waiter.pause(pending).await?,
            },
            Err(error) if error.is_retryable() => waiter.pause(error.to_string()).await?,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Like [`until`], for a change that the cluster has accepted. So a failure does not mean that nothing was changed.
async fn until_done(
    client: &Client,
    waiter: Waiter,
    pending: impl Fn(&ListMembersResponse) -> Option<Pending>,
) -> Result<ListMembersResponse, Failure> {
    let done = until(client, waiter, pending).await;
    done.map_err(|failure| match failure.code() {
        Code::Unfinished => failure,
        _ => failure.after("the cluster has recorded the change, and continues with it"),
    })
}

fn waiter(action: &str, label: &str, wait: &WaitArgs) -> Waiter {
    Waiter::new(format!("{action} {label}"), wait.wait_timeout)
}

fn no_such_node(list: &ListMembersResponse, text: &str) -> Failure {
    let labels: Vec<String> = member_list::of(list).map(|listed| listed.label()).collect();
    let labels = labels.join(", ");
    let message = format!("no member has the name or id {text:?}; the members are {labels}");
    Failure::Stopped(Code::NotFound, message)
}

pub fn existing<'a>(list: &'a ListMembersResponse, text: &str) -> Result<Listed<'a>, Failure> {
    member_list::find(list, text)?.ok_or_else(|| no_such_node(list, text))
}

/// Returns the client URLs for `--join`: those of the members that are up and not leaving, except the member `except`.
fn join_urls(list: &ListMembersResponse, except: u64) -> Vec<String> {
    let up = member_list::of(list)
        .filter(|m| m.status.is_up && !m.member.is_departing() && m.id() != except);
    let urls = up.map(|listed| listed.member.client_url.clone());
    urls.collect()
}

/// Prints and flushes the command that starts a node. The user must run it before the following wait can end.
fn show_start(intro: &str, command: &str, screen: &mut Screen) -> Result<(), Failure> {
    if screen.format == Format::Json {
        warn(format_args!("{intro}\n  {command}"));
        return Ok(());
    }
    let shown = screen.line(format!("{intro}\n  {command}"));
    // The command is not done yet, so a closed pipe must not count as a success.
    let stopped = |failure: Failure| Failure::Stopped(failure.code(), failure.to_string());
    shown.and_then(|()| screen.flush()).map_err(stopped)
}

pub async fn add(
    client: &Client,
    list: &ListMembersResponse,
    args: &AddArgs,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let name = args.name.as_deref().unwrap_or_default();
    let member = client
        .admin()
        .add_node_as(name, &args.peer_url, args.role)
        .await?;
    let label = member_list::label(&member.name, member.id);
    let mut start_command = None;
    if !member.has_started() {
        let command = StartCommand {
            join: join_urls(list, member.id),
            name: Some(&member.name),
            zone: args.node_zone.as_deref(),
            role: Some(args.role.name()),
            peer_url: Some(&args.peer_url),
            client_url: args.client_url.as_deref(),
        };
        let intro = format!("Start {label} on its machine:");
        show_start(&intro, start_command.insert(command.to_string()), screen)?;
    }
    let pending = |list: &ListMembersResponse| match member_list::by_first_id(list, member.first_id)
    {
        None => Some("the member is not listed".to_owned().into()),
        Some(_) if args.wait.no_wait => None,
        Some(new) => member_list::joining(list, new),
    };
    let list = until_done(client, waiter("adding", &label, &args.wait), pending).await?;
    let new = member_list::by_first_id(&list, member.first_id);
    let new = new.expect("the wait ends only with a list that has the member");
    Ok(Outcome {
        start_command,
        ..Outcome::new(new, new.state())
    })
}

pub async fn drain(
    client: &Client,
    list: &ListMembersResponse,
    target: &Target,
    departure: Departure,
) -> Result<Outcome, Failure> {
    let node = existing(list, &target.node)?;
    departure.request(client, node.id(), false).await?;
    if target.wait.no_wait {
        return Ok(Outcome::new(node, "draining"));
    }
    let waiter = waiter("draining", &node.label(), &target.wait);
    let list = until_done(client, waiter, |list| {
        let now = member_list::by_id(list, node.id())?;
        // Also wait until every keyspace has a leader, because the replica list of a leaderless one may be stale.
        let is_done = now.state() == "drained" && list.leaderless.is_empty();
        (!is_done).then(|| member_list::moving_off(list, now))
    })
    .await?;
    let now = member_list::by_id(&list, node.id());
    Ok(Outcome::new(node, now.map_or("removed", |now| now.state())))
}

pub async fn cancel_drain(
    client: &Client,
    list: &ListMembersResponse,
    target: &Target,
) -> Result<Outcome, Failure> {
    let node = existing(list, &target.node)?;
    client.admin().cancel_drain(node.id()).await?;
    if target.wait.no_wait {
        return Ok(Outcome::new(node, "active"));
    }
    let waiter = waiter("returning", &node.label(), &target.wait);
    let list = until_done(client, waiter, |list| {
        let now = member_list::by_id(list, node.id())?;
        if [MemberState::Draining, MemberState::Leaving].contains(&now.member.state()) {
            Some("the change is not visible yet".to_owned().into())
        } else if now.status.is_up {
            member_list::joining(list, now)
        } else {
            None
        }
    })
    .await?;
    let now = member_list::by_id(&list, node.id());
    Ok(Outcome::new(node, now.map_or("removed", |now| now.state())))
}

pub async fn remove(
    client: &Client,
    list: &ListMembersResponse,
    target: &Target,
    departure: Departure,
) -> Result<Outcome, Failure> {
    match member_list::find(list, &target.node)? {
        Some(node) => remove_member(client, node, &target.wait, departure).await,
        None => already_removed(client, list, &target.node).await,
    }
}

async fn remove_member(
    client: &Client,
    node: Listed<'_>,
    wait: &WaitArgs,
    departure: Departure,
) -> Result<Outcome, Failure> {
    departure.request(client, node.id(), true).await?;
    if wait.no_wait {
        return Ok(Outcome::new(node, "leaving"));
    }
    until_done(client, waiter("removing", &node.label(), wait), |list| {
        member_list::by_id(list, node.id()).map(|now| member_list::moving_off(list, now))
    })
    .await?;
    Ok(Outcome::new(node, "removed"))
}

/// Handles a removal of a node that is not a member. Succeeds if the node was removed earlier, and fails for an unknown
/// name or id.
async fn already_removed(
    client: &Client,
    list: &ListMembersResponse,
    text: &str,
) -> Result<Outcome, Failure> {
    let id = member_list::id_in(text);
    if let Some(rejoined) = id.and_then(|id| member_list::by_first_id(list, id)) {
        let message = format!(
            "node {text} has joined again, and is now {}",
            rejoined.label()
        );
        return Err(Failure::Stopped(Code::NotFound, message));
    }
    if let Some(id) = id {
        // The cluster answers `NotFound` for a member id that it has never assigned.
        match client.admin().remove_node(id, false).await {
            Err(error) if error.code() == Some(tonic::Code::NotFound) => {
                return Err(no_such_node(list, text));
            }
            result => result?,
        }
    } else {
        let mut events = client.admin().events(None).await?.events.into_iter();
        if !events.any(|event| event.kind == "member" && event.subject == text) {
            return Err(no_such_node(list, text));
        }
    }
    Ok(Outcome {
        id,
        name: if id.is_some() { "" } else { text }.to_owned(),
        state: "removed",
        start_command: None,
    })
}

pub async fn replace(
    client: &Client,
    list: &ListMembersResponse,
    target: &Target,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    // If the replacement already has the same name, choose the node that is leaving.
    let going =
        member_list::of(list).find(|m| m.member.is_departing() && m.member.name == target.node);
    let Some(old) = going.or(member_list::find(list, &target.node)?) else {
        return already_removed(client, list, &target.node).await;
    };
    let lacks_spare = |list: &ListMembersResponse| {
        let now = member_list::by_id(list, old.id()).filter(|now| !now.member.is_departing())?;
        let keyspaces = some_of(&member_list::without_spare(list, now, true));
        (!keyspaces.is_empty()).then(|| format!("no spare node for {keyspaces}"))
    };
    if let Some(reason) = lacks_spare(list) {
        let command = StartCommand {
            join: join_urls(list, old.id()),
            zone: Some(&old.member.zone),
            role: Some(old.member.role().name()),
            ..StartCommand::default()
        };
        let intro = format!(
            "Start a node that can replace {}, with `holdfast init DIR --add {}=HOST`. \
             Or run this, with the cluster name and the TLS settings of the other nodes:",
            old.label(),
            old.member.zone
        );
        show_start(&intro, &command.to_string(), screen)?;
        let advice = "nothing was changed; start a node, and run the command again";
        if target.wait.no_wait {
            let message = format!("{reason}\n{advice}");
            return Err(Failure::Stopped(Code::Failed, message));
        }
        let waiter = waiter("replacing", &old.label(), &target.wait);
        let waiter = waiter.on_timeout(Code::Failed, advice);
        until(client, waiter, |list| lacks_spare(list).map(Pending::from)).await?;
    }
    remove_member(client, old, &target.wait, Departure::default()).await
}
