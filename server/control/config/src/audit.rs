//! The section `[audit]`: where the audit log goes, and which requests it has.

use std::{
    path::{Path, PathBuf},
    str::FromStr,
};

use holdfast_settings::value;
use serde::{Deserialize, Serialize};

use crate::quantity;

/// The audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AuditConfig {
    /// A file, or `stdout`. Empty means no audit log.
    pub to: PathBuf,
    /// Whether lines show keys.
    #[serde(deserialize_with = "value::switch")]
    pub keys: bool,
    /// Each is an [`AuditRule`]. The first that matches decides, and a request that none matches is logged.
    #[serde(deserialize_with = "value::list")]
    pub rules: Vec<String>,
    /// The size at which the file is rotated.
    #[serde(with = "quantity::bytes")]
    pub file_bytes_max: u64,
    /// Rotated files that are kept.
    #[serde(deserialize_with = "value::number")]
    pub files_kept: u32,
}

impl Default for AuditConfig {
    fn default() -> Self {
        Self {
            to: PathBuf::new(),
            keys: false,
            rules: Vec::new(),
            file_bytes_max: 100 << 20,
            files_kept: 10,
        }
    }
}

/// What a request is, for the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditKind {
    /// It reads or watches keys, or reads leases.
    Read,
    /// It can change keys or leases.
    Write,
    /// It is about users, roles or tokens.
    Auth,
    /// It changes the cluster, or copies a keyspace.
    Admin,
    /// It asks how the cluster is.
    Status,
}

/// `log` or `skip`, followed by conditions that must all hold: `user=NAME`, `keyspace=NAME`, `prefix=TEXT` and
/// `kind=KIND|KIND`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditRule {
    /// Whether a request that matches is logged.
    pub logs: bool,
    /// The user.
    pub user: Option<String>,
    /// The keyspace.
    pub keyspace: Option<String>,
    /// The prefix of keys.
    pub prefix: Option<String>,
    /// Empty means all.
    pub kinds: Vec<AuditKind>,
}

impl FromStr for AuditRule {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "must be log or skip, and then at most one each of user=NAME, keyspace=NAME, prefix=TEXT and kind=KIND|KIND";
        let kind = |name| match name {
            "read" => Ok(AuditKind::Read),
            "write" => Ok(AuditKind::Write),
            "auth" => Ok(AuditKind::Auth),
            "admin" => Ok(AuditKind::Admin),
            "status" => Ok(AuditKind::Status),
            _ => Err("has an unknown kind; the kinds are read, write, auth, admin and status"),
        };
        let (mut words, mut rule) = (text.split_whitespace(), Self::default());
        rule.logs = words
            .next()
            .filter(|word| ["log", "skip"].contains(word))
            .ok_or(FORM)?
            == "log";
        for word in words {
            let (name, value) = word
                .split_once('=')
                .filter(|(_, value)| !value.is_empty())
                .ok_or(FORM)?;
            if value.starts_with(['"', '\'', '“', '‘']) {
                return Err("must have no quotes around a value");
            }
            match name {
                "user" if rule.user.is_none() => rule.user = Some(value.to_owned()),
                "keyspace" if rule.keyspace.is_none() => rule.keyspace = Some(value.to_owned()),
                "prefix" if rule.prefix.is_none() => rule.prefix = Some(value.to_owned()),
                "kind" if rule.kinds.is_empty() => {
                    rule.kinds = value.split('|').map(kind).collect::<Result<_, _>>()?;
                }
                _ => return Err(FORM),
            }
        }
        Ok(rule)
    }
}

impl AuditConfig {
    /// Whether the lines go to standard output.
    pub fn is_standard_output(&self) -> bool {
        self.to == Path::new("stdout")
    }

    /// Reads the rules, or returns a wrong one with its remedy.
    pub fn rules(&self) -> Result<Vec<AuditRule>, (String, &'static str)> {
        let parse = |rule: &String| rule.parse().map_err(|remedy| (rule.clone(), remedy));
        self.rules.iter().map(parse).collect()
    }

    /// The field, value and remedy of each broken rule.
    pub(crate) fn problems(&self) -> Vec<(&'static str, String, &'static str)> {
        let mut problems = Vec::new();
        if let Err((rule, remedy)) = self.rules() {
            problems.push(("audit.rules", rule, remedy));
        }
        if self.file_bytes_max < 4096 {
            problems.push((
                "audit.file_bytes_max",
                self.file_bytes_max.to_string(),
                "must be at least 4 KiB",
            ));
        }
        if !(1..=1000).contains(&self.files_kept) {
            problems.push((
                "audit.files_kept",
                self.files_kept.to_string(),
                "must be from 1 to 1000",
            ));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_read_or_refused() {
        let rule: AuditRule = " skip  kind=read|status prefix=a=b\r".parse().unwrap();
        assert_eq!(
            (rule.logs, rule.kinds.len(), rule.prefix.as_deref()),
            (false, 2, Some("a=b"))
        );
        for wrong in [
            "",
            "user=a",
            "log user",
            "log user=",
            "log kind=get",
            "log user=a user=b",
            "log user='a'",
        ] {
            assert!(wrong.parse::<AuditRule>().is_err(), "{wrong}");
        }
    }
}
