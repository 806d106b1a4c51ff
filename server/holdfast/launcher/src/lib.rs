//! Starts `holdfast start` processes for tests, and kills, pauses and restarts them.
//!
//! ```text
//!   run(test) ─▶ Cluster ─▶ Node ─▶ a process, its data directory and its log
//!                   │
//!                   ├─ until_*: waits for a state that the nodes report (holdfast.v1 Admin.Groups)
//!                   ├─ Load: writers with unique keys; History: the result of each write
//!                   └─ verify(History): every node has every acknowledged write exactly once
//! ```
//!
//! - No process outlives its [`Node`], whether the test passes or panics.
//! - Every wait names its condition. A wait that times out prints the last state that it saw.
//! - A failed test keeps its directory, and prints the path and its random seed.
//! - Tests run in parallel and never share a port. A test that measures time uses [`run_alone`].

#![allow(clippy::unwrap_used, reason = "only tests use this crate")]

mod check;
mod cluster;
mod files;
mod joining;
mod load;
mod node;
mod process;
mod runner;
mod steps;
mod wire;

pub use cluster::{Cluster, default_group, free_ports};
pub use files::{Workdir, copy_dir, copy_live_dir, repository};
pub use holdfast_dev::unique_writes::History;
pub use holdfast_testing::wait::{PATIENCE, POLL_INTERVAL, until};
pub use joining::never_rejoin;
pub use load::Load;
pub use node::{Node, channel, within};
pub use process::{Process, holdfast_command, signal};
pub use runner::{MACHINE, run, run_alone};
pub use wire::{Ending, Wire};
