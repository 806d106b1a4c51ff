//! One setting: its names in the file, on the command line and in the environment, and its help.

use super::kind::Kind;

/// One value of the configuration.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// Section of the TOML file.
    pub section: &'static str,
    /// Name in the section.
    pub name: &'static str,
    /// Flag of `holdfast start`, without the dashes.
    pub flag: &'static str,
    /// Kind of the value.
    pub kind: Kind,
    /// What the default is, when it is not simply a value; empty when there is none.
    pub default: Option<&'static str>,
    /// What it does, with the behaviour at the bound if it is one.
    pub help: &'static str,
}

impl Setting {
    /// Path of the field, such as `raft.heartbeat_interval_ms`.
    pub fn field(&self) -> String {
        format!("{}.{}", self.section, self.name)
    }

    /// Name of the environment variable, such as `HOLDFAST_RAFT_HEARTBEAT_INTERVAL_MS`.
    pub fn variable(&self) -> String {
        format!("HOLDFAST_{}_{}", self.section, self.name).to_uppercase()
    }
}

pub(super) const fn setting(
    section: &'static str,
    name: &'static str,
    flag: &'static str,
    kind: Kind,
    default: Option<&'static str>,
    help: &'static str,
) -> Setting {
    Setting {
        section,
        name,
        flag,
        kind,
        default,
        help,
    }
}
