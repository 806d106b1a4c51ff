//! The memory budget that all request bodies of a node share, in JSON and in gRPC.
//!
//! - A body is charged for the bytes that have arrived. Announcing a size reserves nothing.
//! - A small body is not charged, so an exhausted budget never stops small requests.
//! - A body that does not fit is refused. It must not wait: HTTP/2 would keep buffering its bytes, and partly received
//!   bodies could deadlock.

use std::sync::Arc;

use holdfast_proto::metadata::{OUTCOME, outcome};
use tokio::sync::Semaphore;
use tonic::{Status, metadata::MetadataValue};

use crate::limits;

/// The memory that is still available for request bodies. Clones share one budget.
#[derive(Clone)]
pub struct Budget(Arc<Semaphore>);

/// One request body's part of the [`Budget`]. It is released on drop.
pub struct Share {
    budget: Budget,
    bytes: usize,
}

impl Budget {
    /// Creates a budget of `bytes` bytes.
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes)))
    }

    /// Returns a share of zero bytes, for a new request body.
    pub fn share(&self) -> Share {
        Share {
            budget: self.clone(),
            bytes: 0,
        }
    }
}

impl Share {
    /// Sets the size of the body. Fails with etcd's "too many requests" status if the budget is exhausted.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Status> {
        let bytes = bytes.saturating_sub(limits::BODY_SMALL_BYTES_MAX);
        if bytes > self.bytes {
            let more = u32::try_from(bytes - self.bytes).ok();
            let taken = more.and_then(|more| self.budget.0.try_acquire_many(more).ok());
            taken.ok_or_else(overloaded)?.forget();
        } else {
            self.budget.0.add_permits(self.bytes - bytes);
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.budget.0.add_permits(self.bytes);
    }
}

fn overloaded() -> Status {
    let mut status = Status::resource_exhausted("etcdserver: too many requests");
    let nothing_done = MetadataValue::from_static(outcome::NOT_APPENDED);
    status.metadata_mut().insert(OUTCOME, nothing_done);
    status
}
