//! gRPC: what clients and peers see of a node. Nothing below knows the wire.
//!
//! ```text
//!   client port ─▶ Kv, Cluster, Maintenance, Admin, health, reflection ─▶ keyspace ─▶ group
//!               ─▶ http_api: JSON gateway, probes, metrics
//!   peer port   ─▶ peer::PeerServer ─────────────────────────────────────▶ group
//! ```

mod admin;
mod auth;
mod authority;
mod client_port;
mod cluster;
mod connections;
mod contenders;
mod context;
mod deadline;
mod direct;
mod election;
mod health;
mod http2;
mod http_api;
mod keyspaces;
mod kv;
mod leaders;
mod lease;
mod listener;
mod lock;
mod maintenance;
mod metrics;
mod passing;
pub mod peer;
mod placement;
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
    passing::Passing,
    server::{ServeError, Serving, serve_clients, serve_peers},
    watch::WatchBudget,
};
