//! Runs `holdfastctl` against real server processes and against a mock cluster.

#![allow(
    clippy::unwrap_used,
    reason = "clippy does not treat shared functions as test code"
)]

mod bench;
mod chart;
mod checks;
mod cluster;
mod coordination;
mod help;
mod input;
mod library;
mod mirror;
#[path = "../../../tests/mock/mod.rs"]
mod mock;
mod mocked;
mod needs_etcd;
mod operate;
mod terminal;
