//! Replication of one keyspace, from a proposal to the events of its watches.
//!
//! - [`group`] is what a node uses: proposals, linearizable reads, leases, failover and housekeeping.
//! - [`watch`] follows the applied state and delivers its changes.
//! - [`raft`] adapts openraft to the log, the state store and the transport. No other module knows openraft.
//!
//! Imports point one way: `group → watch → raft`. The network is behind [`raft::PeerTransport`].

mod cause;
pub mod group;
pub mod limits;
#[cfg(feature = "planted-bugs")]
mod planted;
pub mod raft;
mod thread_safe;
pub mod watch;

pub use self::cause::cause_of;
