//! The description of a run: what was started, on which cluster, and what was expected of it.
//!
//! `results.json` stores it, so that the run can be judged again from its files.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{
    keyspaces::Keyspace,
    leadership::{GroupLeadership, Leadership},
};
use crate::cluster::{Description, Node};

/// What was run: all that does not follow from the history.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Run {
    /// Name of the workload.
    pub workload: String,
    /// Names of the nemeses that were asked for; empty if nothing was to be broken.
    pub nemeses: Vec<String>,
    /// Options as they were in force, by name.
    pub options: BTreeMap<String, String>,
    /// Seed of all generators.
    pub seed: u64,
    /// Command line that runs it again, quoted for a shell.
    pub command: String,
    /// What the cluster was.
    pub cluster: Description,
    /// Its nodes.
    pub nodes: Vec<Node>,
    /// When it began, in the form of RFC 3339.
    pub started_at: String,
    /// From the begin of the run to its end, checkers left out.
    pub duration_seconds: f64,
    /// When the history began: milliseconds since 1970; 0 if that is not known.
    #[serde(default)]
    pub began_unix_ms: u64,
    /// Keyspaces that were made for the load; empty if it went to the one that clients reach who name none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keyspaces: Vec<Keyspace>,
    /// Who led when, as the nodes said.
    #[serde(default)]
    pub leaders: Vec<Leadership>,
    /// Who led each group when, as the nodes said that can tell.
    #[serde(default)]
    pub groups: Vec<GroupLeadership>,
    /// What was expected besides a correct store.
    #[serde(default)]
    pub expected: Expected,
    /// The nodes wrote a continuous backup, which must restore what the history says.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backup: bool,
}

/// What a scenario expects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expected {
    /// No group elects, unless a fault took its leader.
    #[serde(default)]
    pub steady: bool,
    /// No request fails, and of none is the outcome unknown. What a correct store refuses has not failed.
    #[serde(default)]
    pub answered: bool,
    /// Milliseconds within which a write succeeds again that was begun after a fault had taken nodes and
    /// left a majority.
    #[serde(default)]
    pub replaced_within_ms: Option<u64>,
    /// Milliseconds by which a request may take longer than before, of a keyspace whose home and quorum no fault touches;
    /// and none of them fails. Needs keyspaces with homes.
    #[serde(default)]
    pub unhurt_within_ms: Option<u64>,
}

/// How the bounds are spelled, before their times.
const REPLACED_WITHIN: &str = "replaced-within=";
const UNAFFECTED_WITHIN: &str = "unhurt-within=";

impl fmt::Display for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = Vec::new();
        words.extend(self.steady.then(|| "steady".to_owned()));
        words.extend(self.answered.then(|| "answered".to_owned()));
        let bounds = [
            (REPLACED_WITHIN, self.replaced_within_ms),
            (UNAFFECTED_WITHIN, self.unhurt_within_ms),
        ];
        let bounds = bounds
            .into_iter()
            .filter_map(|(name, ms)| Some((name, ms?)));
        words.extend(bounds.map(|(name, ms)| format!("{name}{ms}ms")));
        match words.as_slice() {
            [] => f.write_str("nothing"),
            _ => f.write_str(&words.join(",")),
        }
    }
}

impl FromStr for Expected {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut expected = Expected::default();
        for word in text.split(',').map(str::trim) {
            match word {
                "nothing" => {}
                "steady" => expected.steady = true,
                "answered" => expected.answered = true,
                _ => {
                    let (name, time) = word.split_once('=').unwrap_or((word, ""));
                    let time = humantime::parse_duration(time).ok();
                    let ms = time.and_then(|time| u64::try_from(time.as_millis()).ok());
                    let ms = ms.filter(|ms| *ms > 0);
                    match (format!("{name}=").as_str(), ms) {
                        (REPLACED_WITHIN, Some(_)) => expected.replaced_within_ms = ms,
                        (UNAFFECTED_WITHIN, Some(_)) => expected.unhurt_within_ms = ms,
                        _ => {
                            return Err(format!(
                                "`{word}` must be nothing, steady, answered, {REPLACED_WITHIN}TIME or \
                                 {UNAFFECTED_WITHIN}TIME, such as {REPLACED_WITHIN}2s"
                            ));
                        }
                    }
                }
            }
        }
        Ok(expected)
    }
}
