//! The network: namespaces, the bridge between them, and their addresses.
//!
//! ```text
//!  hf-<pid>-hub                                             hf-<pid>-n1
//!    hub0 198.18.0.254 ── clients ┐       ┌ n1 ───────────── eth0 198.18.0.1
//!         198.18.1.254            ├─ br0 ─┤                       198.18.1.1
//!    harness, workload            ┘       │                 hf-<pid>-n2
//!                                         └ n2 ───────────── eth0 198.18.0.2
//!                                                                 198.18.1.2
//! ```
//!
//! What holds here:
//!
//! - No namespace has a link to the machine's own network or a default route, so no packet leaves.
//! - Every packet between two ends passes the hub's bridge, one port for each end; the faults are
//!   made there and only on addresses in 198.18.0.0/24 (a range set aside for benchmarks, RFC
//!   2544). What the harness asks on its own account goes to 198.18.1.0/24.
//! - Packets are of the size of a frame: devices take no larger segments to split, so a share of
//!   packets that is lost is what it would be on a wire.

use std::{
    fs::File,
    net::Ipv4Addr,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{NetnsError, VARIABLE};
use crate::{cluster::End, history::NodeId};

/// Beginning of the names of everything that is made.
const PREFIX: &str = "hf-";
/// Where `ip netns` keeps namespaces.
pub(super) const NAMESPACES: &str = "/run/netns";

/// Names and addresses of a network. As text, it is JSON: `{"owner":4711,"nodes":3}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    pub(super) owner: u32,
    pub(super) nodes: usize,
}

impl Topology {
    /// Number of nodes, whose ids are 1 and up.
    pub fn nodes(&self) -> usize {
        self.nodes
    }

    /// Name of the namespace that the harness and the workload run in.
    pub fn hub(&self) -> String {
        format!("{PREFIX}{}-hub", self.owner)
    }

    /// Name of the namespace of a node.
    pub fn namespace(&self, node: NodeId) -> String {
        format!("{PREFIX}{}-n{node}", self.owner)
    }

    pub(super) fn namespaces(&self) -> Vec<String> {
        let nodes = (1..=self.nodes as NodeId).map(|id| self.namespace(id));
        [self.hub()].into_iter().chain(nodes).collect()
    }

    /// Text for [`VARIABLE`].
    pub fn to_text(&self) -> String {
        serde_json::to_string(self).expect("two numbers can be written as JSON")
    }

    /// The network that this process was started in, as [`VARIABLE`] tells; `None` without one.
    pub fn from_environment() -> Result<Option<Self>, NetnsError> {
        let Some(text) = std::env::var_os(VARIABLE) else {
            return Ok(None);
        };
        let text = text.to_string_lossy();
        let topology: Self = serde_json::from_str(&text).map_err(|error| NetnsError::Variable {
            text: text.to_string(),
            reason: error.to_string(),
        })?;
        topology.check_inside()?;
        Ok(Some(topology))
    }

    /// Whether the calling thread is in the hub, else an error.
    pub fn check_inside(&self) -> Result<(), NetnsError> {
        let outside = || NetnsError::Outside { hub: self.hub() };
        let hub = identity(&namespace_file(&self.hub())).ok_or_else(outside)?;
        match identity(Path::new("/proc/thread-self/ns/net")) {
            Some(own) if own == hub => Ok(()),
            _ => Err(outside()),
        }
    }
}

/// Address of an end that is subject to faults.
pub(super) fn address(end: End) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, 0, host(end))
}

/// Address of an end that no fault touches.
pub(super) fn direct_address(end: End) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, 1, host(end))
}

fn host(end: End) -> u8 {
    match end {
        End::Node(id) => u8::try_from(id).expect("there are at most 32 nodes"),
        End::Clients => 254,
    }
}

/// Port of the bridge that all packets to and from an end pass.
pub(super) fn port(end: End) -> String {
    match end {
        End::Node(id) => format!("n{id}"),
        End::Clients => "clients".to_owned(),
    }
}

/// File of a namespace.
pub(super) fn namespace_file(name: &str) -> PathBuf {
    Path::new(NAMESPACES).join(name)
}

/// What tells one namespace from another.
pub(super) fn identity(file: &Path) -> Option<(u64, u64)> {
    let about = std::fs::metadata(file).ok()?;
    Some((about.dev(), about.ino()))
}

/// Runs something on a thread of its own that is in a namespace, and so are the threads and processes
/// that it starts, and the sockets that it opens, wherever they go. A panic is passed on.
///
/// # Errors
///
/// There is no such namespace, or this process may not enter it.
pub fn run_in<T: Send>(namespace: &str, what: impl FnOnce() -> T + Send) -> Result<T, NetnsError> {
    let no_entry = |error| NetnsError::NoEntry {
        name: namespace.to_owned(),
        error,
    };
    let file = File::open(namespace_file(namespace)).map_err(no_entry)?;
    let inside = || {
        // SAFETY: the descriptor is open for the time of the call, which changes this thread alone.
        match unsafe { libc::setns(file.as_raw_fd(), libc::CLONE_NEWNET) } {
            0 => Ok(what()),
            _ => Err(std::io::Error::last_os_error()),
        }
    };
    let result = std::thread::scope(|scope| scope.spawn(inside).join());
    match result {
        Ok(done) => done.map_err(no_entry),
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// The process that made what has this name, such as `hf-4711-n1`.
pub(super) fn owner_of(name: &str) -> Option<u32> {
    let (owner, rest) = name.strip_prefix(PREFIX)?.split_once('-')?;
    let node = rest.strip_prefix('n').map(str::parse::<NodeId>);
    match rest == "hub" || matches!(node, Some(Ok(_))) {
        true => owner.parse().ok(),
        false => None,
    }
}
