//! What etcd's flags say about the directory `member/`, from which a node may found its cluster.

use std::path::PathBuf;

/// The flags that count when a node starts on etcd's directory. The directory itself names the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdDirectory {
    /// Where etcd kept its log, if not in `member/wal`.
    pub wal_dir: Option<PathBuf>,
    /// `--force-new-cluster`: the other members are left out.
    pub is_only_founder: bool,
    /// The name that follows from `--initial-cluster-token`, if that is given.
    pub cluster_name: Option<String>,
}

impl EtcdDirectory {
    /// etcd's default of `--initial-cluster-token`.
    pub const DEFAULT_TOKEN: &str = "etcd-cluster";
}
