//! The client port: what happens to a connection and its requests before a service sees them.
//!
//! ```text
//!   listen ─▶ authority_fixup ─▶ connections ─▶ dispatch ─┬─ gRPC ─▶ protocol, deadline, bodies ─▶ services
//!                                                         └─ other requests ─▶ http_api
//! ```
//!
//! `phase` says whether the node takes clients. While it does not, `held` keeps their connections waiting.
//! `metrics_port` serves probes and metrics at further addresses.

pub(crate) mod bodies;
pub(crate) mod connections;
pub(crate) mod deadline;
pub(crate) mod dispatch;
mod held;
pub(crate) mod listen;
pub(crate) mod metrics_port;
pub(crate) mod phase;
pub(crate) mod protocol;
pub(crate) mod socket;
mod unpacked;
