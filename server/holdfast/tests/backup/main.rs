//! Backups and restores of real nodes, through `holdfastctl`.

#![allow(
    clippy::unwrap_used,
    reason = "clippy knows test functions, not the functions that they share"
)]

#[allow(dead_code, unused_imports, reason = "the other tests use the rest")]
#[path = "../harness/mod.rs"]
mod harness;

mod archive;
mod encrypted;
mod files;
mod health;
mod needs_etcd;
mod needs_s3;
mod old_formats;
mod restores;
mod speed;
mod tool;
mod users;
