//! Parses and formats the value of `--auto-compaction`.

use std::time::Duration;

use holdfast_client::proto::v1::{AutoCompaction, KeyspaceSettings};
use serde_json::{Value, json};

use crate::args::duration;

/// An auto-compaction policy. `None` selects the nodes' default.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Retention(pub Option<AutoCompaction>);

pub fn parse(text: &str) -> Result<Retention, String> {
    let mut policy = AutoCompaction::default();
    match (text, text.parse()) {
        ("default", _) => return Ok(Retention(None)),
        ("off", _) => {}
        (_, Ok(revisions)) => policy.revisions = revisions,
        (_, Err(_)) => {
            let wrong = |_| "must be a number of revisions, a time such as 1h, off or default";
            let period = duration(text).map_err(wrong)?;
            policy.period_ms = u64::try_from(period.as_millis().max(1)).unwrap_or(u64::MAX);
        }
    }
    Ok(Retention(Some(policy)))
}

/// Describes the keyspace's auto-compaction policy. Returns `None` if it uses the nodes' default.
pub fn words(settings: &KeyspaceSettings) -> Option<String> {
    let policy = settings.auto_compaction?;
    Some(match (policy.revisions, policy.period_ms) {
        (0, 0) => "keeps all history".to_owned(),
        (0, ms) => {
            let period = humantime::format_duration(Duration::from_millis(ms));
            format!("keeps {period}")
        }
        (revisions, _) => format!("keeps {revisions} revisions"),
    })
}

pub fn json(settings: &KeyspaceSettings) -> Value {
    let policy = settings.auto_compaction;
    policy.map_or(
        Value::Null,
        |policy| json!({"revisions": policy.revisions, "period_ms": policy.period_ms}),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_revisions_and_a_time_is_a_period() {
        let shown = |text| {
            words(&KeyspaceSettings {
                auto_compaction: parse(text).unwrap().0,
                ..Default::default()
            })
        };
        assert_eq!(shown("1000").unwrap(), "keeps 1000 revisions");
        assert_eq!(shown("90m").unwrap(), "keeps 1h 30m");
        assert_eq!(shown("off").unwrap(), "keeps all history");
        assert_eq!(shown("default"), None);
        assert!(parse("soon").is_err());
    }
}
