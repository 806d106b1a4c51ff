//! The [`Cluster`] trait: the operations and faults that a run can apply to the system under test.
//!
//! There are three kinds of cluster: [`local`] processes behind user-space proxies, processes in separate network
//! namespaces, and existing clusters that are controlled by commands. If a kind cannot inject a fault, it returns
//! [`FaultError::Skipped`] and does nothing.

pub mod attribution;
pub mod damage;
pub mod disk_image;
pub mod existing;
pub mod local;
mod machine;
pub mod netns;
pub mod peak_memory;
pub mod ports;
pub mod preload;
pub mod process;
pub(crate) mod programs;
pub mod proxy;
mod sock_diag;
pub mod target;

use std::{net::SocketAddr, path::PathBuf, process::ExitStatus, time::Duration};

use async_trait::async_trait;
/// The faults of a [`Link`].
pub use holdfast_links::LinkFault;
use serde::{Deserialize, Serialize};

pub(crate) use self::machine::ClusterLog;
use crate::history::NodeId;

/// A node of a cluster under test.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node's number, starting at 1.
    pub id: NodeId,
    /// The node's failure domain.
    pub zone: String,
    /// The `host:port` that the workload's clients use. Faults of client links affect it.
    pub endpoint: String,
    /// The `host:port` at which the harness queries the node's state. It bypasses link faults if the cluster allows
    /// that, and otherwise equals `endpoint`.
    pub direct: String,
}

/// Returns the distinct zones of the nodes, sorted by name.
pub fn zones(nodes: &[Node]) -> Vec<&str> {
    let mut zones: Vec<&str> = nodes.iter().map(|node| node.zone.as_str()).collect();
    zones.sort_unstable();
    zones.dedup();
    zones
}

/// Describes the cluster under test for the report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Description {
    /// `local`, `netns` or `existing`.
    pub kind: String,
    /// The system under test: `holdfast`, `etcd`, or the name in the cluster file.
    pub target: String,
    /// The program's output for `--version`. Empty if the harness did not run the program.
    pub version: String,
}

/// One end of a network link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum End {
    /// The node with this id.
    Node(NodeId),
    /// All clients of the workload.
    Clients,
}

/// One direction of the traffic between two ends: the bytes that `from` sends to `to`. It does not matter which end
/// opened the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Link {
    /// The sending end of the link: a node or the clients.
    pub from: End,
    /// The receiving end of the link: a node or the clients.
    pub to: End,
}

/// A link without faults. It equals the default of [`LinkFault`].
pub const HEALTHY: LinkFault = LinkFault {
    cut: false,
    delay: Duration::ZERO,
    jitter: Duration::ZERO,
    bytes_per_second: 0,
    loss: 0.0,
    reset: false,
    packet_bytes_max: 0,
};
/// A link that passes no bytes. Its connections stay open.
pub const CUT: LinkFault = LinkFault {
    cut: true,
    ..HEALTHY
};
/// A link whose connections are reset.
pub const RESET: LinkFault = LinkFault {
    reset: true,
    ..HEALTHY
};

/// A fault of the `fsync` calls of a node. The default is no fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncFault {
    /// Time that is added to every `fsync` and `fdatasync`.
    pub delay: Duration,
    /// Every `fsync` and `fdatasync` fails with `EIO`.
    pub fail: bool,
}

impl SyncFault {
    /// Returns the fault that adds `delay` to every sync, and fails none.
    pub fn slow(delay: Duration) -> Self {
        Self { delay, fail: false }
    }
}

/// A fault of the wall clock of a node. The default is no fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClockFault {
    /// Seconds that are added to the wall clock. May be negative.
    pub offset_seconds: f64,
    /// Relative error of the clock's rate: 0 is exact, 0.1 is 10 % too fast.
    pub drift: f64,
}

/// Why a fault was not injected.
#[derive(Debug, thiserror::Error)]
pub enum FaultError {
    /// The cluster, the machine or the user's permissions do not allow the fault. Nothing was changed.
    #[error("skipped: {0}")]
    Skipped(String),
    /// The fault is supported, but injecting it failed. The state of the cluster is unknown.
    #[error("{0}")]
    Failed(String),
}

impl FaultError {
    /// Returns [`FaultError::Skipped`] for a cluster that does not support the action `what`.
    pub fn unsupported(what: &str) -> Self {
        FaultError::Skipped(format!("this kind of cluster cannot {what}"))
    }
}

/// A cluster in which faults can be injected and healed. Every method may be called in any state, by one caller at a
/// time. The methods are idempotent.
#[async_trait]
pub trait Cluster: Send + Sync {
    /// Returns the kind of the cluster, and the name and version of its program.
    fn describe(&self) -> Description;

    /// Returns the nodes, ordered by id. The list never changes.
    fn nodes(&self) -> &[Node];

    /// Starts a stopped node with its existing data. Does not wait until it serves.
    async fn start(&self, node: NodeId) -> Result<(), FaultError>;

    /// Returns the nodes that are not initial members. They do not run before [`Cluster::join`].
    fn spares(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// Starts a node without data, which then asks the cluster for a member id. Does not wait until it has joined.
    async fn join(&self, _node: NodeId) -> Result<(), FaultError> {
        Err(FaultError::unsupported("add a node"))
    }

    /// Returns the nodes that use the server binary of an earlier release.
    fn outdated(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// Makes a node use the server binary under test, from its next start on.
    fn upgrade(&self, _node: NodeId) {}

    /// Sends SIGKILL and waits until the process has exited.
    async fn kill(&self, node: NodeId) -> Result<(), FaultError>;

    /// Stops a node gracefully and waits for its exit. If that takes too long, kills the node and reports it.
    async fn stop(&self, node: NodeId) -> Result<(), FaultError>;

    /// Suspends the node's process with SIGSTOP.
    async fn pause(&self, node: NodeId) -> Result<(), FaultError>;

    /// Continues a paused process with SIGCONT.
    async fn resume(&self, node: NodeId) -> Result<(), FaultError>;

    /// Returns whether the node's process exists, as far as the harness can tell. A paused process counts as running.
    async fn is_running(&self, node: NodeId) -> bool;

    /// Returns the exit status of a node that exited by itself, if it is known. The status is kept until the next
    /// start, even after a later `kill` or `stop`.
    async fn ended_with(&self, _node: NodeId) -> Option<ExitStatus> {
        None
    }

    /// Sets the faults of these links. Other links are unchanged.
    async fn set_links(&self, links: &[(Link, LinkFault)]) -> Result<(), FaultError>;

    /// Heals all links.
    async fn heal_links(&self) -> Result<(), FaultError>;

    /// Sets the sync fault of a node. It takes effect at once and lasts across restarts.
    async fn set_syncs(&self, _node: NodeId, _fault: SyncFault) -> Result<(), FaultError> {
        Err(FaultError::unsupported("interfere with fsync"))
    }

    /// Sets the offset and drift of a node's wall clock.
    async fn set_clock(&self, _node: NodeId, _fault: ClockFault) -> Result<(), FaultError> {
        Err(FaultError::unsupported("change clocks"))
    }

    /// Simulates a power failure: kills the nodes at the same moment and undoes their unsynced writes.
    async fn cut_power(&self, _nodes: &[NodeId]) -> Result<(), FaultError> {
        Err(FaultError::unsupported("take back unsynced writes"))
    }

    /// Records that the harness changed the files of a stopped node. A later power cut treats their contents as synced.
    async fn files_changed(&self, _node: NodeId) -> Result<(), FaultError> {
        Ok(())
    }

    /// Fills the node's disk so that writes fail. With `false`, frees the space again.
    async fn fill_disk(&self, _node: NodeId, _full: bool) -> Result<(), FaultError> {
        Err(FaultError::unsupported("fill a disk"))
    }

    /// Sends the node's log output to `/dev/full` from its next start on. If `full` is false, restores the normal
    /// output.
    async fn fill_output(&self, _node: NodeId, _full: bool) -> Result<(), FaultError> {
        Err(FaultError::unsupported("redirect the output of a node"))
    }

    /// Returns the node's own client and peer listen addresses, if they are known and reachable.
    fn listen_addrs(&self, _node: NodeId) -> Vec<SocketAddr> {
        Vec::new()
    }

    /// Returns the program that the nodes run, if the harness starts them in its own network namespace.
    fn program(&self) -> Option<PathBuf> {
        None
    }

    /// Returns the library that the harness preloads into the nodes of a local cluster.
    fn preloaded(&self) -> Option<PathBuf> {
        None
    }

    /// Returns the environment variables that the harness sets for every node.
    fn variables(&self) -> &[(String, String)] {
        &[]
    }

    /// Returns the node's data directory, if the harness can access it.
    fn data_dir(&self, _node: NodeId) -> Option<PathBuf> {
        None
    }

    /// Returns the file with the node's output, if the harness has one.
    fn log_file(&self, _node: NodeId) -> Option<PathBuf> {
        None
    }

    /// Returns the peak memory of every node process so far, after measuring the running ones. Local clusters only.
    fn read_peak_memory(&self) -> Vec<peak_memory::PeakMemory> {
        Vec::new()
    }

    /// Stops everything that the cluster has started. Only its files remain.
    async fn shut_down(&self);
}
