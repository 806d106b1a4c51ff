//! Tests of the harness: its checkers, its reports, its command line, and its faults on real nodes.
//!
//! All tests share one process. `nodes` has the locks for tests that must not overlap.

#![allow(clippy::unwrap_used, reason = "all of this program is a test")]

mod command_line;
mod costs;
mod cut_home;
mod degraded;
mod effects;
mod evidence;
mod findings;
mod in_copy;
mod interruption;
mod judgements;
mod local_cluster;
mod netns_cluster;
mod nodes;
mod order_corpus;
mod own_program;
mod preload;
mod real_node;
