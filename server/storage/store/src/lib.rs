//! The state store of a node: the applied state of all its groups.
//!
//! [`state`] is the interface. It keeps recent writes in memory and flushes them to an [`engine`]: [`lsm_engine`] by
//! default, or [`sled_engine`]. This crate knows neither Raft nor the network.

mod clock;
pub mod engine;
#[cfg(test)]
mod fault_engine;
#[cfg(test)]
mod flaky_engine;
pub mod limits;
pub mod lsm_engine;
#[cfg(any(test, feature = "testing"))]
pub mod memory_engine;
#[cfg(test)]
mod model_tests;
mod panic_guard;
mod retry;
pub mod sled_engine;
pub mod state;
#[cfg(test)]
mod test_support;
#[cfg(test)]
mod write_pauses;
