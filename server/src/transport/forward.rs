//! Requests of clients that nodes pass on to each other.
//!
//! ```text
//!   a node without a replica ── the client's call, signed ──▶ peer port of one that has a replica ─▶ its KvService
//!                            ◀── status, metadata and body as they are ──┘
//! ```
//!
//! A forwarded command is of a group that both nodes run. A request for a keyspace that is elsewhere is more than
//! its command: it has metadata, may be compressed, and its answer may be larger than any message between nodes.
//! So it stays the call that it is, on a connection of its own, where it holds up nothing that is urgent.
//!
//! What arrives here is answered by the services themselves, which pass nothing on: there is one hop.

use std::error::Error;

use holdfast_consensus::raft::{NodeId, TransportError};
use holdfast_proto::{etcdserverpb::watch_client::WatchClient, gathering::connect_lazy};
use http::{Request, Response};
use tonic::{
    body::Body,
    service::interceptor::InterceptedService,
    transport::{Channel, Endpoint},
};
use tower::Service;

use super::client::Signature;
use crate::{limits, transport::GrpcTransport};

/// Calls of clients to one peer, each signed.
pub(crate) type Calls = InterceptedService<Channel, Signature>;

/// A connection for relayed watch streams. Their clients may stop reading, so each stream gets a small window.
pub(super) fn for_watches(endpoint: Endpoint, signature: Signature) -> Calls {
    let endpoint = endpoint
        .initial_stream_window_size(limits::watch::WATCH_RELAY_WINDOW_BYTES)
        .initial_connection_window_size(limits::watch::WATCH_RELAY_CONNECTION_WINDOW_BYTES);
    Calls::new(connect_lazy(&endpoint), signature)
}

impl GrpcTransport {
    /// The Watch service of a peer.
    pub(crate) fn watch_client(&self, to: NodeId) -> Result<WatchClient<Calls>, TransportError> {
        let client = WatchClient::new(self.member(to)?.watches.clone());
        // The peer bounds its responses. One of them has all events of a revision.
        Ok(client.max_decoding_message_size(usize::MAX))
    }

    /// Has a peer answer a call of a client. The answer is there once its head is; the body follows.
    pub(crate) async fn pass(
        &self,
        to: NodeId,
        request: Request<Body>,
    ) -> Result<Response<Body>, TransportError> {
        let mut calls = self.member(to)?.calls.clone();
        let answered = async {
            std::future::poll_fn(|cx| Service::<Request<Body>>::poll_ready(&mut calls, cx)).await?;
            calls.call(request).await
        };
        match answered.await {
            Ok(answer) => Ok(answer.map(Body::new)),
            Err(error) => {
                let why = innermost(&error).to_string();
                Err(match was_never_sent(&error) {
                    true => TransportError::Unreachable { to, why },
                    false => TransportError::Lost { to, why },
                })
            }
        }
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

fn innermost<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    causes(error).last().unwrap_or(error)
}

/// Whether a call surely never left this node: no connection was made, or none was left to send it on.
fn was_never_sent(error: &(dyn Error + 'static)) -> bool {
    causes(error).any(|cause| {
        let canceled = cause.downcast_ref::<hyper::Error>();
        cause.is::<tonic::ConnectError>() || canceled.is_some_and(hyper::Error::is_canceled)
    })
}

/// Rides with a request that a client has sent to another node.
#[derive(Clone, Copy)]
pub struct Forwarded;
