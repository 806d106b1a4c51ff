//! The node's default for automatic compaction, with the meaning of etcd's two flags.

use std::time::Duration;

use holdfast_proto::v1::AutoCompaction;
use serde::{Deserialize, Deserializer, Serialize, de::Error};

use crate::setting::section;

section! {
    /// Automatic compaction of the keyspaces that have no setting of their own.
    pub struct CompactionConfig in "compaction" {
        /// What the retention measures: periodic for a time, or revision for a number of revisions.
        mode: CompactionMode = CompactionMode::Periodic, Choice(&["periodic", "revision"]), "auto-compaction-mode";
        /// Past revisions that automatic compaction keeps: a time such as 30m, a number of hours, or a number of revisions. 0
        /// keeps all. A keyspace's own setting overrides it. Use the same value on every node.
        #[serde(deserialize_with = "text_or_number")]
        retention: String = "0".to_owned(), Text, "auto-compaction-retention";
    }
}

/// The unit of `compaction.retention`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CompactionMode {
    /// The retention is a time. A number without a unit is hours.
    Periodic,
    /// The retention is a number of revisions.
    Revision,
}

pub(crate) fn text_or_number<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    match toml::Value::deserialize(from)? {
        toml::Value::String(text) => Ok(text),
        toml::Value::Integer(number) => Ok(number.to_string()),
        _ => Err(Error::custom("expected a whole number or a time in quotes")),
    }
}

impl CompactionConfig {
    /// Returns the compaction policy. The error describes the accepted form of the retention.
    pub fn policy(&self) -> Result<AutoCompaction, &'static str> {
        let text = self.retention.trim();
        let mut policy = AutoCompaction::default();
        match (self.mode, text.parse::<u64>()) {
            (CompactionMode::Revision, Ok(revisions)) => policy.revisions = revisions,
            (CompactionMode::Revision, Err(_)) => {
                return Err("must be a number of revisions, because the mode is revision");
            }
            (CompactionMode::Periodic, hours) => {
                let hours = hours.map(|hours| Duration::from_secs(hours.saturating_mul(3600)));
                let period = hours
                    .or_else(|_| holdfast_units::time(text))
                    .map_err(|_| "must be a number of hours, or a time such as 30m")?;
                let ms = period.as_nanos().div_ceil(1_000_000);
                policy.period_ms = u64::try_from(ms).unwrap_or(u64::MAX);
            }
        }
        Ok(policy)
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn the_retention_means_what_it_means_in_etcd() {
        let policy = |lines: &str| {
            let config = Config::from_toml(&format!("[compaction]\n{lines}")).unwrap();
            let policy = config.compaction.policy().ok()?;
            Some((policy.revisions, policy.period_ms))
        };
        assert_eq!(policy(""), Some((0, 0)));
        assert_eq!(policy("retention = 2"), Some((0, 7_200_000)));
        assert_eq!(policy("retention = '1h30m'"), Some((0, 5_400_000)));
        assert_eq!(policy("mode = 'revision'\nretention = 2"), Some((2, 0)));
        assert_eq!(policy("mode = 'revision'\nretention = '5m'"), None);
        assert_eq!(policy("retention = -1"), None);
    }
}
