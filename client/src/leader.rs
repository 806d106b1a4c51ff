//! Who leads a keyspace, as far as the client knows: a preference among the nodes of its own zone, never more.
//!
//! Every node answers every request, and one that does not lead asks the one that does. So to know the leader saves a
//! hop, and to be wrong costs one. The client finds out for nothing when that changes: every answer of the KV API tells
//! the term of its keyspace, and a new leader has a new term. Then, and only if several nodes are in the client's zone,
//! it asks once.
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

/// Least time between two questions for the leader, so that a keyspace which has none for long is not asked with every
/// request.
const QUESTIONS_APART: Duration = Duration::from_secs(1);
/// A question that takes longer is given up.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The leader of one keyspace.
#[derive(Debug, Default)]
pub(crate) struct Leader {
    /// Of the term that `node` led; 0 while unknown.
    term: AtomicU64,
    /// 0 while unknown.
    node: AtomicU64,
    asked: Mutex<Option<Instant>>,
}

impl Leader {
    /// Id of the node that led when last heard of; 0 if none is known.
    pub(crate) fn node(&self) -> u64 {
        self.node.load(Ordering::Relaxed)
    }

    /// An answer of `endpoint` has told the term of the keyspace. Asks who leads in it, if that is not known.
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
        if asked.is_some_and(|asked| now < asked + QUESTIONS_APART) {
            return;
        }
        *asked = Some(now);
        drop(asked);
        let mut request = Request::new(StatusRequest {});
        request.set_timeout(QUESTION_TIMEOUT);
        if let Some(keyspace) = keyspace {
            request.metadata_mut().insert(KEYSPACE, keyspace.clone());
        }
        let answer = StatusRequest::send(endpoint.channel(), request);
        let leader = Arc::downgrade(self);
        tokio::spawn(async move {
            let (answer, Some(leader)) =
                (timeout(QUESTION_TIMEOUT, answer).await, leader.upgrade())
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
                // Only root may ask, so another question in this term is in vain.
                Ok(Err(refusal)) if refusal.code() == tonic::Code::PermissionDenied => {
                    leader.term.store(term, Ordering::Relaxed)
                }
                _ => {}
            }
        });
    }
}
