//! The versions that are reported to clients.
//!
//! Clients of etcd choose features by the server's version, and some accept only digits and dots. So etcd's fields
//! hold the setting `etcd.version`, and Holdfast's version has its own field.

/// The version of this program.
pub(crate) const HOLDFAST: &str = env!("CARGO_PKG_VERSION");
