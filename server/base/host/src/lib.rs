//! Checks of the machine under a node, shared by the log, the state store and the failure detector.
//!
//! This crate classifies disk errors and retries reads. It also monitors free space, deleted files and stalled work.

mod cause;
pub mod cpu_time;
pub mod disk_space;
mod durations;
pub mod exit;
pub mod file_id;
pub mod limits;
pub mod read_retry;
mod stall_monitor;
pub mod task;

pub use self::{
    cause::Cause,
    durations::Durations,
    stall_monitor::{Part, StallMonitor, Working},
};
