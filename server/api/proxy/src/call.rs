//! One gRPC call of an application: its metadata, its messages, and the functions that answer it.

use std::{convert::Infallible, sync::Arc};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, future::OptionFuture};
use holdfast_client::relay::{Class, Lasting, Patience, Relay, deadline_exceeded};
use holdfast_gateway::{Budget, Share};
use holdfast_net::timeout::parse_timeout;
use holdfast_proto::{
    codec::MessageCodec,
    framing::{PREFIX_BYTES, framed},
    metadata::{HAS_LEADER, KEYSPACE, TIMEOUT},
    repeat::Content,
};
use holdfast_rpcs::Rpc;
use http::{
    HeaderMap, HeaderValue, Request, Response, Uri, header, request::Parts, uri::Authority,
};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use prost::Message;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Status, Streaming,
    body::Body,
    codec::{Codec, CompressionEncoding},
};

use crate::{domains::Domains, limits, metrics::Metrics, settings::Address};

/// The header that names the compression of a call's messages.
const ENCODING: &str = "grpc-encoding";

/// The response to a call, or the status that refuses it.
pub(crate) type Reply = Result<Response<Body>, Status>;

/// The state that all calls of a proxy share.
pub(crate) struct Context {
    pub(crate) relay: Relay,
    /// The name that this process adds to the user agent of its calls. It is unique among proxies.
    pub(crate) agent: String,
    pub(crate) address: Address,
    pub(crate) has_tls: bool,
    pub(crate) usual_keyspace: Option<HeaderValue>,
    pub(crate) domains: Domains,
    /// The memory for request bodies, which are kept for retries until their calls end.
    pub(crate) bodies: Budget,
    pub(crate) metrics: Metrics,
    pub(crate) stopping: watch::Sender<bool>,
}

impl Context {
    /// Waits until the proxy begins to stop.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let mut stopping = self.stopping.subscribe();
        async move { drop(stopping.wait_for(|is_stopping| *is_stopping).await) }
    }

    /// Returns whether this proxy has sent the request to itself. Its own address can be among the endpoints, or be
    /// advertised by a node on another machine.
    pub(crate) fn is_own(&self, head: &Parts) -> bool {
        let agent = head.headers.get(header::USER_AGENT);
        agent
            .and_then(|it| it.to_str().ok())
            .is_some_and(|it| it.contains(&self.agent))
    }

    /// Returns the keyspace from the request's metadata, or else its host name, or else the proxy's default keyspace.
    pub(crate) async fn keyspace(
        &self,
        head: &Parts,
        patience: Patience,
    ) -> Result<Option<HeaderValue>, Status> {
        if let Some(name) = head.headers.get(KEYSPACE) {
            return Ok(Some(name.clone()));
        }
        let used = authority(head);
        let host = used.as_ref().map_or("", Authority::host);
        let of_host = self.domains.keyspace(host, &self.relay, patience).await?;
        let of_host =
            of_host.map(|name| HeaderValue::from_str(name).expect("a host name is visible ASCII"));
        Ok(of_host.or_else(|| self.usual_keyspace.clone()))
    }
}

/// Returns the host and port that the application has connected to.
pub(crate) fn authority(head: &Parts) -> Option<Authority> {
    let host = || Authority::try_from(head.headers.get(header::HOST)?.as_bytes()).ok();
    head.uri.authority().cloned().or_else(host)
}

pub(crate) struct Call {
    pub(crate) context: Arc<Context>,
    pub(crate) head: Parts,
    /// Whether the call came through the JSON gateway.
    pub(crate) is_json: bool,
    body: Body,
    deadline: Option<Instant>,
    share: Share,
}

impl Call {
    pub(crate) fn new(context: Arc<Context>, request: Request<Body>) -> Self {
        let (head, body) = request.into_parts();
        let timeout = head.headers.get(TIMEOUT).and_then(|it| it.to_str().ok());
        let timeout = timeout.and_then(parse_timeout);
        Self {
            deadline: timeout.and_then(|time| Instant::now().checked_add(time)),
            share: context.bodies.share(None),
            is_json: false,
            context,
            head,
            body,
        }
    }

    /// Puts the name of the call's keyspace into its metadata, unless its user's default applies.
    pub(crate) async fn select_keyspace(&mut self) -> Result<(), Status> {
        let patience = self.patience();
        if let Some(name) = self.context.keyspace(&self.head, patience).await? {
            self.head.headers.insert(KEYSPACE, name);
        }
        Ok(())
    }

    /// Returns the metadata to send to the node.
    pub(crate) fn metadata(&self) -> HeaderMap {
        let mut headers = self.head.headers.clone();
        headers.remove(header::HOST);
        headers.remove(header::CONTENT_LENGTH);
        headers
    }

    /// Returns whether the caller wants an error while the keyspace has no leader.
    pub(crate) fn wants_leader(&self) -> bool {
        self.head
            .headers
            .get(HAS_LEADER)
            .is_some_and(|it| it == "true")
    }

    pub(crate) fn patience(&self) -> Patience {
        let retry_for = if self.wants_leader() {
            Some(limits::RETRY_TIME_WITH_LEADER_MAX)
        } else {
            self.deadline.is_none().then_some(limits::RETRY_TIME_MAX)
        };
        Patience {
            deadline: self.deadline,
            retry_for,
        }
    }

    /// Reads the whole request body, as it is on the wire.
    pub(crate) async fn read(&mut self) -> Result<Bytes, Status> {
        let mut all = BytesMut::new();
        let stalled = |_| Status::deadline_exceeded("holdfast: the request has stopped arriving");
        loop {
            let frame = timeout(limits::JSON_ARRIVAL_MAX, self.body.frame()).await;
            let Some(frame) = frame.map_err(stalled)?.transpose()? else {
                return Ok(all.freeze());
            };
            let data = frame.into_data().unwrap_or_default();
            let (bytes, max) = (all.len() + data.len(), limits::MESSAGE_BYTES_MAX);
            if bytes > PREFIX_BYTES + max {
                let text = format!("grpc: received message larger than max ({max})");
                return Err(Status::resource_exhausted(text));
            }
            self.share.resize(bytes)?;
            all.extend_from_slice(&data);
        }
    }

    /// Returns the stream of decoded request messages. The proxy then sends them to a node uncompressed.
    pub(crate) fn messages<T: Message + Default + 'static>(
        &mut self,
    ) -> Result<Streaming<T>, Status> {
        let encoding = self.head.headers.remove(ENCODING);
        let encoding = match encoding.as_ref().map(HeaderValue::as_bytes) {
            None | Some(b"identity") => None,
            Some(b"gzip") => Some(CompressionEncoding::Gzip),
            Some(b"zstd") => Some(CompressionEncoding::Zstd),
            Some(_) => {
                return Err(Status::unimplemented(
                    "holdfast: this compression is not supported",
                ));
            }
        };
        let (decoder, body) = (
            MessageCodec::<T, T>::default().decoder(),
            std::mem::take(&mut self.body),
        );
        Ok(Streaming::new_request(
            decoder,
            body,
            encoding,
            Some(limits::MESSAGE_BYTES_MAX),
        ))
    }

    /// Reads and decodes the only request message.
    pub(crate) async fn message<T: Message + Default + 'static>(&mut self) -> Result<T, Status> {
        self.body = Body::new(Full::new(self.read().await?));
        let message = self.messages()?.message().await?;
        message.ok_or_else(|| Status::internal("holdfast: the request has no message"))
    }

    /// Sends `body` to the method at `path`, with this call's metadata and deadline.
    pub(crate) fn send(&self, path: Uri, body: Bytes) -> impl Future<Output = Reply> {
        let class = class(path.path(), &body);
        let relay = &self.context.relay;
        relay.call(path, self.metadata(), body, class, self.patience())
    }

    /// Like [`Self::send`], but encodes a request that the proxy has built, and decodes the response.
    pub(crate) async fn ask<T: Message + Default + 'static>(
        &mut self,
        rpc: Rpc,
        request: &impl Message,
    ) -> Result<T, Status> {
        let response = self
            .send(Uri::from_static(rpc.path()), frame(request))
            .await?;
        let message = responses(response).message().await?;
        message.ok_or_else(|| Status::internal("holdfast: the node's response has no message"))
    }

    /// Prepares this call to be relayed to a node as a long-lived call, such as a watch.
    pub(crate) fn lasting(&self) -> Lasting {
        self.context
            .relay
            .lasting(self.head.uri.clone(), self.metadata(), self.patience())
    }

    /// Waits until the deadline passes or the proxy stops. Returns the status that ends a long-lived call.
    pub(crate) fn interrupted(&self) -> impl Future<Output = Status> + use<> {
        let (stopped, deadline) = (self.context.stopped(), self.deadline);
        async move {
            tokio::select! {
                () = stopped => Status::unavailable("etcdserver: server stopped"),
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => deadline_exceeded(),
            }
        }
    }

    /// Answers with a stream. `work` runs as a task, until it ends or the application leaves.
    pub(crate) fn stream<F>(self, work: impl FnOnce(Self, Output) -> F) -> Response<Body>
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let (frames, unsent) = mpsc::channel(1);
        let interrupted = self.interrupted();
        let work = work(self, Output(frames.clone()));
        tokio::spawn(async move {
            let status = tokio::select! {
                ended = work => ended.err().unwrap_or_else(|| Status::ok("")),
                status = interrupted => status,
                () = frames.closed() => return,
            };
            let _ = frames.send(trailers(status)).await;
        });
        response(ReceiverStream::new(unsent))
    }
}

/// The sender for the responses of a stream. Sending waits while the application does not read.
pub(crate) struct Output(mpsc::Sender<Frame<Bytes>>);

impl Output {
    pub(crate) async fn send(&self, message: &impl Message) {
        // Sending fails only if the application has left, which also ends the caller's task.
        let _ = self.0.send(Frame::data(frame(message))).await;
    }
}

/// Returns the retry class of a call. An unknown method could change anything, so it gets the strictest class.
pub(crate) fn class(path: &str, body: &Bytes) -> Class {
    Rpc::from_path(path).map_or(Class::Once, |rpc| rpc.class(Content::Frame(body)))
}

pub(crate) fn frame(message: &impl Message) -> Bytes {
    framed(message).expect("a message that came in a gRPC frame fits into one")
}

/// Returns a function that makes a request body with these bytes for each attempt.
pub(crate) fn repeated(body: &Bytes) -> impl FnMut() -> Body {
    || Body::new(Full::new(body.clone()))
}

/// Decodes the messages of a node's response. The node limits their size.
pub(crate) fn responses<T: Message + Default + 'static>(response: Response<Body>) -> Streaming<T> {
    let (head, body) = response.into_parts();
    let decoder = MessageCodec::<T, T>::default().decoder();
    Streaming::new_response(decoder, body, head.status, None, Some(usize::MAX))
}

/// Returns the next message of an endless stream from a node. If the stream ends, returns `Unavailable`.
pub(crate) async fn next<T>(responses: &mut Streaming<T>) -> Result<T, Status> {
    let message = responses.message().await?;
    message.ok_or_else(|| Status::unavailable("holdfast: the proxy's node has closed the stream"))
}

/// Answers with one message.
pub(crate) fn reply(message: &impl Message) -> Reply {
    let frames = [Frame::data(frame(message)), trailers(Status::ok(""))];
    Ok(response(futures_util::stream::iter(frames)))
}

fn trailers(status: Status) -> Frame<Bytes> {
    let mut headers = status.into_http::<()>().into_parts().0.headers;
    headers.remove(header::CONTENT_TYPE);
    Frame::trailers(headers)
}

fn response(
    frames: impl futures_util::Stream<Item = Frame<Bytes>> + Send + 'static,
) -> Response<Body> {
    let mut response = Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))));
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, grpc);
    response
}
