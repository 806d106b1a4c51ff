//! The machine under a node: what the log, the state store and the failure detector all need to know about it.
//!
//! It classifies disk errors, repeats reads, and watches free space, lost files and stalled work.

mod cause;
pub mod disk_space;
mod durations;
pub mod file_id;
pub mod limits;
pub mod read_retry;
mod stall_monitor;

pub use self::{
    cause::Cause,
    durations::Durations,
    stall_monitor::{Part, StallMonitor, Working},
};
