//! The node's default for automatic compaction, with the meaning of etcd's two flags.

use std::time::Duration;

use holdfast_proto::v1::AutoCompaction;
use holdfast_settings::value;
use serde::{Deserialize, Deserializer, Serialize, de::Error};

/// Automatic compaction of the keyspaces that have no setting of their own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CompactionConfig {
    /// What `retention` measures.
    #[serde(deserialize_with = "value::word")]
    pub mode: CompactionMode,
    /// How much history is kept. `0` keeps all.
    #[serde(deserialize_with = "text_or_number")]
    pub retention: String,
}

/// What the retention measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CompactionMode {
    /// Time. A number without a unit is hours.
    Periodic,
    /// Revisions.
    Revision,
}

impl Default for CompactionConfig {
    fn default() -> Self {
        Self {
            mode: CompactionMode::Periodic,
            retention: "0".to_owned(),
        }
    }
}

pub(crate) fn text_or_number<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    match toml::Value::deserialize(from)? {
        toml::Value::String(text) => Ok(text),
        toml::Value::Integer(number) => Ok(number.to_string()),
        _ => Err(Error::custom("expected a whole number or a time in quotes")),
    }
}

impl CompactionConfig {
    /// Returns the policy, or says what the retention must be.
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
                    .or_else(|_| humantime::parse_duration(text))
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
