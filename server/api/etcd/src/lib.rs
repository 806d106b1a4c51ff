//! The services of etcd's v3 API, one module each. A service has a field for each part of the node that it uses.
//!
//! `contenders` is the queue behind both locks and elections. `kv::fast_path` is where all gRPC calls enter.

pub mod auth;
pub mod cluster;
pub mod contenders;
pub mod election;
pub mod kv;
pub mod lease;
pub mod limits;
pub mod lock;
pub mod maintenance;
pub mod watch;

mod running;
