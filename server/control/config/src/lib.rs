//! The configuration of a node.
//!
//! A value comes from the last of these sources that sets it. Error messages name that source.
//!
//! ```text
//! defaults ◀─ TOML file (--config) ◀─ environment (HOLDFAST_*) ◀─ flags of `holdfast start`
//!                                                                        │
//!                        load::load: one merged table ──▶ Config ──▶ resolve(): what follows from
//!                                                                    other values, and all rules
//! ```
//!
//! Each setting is declared once, in the `section!` of its struct. [`settings::SETTINGS`] lists the declarations, and
//! generates the flags, the names of the environment variables and `--help`.
//!
//! Unknown fields and values that break a rule are refused: an unintended configuration is worse than a node that
//! does not start. All broken rules are reported together, each with its field, value and remedy.

mod address;
mod audit;
mod auth;
mod backup;
mod compaction;
mod environment;
mod error;
pub mod etcd;
mod etcd_api;
mod etcd_directory;
mod etcd_flags;
mod kind;
pub mod limits;
mod load;
mod memory;
mod monitoring;
mod node_section;
pub mod quantity;
mod restore;
mod rules;
mod sections;
mod setting;
pub mod settings;
mod shared;
mod tls;
mod warnings;

pub use address::MetricsAddr;
pub use audit::{AuditConfig, AuditKind, AuditRule};
pub use auth::{AuthConfig, ClientsConfig, JwtOptions, TokenKind};
pub use backup::{BackupConfig, BackupKeep, BackupMode};
pub use compaction::{CompactionConfig, CompactionMode};
pub use error::{ConfigError, Origin, Problem};
pub use etcd_api::{EtcdConfig, EtcdVersion, SnapshotFormat};
pub use etcd_directory::EtcdDirectory;
pub use load::{Given, load, load_with_warnings};
pub use memory::MemoryBudgets;
pub use monitoring::{ConsoleConfig, TracesConfig};
pub use node_section::{NodeConfig, PeerRoute, Rejoin, Role};
pub use restore::RestoreConfig;
pub use rules::{client_url_problem, log_level_problem, name_problem, url_problem};
pub use sections::{
    ClusterConfig, Config, Defaulted, EngineName, LimitsConfig, LogConfig, LogFormat, Member,
    PlacementConfig, RaftConfig, StorageConfig,
};
pub use tls::{PeerIdentity, TlsConfig};

#[cfg(test)]
mod domain_tests;
#[cfg(test)]
mod tests;
