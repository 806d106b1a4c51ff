//! What a node keeps on disk.

pub mod cause;
mod clock;
pub mod durations;
pub mod engine;
#[cfg(test)]
pub mod fault_engine;
pub mod file_id;
#[cfg(test)]
pub mod flaky_engine;
mod guard;
pub mod log;
pub mod lsm_engine;
#[cfg(test)]
pub mod memory_engine;
mod retry;
pub mod room;
pub mod sled_engine;
pub mod snapshot_file;
pub mod state;
