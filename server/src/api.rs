//! gRPC: what clients and peers see of a node. Nothing below knows the wire.
//!
//! ```text
//!   client port ─▶ Kv, Cluster, Maintenance, Admin, health, reflection ─▶ keyspace ─▶ group
//!               ─▶ http_api: JSON gateway, probes, metrics
//!   peer port   ─▶ peer::PeerServer ─────────────────────────────────────▶ group
//! ```

mod admin;
mod auth;
mod authority_fixup;
mod client_port;
mod cluster;
mod connections;
mod contenders;
mod context;
mod deadline;
mod election;
mod fast_path;
mod forward;
mod health;
mod http_api;
mod keyspaces;
mod kv;
mod leader_log;
mod lease;
mod lock;
mod maintenance;
mod metrics;
mod placement;
#[cfg(feature = "planted-bugs")]
mod planted;
mod protocol;
mod reads;
mod server;
mod sessions;
mod socket;
mod staleness;
mod status;
mod version;
mod watch;

pub use self::{
    context::ServiceContext,
    forward::Forwarder,
    server::{serve_clients, serve_forwarded},
    watch::WatchBudget,
};
