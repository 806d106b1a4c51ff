//! A workload that writes every key once, and a checker for its results.
//!
//! The demonstration, its trials and the process tests use it to check that every node has each acknowledged write
//! exactly once. It works through `holdfast-client`.
//!
//! ```text
//!   Writers ── put, each key once ──▶ cluster
//!      │  ◀── acknowledged, refused, unknown ──
//!      ▼
//!   History ── longest gap, first write begun after an instant
//!      │
//!      ▼
//!   Contents of a node ── compare ──▶ Findings: lost, twice, wrong
//!   audit: linearizable and serializable reads on every node, and each node's hash
//! ```
//!
//! Each key is written once. So an acknowledged write must exist with its value and revision, and with `version` 1. A
//! write with an unknown outcome may exist, once. A write that was refused or never sent must not exist.

mod audit;
mod compare;
mod history;
mod writers;

pub use audit::{Audit, AuditedNode, NodeAudit, audit};
pub use compare::{Contents, Findings};
pub use history::{Acknowledged, Failed, History, longest_pause, rate};
pub use writers::{Ledger, Writers};
