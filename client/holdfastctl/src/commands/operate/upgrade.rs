//! `upgrade check`: checks whether all nodes can be restarted with another version. It changes nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use clap::Subcommand;
use futures_util::future::join_all;
use holdfast_client::{Client, ServerKind};
use serde_json::{Value, json};

use super::{
    autopilot::pause_note,
    feature::Features,
    readiness::{ClusterState, Topic},
};
use crate::{
    commands::naming::some_of,
    exit::{Code, Failure},
    output::{Format, Screen},
};

pub const EXAMPLES: &str = concat!(
    "Examples:
  holdfastctl upgrade check
  holdfastctl upgrade check --to ",
    env!("CARGO_PKG_VERSION")
);

/// The readiness checks: the problem category, the check's name, and the text to print if it passes.
const CHECKS: [(Topic, &str, &str); 4] = [
    (Topic::Nodes, "nodes", "all are up, and none is degraded"),
    (Topic::Replicas, "replicas", "no healthy node is behind"),
    (
        Topic::Survival,
        "quorums",
        "every keyspace survives the loss of any one node",
    ),
    (Topic::Members, "members", "no change is under way"),
];

/// The features that each release has added. They do not prevent going back to that release.
const FEATURES_BY_RELEASE: [((u32, u32), &[&str]); 4] = [
    (
        (0, 1),
        &[
            "members",
            "restore",
            "replace",
            "user-keyspaces",
            "keyspace-zones",
            "roles",
            "revision-times",
            "undo",
            "value-files",
        ],
    ),
    ((0, 2), &["rights"]),
    ((0, 3), &["stale-rights"]),
    ((0, 4), &["guards"]),
];

#[derive(Clone, Copy, Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Check nodes, replicas, quorums and versions; exit with code 6 if there is a problem
    Check {
        /// Also check that each node can move from its current version to this one
        #[arg(long, value_parser = Version::parse, value_name = "VERSION")]
        to: Option<Version>,
    },
}

/// A Holdfast version: its major, minor and patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version(u32, u32, u32);

impl Version {
    fn parse(text: &str) -> Result<Self, String> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let numbers = text.split(['-', '+']).next().unwrap_or(text).split('.');
        let numbers: Result<Vec<u32>, _> = numbers.map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[major, minor]) => Ok(Self(major, minor, 0)),
            Ok(&[major, minor, patch]) => Ok(Self(major, minor, patch)),
            _ => Err("write a version as 1.2 or 1.2.3".to_owned()),
        }
    }

    fn has_feature(self, name: &str) -> bool {
        let mut releases = FEATURES_BY_RELEASE.iter();
        releases.any(|(release, added)| *release <= (self.0, self.1) && added.contains(&name))
    }

    /// Returns why a node cannot move from this version to `to`, if there is a reason. Only adjacent releases are
    /// compatible.
    fn obstacle(self, to: Self, enabled_features: &[String]) -> Option<String> {
        let (from_release, to_release) = ((self.0, self.1), (to.0, to.1));
        let (older, newer) = (from_release.min(to_release), from_release.max(to_release));
        let are_neighbours = if older.0 == newer.0 {
            newer.1 - older.1 <= 1
        } else {
            newer.0 - older.0 == 1 && newer.1 == 0
        };
        let new_features: Vec<&str> = (enabled_features.iter().map(String::as_str))
            .filter(|name| !to.has_feature(name))
            .collect();
        if !are_neighbours {
            Some(format!(
                "{self} to {to} skips a release; go one minor version at a time"
            ))
        } else if to_release < from_release && !new_features.is_empty() {
            Some(format!(
                "{to} is older than {self}, and may lack these enabled features: {}",
                new_features.join(", ")
            ))
        } else {
            None
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

/// One row in the output of `upgrade check`.
struct Finding {
    check: &'static str,
    /// "ok", "problem" or "note".
    result: &'static str,
    text: String,
}

/// Returns one finding per problem, or a single "ok" finding with the text `passed`.
fn findings(check: &'static str, problems: Vec<String>, passed: &str) -> Vec<Finding> {
    let finding = |result, text| Finding {
        check,
        result,
        text,
    };
    if problems.is_empty() {
        return vec![finding("ok", passed.to_owned())];
    }
    let problems = problems.into_iter();
    problems.map(|text| finding("problem", text)).collect()
}

fn note(check: &'static str, text: String) -> Finding {
    Finding {
        check,
        result: "note",
        text,
    }
}

pub async fn run(
    client: &Client,
    UpgradeCommand::Check { to }: UpgradeCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    if client.server_kind() == ServerKind::Etcd {
        return Err(Failure::usage("upgrade check works only with Holdfast"));
    }
    let cluster = ClusterState::fetch(client).await?;
    let (features, versions) = tokio::join!(
        Features::ask(client, &cluster.nodes),
        versions(client, &cluster)
    );
    let (problems, enabled) = (cluster.problems(), features.enabled());
    let mut all = Vec::new();
    for (topic, check, passed) in CHECKS {
        let found = problems.iter().filter(|problem| problem.topic == topic);
        let found = found.map(|problem| problem.text.clone());
        all.extend(findings(check, found.collect(), passed));
    }
    if let Some(to) = to {
        let distinct: BTreeSet<&String> = versions.values().collect();
        let obstacles = distinct.iter().filter_map(|v| match Version::parse(v) {
            Ok(version) => version.obstacle(to, &enabled),
            Err(_) => Some(format!("a node has the unknown version {v:?}")),
        });
        let silent = cluster
            .nodes
            .iter()
            .filter(|it| !versions.contains_key(&it.id));
        let unknown = silent.map(|it| format!("the version of {} is unknown", cluster.name(it.id)));
        let obstacles = obstacles.chain(unknown);
        let passed = format!("{to} is at most one release away from every node");
        all.extend(findings("target", obstacles.collect(), &passed));
    }
    all.push(note(
        "versions",
        versions_text(&cluster, &versions, &features),
    ));
    let formats = features.0.values().flatten().map(|list| list.data_format);
    let data_format = formats.max();
    all.push(note("going back", going_back(&enabled, data_format)));
    let paused_for_ms = cluster.members.as_ref().map_or(0, |m| m.paused_for_ms);
    all.extend(pause_note(paused_for_ms).map(|text| note("autopilot", text)));

    let is_ready = all.iter().all(|finding| finding.result != "problem");
    if screen.format == Format::Json {
        let checks = all
            .iter()
            .map(|f| json!({ "check": f.check, "result": f.result, "detail": f.text }));
        screen.json(&json!({
            "is_ready": is_ready,
            "checks": checks.collect::<Value>(),
            "versions": versions,
            "enabled_features": enabled,
            "data_format": data_format,
        }))?;
    } else {
        let rows = all.into_iter();
        let rows = rows.map(|f| [f.check.to_owned(), f.result.to_owned(), f.text]);
        screen.rows(&["check", "result", "detail"], rows)?;
        screen.line(if is_ready {
            "ready: the nodes can be restarted one at a time"
        } else {
            "not ready: solve the problems before you restart a node"
        })?;
    }
    Ok(if is_ready { Code::Ok } else { Code::AtRisk })
}

/// Returns the Holdfast version of each node that answers.
async fn versions(client: &Client, cluster: &ClusterState) -> BTreeMap<u64, String> {
    let asked = cluster.nodes.iter().map(async |node| {
        let status = client.admin().status(&node.client_url).await.ok()?;
        // Older nodes report their Holdfast version in etcd's `version` field.
        let own = Some(status.holdfast_version).filter(|version| !version.is_empty());
        Some((node.id, own.unwrap_or(status.version)))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Lists the nodes, grouped by version and supported data format. Two builds of one version can differ in their
/// features.
fn versions_text(
    cluster: &ClusterState,
    versions: &BTreeMap<u64, String>,
    features: &Features,
) -> String {
    let mut programs: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (node, version) in versions {
        let program = match features.0.get(node) {
            Some(Ok(list)) => format!("{version} (reads data format {})", list.data_format_max),
            _ => format!("{version} (without features)"),
        };
        let nodes = programs.entry(program).or_default();
        nodes.push(cluster.name(*node));
    }
    let programs = programs.iter();
    let programs = programs.map(|(program, nodes)| format!("{program} on {}", some_of(nodes)));
    programs.collect::<Vec<_>>().join("; ")
}

fn going_back(enabled: &[String], data_format: Option<u32>) -> String {
    match data_format {
        None => "unknown: these nodes do not report their data format".to_owned(),
        Some(format) if enabled.is_empty() => {
            format!("possible, to a version that reads data format {format}: no feature is enabled")
        }
        Some(format) => format!(
            "only to a version that reads data format {format} and has these features: {}",
            enabled.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_goes_to_a_neighbouring_release_and_not_back_past_a_feature() {
        let can_go = |from, to, features: &[String]| {
            let [from, to] = [from, to].map(|text| Version::parse(text).unwrap());
            from.obstacle(to, features).is_none()
        };
        let enabled = ["members", "value-files", "rights"].map(str::to_owned);
        for to in ["0.2.0", "v0.2.9", "0.3", "0.3.1-rc.1", "1.0.0"] {
            assert!(can_go("0.2.1", to, &enabled), "{to}");
        }
        for to in ["0.4.0", "1.1.0", "2.0.0", "0.0.1"] {
            assert!(!can_go("0.2.1", to, &[]), "{to}");
        }
        assert!(can_go("0.2.1", "0.1.0", &[]));
        assert!(can_go("0.2.1", "0.1.0", &enabled[..2]));
        assert!(!can_go("0.2.1", "0.1.0", &enabled));
        assert!(can_go("0.3.0", "0.2.0", &enabled));
        assert!(!can_go("0.3.0", "0.2.0", &["stale-rights".to_owned()]));
        assert!(!can_go("0.4.0", "0.3.0", &["guards".to_owned()]));
        for wrong in ["", "1", "1.x", "1.2.3.4", "latest"] {
            assert!(Version::parse(wrong).is_err(), "{wrong}");
        }
    }
}
