//! The list of all settings, collected from the declarations of the sections.
//!
//! The list generates the flags of `holdfast start`, their help with default and unit, the names of the environment
//! variables, and the paths in the TOML file.

use super::{
    AuditConfig, AuthConfig, BackupConfig, ClientsConfig, ClusterConfig, CompactionConfig,
    ConsoleConfig, EtcdConfig, LimitsConfig, LogConfig, PlacementConfig, RaftConfig, RestoreConfig,
    StorageConfig, TlsConfig, TracesConfig, node_section::NodeSection,
};
pub use super::{kind::Kind, setting::Setting};

const SECTIONS: &[&[Setting]] = &[
    NodeSection::SETTINGS,
    ClusterConfig::SETTINGS,
    TlsConfig::SETTINGS,
    AuthConfig::SETTINGS,
    AuditConfig::SETTINGS,
    ClientsConfig::SETTINGS,
    RaftConfig::SETTINGS,
    LimitsConfig::SETTINGS,
    StorageConfig::SETTINGS,
    PlacementConfig::SETTINGS,
    CompactionConfig::SETTINGS,
    BackupConfig::SETTINGS,
    RestoreConfig::SETTINGS,
    EtcdConfig::SETTINGS,
    ConsoleConfig::SETTINGS,
    TracesConfig::SETTINGS,
    LogConfig::SETTINGS,
];

const COUNT: usize = {
    let (mut count, mut index) = (0, 0);
    while index < SECTIONS.len() {
        count += SECTIONS[index].len();
        index += 1;
    }
    count
};

/// Everything that can be configured, in the order of `--help`.
pub const SETTINGS: &[Setting] = &{
    let mut all = [SECTIONS[0][0]; COUNT];
    let (mut start, mut index) = (0, 0);
    while index < SECTIONS.len() {
        let section = SECTIONS[index];
        let (_, rest) = all.split_at_mut(start);
        rest.split_at_mut(section.len()).0.copy_from_slice(section);
        start += section.len();
        index += 1;
    }
    all
};
