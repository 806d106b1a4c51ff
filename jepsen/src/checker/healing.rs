//! What the nemeses saw of a cluster that changes its members: how long each healing took, and which rules were broken.
//!
//! A history of clients does not show who votes. So the nemeses ask the cluster, and note their results here.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Anomaly, Finding};

const NAME: &str = "healing";

/// Something that the cluster repaired or carried out by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Healed {
    /// The state that it reached, such as `node 2 votes again`.
    pub what: String,
    /// Milliseconds from the cause to that state.
    pub after_ms: u64,
}

/// The results of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealingLog {
    /// In the order in which they ended.
    pub healed: Vec<Healed>,
    /// Other conditions that were checked and held.
    pub held: Vec<String>,
    /// Rules that were broken.
    pub anomalies: Vec<Anomaly>,
}

impl HealingLog {
    /// Whether nothing was noted.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Notes a healing. One that took longer than `limit` is an anomaly.
    pub fn healed(&mut self, what: &str, took: Duration, limit: Duration) {
        self.healed.push(Healed {
            what: what.to_owned(),
            after_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        });
        if took > limit {
            let text = format!("Expected within {limit:?}, and seen after {took:.1?}: {what}.");
            self.violated("healed-late", text);
        }
    }

    /// Notes a broken rule. A poll finds the same one many times, so repetitions are dropped.
    pub fn violated(&mut self, name: &str, explanation: String) {
        let anomaly = Anomaly {
            name: name.to_owned(),
            explanation,
            events: Vec::new(),
            edges: Vec::new(),
        };
        if !self.anomalies.contains(&anomaly) {
            self.anomalies.push(anomaly);
        }
    }

    /// The verdict, unless nothing was noted.
    pub fn finding(&self) -> Option<Finding> {
        let times = self.healed.iter().map(|Healed { what, after_ms }| {
            format!("{what} after {:.1} s", *after_ms as f64 / 1e3)
        });
        let lines: Vec<String> = times.chain(self.held.iter().cloned()).collect();
        let (checked, anomalies) = (lines.len() as u64, self.anomalies.clone());
        (!self.is_empty()).then(|| Finding::new(NAME, checked, lines.join("; "), anomalies))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;

    #[test]
    fn a_healing_is_reported_with_its_time_and_a_late_one_is_invalid() {
        let mut log = HealingLog::default();
        assert_eq!(log.finding(), None);
        let limit = Duration::from_secs(10);
        log.healed("node 2 votes again", Duration::from_millis(2_340), limit);
        let finding = log.finding().unwrap();
        assert_eq!(finding.verdict, Verdict::Valid);
        assert_eq!(finding.summary, "node 2 votes again after 2.3 s");
        log.healed("node 3 votes again", Duration::from_secs(11), limit);
        assert_eq!(log.finding().unwrap().verdict, Verdict::Invalid);
    }
}
