//! The HTTP body of a watch stream.
//!
//! tonic would encode each event again for each watch, and each response in one piece. This body
//! copies encoded events, and only as many as the connection takes. It never compresses, which
//! gRPC allows for each message.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use holdfast_gateway::Outflow;
use http::{HeaderMap, Response};
use http_body::Frame;
use parking_lot::Mutex;
use tonic::{
    Status,
    body::Body,
    server::NamedService,
    service::{LayerExt, Layered},
};
use tower::util::{MapResponse, MapResponseLayer};

use super::budget::OpenStream;

/// The responses of a watch stream, then its final status. Dropping it aborts the stream's task.
pub(super) struct WatchBody {
    /// `None` after the final status was sent.
    stream: Option<OpenStream>,
    outflow: Outflow,
}

/// A response extension that carries a [`WatchBody`] through tonic's generated server.
#[derive(Clone)]
struct Attached(Arc<Mutex<Option<WatchBody>>>);

type SwapBody = fn(Response<Body>) -> Response<Body>;

/// Makes the generated server answer with the [`WatchBody`] that is attached to its response.
pub fn with_own_body<S: NamedService>(server: S) -> Layered<MapResponse<S, SwapBody>, S> {
    let swap: SwapBody = |mut response| {
        let attached = response.extensions_mut().remove::<Attached>();
        match attached.and_then(|attached| attached.0.lock().take()) {
            Some(body) => response.map(|_| Body::new(body)),
            None => response,
        }
    };
    MapResponseLayer::new(swap).named_layer(server)
}

impl WatchBody {
    pub fn new(stream: OpenStream, outflow: Outflow) -> Self {
        let stream = Some(stream);
        WatchBody { stream, outflow }
    }

    pub fn attach_to<T>(self, response: &mut tonic::Response<T>) {
        let attached = Attached(Arc::new(Mutex::new(Some(self))));
        response.extensions_mut().insert(attached);
    }
}

impl http_body::Body for WatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(stream) = &self.stream else {
            return Poll::Ready(None);
        };
        let bytes_max = ready!(self.outflow.poll_room(cx));
        let status = match ready!(stream.outbox.poll_slice(cx, bytes_max)) {
            Ok(slice) => return Poll::Ready(Some(Ok(Frame::data(self.outflow.piece(slice))))),
            Err(status) => status,
        };
        self.stream = None;
        let mut trailers = HeaderMap::new();
        let added = status.add_header(&mut trailers);
        Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
    }
}
