//! The client API: etcd's services, Holdfast's own services, and HTTP.
//!
//! ```text
//!   client port ─▶ access ─▶ Kv, Watch, Lease, Lock, Election, Cluster, Admin, … ─▶ keyspace ─▶ group
//!               ─▶ http_api: JSON gateway, console, probes, metrics
//!   peer port   ─▶ the same services, for requests that another node forwards
//! ```
//!
//! This module uses no peer message. It reaches other nodes through [`holdfast_transport`].

mod access;
mod admin;
mod auth;
mod authority_fixup;
mod backup;
mod bodies;
mod client_port;
mod cluster;
mod connections;
mod contenders;
mod context;
mod deadline;
mod degraded;
mod election;
mod elsewhere;
mod fast_path;
mod forward;
mod forwarder;
mod health;
mod http_api;
mod keyspaces;
mod kv;
mod leader_log;
mod lease;
mod lock;
mod maintenance;
mod membership;
mod metrics;
mod monitor;
mod placement;
#[cfg(feature = "planted-bugs")]
mod planted;
mod protocol;
mod read_shape;
mod reads;
mod server;
mod sessions;
mod socket;
mod staleness;
mod status;
mod version;
mod watch;
mod watch_budget;

pub use self::{
    access::{Access, AccessError},
    context::ServiceContext,
    forwarder::Forwarder,
    server::{serve_clients, serve_forwarded},
    watch_budget::WatchBudget,
};
