//! The Lease service.

use std::sync::Arc;

use holdfast_proto::etcdserverpb::lease_server::Lease;

use super::context::ServiceContext;

/// Serves etcd's Lease API.
pub(super) struct LeaseService {
    _context: Arc<ServiceContext>,
}

impl LeaseService {
    pub(super) fn new(context: Arc<ServiceContext>) -> Self {
        Self { _context: context }
    }
}

impl Lease for LeaseService {}
