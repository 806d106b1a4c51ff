//! Backups of keyspaces: their format, and the places where they are kept.
//!
//! ```text
//!   node ── format ──▶ snapshot file ────────────────────┐
//!        └─ format ──▶ archive: bases and changes ─ replay ─┼─▶ Source ─▶ keys and leases, for a restore
//!   etcd ────────────▶ bbolt file ─────────────── etcd ──┘
//! ```
//!
//! This crate depends on neither consensus nor gRPC. The node writes backups with it, and `holdfast-restore` reads them.

pub mod archive;
mod detour;
pub mod digest;
pub mod encryption;
mod error;
mod etcd;
pub mod format;
pub mod limits;
mod location;
mod source;
pub mod time;

pub use self::{
    detour::Checked,
    error::Error,
    etcd::Accounts,
    location::Location,
    source::{Contents, Source},
};
