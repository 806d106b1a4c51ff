//! Frames the responses of a watch stream.
//!
//! tonic would encode each event again for each watch, and each response in one piece. This body
//! copies encoded events, and only as many as the connection takes. It never compresses, which
//! gRPC allows for each message.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{BufMut, Bytes};
use holdfast_consensus::watch::Selection;
use holdfast_proto::{etcdserverpb::WatchResponse, framing::PREFIX_BYTES};
use http::{HeaderMap, Response};
use http_body::Frame;
use parking_lot::Mutex;
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len},
};
use tokio::{sync::mpsc, task::JoinHandle};
use tonic::{
    Status,
    body::Body,
    server::NamedService,
    service::{LayerExt, Layered},
};
use tower::util::{MapResponse, MapResponseLayer};

use crate::limits;

/// Field number of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;

/// One watch response that waits to be sent. Its already encoded events are kept apart from its other fields.
pub(super) struct Outgoing {
    pub head: WatchResponse,
    pub events: Selection,
}

impl From<WatchResponse> for Outgoing {
    fn from(head: WatchResponse) -> Self {
        let events = Selection::default();
        Outgoing { head, events }
    }
}

/// Returns the size of an encoded event in a response, including its protobuf tag and length.
fn field_len(event: &[u8]) -> usize {
    key_len(EVENTS_FIELD) + encoded_len_varint(event.len() as u64) + event.len()
}

impl Outgoing {
    /// Splits the response into fragments of less than `bytes_max` bytes, each with at least one event.
    pub fn push_fragments(mut self, bytes_max: usize, responses: &mut Vec<Outgoing>) {
        let mut head = self.head.clone();
        head.fragment = true;
        loop {
            let mut bytes = head.encoded_len();
            let first_beyond = self.events.messages().enumerate().position(|(at, event)| {
                bytes += field_len(event);
                at > 0 && bytes >= bytes_max
            });
            let Some(count) = first_beyond else {
                return responses.push(self);
            };
            let (head, events) = (head.clone(), self.events.split_off_front(count));
            responses.push(Outgoing { head, events });
        }
    }
}

/// The HTTP body of a watch stream: the responses, then the final status. Dropping it aborts the stream's task.
pub(super) struct WatchBody {
    responses: mpsc::Receiver<Vec<Outgoing>>,
    queued: VecDeque<Outgoing>,
    /// The unsent events of the response that is being sent.
    events: Selection,
    /// The task that serves the stream. `None` after its final status was sent.
    session: Option<JoinHandle<Status>>,
}

/// A response extension that carries a [`WatchBody`] through tonic's generated server.
#[derive(Clone)]
struct Attached(Arc<Mutex<Option<WatchBody>>>);

type SwapBody = fn(Response<Body>) -> Response<Body>;

/// Makes the generated server answer with the [`WatchBody`] that is attached to its response.
pub(crate) fn with_own_body<S: NamedService>(server: S) -> Layered<MapResponse<S, SwapBody>, S> {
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
    pub fn new(responses: mpsc::Receiver<Vec<Outgoing>>, session: JoinHandle<Status>) -> Self {
        WatchBody {
            responses,
            queued: VecDeque::new(),
            events: Selection::default(),
            session: Some(session),
        }
    }

    pub fn attach_to<T>(self, response: &mut tonic::Response<T>) {
        let attached = Attached(Arc::new(Mutex::new(Some(self))));
        response.extensions_mut().insert(attached);
    }

    /// Encodes the next slice of the queued responses. The slice is empty if none are queued.
    fn next_slice(&mut self) -> Vec<u8> {
        let mut slice = Vec::new();
        while slice.len() < limits::RESPONSE_SLICE_BYTES {
            if self.events.is_empty() {
                let Some(Outgoing { head, events }) = self.queued.pop_front() else {
                    break;
                };
                let length = head.encoded_len() + events.messages().map(field_len).sum::<usize>();
                if slice.is_empty() {
                    // Responses in one batch usually have similar sizes. Reserve once, to avoid copies while the buffer
                    // grows.
                    let expected = (PREFIX_BYTES + length) * (1 + self.queued.len());
                    slice.reserve(expected.min(2 * limits::RESPONSE_SLICE_BYTES));
                }
                slice.put_u8(0);
                slice.put_u32(u32::try_from(length).expect("the limits keep it below 4 GiB"));
                head.encode_raw(&mut slice);
                self.events = events;
            }
            let full_after = self.events.messages().position(|event| {
                encode_key(EVENTS_FIELD, WireType::LengthDelimited, &mut slice);
                encode_varint(event.len() as u64, &mut slice);
                slice.extend_from_slice(event);
                slice.len() >= limits::RESPONSE_SLICE_BYTES
            });
            match full_after {
                Some(last) => drop(self.events.split_off_front(last + 1)),
                None => self.events = Selection::default(),
            }
        }
        slice
    }
}

impl http_body::Body for WatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            let slice = self.next_slice();
            if !slice.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(slice.into()))));
            }
            match ready!(self.responses.poll_recv(cx)) {
                Some(responses) => self.queued = responses.into(),
                None => break,
            }
        }
        let Some(session) = &mut self.session else {
            return Poll::Ready(None);
        };
        let status = ready!(Pin::new(session).poll(cx))
            .unwrap_or_else(|e| Status::internal(format!("holdfast: the watch failed: {e}")));
        self.session = None;
        let mut trailers = HeaderMap::new();
        let added = status.add_header(&mut trailers);
        Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
    }
}

impl Drop for WatchBody {
    fn drop(&mut self) {
        if let Some(session) = &self.session {
            session.abort();
        }
    }
}
