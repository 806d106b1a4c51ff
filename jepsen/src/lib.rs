//! Injects faults into a cluster, records what clients observe, and checks that history for correctness.
//!
//! ```text
//!             workload: seeded operations                    nemesis: seeded faults
//!                    │                                            │
//!   run ──▶ workers (one client each) ──▶ cluster ◀── processes, links, disks, clocks
//!                    │                                            │
//!                    └────────▶ history: requests, responses   ◀──┘
//!                               and faults, with their times
//!                                        │
//!                            checker: verdict with the evidence
//!                                        │
//!                            evidence: history.jsonl, history.edn, results.json, report.html
//! ```
//!
//! With `--exec`, a tester's own [`program`] takes the place of the workload and of the checkers.
//!
//! Guarantees:
//!
//! - The harness uses the cluster as any client does. It shares no code with the server, and has its own model of the
//!   store, so one bug cannot be in both.
//! - An unknown outcome is never treated as a failure or as a success.
//! - A run whose faults were never applied does not pass.
//! - A run removes its processes, proxies, network namespaces and mounts on every exit path. Anything that could
//!   survive a crash of the harness is recorded in its [`journal`], so that it can be undone later.

pub mod checker;
pub mod cli;
pub mod cluster;
mod drill;
pub mod evidence;
pub mod fault;
pub mod history;
pub mod journal;
pub mod nemesis;
pub mod program;
pub mod run;
mod span;
pub mod suite;
mod terminal;
mod tls;
pub mod users;
pub mod workload;
