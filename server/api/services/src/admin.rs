//! The gRPC services that etcd does not have: those of `holdfast.v1`, and the standard health service.

pub(crate) mod activity;
pub(crate) mod backup;
pub(crate) mod health;
pub(crate) mod keyspaces;
pub(crate) mod membership;
pub(crate) mod monitor;
pub(crate) mod overview;
pub(crate) mod placement;
pub(crate) mod reports;
pub(crate) mod rollouts;
pub(crate) mod sessions;
