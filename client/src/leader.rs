//! Tracks the leader of a keyspace. The client uses it only to prefer one of the nodes in its own zone.
//!
//! Every node accepts every request, and a follower forwards to the leader. So knowing the leader saves one hop, and a
//! wrong guess costs one. Leader changes are detected without extra requests, because every KV response carries the
//! keyspace's Raft term. When the term grows, the client asks for the new leader, but only if its zone has several
//! nodes.
//!
//! ```text
//!   answer: term 7 ─▶ known for term 7? ─ yes ─▶ nothing to do
//!                              │ no
//!                              └─▶ Maintenance/Status, in the background ─▶ leader of term 7
//! ```

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_proto::{etcdserverpb::StatusRequest, metadata::KEYSPACE};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tonic::{
    Request,
    metadata::{Ascii, MetadataValue},
};

use crate::{endpoint::Endpoint, rpc::Rpc};

/// The minimum time between two leader look-ups, so that a keyspace without a leader does not cause one per request.
const LOOKUP_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The timeout of a leader look-up.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The last known leader of one keyspace.
#[derive(Debug, Default)]
pub(crate) struct Leader {
    /// The Raft term for which the leader was looked up. 0 while it is unknown.
    term: AtomicU64,
    /// The node id of the leader. 0 while it is unknown.
    node: AtomicU64,
    asked: Mutex<Option<Instant>>,
}

impl Leader {
    /// Returns the id of the last known leader, or 0 if none is known.
    pub(crate) fn node(&self) -> u64 {
        self.node.load(Ordering::Relaxed)
    }

    /// Handles the Raft term in a response from `endpoint`. If the term is new, looks up its leader in the background.
    pub(crate) fn saw(
        self: &Arc<Self>,
        term: u64,
        endpoint: &Endpoint,
        keyspace: Option<&MetadataValue<Ascii>>,
    ) {
        if term <= self.term.load(Ordering::Relaxed) {
            return;
        }
        let now = Instant::now();
        let mut asked = self.asked.lock();
        if asked.is_some_and(|asked| now < asked + LOOKUP_INTERVAL_MIN) {
            return;
        }
        *asked = Some(now);
        drop(asked);
        let mut request = Request::new(StatusRequest {});
        request.set_timeout(LOOKUP_TIMEOUT);
        if let Some(keyspace) = keyspace {
            request.metadata_mut().insert(KEYSPACE, keyspace.clone());
        }
        let answer = StatusRequest::send(endpoint.channel(), request);
        let leader = Arc::downgrade(self);
        tokio::spawn(async move {
            let (answer, Some(leader)) = (timeout(LOOKUP_TIMEOUT, answer).await, leader.upgrade())
            else {
                return;
            };
            match answer {
                Ok(Ok(status)) => {
                    let status = status.into_inner();
                    leader.node.store(status.leader, Ordering::Relaxed);
                    if status.leader != 0 {
                        leader.term.store(status.raft_term, Ordering::Relaxed);
                    }
                }
                // This user may not call `Status`, so do not try again in this term.
                Ok(Err(refusal)) if refusal.code() == tonic::Code::PermissionDenied => {
                    leader.term.store(term, Ordering::Relaxed)
                }
                _ => {}
            }
        });
    }
}
