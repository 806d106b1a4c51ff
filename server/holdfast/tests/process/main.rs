//! Real nodes, really killed: what a cluster of three processes keeps through crashes, stops,
//! absences, damage and abuse. The harness tells how a test of this kind is made.

#![allow(
    clippy::unwrap_used,
    reason = "clippy knows test functions, not the functions that they share"
)]

#[path = "../harness/mod.rs"]
mod harness;

mod abuse;
mod auto_compaction;
mod catch_up;
mod connections;
mod crashes;
mod damage;
mod data_directory;
mod deadlines;
mod detector;
mod diagnostics;
mod each_file;
mod elsewhere;
mod failover;
mod founding;
mod full_disk;
mod full_disk_recovery;
mod groups;
mod healing;
mod http;
mod integrity;
mod joining;
mod keyspace_limits;
mod keyspaces;
mod large_reads;
mod leases;
mod listings;
mod locks;
mod log_lines;
mod lost_memory;
mod mistakes;
mod moving_replicas;
mod old_copies;
mod old_directories;
mod placement;
mod placement_reports;
mod protocol;
mod recovery;
mod refusals;
mod retry_table;
mod rolling;
mod stale_reads;
mod stopping;
mod tls;
mod users;
mod verify;
mod waiting_groups;
mod watches;
