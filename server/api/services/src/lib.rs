//! The client API: etcd's services, Holdfast's own services, and HTTP.
//!
//! ```text
//!   client port ─▶ port ─┬─ gRPC ──────────────────────┬─▶ access ─▶ etcd, admin ─┬─▶ the local group
//!                        └─ http_api ─ JSON gateway ───┤                          └─▶ forward ─▶ another node
//!   peer port ─ requests that another node forwards ───┘
//! ```
//!
//! `server` assembles the services. `context` holds their shared state, and `status` maps errors to gRPC statuses.
//! `http_api` also serves the console, health probes and metrics. `first_restore` fills a new cluster before it serves.
//!
//! This crate reaches other nodes through [`holdfast_transport`].

pub mod build;
pub mod limits;

mod access;
mod admin;
mod context;
mod etcd;
mod first_restore;
mod forward;
mod http_api;
mod leader_log;
mod port;
mod server;
mod status;

pub use self::{
    access::{Access, AccessError},
    context::ServiceContext,
    etcd::{kv::large_reads::LargeReads, watch::budget::WatchBudget},
    first_restore::{FirstRestore, OpenSource},
    forward::connections::Forwarder,
    port::{metrics_port::MetricsPort, phase::PortState},
    server::{serve_clients, serve_forwarded},
};
