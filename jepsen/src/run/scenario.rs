//! The definition of a run. It comes from the command line or from a suite, and can be printed as a command that
//! repeats the run.

mod conflicts;

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};

use super::{InCopy, entrances::Way, regions::args::Regions};
use crate::{
    cluster::{local::SetUp, target::Target},
    evidence::expected::Expected,
    nemesis::{BlastRadius, Fault, Incident, Nemesis, incident::InCut},
    program::{
        self,
        args::{LOAD_FLAGS, ProgramArgs},
    },
    workload::{Workload, store::Shape},
};

/// Upper limit for every duration option.
const TIME_MAX: Duration = Duration::from_secs(7 * 86_400);

/// Where the nodes run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ClusterKind {
    /// Processes on this machine behind user-space proxies. Needs no root.
    Local,
    /// Processes in separate network namespaces. Needs root, ip and nft.
    Netns,
    /// A running cluster, described by --cluster-file.
    Existing,
}

impl ClusterKind {
    fn name(self) -> &'static str {
        match self {
            ClusterKind::Local => "local",
            ClusterKind::Netns => "netns",
            ClusterKind::Existing => "existing",
        }
    }
}

/// The command-line options of one run: workload, faults, cluster and conditions for a pass.
#[derive(Args, Clone, Debug)]
pub struct Scenario {
    /// What the clients do; see `holdfast-jepsen list`
    #[arg(long, value_name = "NAME", default_value = "register")]
    pub workload: Workload,
    /// A program of the tester's own.
    #[command(flatten)]
    pub program: ProgramArgs,
    /// Additional workloads that run at the same time, separated by commas: watch, lease, lock, election
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = parse_beside)]
    pub beside: Vec<Workload>,
    /// Faults to inject, separated by commas, or `none`; see `holdfast-jepsen list`
    #[arg(long, value_name = "NAMES", default_value = "none", value_parser = nemesis_list)]
    pub nemesis: String,
    /// Play a fixed sequence of faults, and check that the cluster heals. It chooses the cluster and the
    /// duration. Holdfast only
    #[arg(long, value_name = "NAME", value_enum, conflicts_with_all = ["nemesis", "time", "nodes", "zones", "spares", "keyspaces"])]
    pub incident: Option<Incident>,
    /// How long the workload runs
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_time)]
    pub time: Duration,
    /// Seed for all random choices [default: random, and printed]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Number of concurrent clients
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub concurrency: u64,
    /// Total operations per second, or 0 for no limit. If almost no operations run during the faults, the
    /// verdict is `unknown`
    #[arg(long, value_name = "N", default_value_t = 500.0, value_parser = parse_rate)]
    pub rate: f64,
    /// Number of keys, sets, lists, accounts, counters or locks in use at a time [default: depends on the
    /// workload]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100))]
    pub keys: Option<u64>,
    /// Switch to a new key after this many operations; 0 never switches
    #[arg(long, value_name = "N", default_value_t = 200)]
    pub ops_per_key: u64,
    /// The sizes of values and registers.
    #[command(flatten)]
    pub shape: Shape,
    /// How the load reaches its keyspaces.
    #[command(flatten)]
    pub way: Way,
    /// Request timeout. A request that times out has an unknown outcome
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_time)]
    pub timeout: Duration,
    /// Average time between two faults of one nemesis
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_time)]
    pub interval: Duration,
    /// Average duration of a fault
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_time)]
    pub hold: Duration,
    /// Go on after --time until each nemesis has injected this many faults, and `upgrade` has reached all nodes
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with = "exec", value_parser = clap::value_parser!(u64).range(..=1_000_000))]
    pub faults_min: u64,
    /// Maximum number of nodes that overlapping faults may take down: minority, majority, all, or a number.
    /// Faults that name more nodes, such as kill-all, may exceed it
    #[arg(long, value_name = "NODES", default_value_t = BlastRadius::Minority)]
    pub blast_radius: BlastRadius,
    /// Time limit for each checker. After it, the verdict is `unknown`
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_time)]
    pub check_limit: Duration,
    /// Check during the run, and stop at the first anomaly
    #[arg(long)]
    pub stop_when_invalid: bool,
    /// Where the nodes run
    #[arg(long, value_enum, default_value_t = ClusterKind::Local)]
    pub cluster: ClusterKind,
    /// For --cluster existing: a TOML file with the nodes and the commands that inject faults. Every node
    /// needs the commands for the chosen nemeses
    #[arg(long, value_name = "FILE", required_if_eq("cluster", "existing"))]
    pub cluster_file: Option<PathBuf>,
    /// Server to start: holdfast, or etcd (3.4 or later)
    #[arg(long, value_name = "NAME", default_value_t = Target::Holdfast)]
    pub target: Target,
    /// Path of the server program [default: `holdfast` next to this program or in PATH; `etcd` in PATH]
    #[arg(long, value_name = "FILE")]
    pub bin: Option<PathBuf>,
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub nodes: u64,
    /// Number of zones [default: one per node]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=9))]
    pub zones: Option<u64>,
    /// Zones of the spare nodes that the nemesis `join` starts, such as zone-a,zone-b. Holdfast only
    #[arg(long, value_name = "ZONES", value_delimiter = ',')]
    pub spares: Vec<String>,
    /// Short for --arbiter --reader, with an odd number of nodes. Holdfast only
    #[arg(long, conflicts_with = "incident")]
    pub roles: bool,
    /// Number of keyspaces to create, with home zones spread over all zones. Each is used from every zone
    /// and checked separately. 0 uses the default keyspace, or one of its own in an existing cluster. Holdfast only
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=100))]
    pub keyspaces: u64,
    /// The settings of those keyspaces, and a cut of their home.
    #[command(flatten)]
    pub regions: Regions,
    /// Extra argument for every node, such as --server-arg=--log-entries-max=500. May be repeated
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    pub server_arg: Vec<String>,
    /// Environment variable for every node. May be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_variable)]
    pub server_env: Vec<(String, String)>,
    /// Size of each node's disk in MiB, for the full-disk faults. Needs --cluster netns
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(64..=65_536))]
    pub disk_mib: Option<u64>,
    /// The distance, roles, disks and start of a local cluster.
    #[command(flatten)]
    pub set_up: SetUp,
    /// Limit of open files for each node, for the idle-connections fault
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(64..=1_048_576))]
    pub nofile: Option<u64>,
    /// Pass only if each node's Raft log stays within this many MiB
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=1_048_576))]
    pub log_mib_max: Option<u64>,
    /// Pass only if at least one node received a snapshot
    #[arg(long)]
    pub needs_snapshot: bool,
    /// Back up continuously. At the end, restore the newest state and three random revisions of each keyspace,
    /// and compare them with the recording. Needs holdfastctl. Holdfast only
    #[arg(long)]
    pub backup: bool,
    /// Also check that ports refuse bad certificates, that no other keyspace changes, that the files follow the
    /// data, that slow readers take no node over its memory limit, that each zone can be lost if `what-if`
    /// says so, and that a connected quorum fails no call while a fault lasts. Holdfast only
    #[arg(long, conflicts_with_all = ["exec", "incident"])]
    pub audit: bool,
    /// In the audit, make a follower need a copy of a keyspace, with this event during the copy. The nodes need
    /// a short log, such as --server-arg=--log-entries-max=20
    #[arg(long, value_enum, value_name = "EVENT", requires = "audit")]
    pub in_copy: Option<InCopy>,
    /// Extra conditions for a pass, separated by commas.
    ///
    /// `steady`: no election happens unless a fault hits the leader.
    ///
    /// `answered`: no request fails.
    ///
    /// `true-incidents`: the longest time without writes in the cluster's incidents is within 20% or 100 ms of what
    /// the clients measured.
    ///
    /// `replaced-within=TIME`: a new write succeeds within TIME after a fault takes nodes down.
    ///
    /// `serves-within=TIME`: while a fault lasts and leaves a majority, no keyspace goes TIME without a write.
    ///
    /// `unhurt-within=TIME`: while a zone is down, requests to keyspaces with another home zone succeed and
    /// take at most TIME longer than before. Needs --keyspaces.
    #[arg(long, value_name = "WHAT", default_value_t = Expected::default())]
    pub expected: Expected,
}

impl Default for Scenario {
    fn default() -> Self {
        #[derive(clap::Parser)]
        struct Alone {
            #[command(flatten)]
            scenario: Scenario,
        }
        let alone: Alone = clap::Parser::parse_from(["run"]);
        alone.scenario
    }
}

impl Scenario {
    /// Returns a copy of the scenario with the cluster layout and the duration that its incident needs.
    pub fn laid_out(&self) -> Self {
        let Some(layout) = self.incident.map(Incident::layout) else {
            return self.clone();
        };
        Self {
            nodes: layout.nodes,
            zones: Some(3),
            spares: vec!["zone-a".to_owned(); layout.spares],
            keyspaces: layout.keyspaces,
            time: layout.time,
            ..self.clone()
        }
    }

    /// Returns the arguments that every node gets in addition to its addresses.
    pub fn server_arguments(&self) -> Vec<String> {
        let of_incident = self.incident.map(|_| Incident::server_arguments());
        let of_incident = of_incident.into_iter().flatten();
        // Use cheap password hashing. Every client signs in, and the run does not measure that cost.
        let of_users = self.has_users().then(|| "--bcrypt-cost=4".to_owned());
        of_incident
            .chain(of_users)
            .chain(self.server_arg.clone())
            .collect()
    }

    /// Whether the harness switches authentication on.
    pub fn has_users(&self) -> bool {
        crate::users::are_wanted() || self.incident == Some(Incident::PermissionEnds)
    }

    /// Returns the name of the incident, or the list of nemeses, for display.
    pub fn faults(&self) -> String {
        let incident = self.incident.map(|incident| incident.to_string());
        incident.unwrap_or_else(|| self.nemesis.clone())
    }

    /// Returns the name of the workload, or `program`, for display.
    pub fn load(&self) -> &'static str {
        match self.program.exec {
            Some(_) => "program",
            None => self.workload.name(),
        }
    }

    /// Returns the names in the `--nemesis` list.
    pub fn nemesis_names(&self) -> impl Iterator<Item = &str> {
        let names = self.nemesis.split(',').map(str::trim);
        names.filter(|name| !name.is_empty() && *name != "none")
    }

    /// Returns the nemeses that break the cluster.
    pub fn nemeses(&self) -> Vec<Nemesis> {
        of_cluster(&self.nemesis).expect("the list was checked when it was given")
    }

    /// Returns the faults that the harness injects between a program and the cluster.
    pub fn program_faults(&self) -> BTreeSet<program::fault::Fault> {
        self.nemesis_names()
            .flat_map(program::fault::Fault::named)
            .collect()
    }

    /// Returns true if a nemesis simulates power cuts. The unsynced writes of each node must then be tracked.
    pub fn cuts_power(&self) -> bool {
        let nemeses = self.nemeses();
        let mut faults = nemeses.iter().flat_map(|nemesis| &nemesis.faults);
        faults.any(|fault| fault.cuts_power()) || self.regions.cut_home == Some(InCut::Power)
    }

    /// Returns the shape of the data. Values are larger than `--value-bytes` if a nemesis hits only large ones.
    pub fn shape(&self) -> Shape {
        let faults = self.nemeses().into_iter().flat_map(|it| it.faults);
        let needed = faults.map(Fault::value_bytes_min);
        Shape {
            value_bytes: needed.fold(self.shape.value_bytes, usize::max),
            ..self.shape
        }
    }

    /// Returns the set-up of a local cluster, with what `--roles` adds.
    pub fn set_up(&self) -> SetUp {
        let mut set_up = self.set_up.clone();
        set_up.arbiter |= self.roles;
        set_up.reader |= self.roles;
        set_up
    }

    /// Returns the number of keys in use at a time: `--keys`, or the workload's default.
    pub fn keys(&self) -> u64 {
        self.keys.unwrap_or(self.workload.default_keys())
    }

    /// Returns the arguments of `holdfast-jepsen` that repeat this run, including the seed.
    pub fn arguments(&self, seed: u64) -> Vec<String> {
        let mut args = vec!["run".to_owned()];
        let mut flag = |name: &str, value: String| args.push(format!("--{name}={value}"));
        flag("workload", self.workload.to_string());
        for workload in &self.beside {
            flag("beside", workload.to_string());
        }
        if let Some(incident) = self.incident {
            flag("incident", incident.to_string());
        } else {
            flag("nemesis", self.nemesis.clone());
            flag("time", spell_time(self.time));
        }
        flag("seed", seed.to_string());
        flag("concurrency", self.concurrency.to_string());
        flag("rate", self.rate.to_string());
        flag("keys", self.keys().to_string());
        flag("ops-per-key", self.ops_per_key.to_string());
        flag("value-bytes", self.shape.value_bytes.to_string());
        flag("timeout", spell_time(self.timeout));
        flag("interval", spell_time(self.interval));
        flag("hold", spell_time(self.hold));
        flag("blast-radius", self.blast_radius.to_string());
        flag("check-limit", spell_time(self.check_limit));
        flag("cluster", self.cluster.name().to_owned());
        match &self.cluster_file {
            Some(file) => flag("cluster-file", file.display().to_string()),
            None => {
                flag("target", self.target.to_string());
                if self.incident.is_none() {
                    flag("nodes", self.nodes.to_string());
                }
            }
        }
        if let Some(bin) = &self.bin {
            flag("bin", bin.display().to_string());
        }
        if self.incident.is_none() {
            if let Some(zones) = self.zones {
                flag("zones", zones.to_string());
            }
            for zone in &self.spares {
                flag("spares", zone.clone());
            }
            if self.keyspaces > 0 {
                flag("keyspaces", self.keyspaces.to_string());
            }
        }
        for arg in &self.server_arg {
            flag("server-arg", arg.clone());
        }
        for (variable, value) in &self.server_env {
            flag("server-env", format!("{variable}={value}"));
        }
        if let Some(mib) = self.disk_mib {
            flag("disk-mib", mib.to_string());
        }
        if let Some(ms) = self.set_up.rtt_ms {
            flag("rtt-ms", ms.to_string());
        }
        if let Some(descriptors) = self.nofile {
            flag("nofile", descriptors.to_string());
        }
        if let Some(mib) = self.log_mib_max {
            flag("log-mib-max", mib.to_string());
        }
        if self.expected != Expected::default() {
            flag("expected", self.expected.to_string());
        }
        if let Some(event) = self.in_copy.and_then(|it| it.to_possible_value()) {
            flag("in-copy", event.get_name().to_owned());
        }
        if self.faults_min > 0 {
            flag("faults-min", self.faults_min.to_string());
        }
        let switches = [
            (self.roles, "--roles"),
            (self.needs_snapshot, "--needs-snapshot"),
            (self.backup, "--backup"),
            (self.stop_when_invalid, "--stop-when-invalid"),
            (self.audit, "--audit"),
            (self.shape.mixed_values, "--mixed-values"),
            (self.shape.long_ranges, "--long-ranges"),
        ];
        let given = switches.into_iter().filter(|(is_on, _)| *is_on);
        args.extend(given.map(|(_, flag)| flag.to_owned()));
        args.extend(self.set_up.holdfast_flags());
        args.extend(self.way.flags());
        args.extend(self.regions.flags());
        if self.program.exec.is_some() {
            args.retain(|arg| {
                !LOAD_FLAGS
                    .iter()
                    .any(|name| arg.starts_with(&format!("--{name}=")))
            });
        }
        args.extend(self.program.arguments());
        args
    }

    /// Returns the shell command that repeats this run.
    pub fn command(&self, seed: u64) -> String {
        let tls = crate::tls::own_flags().into_iter();
        let tls = tls.map(|word| word.to_string_lossy().into_owned());
        let words = self
            .arguments(seed)
            .into_iter()
            .chain(tls)
            .chain(crate::users::own_flags());
        let words = words.map(|word| quote(&word));
        let words: Vec<String> = words.collect();
        format!("holdfast-jepsen {}", words.join(" "))
    }
}

/// Quotes a word for a POSIX shell, if necessary.
pub(crate) fn quote(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_=./,:+@%".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Parses a duration such as `500ms`, `60s` or `5m`. It must be above zero and at most one week.
pub fn parse_time(text: &str) -> Result<Duration, String> {
    match holdfast_units::time(text) {
        Ok(time) if !time.is_zero() && time <= TIME_MAX => Ok(time),
        Ok(_) => Err(format!(
            "`{text}` must be more than zero and a week at most"
        )),
        Err(_) => Err(format!("`{text}` must be a time such as 500ms, 60s or 5m")),
    }
}

/// Formats a duration so that the command line accepts it, such as `1m30s`.
pub fn spell_time(time: Duration) -> String {
    let spelled = humantime::format_duration(time).to_string();
    spelled.replace(' ', "")
}

fn parse_beside(name: &str) -> Result<Workload, String> {
    let workload = name.parse().ok();
    let workload = workload.filter(|workload| Workload::COORDINATION.contains(workload));
    workload.ok_or_else(|| format!("`{name}` must be watch, lease, lock or election"))
}

fn parse_rate(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(rate) if (0.0..=1e6).contains(&rate) => Ok(rate),
        _ => Err(format!(
            "`{text}` must be operations per second, 0 to 1000000"
        )),
    }
}

fn parse_variable(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(format!("`{text}` must be NAME=VALUE")),
    }
}

/// Parses a list of nemeses, without those for applications.
fn of_cluster(names: &str) -> Result<Vec<Nemesis>, String> {
    let others = names
        .split(',')
        .filter(|name| program::fault::Fault::named(name.trim()).is_empty());
    Nemesis::parse_list(&Vec::from_iter(others).join(","))
}

fn nemesis_list(names: &str) -> Result<String, String> {
    let for_applications = program::fault::FAULTS.map(|(_, name, _)| name).join(", ");
    of_cluster(names).map_err(|error| {
        format!(
            "{error}; with --exec also: {}, {for_applications}",
            program::fault::GROUP
        )
    })?;
    Ok(names.to_owned())
}

#[cfg(test)]
mod tests;
