//! The `member` commands `list`, `add`, `remove`, `update` and `promote`, with the arguments and the output of etcdctl.

use clap::{Args, Subcommand};
use holdfast_client::{
    Client, ServerKind,
    proto::etcdserverpb::{Member, ResponseHeader},
};
use serde_json::{Value, json};

use super::operate::{StartCommand, forced_losses};
use crate::{
    args::lease_id,
    etcdctl,
    exit::{Code, Failure, warn},
    output::{self, Format, Screen},
};

#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members of the cluster
    List,
    /// Add a member
    Add {
        /// The name that the node will start with
        name: String,
        #[command(flatten)]
        urls: PeerUrls,
        /// Add the member as a learner, which does not vote until `member promote`
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member
    Remove(MemberId),
    /// Change the peer URLs of a member
    Update {
        #[command(flatten)]
        member: MemberId,
        #[command(flatten)]
        urls: PeerUrls,
    },
    /// Let a learner vote
    Promote(MemberId),
}

#[derive(Debug, Args)]
pub struct MemberId {
    /// The id in hexadecimal, as `member list` prints it
    #[arg(value_parser = |text: &str| lease_id(text).map(i64::cast_unsigned))]
    id: u64,
}

#[derive(Debug, Args)]
pub struct PeerUrls {
    /// The URLs at which other nodes reach the member; Holdfast accepts only one
    #[arg(long, required = true, value_delimiter = ',', value_name = "URL,...")]
    peer_urls: Vec<String>,
}

pub async fn run(
    client: &Client,
    command: MemberCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let (id, action, header, members) = match command {
        MemberCommand::List => return list(client, screen).await,
        MemberCommand::Add {
            name,
            urls,
            learner,
        } => return add(client, &name, urls.peer_urls, learner, screen).await,
        MemberCommand::Remove(MemberId { id }) => {
            let mut losses = Vec::new();
            if client.server_kind() == ServerKind::Holdfast {
                losses = forced_losses(client, id, true).await;
            }
            let answer = client.admin().member_remove(id).await?;
            losses.into_iter().for_each(warn);
            (id, "removed from", answer.header, answer.members)
        }
        MemberCommand::Update { member, urls } => {
            let answer = client
                .admin()
                .member_update(member.id, urls.peer_urls)
                .await?;
            (member.id, "updated in", answer.header, answer.members)
        }
        MemberCommand::Promote(MemberId { id }) => {
            let answer = client.admin().member_promote(id).await?;
            (id, "promoted in", answer.header, answer.members)
        }
    };
    if screen.format == Format::Json {
        screen.json(&etcdctl::convert(members_json(header, &members)))?;
    } else {
        screen.line(changed(id, action, header))?;
    }
    Ok(Code::Ok)
}

fn changed(id: u64, action: &str, header: Option<ResponseHeader>) -> String {
    let cluster = header.unwrap_or_default().cluster_id;
    format!("Member {id:16x} {action} cluster {cluster:16x}")
}

async fn add(
    client: &Client,
    name: &str,
    peer_urls: Vec<String>,
    is_learner: bool,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let answer = client
        .admin()
        .member_add(peer_urls.clone(), is_learner)
        .await?;
    let added = answer.member.unwrap_or_default();
    if screen.format == Format::Json {
        let mut document = members_json(answer.header, &answer.members);
        document["member"] = member_json(&added);
        screen.json(&etcdctl::convert(document))?;
        return Ok(Code::Ok);
    }
    let peers = answer.members.iter().flat_map(|member| {
        let is_added = member.id == added.id;
        let name = if is_added { name } else { &member.name };
        let urls = member.peer_ur_ls.iter();
        urls.map(move |url| format!("{name}={url}"))
    });
    let peers = peers.collect::<Vec<_>>().join(",");
    screen.line(changed(added.id, "added to", answer.header))?;
    screen.line("")?;
    screen.line(format!("ETCD_NAME={name:?}"))?;
    screen.line(format!("ETCD_INITIAL_CLUSTER={peers:?}"))?;
    let own = peer_urls.join(",");
    screen.line(format!("ETCD_INITIAL_ADVERTISE_PEER_URLS={own:?}"))?;
    screen.line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"")?;
    if client.server_kind() == ServerKind::Holdfast {
        screen.flush()?;
        let members = answer.members.iter();
        let start = StartCommand {
            join: members
                .filter_map(|m| m.client_ur_ls.first().cloned())
                .collect(),
            name: Some(name),
            peer_url: peer_urls.first().map(String::as_str),
            ..StartCommand::default()
        };
        warn(format_args!("start the node with:\n  {start}"));
    }
    Ok(Code::Ok)
}

fn members_json(header: Option<ResponseHeader>, members: &[Member]) -> Value {
    json!({
        "header": output::header(header.as_ref()),
        "members": members.iter().map(member_json).collect::<Value>(),
    })
}

async fn list(client: &Client, screen: &mut Screen) -> Result<Code, Failure> {
    const HEAD: [&str; 6] = [
        "ID",
        "STATUS",
        "NAME",
        "PEER ADDRS",
        "CLIENT ADDRS",
        "IS LEARNER",
    ];
    let list = client.admin().member_list().await?;
    let mut rows = list.members.iter().map(member_row);
    match screen.format {
        Format::Plain => rows.try_for_each(|row| screen.line(row.join(", ")))?,
        Format::Table => screen.rows(&HEAD, rows)?,
        Format::Json => screen.json(&etcdctl::convert(members_json(list.header, &list.members)))?,
    }
    Ok(Code::Ok)
}

fn member_row(member: &Member) -> [String; 6] {
    let status = if member.name.is_empty() {
        "unstarted"
    } else {
        "started"
    };
    [
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

fn member_json(member: &Member) -> Value {
    json!({
        "ID": member.id,
        "name": member.name,
        "peerURLs": member.peer_ur_ls,
        "clientURLs": member.client_ur_ls,
        "isLearner": member.is_learner,
    })
}
