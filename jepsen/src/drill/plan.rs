//! The plan of a drill: its TOML format, and the validation that needs no cluster.

use std::{
    fmt::Display,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use holdfast_settings::{expand_home, value};
use serde::Deserialize;
use toml::Spanned;

use crate::history::NodeId;

const FILE_BYTES_MAX: u64 = 1 << 20;
const FAULTS_MAX: usize = 100;
const NAME_CHARACTERS_MAX: usize = 100;
const TIME_MAX: Duration = Duration::from_secs(24 * 3_600);

/// A time such as `500ms` or `1m`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Time(pub Duration);

impl TryFrom<String> for Time {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let time = holdfast_units::time(&text)
            .ok()
            .filter(|it| *it <= TIME_MAX);
        time.map(Self)
            .ok_or("expected a time of at most 24h with its unit, such as \"500ms\" or \"10s\"")
    }
}

fn seconds<const N: u64>() -> Time {
    Time(Duration::from_secs(N))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Plan {
    /// The scenario name shown on the scoreboard.
    pub name: Spanned<String>,
    /// The path of a cluster file, which lists the nodes and the commands that break and repair them.
    pub cluster: Option<Spanned<PathBuf>>,
    /// The data directory of the running `holdfast dev` cluster to test.
    pub dev: Option<Spanned<PathBuf>>,
    /// The keyspaces to judge. Empty means all.
    #[serde(default)]
    pub keyspaces: Vec<Spanned<String>>,
    /// Ignored, because the probes write no key. The field is accepted so that existing plans stay valid.
    #[serde(default, rename = "probe_prefix")]
    _probe_prefix: String,
    #[serde(default = "seconds::<5>")]
    pub steady_for: Time,
    #[serde(default = "seconds::<120>")]
    pub healed_within: Time,
    /// A recovery time objective for every keyspace. If a keyspace has its own, the stricter one applies.
    pub rto: Option<Time>,
    #[serde(default)]
    pub blast_radius: BlastRadius,
    #[serde(default)]
    pub abort: Abort,
    /// Sorted by start time.
    #[serde(default)]
    pub faults: Vec<Spanned<Fault>>,
    #[serde(skip)]
    path: PathBuf,
    #[serde(skip)]
    text: String,
}

/// Limits on how much of the cluster may be down at the same time.
#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct BlastRadius {
    #[serde(deserialize_with = "value::number")]
    pub zones: usize,
    #[serde(deserialize_with = "value::number")]
    pub nodes: usize,
    #[serde(deserialize_with = "value::switch")]
    pub may_lose_quorum: bool,
}

impl Default for BlastRadius {
    fn default() -> Self {
        Self {
            zones: 1,
            nodes: usize::MAX,
            may_lose_quorum: false,
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Abort {
    pub no_writes_for: Time,
    #[serde(deserialize_with = "value::number")]
    pub failed_writes: u64,
    #[serde(deserialize_with = "value::switch")]
    pub other_node_fails: bool,
}

impl Default for Abort {
    fn default() -> Self {
        Self {
            no_writes_for: seconds::<10>(),
            failed_writes: u64::MAX,
            other_node_fails: true,
        }
    }
}

/// One fault of a drill's plan. Exactly one of `zone`, `node` and `leader_of` selects its target.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fault {
    #[serde(default)]
    pub at: Time,
    #[serde(deserialize_with = "value::word")]
    pub action: Action,
    pub zone: Option<String>,
    pub node: Option<NodeName>,
    pub leader_of: Option<String>,
    #[serde(rename = "for")]
    pub lasts: Time,
}

/// A node in a drill plan, given by its id or its name.
#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    expecting = "expected the id of a node, or its name in quotes"
)]
pub(super) enum NodeName {
    Id(NodeId),
    Text(String),
}

impl NodeName {
    /// Returns whether this name refers to the node that has `id` in the cluster file and `member_name` in the member
    /// list.
    pub fn means(&self, id: NodeId, member_name: &str) -> bool {
        match self {
            Self::Id(own) => *own == id,
            Self::Text(text) => text == member_name || *text == id.to_string(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Kill,
    Stop,
    Pause,
    Isolate,
}

impl Display for Action {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&format!("{self:?}").to_lowercase())
    }
}

impl Plan {
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let mut bytes = Vec::new();
        let read =
            File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        if read.with_context(|| format!("cannot read {}", path.display()))? as u64 > FILE_BYTES_MAX
        {
            bail!("{}: a plan may have at most 1 MiB", path.display());
        }
        Self::parse(path, &bytes)
    }

    fn parse(path: &Path, bytes: &[u8]) -> anyhow::Result<Self> {
        let in_file = |error| anyhow!("{}: {error}", path.display());
        let mut plan: Self = holdfast_settings::parse(bytes).map_err(in_file)?;
        plan.text = holdfast_text::decode(bytes).lossy().to_owned();
        plan.path = path.to_owned();
        plan.check()?;
        plan.faults.sort_by_key(|fault| fault.get_ref().at.0);
        Ok(plan)
    }

    /// Returns an error that gives the plan file and the line of `value`.
    pub fn refuse<T>(&self, value: &Spanned<T>, cause: impl Display) -> anyhow::Error {
        let before = self.text.get(..value.span().start).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        anyhow!("{}: line {line}: {cause}", self.path.display())
    }

    /// Resolves a path that is relative to the plan file.
    pub fn beside(&self, path: &Path) -> PathBuf {
        let folder = self.path.parent().unwrap_or(Path::new(""));
        folder.join(expand_home(path).path)
    }

    fn check(&self) -> anyhow::Result<()> {
        let name = self.name.get_ref();
        if !(1..=NAME_CHARACTERS_MAX).contains(&name.chars().count())
            || name.contains(char::is_control)
        {
            let cause =
                format!("the name must be one line of 1 to {NAME_CHARACTERS_MAX} characters");
            return Err(self.refuse(&self.name, cause));
        }
        match (&self.cluster, &self.dev) {
            (Some(_), Some(dev)) => return Err(self.refuse(dev, "give either `cluster` or `dev`")),
            (None, None) => {
                let cause =
                    "the drill names no cluster; add cluster = \"FILE\" or dev = \"DIRECTORY\"";
                return Err(self.refuse(&self.name, cause));
            }
            _ => {}
        }
        if self.faults.is_empty() {
            return Err(self.refuse(
                &self.name,
                "the drill has no fault; add a section [[faults]]",
            ));
        }
        if let Some(fault) = self.faults.get(FAULTS_MAX) {
            return Err(self.refuse(
                fault,
                format!("a plan may have at most {FAULTS_MAX} faults"),
            ));
        }
        for fault in &self.faults {
            let Fault {
                zone,
                node,
                leader_of,
                lasts,
                ..
            } = fault.get_ref();
            let targets = [zone.is_some(), node.is_some(), leader_of.is_some()];
            if targets.into_iter().filter(|is_set| *is_set).count() != 1 {
                return Err(self.refuse(
                    fault,
                    "a fault needs exactly one of `zone`, `node` and `leader_of`",
                ));
            }
            if lasts.0 < Duration::from_secs(1) {
                return Err(self.refuse(
                    fault,
                    "`for` must be at least 1s, so that the cluster notices the fault",
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAN: &str =
        "name = 'x'\ndev = 'data'\n\n[[faults]]\naction = 'kill'\nzone = 'a'\nfor = '3s'\n";

    fn parse(text: &str) -> Result<Plan, String> {
        Plan::parse(Path::new("plan.toml"), text.as_bytes()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_mistake_is_named_with_its_line_however_the_file_was_saved() {
        for (right, wrong, line, cause) in [
            ("'kill'", "'explode'", 5, "expected one of `kill`"),
            ("'3s'", "'3'", 7, "with its unit"),
            ("'3s'", "'10ms'", 4, "at least 1s"),
            ("zone =", "zoen =", 6, "unknown field"),
            ("zone = 'a'", "", 4, "exactly one of"),
            (
                "zone = 'a'",
                "zone = \u{201c}a\u{201d}",
                6,
                "must be quoted",
            ),
            ("dev = 'data'", "", 1, "names no cluster"),
            ("'x'", "''", 1, "one line"),
        ] {
            let text = PLAN.replace(right, wrong);
            for saved in [format!("\u{feff}{}", text.replace('\n', "\r\n")), text] {
                let error = parse(&saved).unwrap_err();
                assert!(
                    error.contains(&format!("line {line}")) && error.contains(cause),
                    "{error}"
                );
            }
        }
    }

    #[test]
    fn a_node_is_named_by_its_id_or_its_name() {
        for named in ["2", "'2'", "'db-b'"] {
            let plan = parse(&PLAN.replace("zone = 'a'", &format!("node = {named}"))).unwrap();
            let node = plan.faults[0].get_ref().node.as_ref().unwrap();
            assert!(node.means(2, "db-b") && !node.means(1, "db-a"), "{named}");
        }
    }

    #[test]
    fn the_sample_is_a_plan() {
        let plan = parse(include_str!("../../../deploy/drills/lose-a-zone.toml")).unwrap();
        assert_eq!(plan.faults.len(), 2);
    }
}
