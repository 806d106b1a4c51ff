//! Test support: writers that record their writes, and the check that no acknowledged write was lost.
//!
//! The rest of the program is private to `main.rs`.

pub use holdfast_dev::unique_writes;
