//! The services of etcd's v3 API, one module each.
//!
//! `contenders` is the queue behind both locks and elections. `alarms` serves Maintenance and the probes.

pub(crate) mod alarms;
pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod version;
pub(crate) mod watch;

mod contenders;
mod running;
