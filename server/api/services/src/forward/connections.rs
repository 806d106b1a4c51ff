//! Holds the connections for forwarded requests, and bounds the number and the bytes of these requests.
//!
//! A request beyond a bound is refused at once. The parent module chooses the node and sends the request.

use holdfast_transport::GrpcTransport;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits;

/// The connections and the budget for forwarded requests.
pub struct Forwarder {
    pub(crate) peers: Arc<GrpcTransport>,
    requests: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl Forwarder {
    /// Creates a forwarder that uses these peer connections.
    pub fn new(peers: Arc<GrpcTransport>) -> Self {
        Self {
            peers,
            requests: Arc::new(Semaphore::new(limits::PASSED_REQUESTS_MAX)),
            bytes: Arc::new(Semaphore::new(limits::PASSED_BYTES_MAX)),
        }
    }

    /// Reserves capacity to forward a request, without waiting. Returns a request permit, to hold until the response is
    /// sent, and a permit for the bytes, to hold until the response arrives.
    pub(crate) fn enter(
        &self,
        bytes: usize,
    ) -> Option<(OwnedSemaphorePermit, OwnedSemaphorePermit)> {
        let bytes = u32::try_from(bytes.min(limits::PASSED_BYTES_MAX)).ok()?;
        let place = self.requests.clone().try_acquire_owned().ok()?;
        let bytes_permit = self.bytes.clone().try_acquire_many_owned(bytes).ok()?;
        Some((place, bytes_permit))
    }
}
