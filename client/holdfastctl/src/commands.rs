//! One module for each family of commands. A command takes the client and its arguments, prints its output, and returns
//! the exit code.

pub mod auth;
pub mod backup;
pub mod cert;
pub mod cluster;
pub mod debug;
mod findings;
pub mod keyspace;
pub mod kv;
pub mod lease;
pub mod lock;
pub mod maintenance;
pub mod member;
pub mod mirror;
mod naming;
pub mod operate;
mod peers;
pub mod placement;
mod progress_line;
pub mod restore;
mod revocations;
pub mod snapshot;
pub mod status;
pub mod txn;
pub mod watch;
pub mod what_if;
