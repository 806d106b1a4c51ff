//! The ports at which clients' requests arrive, and the assembly of the services behind them.
//!
//! ```text
//!   client port ─▶ port ─┬─ gRPC ──────────────────────┬─▶ holdfast-api-requests ─▶ a service ─▶ its group
//!                        └─ http_api ─ JSON gateway ───┤
//!   peer port ─ requests that another node forwards ───┘
//! ```
//!
//! `services` creates the services from the parts in `context`, and `server` routes to them. `http_api` also serves the
//! console, health probes and metrics.

pub mod limits;

mod context;
mod http_api;
mod port;
mod server;
mod services;

pub use holdfast_api_admin::first_restore::{FirstRestore, OpenSource};
pub use holdfast_api_etcd::watch::budget::WatchBudget;
pub use holdfast_api_requests::{
    build,
    caller::{Access, AccessError},
    forward::Forwarder,
    keyspace::Replicas,
    large_reads::LargeReads,
    phase::PortState,
};

pub use self::{
    context::ServiceContext,
    port::metrics_port::MetricsPort,
    server::{serve_clients, serve_forwarded},
    services::own_cluster,
};
