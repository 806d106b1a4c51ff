//! Writers whose writes can be audited, and the audit, for tests of the program.
//!
//! Everything else of the program is in `main.rs` and private to it.

pub use holdfast_dev::unique_writes;
