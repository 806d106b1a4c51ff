//! The order in which the nodes are restarted, and the outcome of each restart.

use std::{collections::BTreeSet, time::Duration};

use holdfast_client::{
    Client,
    proto::v1::{Load, Node},
};
use serde_json::{Value, json};

use super::verdicts::{self, Standing};
use crate::{
    commands::operate::{
        canary::{Finding, worst},
        node::member_list,
        readiness::ClusterState,
        start_command::host_and_port,
        waiting::whole_time,
    },
    exit::{Code, Failure},
    output::{Format, Screen, id},
};

/// The time over which a node measures its load, once it has run for that long.
const LOAD_WINDOW: Duration = Duration::from_secs(5);
/// The fewest requests within that time that put a node first. An operator's command makes fewer.
const BUSY_REQUESTS: f64 = 10.0;

/// One node in the restart plan.
pub struct Step {
    pub node: Node,
    pub name: String,
    pub label: String,
    /// Whether the node was already down or sick before the rolling restart.
    pub is_sick: bool,
    pub has_clients: bool,
    /// The checks that the node failed in an earlier rolling restart. It may still have the change of that restart.
    pub failed_checks: Vec<String>,
    pub outcome: Outcome,
    /// The time from the start of the command until the node had caught up.
    pub took: Option<Duration>,
    /// The results of the canary checks. Empty unless the node was checked as a canary.
    pub findings: Vec<Finding>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Untouched,
    /// The command has run, but the node has not passed its checks.
    Changed,
    Passed,
    Undone,
}

/// The facts from which the canary is chosen: the nodes with clients, and the earlier bad verdicts.
pub struct Past {
    /// The nodes that clients use.
    used: BTreeSet<u64>,
    /// Those of them that have watches or steady requests.
    busy: BTreeSet<u64>,
    verdicts: Standing,
}

impl Past {
    /// Ignores failed requests, because a rolling restart must also work on an older version, and without a quorum.
    pub async fn fetch(client: &Client) -> Self {
        let (activity, events) =
            tokio::join!(client.admin().activity(), client.admin().events(None));
        let (mut used, mut busy) = (BTreeSet::new(), BTreeSet::new());
        for node in activity.unwrap_or_default().nodes {
            let Some(member) = node.member else { continue };
            if node.watches > 0 || node.load.is_some() {
                used.insert(member.id);
            }
            let uptime = Duration::from_millis(node.uptime_ms);
            if node.watches > 0 || node.load.is_some_and(|load| is_steady(&load, uptime)) {
                busy.insert(member.id);
            }
        }
        Self {
            used,
            busy,
            verdicts: verdicts::standing(events.unwrap_or_default().events),
        }
    }

    /// Fails if the plan restarts other nodes but leaves out a node that has failed as a canary.
    pub fn check_covered(&self, cluster: &ClusterState, plan: &[Step]) -> Result<(), Failure> {
        let mut names = cluster.nodes.iter().map(|node| cluster.name(node.id));
        let is_left = |name: &String| {
            self.verdicts.contains_key(name) && plan.iter().all(|it| it.name != *name)
        };
        // A sick node can always be restarted.
        match names
            .find(is_left)
            .filter(|_| !plan.iter().all(|it| it.is_sick))
        {
            None => Ok(()),
            Some(name) => Err(Failure::Stopped(
                Code::AtRisk,
                format!(
                    "{name} has failed as a canary, and has not passed since; add it to --nodes, or pass --no-canary"
                ),
            )),
        }
    }
}

/// Judges by the number of requests, because one request gives a high rate on a node that has just started.
fn is_steady(load: &Load, uptime: Duration) -> bool {
    let rate = load.reads_per_second + load.writes_per_second;
    rate * uptime.min(LOAD_WINDOW).as_secs_f64() >= BUSY_REQUESTS
}

/// Returns the restart plan: the nodes in `chosen`, or all if it is empty, sorted by zone. Sick nodes come first, and
/// then the canary. The canary is a node that has failed its checks before, or else a busy node that can lead.
pub fn make(cluster: &ClusterState, chosen: &[String], past: &Past) -> Result<Vec<Step>, Failure> {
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
    let failed_checks = |node: &Node| past.verdicts.get(&cluster.name(node.id)).cloned();
    let canary = nodes.iter().min_by_key(|node| {
        let cannot_lead = cluster.keyspace_to_lead(node).is_none();
        (
            failed_checks(node).is_none(),
            cannot_lead,
            !past.busy.contains(&node.id),
        )
    });
    let canary = canary.map(|node| node.id);
    let is_sick = |node: &Node| cluster.is_down(node.id) || cluster.is_the_only_problem(node.id);
    nodes.sort_by_key(|node| (!is_sick(node), Some(node.id) != canary));
    let step = |node: Node| Step {
        is_sick: is_sick(&node),
        has_clients: past.used.contains(&node.id),
        failed_checks: failed_checks(&node).unwrap_or_default(),
        name: cluster.name(node.id),
        label: cluster.label(node.id),
        node,
        outcome: Outcome::Untouched,
        took: None,
        findings: Vec::new(),
    };
    Ok(nodes.into_iter().map(step).collect())
}

/// Adds to a failure the nodes that were restarted and keep the change.
pub fn with_effects(failure: Failure, plan: &[Step]) -> Failure {
    let changed = plan
        .iter()
        .filter(|it| it.took.is_some() && it.outcome != Outcome::Undone);
    let names = Vec::from_iter(changed.map(|step| step.name.as_str()));
    if names.is_empty() {
        return failure;
    }
    failure.after(format_args!("restarted {}", names.join(", ")))
}

pub fn show(plan: &[Step], is_dry_run: bool, screen: &mut Screen) -> Result<(), Failure> {
    if screen.format == Format::Json {
        let nodes = plan.iter().map(|step| {
            json!({
                "id": step.node.id,
                "name": step.name,
                "zone": step.node.zone,
                "client_url": step.node.client_url,
                "is_restarted": step.took.is_some(),
                "took_ms": step.took.map(|took| took.as_millis() as u64),
                "is_undone": step.outcome == Outcome::Undone,
                "canary": canary_json(&step.findings),
            })
        });
        let nodes: Value = nodes.collect();
        return screen.json(&json!({ "is_dry_run": is_dry_run, "nodes": nodes }));
    }
    let rows = plan.iter().map(|step| {
        let mut result = match (step.outcome, step.took) {
            (Outcome::Undone, _) => "undone".to_owned(),
            (_, Some(took)) => format!("restarted in {}", whole_time(took)),
            (Outcome::Changed, None) => "failed".to_owned(),
            _ if is_dry_run => "would be restarted".to_owned(),
            _ => "not done".to_owned(),
        };
        if !step.findings.is_empty() {
            result += &format!("; canary: {}", worst(&step.findings));
        } else if step.outcome == Outcome::Changed && step.took.is_some() {
            result += "; not passed";
        }
        let node = &step.node;
        let (zone, name) = (node.zone.clone(), step.name.clone());
        [zone, id(node.id), name, host(node), result]
    });
    screen.rows(&["zone", "id", "name", "host", "result"], rows)
}

fn canary_json(findings: &[Finding]) -> Value {
    if findings.is_empty() {
        return Value::Null;
    }
    let checks = findings.iter().map(|it| {
        json!({ "check": it.check, "verdict": it.verdict.to_string(), "evidence": it.evidence })
    });
    json!({ "verdict": worst(findings).to_string(), "checks": checks.collect::<Value>() })
}

pub fn host(node: &Node) -> String {
    let (host, _) = host_and_port(&node.client_url).unwrap_or_default();
    // ssh takes an IPv6 address without brackets.
    host.trim_matches(['[', ']']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_request_to_a_new_node_does_not_put_it_first() {
        let load = |reads_per_second, writes_per_second| Load {
            reads_per_second,
            writes_per_second,
            ..Load::default()
        };
        let (new, old) = (Duration::from_millis(600), Duration::from_secs(3600));
        assert!(!is_steady(&load(0.0, 4.0), new));
        assert!(is_steady(&load(0.0, 20.0), new));
        assert!(!is_steady(&load(0.0, 1.01), old));
        assert!(is_steady(&load(1.0, 1.0), old));
    }
}
