//! The client port: what happens to a connection and its requests before a service sees them.
//!
//! ```text
//!   socket ─▶ authority_fixup ─▶ connections ─▶ dispatch ─┬─ gRPC ─▶ protocol, deadline, bodies ─▶ services
//!                                                         └─ other requests ─▶ http_api
//! ```

pub(crate) mod authority_fixup;
pub(crate) mod bodies;
pub(crate) mod connections;
pub(crate) mod deadline;
pub(crate) mod dispatch;
pub(crate) mod protocol;
pub(crate) mod socket;
