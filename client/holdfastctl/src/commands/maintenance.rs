//! The commands `alarm`, `defrag` and `endpoint`, with the output of etcdctl.
//!
//! `defrag` and `endpoint` call each node separately. If a node fails, they report it and continue with the others.

use std::time::Instant;

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use holdfast_client::{
    AlarmAction, AlarmType, Client, Error,
    proto::etcdserverpb::{AlarmMember, StatusResponse},
};
use serde_json::{Value, json};

use crate::{
    args::Global,
    etcdctl,
    exit::{Code, Failure, warn},
    output::{self, Format, Screen},
};

#[derive(Debug, Subcommand)]
pub enum AlarmCommand {
    /// List the active alarms
    List,
    /// Clear all alarms
    Disarm,
}

#[derive(Debug, Args)]
pub struct Targets {
    /// Ask all members of the cluster instead of the given endpoints
    #[arg(long, global = true)]
    cluster: bool,
}

#[derive(Debug, Args)]
pub struct EndpointArgs {
    #[command(subcommand)]
    command: EndpointCommand,
    #[command(flatten)]
    targets: Targets,
}

#[derive(Debug, Subcommand)]
enum EndpointCommand {
    /// Check that each endpoint serves a linearizable read and has no alarm
    Health,
    /// Show the version, size and Raft state of each endpoint
    Status,
    /// Show a hash of the data of each endpoint
    Hashkv {
        /// Hash the data up to this revision; 0 means the current one
        #[arg(long, default_value_t = 0, value_name = "REVISION")]
        rev: i64,
    },
}

pub async fn alarm(
    client: &Client,
    command: AlarmCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let mut response = client
        .admin()
        .alarm(AlarmAction::Get, AlarmType::None, 0)
        .await?;
    if let AlarmCommand::Disarm = command {
        for active in std::mem::take(&mut response.alarms) {
            let cleared =
                client
                    .admin()
                    .alarm(AlarmAction::Deactivate, active.alarm(), active.member_id);
            match cleared.await {
                Ok(cleared) => response.alarms.extend(cleared.alarms),
                Err(error) if response.alarms.is_empty() => return Err(error.into()),
                Err(error) => {
                    let done = String::from_iter(response.alarms.iter().map(alarm_line));
                    return Err(Failure::from(error).after(format_args!("cleared {done}")));
                }
            }
        }
    }
    if screen.format != Format::Json {
        for alarm in &response.alarms {
            screen.line(alarm_line(alarm))?;
        }
        return Ok(Code::Ok);
    }
    let like_etcdctl = screen.like_etcdctl;
    let alarms = response.alarms.iter().map(|alarm| {
        if like_etcdctl {
            json!({ "memberID": alarm.member_id, "alarm": alarm.alarm })
        } else {
            json!({ "member_id": alarm.member_id, "alarm": alarm.alarm().as_str_name() })
        }
    });
    let header = output::header(response.header.as_ref());
    screen.response(|_| json!({ "header": header, "alarms": alarms.collect::<Value>() }))?;
    Ok(Code::Ok)
}

fn alarm_line(alarm: &AlarmMember) -> String {
    let name = alarm.alarm().as_str_name();
    format!("memberID:{} alarm:{name} ", alarm.member_id)
}

impl Targets {
    /// Returns a client and the endpoints to call. Does not wait for a connection, because all endpoints may be down.
    async fn resolve(&self, global: &Global) -> Result<(Client, Vec<String>), Failure> {
        let client = global.client().connect_lazy()?;
        if !self.cluster {
            return Ok((client, global.endpoints.clone()));
        }
        let members = client.admin().members().await?.into_iter();
        Ok((
            client,
            members.flat_map(|member| member.client_ur_ls).collect(),
        ))
    }
}

pub async fn defrag(
    global: &Global,
    targets: &Targets,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let (client, endpoints) = targets.resolve(global).await?;
    let (mut failed, mut shown) = (0, Ok(()));
    // Defragment one node at a time, because an etcd node serves no requests meanwhile.
    for endpoint in &endpoints {
        match client.admin().defragment(endpoint).await {
            Ok(_) => {
                // A closed output must not end the command before the last node.
                let line = screen.line(format!("Finished defragmenting etcd member[{endpoint}]"));
                shown = shown.and(line).and(screen.flush());
            }
            Err(error) => {
                warn(format_args!("cannot defragment {endpoint}: {error}"));
                failed += 1;
            }
        }
    }
    match failed {
        0 => shown.map(|()| Code::Ok),
        _ if failed == endpoints.len() => Ok(Code::Failed),
        _ => Ok(Code::Partial),
    }
}

/// The response of one endpoint, as table cells and as JSON.
type Row = (Vec<String>, Value);

pub async fn endpoint(
    global: &Global,
    args: &EndpointArgs,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let (client, endpoints) = args.targets.resolve(global).await?;
    let (client, asked) = (&client, endpoints.iter());
    let (head, answers): (&[&str], _) = match args.command {
        EndpointCommand::Health => return health(client, &endpoints, screen).await,
        EndpointCommand::Status => (
            &STATUS_HEAD,
            join_all(asked.map(|endpoint| status(client, endpoint))).await,
        ),
        EndpointCommand::Hashkv { rev } => (
            &["ENDPOINT", "HASH"],
            join_all(asked.map(|endpoint| hash(client, endpoint, rev))).await,
        ),
    };
    let mut code = Code::Ok;
    let mut rows = Vec::new();
    for (endpoint, answer) in endpoints.iter().zip(answers) {
        match answer {
            Ok(row) => rows.push(row),
            Err(error) => {
                warn(format_args!("cannot query {endpoint}: {error}"));
                code = Code::Failed;
            }
        }
    }
    let mut rows = rows.into_iter();
    match screen.format {
        Format::Plain => rows.try_for_each(|(cells, _)| screen.line(cells.join(", ")))?,
        Format::Table => show_table(head, rows.map(|(cells, _)| cells), screen)?,
        Format::Json => screen.json(&etcdctl::convert(rows.map(|(_, json)| json).collect()))?,
    }
    Ok(code)
}

/// Prints a table without wrapping, so that scripts can match its rows.
fn show_table(
    head: &[&str],
    rows: impl Iterator<Item = Vec<String>>,
    screen: &mut Screen,
) -> Result<(), Failure> {
    let mut table = output::table(head);
    table.set_content_arrangement(comfy_table::ContentArrangement::Disabled);
    screen.table(table.add_rows(rows))
}

const STATUS_HEAD: [&str; 10] = [
    "ENDPOINT",
    "ID",
    "VERSION",
    "DB SIZE",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
];

async fn status(client: &Client, endpoint: &str) -> Result<Row, Error> {
    let status = client.admin().status(endpoint).await?;
    let member_id = status.header.unwrap_or_default().member_id;
    let cells = vec![
        endpoint.to_owned(),
        format!("{member_id:x}"),
        status.version.clone(),
        decimal_size(status.db_size),
        (status.leader == member_id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
    ];
    Ok((
        cells,
        json!({ "Endpoint": endpoint, "Status": status_json(&status) }),
    ))
}

fn status_json(status: &StatusResponse) -> Value {
    json!({
        "header": output::header(status.header.as_ref()),
        "version": status.version,
        "holdfastVersion": status.holdfast_version,
        "dbSize": status.db_size,
        "dbSizeInUse": status.db_size_in_use,
        "leader": status.leader,
        "raftIndex": status.raft_index,
        "raftTerm": status.raft_term,
        "raftAppliedIndex": status.raft_applied_index,
        "errors": status.errors,
        "isLearner": status.is_learner,
    })
}

/// Formats a size in decimal units (kB, MB), as etcdctl does.
fn decimal_size(bytes: i64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let exponent = bytes.checked_ilog(1000).unwrap_or(0);
    let scaled = bytes as f64 / 1000_f64.powi(exponent as i32);
    let decimals = usize::from(exponent > 0 && scaled < 9.95);
    format!("{scaled:.decimals$} {}", units[exponent as usize])
}

async fn hash(client: &Client, endpoint: &str, revision: i64) -> Result<Row, Error> {
    let hash = client.admin().hash_kv(endpoint, revision).await?;
    let json = json!({
        "header": output::header(hash.header.as_ref()),
        "hash": hash.hash,
        "compact_revision": hash.compact_revision,
    });
    let cells = vec![endpoint.to_owned(), hash.hash.to_string()];
    Ok((cells, json!({ "Endpoint": endpoint, "HashKV": json })))
}

/// Checks the health of one endpoint. Returns how long the check took, and the problem if there is one.
async fn check(client: &Client, endpoint: &str) -> (String, Option<String>) {
    let begun = Instant::now();
    let read = client.admin().check_health(endpoint).await;
    let took = format!("{:?}", begun.elapsed());
    if let Err(error) = read {
        return (took, Some(error.to_string()));
    }
    let problem = match client
        .admin()
        .alarm(AlarmAction::Get, AlarmType::None, 0)
        .await
    {
        Ok(response) => {
            let names = response
                .alarms
                .iter()
                .map(|alarm| alarm.alarm().as_str_name());
            let names = names.collect::<Vec<_>>().join(" ");
            (!names.is_empty()).then(|| format!("Active Alarm(s): {names}"))
        }
        Err(error) => Some(format!("cannot list the alarms: {error}")),
    };
    (took, problem)
}

async fn health(
    client: &Client,
    endpoints: &[String],
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let checks = join_all(endpoints.iter().map(|endpoint| check(client, endpoint))).await;
    let results = endpoints.iter().zip(&checks);
    match screen.format {
        Format::Plain => {
            for (endpoint, (took, problem)) in results {
                match problem {
                    None => screen.line(format!(
                        "{endpoint} is healthy: successfully committed proposal: took = {took}"
                    ))?,
                    Some(problem) => warn(format_args!("{endpoint} is unhealthy: {problem}")),
                }
            }
        }
        Format::Table => {
            let rows = results.map(|(endpoint, (took, problem))| {
                let is_healthy = problem.is_none().to_string();
                vec![
                    endpoint.clone(),
                    is_healthy,
                    took.clone(),
                    problem.clone().unwrap_or_default(),
                ]
            });
            show_table(&["ENDPOINT", "HEALTH", "TOOK", "ERROR"], rows, screen)?;
        }
        Format::Json => {
            let rows = results.map(|(endpoint, (took, problem))| {
                let mut row =
                    json!({ "endpoint": endpoint, "health": problem.is_none(), "took": took });
                if let Some(problem) = problem {
                    row["error"] = json!(problem);
                }
                row
            });
            screen.json(&rows.collect())?;
        }
    }
    let is_healthy = checks.iter().all(|(_, problem)| problem.is_none());
    Ok(if is_healthy { Code::Ok } else { Code::Failed })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_units() {
        let shown = [0, 999, 1_500, 20_480, 2_100_000_000].map(decimal_size);
        assert_eq!(shown, ["0 B", "999 B", "1.5 kB", "20 kB", "2.1 GB"]);
    }
}
