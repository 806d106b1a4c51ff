//! Parses and validates the TOML file that describes an existing cluster.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use holdfast_settings::{expand_home, value};
use serde::Deserialize;

use crate::{history::NodeId, terminal};

/// Default timeout for the commands of a cluster file.
const COMMAND_WITHIN_SECONDS: f64 = 30.0;
/// The largest command timeout that a cluster file may set.
const COMMAND_WITHIN_SECONDS_MAX: f64 = 3600.0;

/// Why a cluster file was rejected.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The cluster file cannot be read.
    #[error("cannot read {}: {error}", file.display())]
    Unreadable {
        /// Path of the cluster file.
        file: PathBuf,
        /// The error from the operating system.
        error: std::io::Error,
    },
    /// The file is not valid TOML, or has unknown or missing fields.
    #[error("{}: {error}", file.display())]
    Malformed {
        /// Path of the cluster file.
        file: PathBuf,
        /// The position of the error, and what was expected there.
        error: holdfast_settings::FileError,
    },
    /// A field has an invalid value.
    #[error("{}: {field} = {value}: {wanted}", file.display())]
    Invalid {
        /// Path of the cluster file.
        file: PathBuf,
        /// The field's path, such as `nodes[0].zone`.
        field: String,
        /// The rejected value.
        value: String,
        /// The rule that the value breaks.
        wanted: String,
    },
}

/// The contents of a cluster file, which describes an existing cluster.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct File {
    /// Name of the system under test, for the report.
    #[serde(default = "unnamed")]
    pub target: String,
    /// Timeout for each command, in seconds.
    #[serde(default = "command_within_seconds", deserialize_with = "value::number")]
    pub command_within_seconds: f64,
    /// One entry for each `[[nodes]]` section.
    #[serde(default)]
    pub nodes: Vec<NodeEntry>,
}

/// A node of an existing cluster, with the shell commands that inject and heal its faults.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeEntry {
    /// The node's unique number, starting at 1.
    #[serde(deserialize_with = "value::number")]
    pub id: NodeId,
    /// The node's failure domain.
    pub zone: String,
    /// The `host:port` that clients connect to.
    pub endpoint: String,
    /// The `host:port` at which the harness queries the node's state. Defaults to `endpoint`.
    pub direct: Option<String>,
    /// Command that starts the node after a kill or a stop.
    pub start: Option<String>,
    /// Command that kills the node, as SIGKILL does.
    pub kill: Option<String>,
    /// Command that stops the node gracefully and waits for its exit.
    pub stop: Option<String>,
    /// Command that suspends the node, as SIGSTOP does.
    pub pause: Option<String>,
    /// Command that continues a paused node, as SIGCONT does.
    pub resume: Option<String>,
    /// Command that cuts the node off from all other nodes, in both directions.
    pub isolate: Option<String>,
    /// Command that ends the node's isolation.
    pub rejoin: Option<String>,
    /// The node's data directory, if the harness can access it.
    pub data_dir: Option<PathBuf>,
}

impl NodeEntry {
    /// Replaces `{id}`, `{zone}` and `{endpoint}` in `script` with this node's values.
    pub(crate) fn fill_in(&self, script: &str) -> String {
        script
            .replace("{id}", &self.id.to_string())
            .replace("{zone}", &self.zone)
            .replace("{endpoint}", &self.endpoint)
    }
}

fn unnamed() -> String {
    "unknown".to_owned()
}

fn command_within_seconds() -> f64 {
    COMMAND_WITHIN_SECONDS
}

impl File {
    /// Reads and validates a cluster file.
    pub fn load(file: &Path) -> Result<Self, FileError> {
        let bytes = std::fs::read(file).map_err(|error| FileError::Unreadable {
            file: file.to_owned(),
            error,
        })?;
        let mut parsed: Self =
            holdfast_settings::parse(&bytes).map_err(|error| FileError::Malformed {
                file: file.to_owned(),
                error,
            })?;
        let checked = parsed.check();
        checked.map_err(|(field, value, wanted)| FileError::Invalid {
            file: file.to_owned(),
            field,
            value,
            wanted: wanted.to_owned(),
        })?;
        for dir in parsed.nodes.iter_mut().flat_map(|node| &mut node.data_dir) {
            let expanded = expand_home(dir);
            *dir = expanded.path;
            if let Some(warning) = expanded.warning {
                terminal::note(format_args!("warning: {warning}"));
            }
        }
        Ok(parsed)
    }

    /// Returns the timeout for each command.
    pub fn command_within(&self) -> Duration {
        Duration::from_secs_f64(self.command_within_seconds)
    }

    /// Validates all values. An error has the field, its value, and the rule that it breaks.
    fn check(&self) -> Result<(), (String, String, &'static str)> {
        let seconds = self.command_within_seconds;
        if !(seconds > 0.0 && seconds <= COMMAND_WITHIN_SECONDS_MAX) {
            let field = "command_within_seconds".to_owned();
            return Err((
                field,
                seconds.to_string(),
                "must be above 0, and at most 3600",
            ));
        }
        if self.nodes.is_empty() {
            let wanted = "there must be one [[nodes]] section for each node";
            return Err(("nodes".to_owned(), "[]".to_owned(), wanted));
        }
        let (mut ids, mut endpoints) = (BTreeSet::new(), BTreeSet::new());
        for (index, node) in self.nodes.iter().enumerate() {
            let refuse = |name: &str, value: &str, wanted| {
                Err((
                    format!("nodes[{index}].{name}"),
                    format!("{value:?}"),
                    wanted,
                ))
            };
            let id = node.id.to_string();
            if node.id == 0 || !ids.insert(node.id) {
                let field = format!("nodes[{index}].id");
                return Err((field, id, "must be 1 or more, and different for each node"));
            }
            if node.zone.trim().is_empty() {
                return refuse(
                    "zone",
                    &node.zone,
                    "must name the failure domain of the node",
                );
            }
            let direct = node.direct.as_ref().map(|direct| ("direct", direct));
            for (name, addr) in [("endpoint", &node.endpoint)].into_iter().chain(direct) {
                if !is_host_and_port(addr) {
                    let wanted = "must be host:port, such as 10.0.1.5:2379, without http://";
                    return refuse(name, addr, wanted);
                }
            }
            if !endpoints.insert(&node.endpoint) {
                return refuse(
                    "endpoint",
                    &node.endpoint,
                    "must be different for each node",
                );
            }
            // Each command that injects a fault needs the command that heals it.
            for (breaks, command, heals, remedy, wanted) in [
                (
                    "kill",
                    &node.kill,
                    "start",
                    &node.start,
                    "also needs a `start` command",
                ),
                (
                    "stop",
                    &node.stop,
                    "start",
                    &node.start,
                    "also needs a `start` command",
                ),
                (
                    "pause",
                    &node.pause,
                    "resume",
                    &node.resume,
                    "also needs a `resume` command",
                ),
                (
                    "isolate",
                    &node.isolate,
                    "rejoin",
                    &node.rejoin,
                    "also needs a `rejoin` command",
                ),
            ] {
                for (name, command) in [(breaks, command), (heals, remedy)] {
                    if let Some(command) = command
                        && command.trim().is_empty()
                    {
                        let wanted = "must be a command for sh, or be left out";
                        return refuse(name, command, wanted);
                    }
                }
                if let (Some(command), None) = (command, remedy) {
                    return refuse(breaks, command, wanted);
                }
            }
        }
        Ok(())
    }
}

fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let bare = !host.contains(':') || (host.starts_with('[') && host.ends_with(']'));
    let spelled = !host.contains('/') && !host.contains(char::is_whitespace);
    !host.is_empty() && bare && spelled && port.parse::<u16>().is_ok_and(|port| port != 0)
}
