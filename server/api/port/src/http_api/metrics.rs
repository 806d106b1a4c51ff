//! `/metrics`, in the text format of Prometheus.
//!
//! ```text
//!   Metrics   counters of the node, increased where things happen ─┐
//!   Calls     counters of each gRPC method ────────────────────────┼─▶ Exporter::scrape
//!   state.rs  gauges, read from the groups at each scrape ─────────┘
//! ```
//!
//! A metric has etcd's name where it has etcd's meaning. A request costs a few atomic additions.

pub(crate) mod calls;
mod changes;
pub(crate) mod exporter;
mod families;
mod keys;
mod state;
mod usage;
