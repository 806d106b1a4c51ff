//! `holdfast proxy`: runs beside an application, and gives its stock etcd client the failover of `holdfast-client`.
//!
//! ```text
//!   listen ─▶ server ─┬─ gRPC ──────────────────┬─▶ methods ─┬─ most calls, as bytes ──────┬─▶ holdfast_client::relay
//!                     └─ http_api ─▶ gateway ───┘            └─ watch, keep_alive, locks, ─┘
//!                                                               members: decoded
//! ```
//!
//! The relay of `holdfast-client` chooses the node, and retries calls with retry ids. This crate resumes streams on
//! another node.
//!
//! The proxy stores nothing and checks no permission. The nodes see each caller's token and keyspace.

mod call;
mod domains;
mod http_api;
mod keep_alive;
mod limits;
mod listen;
mod locks;
mod members;
mod methods;
mod metrics;
mod same_cluster;
mod server;
mod settings;
mod watch;

pub use self::{
    server::Server,
    settings::{Address, Settings, StartError},
};
