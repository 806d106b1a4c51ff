//! This crate has no code. Its manifest enables the features of shared dependencies that only tests need.
//!
//! Cargo compiles a crate again, with all that depend on it, for each set of features. Without this crate, `cargo test`
//! would repeat most of the work of `cargo build`.
