//! Runs the tool from a shell against real nodes, which run inside the test process.

#![allow(
    clippy::unwrap_used,
    reason = "clippy does not treat shared functions as test code"
)]

mod bench;
mod checks;
mod cluster;
mod coordination;
mod help;
mod input;
mod library;
mod mirror;
mod needs_etcd;
mod operate;
