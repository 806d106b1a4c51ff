//! `rolling-restart`: runs the user's restart command for one node at a time.
//!
//! ```text
//!   all healthy? ─▶ command ─▶ node is up again? ─▶ caught up? ─▶ all healthy for a while, no new risk? ─▶ next node
//! ```
//!
//! A restart is detected by the node's uptime. The command gets the node's details only as environment variables.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    io,
    time::{Duration, Instant},
};

use clap::Args;
use holdfast_client::{
    Client, ServerKind,
    proto::v1::{Node, PeerState},
};
use serde_json::{Value, json};
use tokio::{process::Command, time::timeout};

use super::{
    node::member_list,
    readiness::ClusterState,
    slo::require_budgets,
    start_command::{host_and_port, quote},
    waiting::{Pending, Waiter, whole_time},
};
use crate::{
    args::duration,
    exit::{Code, Failure, warn},
    output::{Format, Screen, id},
    signals::Signals,
};

pub const EXAMPLES: &str = r#"The command runs in `sh`. It gets the node in NODE_ID, NODE_NAME, NODE_ZONE,
NODE_HOST, NODE_CLIENT_URL and NODE_PEER_URL.

Examples:
  holdfastctl rolling-restart --dry-run \
    --command 'ssh "$NODE_HOST" sudo systemctl restart holdfast'"#;

const NOTHING_MORE: &str = "no further node was touched";

#[derive(Debug, Args)]
pub struct RollingRestartArgs {
    /// The shell command that restarts one node
    #[arg(long, value_name = "CMD")]
    command: OsString,
    /// Check the cluster and print the order of the nodes, but run no command
    #[arg(long)]
    dry_run: bool,
    /// Restart even if the error budget of a keyspace is exhausted
    #[arg(long)]
    ignore_budget: bool,
    /// Restart only these nodes, given by name or id [default: all]
    #[arg(long, value_delimiter = ',', value_name = "NODE,...")]
    nodes: Vec<String>,
    /// How long the cluster must stay healthy after each node
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    settle: Duration,
    /// How long a problem may last before it stops the restart
    #[arg(long, default_value = "30s", value_parser = duration, value_name = "TIME")]
    grace: Duration,
    /// Timeout for the command, and separately for the node to come back and catch up
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    wait_timeout: Duration,
}

/// One node in the restart plan.
struct Step {
    node: Node,
    name: String,
    label: String,
    /// The time from the start of the command until the node had caught up.
    took: Option<Duration>,
}

struct Restart<'a> {
    client: &'a Client,
    args: &'a RollingRestartArgs,
    signals: Signals,
}

pub async fn run(
    client: &Client,
    args: &RollingRestartArgs,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    if client.server_kind() == ServerKind::Etcd {
        return Err(Failure::usage("rolling-restart works only with Holdfast"));
    }
    let restart = Restart {
        client,
        args,
        signals: Signals::catch("the command may still run")?,
    };
    let checked = restart.until_healthy(None, Duration::ZERO);
    let cluster = restart.unless_signalled(checked).await?;
    let mut plan = plan(&cluster, &args.nodes)?;
    restart.check_budgets().await?;
    let mut result = Ok(());
    if !args.dry_run {
        result = restart.all(&mut plan, &cluster.risks()).await;
    }
    show(&plan, args.dry_run, screen)?;
    screen.flush()?;
    let left = plan.iter().filter(|step| step.took.is_none());
    let left: Vec<&str> = left.map(|step| step.name.as_str()).collect();
    if result.is_err() && !left.is_empty() {
        let left = quote(&left.join(","));
        warn(format_args!(
            "stopped; to continue later, run the command with --nodes {left}"
        ));
    }
    result.map(|()| Code::Ok)
}

/// Returns the restart plan: the nodes in `chosen`, or all if it is empty, sorted by zone.
fn plan(cluster: &ClusterState, chosen: &[String]) -> Result<Vec<Step>, Failure> {
    let mut ids = BTreeSet::new();
    for text in chosen {
        let id = match &cluster.members {
            Some(list) => member_list::find(list, text)?.map(|listed| listed.id()),
            None => member_list::id_in(text),
        };
        let id = id.filter(|id| cluster.nodes.iter().any(|node| node.id == *id));
        let unknown = || format!("no member has the name or id {text:?}");
        ids.insert(id.ok_or_else(|| Failure::Stopped(Code::NotFound, unknown()))?);
    }
    let mut nodes = cluster.nodes.clone();
    nodes.retain(|node| chosen.is_empty() || ids.contains(&node.id));
    nodes.sort_by(|one, other| (&one.zone, one.id).cmp(&(&other.zone, other.id)));
    let step = |node: Node| Step {
        name: cluster.name(node.id),
        label: cluster.label(node.id),
        node,
        took: None,
    };
    Ok(nodes.into_iter().map(step).collect())
}

fn show(plan: &[Step], is_dry_run: bool, screen: &mut Screen) -> Result<(), Failure> {
    if screen.format == Format::Json {
        let nodes = plan.iter().map(|step| {
            json!({
                "id": step.node.id,
                "name": step.name,
                "zone": step.node.zone,
                "client_url": step.node.client_url,
                "is_restarted": step.took.is_some(),
                "took_ms": step.took.map(|took| took.as_millis() as u64),
            })
        });
        let nodes: Value = nodes.collect();
        return screen.json(&json!({ "is_dry_run": is_dry_run, "nodes": nodes }));
    }
    let rows = plan.iter().map(|step| {
        let result = match step.took {
            Some(took) => format!("restarted in {}", whole_time(took)),
            None if is_dry_run => "would be restarted".to_owned(),
            None => "not done".to_owned(),
        };
        let node = &step.node;
        let (zone, name) = (node.zone.clone(), step.name.clone());
        [zone, id(node.id), name, host(node), result]
    });
    screen.rows(&["zone", "id", "name", "host", "result"], rows)
}

fn host(node: &Node) -> String {
    let (host, _) = host_and_port(&node.client_url).unwrap_or_default();
    // ssh takes an IPv6 address without brackets.
    host.trim_matches(['[', ']']).to_owned()
}

/// Finds a restarted node in the current node list. It may have come back with another address or another id.
fn current<'a>(cluster: &'a ClusterState, old: &Node) -> Option<&'a Node> {
    let nodes = cluster.nodes.iter();
    let same = nodes.filter(|node| node.id == old.id || node.client_url == old.client_url);
    same.max_by_key(|node| node.id)
}

impl Restart<'_> {
    async fn unless_signalled<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.signals.race(work).await.unwrap_or_else(|| {
            let code = self.signals.received().unwrap_or(Code::Interrupted);
            Err(Failure::Stopped(code, NOTHING_MORE.to_owned()))
        })
    }

    async fn check_budgets(&self) -> Result<(), Failure> {
        if self.args.ignore_budget {
            return Ok(());
        }
        self.unless_signalled(require_budgets(self.client)).await
    }

    async fn all(&self, plan: &mut [Step], known_risks: &BTreeSet<String>) -> Result<(), Failure> {
        let count = plan.len();
        for (step, number) in plan.iter_mut().zip(1..) {
            let (label, zone) = (&step.label, &step.node.zone);
            if number > 1 {
                self.check_budgets().await?;
            }
            let before = self.unless_signalled(self.until_uptime(step)).await?;
            warn(format_args!(
                "restarting {label} in {zone} ({number} of {count})"
            ));
            let begun = Instant::now();
            // A signal does not end the command, because that could leave the node stopped.
            self.run_command(step).await?;
            let returned = self.until_returned(step, before, begun);
            self.unless_signalled(returned).await?;
            step.took = Some(begun.elapsed());
            let healthy = self.until_healthy(Some(known_risks), self.args.settle);
            self.unless_signalled(healthy).await?;
        }
        Ok(())
    }

    /// Waits until the cluster has had no problem for `settle`. A risk that is not among `known_risks` is a problem.
    async fn until_healthy(
        &self,
        known_risks: Option<&BTreeSet<String>>,
        settle: Duration,
    ) -> Result<ClusterState, Failure> {
        let advice = match known_risks {
            None => "no node was touched",
            Some(_) => "the cluster is worse than before; no further node was touched",
        };
        let title = "checking the cluster".to_owned();
        // A problem may last for `--grace` before the healthy time of `--settle` starts, so the timeout includes both.
        let waiter = Waiter::new(title, self.args.grace + 2 * settle);
        let mut waiter = waiter.on_timeout(Code::AtRisk, advice);
        let mut healthy_since = None;
        let mut last_problem = None;
        loop {
            let problem = match ClusterState::fetch(self.client).await {
                Ok(cluster) => {
                    let mut problems: Vec<_> =
                        cluster.problems().into_iter().map(|p| p.text).collect();
                    if let Some(known) = known_risks.filter(|_| problems.is_empty()) {
                        problems.extend(cluster.risks().difference(known).next().cloned());
                    }
                    if problems.is_empty()
                        && healthy_since.get_or_insert_with(Instant::now).elapsed() >= settle
                    {
                        return Ok(cluster);
                    }
                    (!problems.is_empty()).then(|| problems.join("; "))
                }
                Err(error) if error.is_retryable() => Some(error.to_string()),
                Err(error) => return Err(error.into()),
            };
            let reason = match (problem, &last_problem) {
                (Some(problem), _) => {
                    healthy_since = None;
                    last_problem.insert(problem).clone()
                }
                (None, None) => "it must stay healthy for a moment".to_owned(),
                (None, Some(last)) => format!("it must stay healthy after this problem: {last}"),
            };
            waiter.pause(reason).await?;
        }
    }

    /// Returns how long the process of a node has been running. Fails for a degraded node, which does not report it.
    async fn uptime(&self, node: &Node) -> Result<Duration, String> {
        let seen = self.client.peers(&node.client_url).await;
        let seen = seen.map_err(|error| format!("it does not answer: {error}"))?;
        let own = seen.peers.iter().find(|peer| peer.node_id == seen.node_id);
        let own = own.filter(|own| own.state() == PeerState::Alive);
        let own = own.ok_or("it is degraded")?;
        Ok(Duration::from_millis(own.since_ms))
    }

    async fn until_uptime(&self, step: &Step) -> Result<Duration, Failure> {
        let waiter = Waiter::new(format!("checking {}", step.label), self.args.grace);
        let mut waiter = waiter.on_timeout(Code::AtRisk, NOTHING_MORE);
        loop {
            match self.uptime(&step.node).await {
                Ok(uptime) => return Ok(uptime),
                Err(reason) => waiter.pause(reason).await?,
            }
        }
    }

    async fn run_command(&self, step: &Step) -> Result<(), Failure> {
        let node = &step.node;
        // These variables have no HOLDFAST_ prefix, because `holdfast start` would read them as its settings.
        let mut child = Command::new("sh")
            .arg("-c")
            .arg(&self.args.command)
            .env("NODE_ID", node.id.to_string())
            .env("NODE_NAME", &step.name)
            .env("NODE_ZONE", &node.zone)
            .env("NODE_HOST", host(node))
            .env("NODE_CLIENT_URL", &node.client_url)
            .env("NODE_PEER_URL", &node.peer_url)
            // Send the command's output to standard error, so that standard output holds only the result.
            .stdout(io::stderr())
            .spawn()
            .map_err(|error| Failure::cannot_run(OsStr::new("sh"), &error))?;
        let pid = child.id().unwrap_or_default();
        let Ok(status) = timeout(self.args.wait_timeout, child.wait()).await else {
            let time = whole_time(self.args.wait_timeout);
            let message = format!("the command has not ended in {time}; it is process {pid}");
            return Err(Failure::Stopped(Code::Unfinished, message));
        };
        Failure::check_child(status?)
    }

    /// Waits until the node runs in a new process and has caught up. `before` is its uptime at the time `begun`.
    async fn until_returned(
        &self,
        step: &Step,
        before: Duration,
        begun: Instant,
    ) -> Result<(), Failure> {
        let label = &step.label;
        let waiter = Waiter::new(format!("waiting for {label}"), self.args.wait_timeout);
        let mut waiter = waiter.on_timeout(Code::Unfinished, NOTHING_MORE);
        let command_ended = Instant::now();
        loop {
            let cluster = match ClusterState::fetch(self.client).await {
                Ok(cluster) => cluster,
                Err(error) => {
                    waiter.pause(error.to_string()).await?;
                    continue;
                }
            };
            let node = current(&cluster, &step.node).unwrap_or(&step.node);
            // The old process has an uptime of at least its uptime before the restart command, plus the time since
            // then. A new process has less than the time since then. The threshold lies between the two.
            let threshold = begun.elapsed() + before / 2;
            let pending = match self.uptime(node).await {
                Err(reason) => reason.into(),
                Ok(uptime) if uptime < threshold => match catching_up(&cluster, node) {
                    Some(pending) => pending,
                    None => return Ok(()),
                },
                // The command may only trigger the restart, and exit before the restart begins.
                Ok(_) if command_ended.elapsed() < self.args.grace => {
                    "its old process still runs".to_owned().into()
                }
                Ok(uptime) => {
                    let uptime = whole_time(uptime);
                    let message = format!(
                        "the command succeeded, but {label} did not restart: it has been up for {uptime}"
                    );
                    return Err(Failure::Stopped(Code::Failed, message));
                }
            };
            waiter.pause(pending).await?;
        }
    }
}

/// Returns what a restarted node still waits for, or `None` if it has caught up.
fn catching_up(cluster: &ClusterState, node: &Node) -> Option<Pending> {
    // A node that has lost its data has two ids, until the new one has taken over all replicas.
    let has_two_ids = cluster
        .members
        .iter()
        .flat_map(member_list::of)
        .find(|listed| listed.member.is_departing() && listed.member.name == cluster.name(node.id));
    if let Some((list, old)) = cluster.members.as_ref().zip(has_two_ids) {
        return Some(member_list::moving_off(list, old));
    }
    let mut problems = cluster.problems().into_iter();
    let own = problems.find(|problem| problem.node == Some(node.id))?;
    Some(Pending {
        reason: own.text,
        replicas: Some(cluster.catch_up(node.id)),
    })
}
