//! What benchmarks measure, and tests prepare, without a node around it. No interface for anybody else: it
//! changes with what it shows.

pub use holdfast_store::{
    engine::OpenEngine,
    lsm_engine::Lsm,
    sled_engine::Sled,
    state::{Database, StateOptions, StateStore},
};
pub use holdfast_wal::{Entry, GroupLog, Log, LogOptions, LogPos, files::DiskFiles};
