//! The versions that are reported to clients.
//!
//! Clients of etcd choose features by the server's version, and some accept only digits and dots. So etcd's fields
//! hold the version of etcd whose API is served, and Holdfast's version has its own field.

/// The etcd release that Holdfast reports and is compared with. Kubernetes uses watch progress requests only from
/// 3.5.13 on.
pub(crate) const ETCD_SERVER: &str = "3.5.30";
/// The cluster version that etcd 3.5 reports.
pub(crate) const ETCD_CLUSTER: &str = "3.5.0";
/// The version of this program.
pub(crate) const HOLDFAST: &str = env!("CARGO_PKG_VERSION");
