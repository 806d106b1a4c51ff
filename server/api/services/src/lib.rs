//! The client API: etcd's services, Holdfast's own services, and HTTP.
//!
//! ```text
//!   client port ─▶ access ─▶ Kv, Watch, Lease, Lock, Election, Cluster, Admin, … ─▶ keyspace ─▶ group
//!               ─▶ http_api: JSON gateway, console, probes, metrics
//!   peer port   ─▶ the same services, for requests that another node forwards
//! ```
//!
//! This module uses no peer message. It reaches other nodes through [`holdfast_transport`].

pub mod build;
pub mod limits;

mod access;
mod admin;
mod context;
mod etcd;
mod forward;
mod http_api;
mod leader_log;
mod port;
mod server;
mod status;

pub use self::{
    access::{Access, AccessError},
    context::ServiceContext,
    etcd::watch::budget::WatchBudget,
    forward::connections::Forwarder,
    server::{serve_clients, serve_forwarded},
};
