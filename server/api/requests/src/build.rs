//! The version and the commit of this program. The binary sets the commit at startup, so that this crate is not rebuilt
//! for each commit.

use std::{
    sync::OnceLock,
    time::{Duration, SystemTime},
};

use crate::limits::BUILD_AGE_MAX;

/// The version of this program.
///
/// Clients of etcd choose features by the server's version, and some accept only digits and dots. So etcd's fields
/// hold the setting `etcd.version`, and this version has its own field.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit of this program, if it is known.
pub static COMMIT: OnceLock<Commit> = OnceLock::new();

/// A git commit of Holdfast's source.
#[derive(Clone, Copy, Debug)]
pub struct Commit {
    /// The abbreviated commit hash.
    pub hash: &'static str,
    /// The commit time.
    pub time: SystemTime,
}

impl Commit {
    /// Parses `HASH SECONDS`, where `SECONDS` is the commit time since the Unix epoch.
    pub fn parse(text: &'static str) -> Option<Self> {
        let (hash, seconds) = text.trim().split_once(' ')?;
        let time =
            SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.parse::<u32>().ok()?.into());
        Some(Self { hash, time })
    }

    /// Returns the commit date in UTC, such as `2026-03-01`.
    pub fn date(&self) -> String {
        humantime::format_rfc3339(self.time).to_string()[..10].to_owned()
    }

    /// Returns a warning for operators if the commit is more than six months old.
    pub fn age_warning(&self, now: SystemTime) -> Option<String> {
        let is_old = now.duration_since(self.time).ok()? > BUILD_AGE_MAX;
        is_old.then(|| {
            format!(
                "its build is from {}, more than six months ago; upgrade it",
                self.date()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_is_old_after_six_months() {
        let commit = Commit::parse("0123abc 1772323200\n").unwrap();
        assert_eq!(commit.age_warning(commit.time + BUILD_AGE_MAX), None);
        let warning = commit.age_warning(commit.time + BUILD_AGE_MAX + Duration::from_secs(1));
        assert!(warning.unwrap().contains("from 2026-03-01,"));
        assert!(Commit::parse("").is_none());
    }
}
