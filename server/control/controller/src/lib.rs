//! Decides which nodes belong to the cluster and where each keyspace runs, and carries these decisions out.
//!
//! ```text
//!   operator, joining node ─▶ membership ─▶ roster in the registry
//!                                                 │
//!   failure detector, load ─────────────────▶ placement ─▶ leaders and voters of each group
//! ```
//!
//! - [`membership`] serves requests to change the members. Its header describes membership across all crates.
//! - [`placement`] observes the cluster, asks the pure crate `holdfast-placement` for steps, and performs them.

pub mod limits;
pub mod membership;
pub mod placement;
#[cfg(feature = "planted-bugs")]
mod planted;
