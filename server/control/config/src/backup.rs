//! The section `[backup]`: the location, the interval and the retention of backups.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{compaction::text_or_number, limits, setting::section};

section! {
    /// Scheduled and continuous backup.
    pub struct BackupConfig in "backup" {
        /// Where leaders write backups: a directory that all nodes share, or
        /// s3://BUCKET/PREFIX?endpoint=URL&region=NAME. It counts when a majority of the members has it, and stays
        /// after they drop it. The word none ends the backups.
        to: String = String::new(), Text, "backup-to", "no backups";
        /// What is written: continuous for full copies and the changes of every second, or scheduled for full copies
        /// only.
        mode: BackupMode = BackupMode::Continuous, Choice(&["continuous", "scheduled"]), "backup-mode";
        /// Time between two full copies of a keyspace.
        interval_ms: u64 = 24 * 3_600_000, Millis, "backup-interval-ms";
        /// How far back a restore can go: a time such as 7d, or a number of full copies.
        #[serde(deserialize_with = "text_or_number")]
        keep: String = "7d".to_owned(), Text, "backup-keep";
        /// Public keys of age (age1...) for which backups are encrypted. They change when a majority of the members
        /// has new ones, and stay after they drop them. The word none ends the encryption. May be repeated.
        encrypt_to: Vec<String> = Vec::new(), Keys, "backup-encrypt-to", "no encryption";
    }
}

/// The contents of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupMode {
    /// Full copies, and all changes after them.
    Continuous,
    /// Only full copies.
    Scheduled,
}

/// The parsed value of `backup.keep`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupKeep {
    /// Keeps the files that are needed to restore to any time within this period.
    Period(Duration),
    /// Keeps this number of full copies.
    Bases(usize),
}

impl BackupConfig {
    /// The value that turns backups off (in `to`) or their encryption off (in `encrypt_to`) for the whole cluster.
    pub const NONE: &'static str = "none";

    /// Returns the public keys in `encrypt_to`, or no keys if the value is `none`.
    pub fn keys(&self) -> &[String] {
        match &self.encrypt_to[..] {
            [word] if word.trim() == Self::NONE => &[],
            keys => keys,
        }
    }

    /// Parses `keep`. The error describes the accepted form.
    pub fn keep(&self) -> Result<BackupKeep, &'static str> {
        let text = self.keep.trim();
        match (text.parse(), holdfast_units::time(text)) {
            (Ok(count @ 1..), _) => Ok(BackupKeep::Bases(count)),
            (Err(_), Ok(period)) if !period.is_zero() => Ok(BackupKeep::Period(period)),
            _ => Err("must be a time such as 7d, or a number of full copies of 1 or more"),
        }
    }

    /// Returns the field, value and remedy of each invalid setting. The S3 options are checked when the node starts.
    pub(crate) fn problems(&self) -> Vec<(&'static str, String, &'static str)> {
        let mut problems = Vec::new();
        let to = self.to.trim();
        if !["", Self::NONE].contains(&to)
            && !["/", "file:///", "s3://"]
                .iter()
                .any(|it| to.starts_with(it))
        {
            let remedy = "must be the absolute path of a directory, or s3://BUCKET/PREFIX";
            // A mistyped URL may hold a password.
            let shown = to.find([':', '?']).map_or(to, |at| &to[..at]);
            let dots = if shown == to { "" } else { "…" };
            problems.push(("backup.to", format!("{shown}{dots}"), remedy));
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
        assert_eq!(
            read("to = 'https://ann:hidden@host'").problems()[0].1,
            "https…"
        );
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
