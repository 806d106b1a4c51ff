//! status: the whole cluster at a glance, or one side of it.
//!
//! ```text
//!   one node ─▶ what is placed where, distances, risks ─┐
//!   every node, at the same time ─▶ its own state,      ├─▶ topology (topology.rs), or endpoints (endpoints.rs)
//!               what it sees of the others ─────────────┘   or peers (../peers.rs), and an exit code
//! ```
//!
//! etcd has no zones and no placement; of its nodes the endpoints are shown.

mod backups;
mod endpoints;
mod topology;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Duration,
};

use holdfast_client::{
    Client, Error, ErrorKind,
    proto::{
        etcdserverpb::{HashKvResponse, StatusResponse},
        v1::{Node, NodeHealth, OverviewResponse},
    },
};
use serde_json::json;
use tokio::task::JoinHandle;

use self::backups::Backups;
use super::{
    cluster::nodes,
    operate::Notes,
    peers::{self, Seen},
};
use crate::{
    args::StatusArgs,
    exit::{Code, Failure, warn},
    output::{Format, Screen},
};

/// How long a node is waited for that others hold for dead.
const DOWN_ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// What is known of one node.
struct Row {
    endpoint: String,
    zone: String,
    status: Result<StatusResponse, Error>,
    /// The revision asked for, and the answer.
    hash: Option<(i64, Result<HashKvResponse, Error>)>,
    /// What it sees of the others, if it answers.
    seen: Seen,
}

/// Asks for the placement of everything; nothing where the server has none to tell.
pub async fn overview(client: &Client) -> Option<Result<OverviewResponse, Error>> {
    match client.placement_overview().await {
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => None,
        told => Some(told),
    }
}

pub async fn status(
    client: &Client,
    given: &[String],
    args: &StatusArgs,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let (nodes, overview) = tokio::join!(nodes(client), overview(client));
    let nodes = nodes?;
    let placement = match overview {
        None if args.check => {
            let what = "--check: this server has no placement, so it does not know what is at risk";
            return Err(Failure::usage(what));
        }
        None => None,
        Some(Ok(overview)) => Some(overview),
        // Whether anything is at risk is what was asked.
        Some(Err(error)) if args.check => return Err(error.into()),
        Some(Err(error)) => {
            eprintln!("holdfastctl: where keyspaces are placed is not known: {error}");
            None
        }
    };
    let (rows, notes, backups) = tokio::join!(
        ask_all(client, given, &nodes, placement.as_ref()),
        Notes::ask(client, &nodes),
        Backups::ask(client, placement.is_some())
    );
    let mut rows = rows?;
    if args.hash {
        add_hashes(client, &mut rows).await;
    }
    match (&placement, screen.format) {
        (_, Format::Json) => {
            let nodes: Vec<_> = rows.values().map(endpoints::json).collect();
            let placement = placement.as_ref().map(topology::json);
            screen.json(
                &json!({ "nodes": nodes, "placement": placement, "membership": notes.json(), "warnings": notes.warnings, "backups": backups.json() }),
            )?;
        }
        _ if args.peers => {
            let seen = rows.iter().map(|(id, row)| match &row.status {
                Ok(_) => (*id, row.seen.clone()),
                Err(error) => (*id, Some(Err(error.clone()))),
            });
            notes.lines().into_iter().for_each(warn);
            peers::show(&seen.collect::<Vec<_>>(), screen)?;
        }
        (Some(placement), _) if !args.raft && !args.hash => {
            topology::show(placement, &rows, screen)?;
            [backups.lines(), notes.lines()]
                .concat()
                .iter()
                .try_for_each(|note| screen.line(note))?;
        }
        _ => {
            notes.lines().into_iter().for_each(warn);
            endpoints::show(&rows, args.hash, screen)?;
        }
    }
    Ok(code(&rows, placement.as_ref(), &backups, args.check))
}

/// What the program ends with.
fn code(
    rows: &BTreeMap<u64, Row>,
    placement: Option<&OverviewResponse>,
    backups: &Backups,
    check: bool,
) -> Code {
    let reached = rows.values().filter(|row| row.status.is_ok()).count();
    let at_risk = placement.is_some_and(|seen| seen.keyspaces.iter().any(|k| !k.risks.is_empty()));
    match reached {
        0 => Code::Unreachable,
        _ if check && (at_risk || backups.has_problem()) => Code::AtRisk,
        n if n == rows.len() => Code::Ok,
        _ => Code::Failed,
    }
}

/// Answers in the order of the questions, which are asked at the same time.
async fn together<T: Send + 'static>(
    questions: impl Iterator<Item = impl Future<Output = T> + Send + 'static>,
) -> Vec<T> {
    let asked: Vec<JoinHandle<T>> = questions.map(tokio::spawn).collect();
    let mut answers = Vec::with_capacity(asked.len());
    for answer in asked {
        answers.push(answer.await.expect("a question does not panic"));
    }
    answers
}

/// Asks every node for itself, by id. One that does not answer holds up nobody else.
async fn ask_all(
    client: &Client,
    given: &[String],
    nodes: &BTreeMap<u64, Node>,
    placement: Option<&OverviewResponse>,
) -> Result<BTreeMap<u64, Row>, Failure> {
    let mut endpoints: Vec<String> = given.to_vec();
    match nodes.is_empty() {
        true => {
            let members = client.members().await?.into_iter();
            endpoints.extend(members.flat_map(|m| m.client_ur_ls.into_iter().take(1)));
        }
        false => endpoints.extend(nodes.values().map(|node| node.client_url.clone())),
    }
    let members = placement.into_iter().flat_map(|seen| &seen.nodes);
    let down = members.filter(|node| node.health() == NodeHealth::Down);
    let down: Vec<&str> = down
        .filter_map(|node| Some(strip(&nodes.get(&node.id)?.client_url)))
        .collect();
    let asked = endpoints.into_iter().map(|endpoint| {
        let client = match down.contains(&strip(&endpoint)) {
            true => client.with_timeout(DOWN_ANSWERS_WITHIN),
            false => client.clone(),
        };
        async move {
            let status = client.status(&endpoint).await;
            let seen = match status.is_ok() {
                true => peers::ask(&client, &endpoint).await,
                false => None,
            };
            (endpoint, status, seen)
        }
    });
    let mut rows = BTreeMap::new();
    for (order, (endpoint, status, seen)) in together(asked).await.into_iter().enumerate() {
        // A node of another cluster may have the same member id as one of ours.
        let header = status.as_ref().ok().and_then(|status| status.header);
        if header
            .zip(client.cluster_id())
            .is_some_and(|(header, ours)| header.cluster_id != ours)
        {
            continue;
        }
        let seen_as = match &status {
            Ok(status) => status.header.map_or(0, |h| h.member_id),
            // Nobody there: the list of nodes may say who should be.
            Err(_) => {
                let mut nodes = nodes.values();
                let node = nodes.find(|n| strip(&n.client_url) == strip(&endpoint));
                node.map_or(order as u64, |node| node.id)
            }
        };
        let zone = nodes.get(&seen_as).map(|node| node.zone.clone());
        let row = Row {
            endpoint,
            zone: zone.unwrap_or_default(),
            status,
            hash: None,
            seen,
        };
        // A node may be known under two addresses: the one that answers is shown.
        match rows.entry(seen_as) {
            Entry::Vacant(slot) => {
                slot.insert(row);
            }
            Entry::Occupied(mut slot) if slot.get().status.is_err() => {
                slot.insert(row);
            }
            Entry::Occupied(_) => {}
        }
    }
    Ok(rows)
}

fn strip(url: &str) -> &str {
    let url = url.trim_start_matches("https://");
    url.trim_start_matches("http://").trim_end_matches('/')
}

/// The revision that a node has of the keyspace, if it answered and has a replica.
fn revision_of(row: &Row) -> Option<i64> {
    let revision = row.status.as_ref().ok()?.header?.revision;
    // A node without a replica names revision 0.
    (revision > 0).then_some(revision)
}

/// Hashes of every replica at the highest revision that all of them have.
async fn add_hashes(client: &Client, rows: &mut BTreeMap<u64, Row>) {
    let Some(revision) = rows.values().filter_map(revision_of).min() else {
        return;
    };
    for row in rows.values_mut().filter(|row| revision_of(row).is_some()) {
        row.hash = Some((revision, client.hash_kv(&row.endpoint, revision).await));
    }
}
