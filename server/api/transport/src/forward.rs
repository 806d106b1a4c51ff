//! Sends a client's request to a peer that has a replica of the keyspace.
//!
//! ```text
//!   node without a replica ── the client's call, signed ──▶ peer port of a node with a replica ─▶ its KvService
//!                          ◀── status, metadata and body, unchanged ──┘
//! ```
//!
//! This differs from a forwarded command, which belongs to a group that both nodes run. A client's request has
//! metadata and may be compressed, and its response may be larger than any peer message. So it stays a gRPC call. It
//! uses a separate connection, where it delays no urgent message.
//!
//! The receiving node never forwards the request again, so there is one hop.

use std::error::Error;

use holdfast_consensus::raft::{NodeId, TransportError};
use holdfast_monitor::traces::Span;
use holdfast_proto::metadata::TRACEPARENT;
use http::{Request, Response};
use tonic::body::Body;
use tower::Service;

use super::{GrpcTransport, signature::Calls};

impl GrpcTransport {
    /// Opens a stream to the Watch service of a peer, on the connection for such streams.
    pub async fn relay_watch(
        &self,
        to: NodeId,
        request: Request<Body>,
    ) -> Result<Response<Body>, TransportError> {
        let calls = self.member(to)?.watches.clone();
        call(calls, to, request).await
    }

    /// Forwards a client's call to a peer. Returns when the response headers have arrived; the body is streamed.
    pub async fn forward_call(
        &self,
        to: NodeId,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, TransportError> {
        let span = Span::of_call_to(to);
        match span.as_ref().and_then(|it| it.traceparent().parse().ok()) {
            Some(parent) => request.headers_mut().insert(TRACEPARENT, parent),
            None => request.headers_mut().remove(TRACEPARENT),
        };
        let calls = match request.extensions().get::<Narrow>() {
            Some(Narrow) => self.member(to)?.narrow_calls.clone(),
            None => self.member(to)?.calls.clone(),
        };
        call(calls, to, request).await
    }
}

async fn call(
    mut calls: Calls,
    to: NodeId,
    request: Request<Body>,
) -> Result<Response<Body>, TransportError> {
    let answered = async {
        std::future::poll_fn(|cx| Service::<Request<Body>>::poll_ready(&mut calls, cx)).await?;
        calls.call(request).await
    };
    match answered.await {
        Ok(answer) => Ok(answer.map(Body::new)),
        Err(error) => {
            let why = innermost(&error).to_string();
            Err(if was_never_sent(&error) {
                TransportError::Unreachable { to, why }
            } else {
                TransportError::Lost { to, why }
            })
        }
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

fn innermost<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    causes(error).last().unwrap_or(error)
}

/// Returns whether a call certainly never left this node: connecting failed, or the connection closed before sending.
fn was_never_sent(error: &(dyn Error + 'static)) -> bool {
    causes(error).any(|cause| {
        let canceled = cause.downcast_ref::<hyper::Error>();
        cause.is::<tonic::ConnectError>() || canceled.is_some_and(hyper::Error::is_canceled)
    })
}

/// A request extension that marks a client request as forwarded by another node.
#[derive(Clone, Copy)]
pub struct Forwarded;

/// A request extension that sends a call over the connection whose streams have small flow control windows.
#[derive(Clone, Copy)]
pub struct Narrow;
