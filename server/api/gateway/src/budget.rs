//! The memory that the request bodies of a node share, in JSON and in gRPC.
//!
//! - A body is charged for the bytes that have arrived. Announcing a size reserves nothing.
//! - A small body is free, so a full budget never stops small requests.
//! - A body that does not fit is refused. It must not wait: HTTP/2 would go on buffering its bytes, and bodies that
//!   have arrived in part could wait for each other.

use std::sync::Arc;

use holdfast_proto::metadata::{OUTCOME, outcome};
use tokio::sync::Semaphore;
use tonic::{Status, metadata::MetadataValue};

use crate::limits;

/// The bytes that are free. Clones share them.
#[derive(Clone)]
pub struct Budget(Arc<Semaphore>);

/// The bytes of one body. They count until this is dropped.
pub struct Share {
    budget: Budget,
    bytes: usize,
}

impl Budget {
    /// A budget of so many bytes.
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes)))
    }

    /// An empty share.
    pub fn share(&self) -> Share {
        Share {
            budget: self.clone(),
            bytes: 0,
        }
    }
}

impl Share {
    /// Sets the size of the body. Fails with etcd's status for overload if the budget lacks the bytes.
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
