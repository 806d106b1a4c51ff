//! Exposes the storage engines to tests that prepare a data directory without a node. This is not a stable interface.

pub use holdfast_store::{
    engine::OpenEngine,
    lsm_engine::Lsm,
    sled_engine::Sled,
    state::{Database, StateOptions, StateStore},
};
pub use holdfast_wal::{Entry, GroupLog, Log, LogOptions, LogPos, files::DiskFiles};
