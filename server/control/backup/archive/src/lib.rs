//! Backups of keyspaces: their format, and the places where they are kept.
//!
//! ```text
//!   node ── format ──▶ snapshot file ────────────────────┐
//!        └─ format ──▶ archive: bases and changes ─ replay ─┼─▶ Source ─▶ keys and leases, for a restore
//!   etcd ────────────▶ bbolt file ─────────────── etcd ──┘
//!   snapshot ─ etcd ─▶ bbolt file, for the way back
//! ```
//!
//! This crate depends on neither consensus nor gRPC. The node writes backups with it, and `holdfast-restore` reads them.

pub mod archive;
mod contents;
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
    contents::Contents,
    detour::Checked,
    error::Error,
    etcd::{Accounts, EtcdBytes, EtcdDatabase, EtcdWriter},
    location::Location,
    source::Source,
};
