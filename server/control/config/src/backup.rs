//! The section `[backup]`: where, how often and for how long the leaders back their keyspaces up.

use std::time::Duration;

use holdfast_settings::value;
use serde::{Deserialize, Serialize};

use crate::{compaction::text_or_number, limits, quantity};

/// Scheduled and continuous backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupConfig {
    /// A directory or `s3://BUCKET/PREFIX`. Empty means the cluster's, if it has one. `none` ends the backups.
    pub to: String,
    /// Whether the changes between two bases are written too.
    #[serde(deserialize_with = "value::word")]
    pub mode: BackupMode,
    /// Time between two bases, in milliseconds.
    #[serde(with = "quantity::ms")]
    pub interval_ms: u64,
    /// How far back a restore can go: a time, or a number of bases.
    #[serde(deserialize_with = "text_or_number")]
    pub keep: String,
    /// Public keys of age. Each of their private keys can read the backups. Empty means the cluster's keys, if it has
    /// any. `none` ends the encryption.
    #[serde(deserialize_with = "value::list")]
    pub encrypt_to: Vec<String>,
}

/// What is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupMode {
    /// Bases, and all changes after them.
    Continuous,
    /// Only bases.
    Scheduled,
}

/// The meaning of `backup.keep`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupKeep {
    /// What a restore to any time within this period needs.
    Period(Duration),
    /// So many bases.
    Bases(usize),
}

impl Default for BackupConfig {
    fn default() -> Self {
        Self {
            to: String::new(),
            mode: BackupMode::Continuous,
            interval_ms: 24 * 3_600_000,
            keep: "7d".to_owned(),
            encrypt_to: Vec::new(),
        }
    }
}

impl BackupConfig {
    /// As `to`, it ends the backups of the cluster. As `encrypt_to`, it ends their encryption.
    pub const NONE: &'static str = "none";

    /// The public keys in `encrypt_to`.
    pub fn keys(&self) -> &[String] {
        match &self.encrypt_to[..] {
            [word] if word.trim() == Self::NONE => &[],
            keys => keys,
        }
    }

    /// Reads `keep`, or says what it must be.
    pub fn keep(&self) -> Result<BackupKeep, &'static str> {
        let text = self.keep.trim();
        match (text.parse(), humantime::parse_duration(text)) {
            (Ok(count @ 1..), _) => Ok(BackupKeep::Bases(count)),
            (Err(_), Ok(period)) if !period.is_zero() => Ok(BackupKeep::Period(period)),
            _ => Err("must be a time such as 7d, or a number of bases of 1 or more"),
        }
    }

    /// The field, value and remedy of each broken rule. The node checks the options of S3 when it starts.
    pub(crate) fn problems(&self) -> Vec<(&'static str, String, &'static str)> {
        let mut problems = Vec::new();
        let to = self.to.trim();
        if !["", Self::NONE].contains(&to)
            && !["/", "file:///", "s3://"]
                .iter()
                .any(|it| to.starts_with(it))
        {
            let remedy = "must be the absolute path of a directory, or s3://BUCKET/PREFIX";
            problems.push(("backup.to", self.to.clone(), remedy));
        }
        if self.interval_ms < limits::BACKUP_INTERVAL_MS_MIN {
            let remedy = "must be at least 1s";
            problems.push(("backup.interval_ms", self.interval_ms.to_string(), remedy));
        }
        if let Err(remedy) = self.keep() {
            problems.push(("backup.keep", self.keep.clone(), remedy));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn the_section_is_read_or_its_wrong_field_is_named() {
        let read = |line: &str| {
            let config = Config::from_toml(&format!("[backup]\n{line}"));
            config.unwrap().backup
        };
        let week = BackupKeep::Period(Duration::from_secs(7 * 24 * 3600));
        assert_eq!(read("").keep(), Ok(week));
        assert_eq!(read("keep = 3").keep(), Ok(BackupKeep::Bases(3)));
        assert_eq!(read("to = 's3://bucket'").problems(), []);
        assert_eq!(read("to = 'none'").problems(), []);
        assert!(read("encrypt_to = ['none']").keys().is_empty());
        for (line, field) in [
            ("keep = 0", "backup.keep"),
            ("keep = 'long'", "backup.keep"),
            ("to = 'backups'", "backup.to"),
            ("to = 'gs://bucket'", "backup.to"),
            ("interval_ms = 24", "backup.interval_ms"),
        ] {
            assert_eq!(read(line).problems()[0].0, field);
        }
    }
}
