//! A gRPC client on bare HTTP/2, for load generators and tests. Applications use `holdfast-client`.
//!
//! A load generator shares its CPU with the servers, and a full client needs about as much per request as a server.
//! Here the caller writes its request to the connection and reads the frames of the response itself.
//!
//! The client never retries or reconnects, so each request reaches the server at most once. It has no timeouts.
//!
//! Protocol: <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>

use std::{io, time::Instant};

use bytes::{Buf, Bytes, BytesMut};
use h2::{
    RecvStream, SendStream,
    client::{ResponseFuture, SendRequest},
};
use holdfast_proto::{
    framing::{PREFIX_BYTES, framed},
    gathering::Gathering,
};
use holdfast_tls::Dialer;
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri, header,
    response::Parts,
    uri::{Authority, Scheme},
};
use prost::Message;
use tokio::net::TcpStream;
use tonic::{Code, Status};

/// The path of an RPC: `/package.Service/Name`.
pub type Method = &'static str;

macro_rules! methods {
    ($($name:ident = $path:literal,)*) => {$(
        #[doc = concat!("The path of the RPC `", $path, "`.")]
        pub const $name: Method = concat!("/etcdserverpb.", $path);
    )*};
}

methods! {
    RANGE = "KV/Range",
    PUT = "KV/Put",
    DELETE = "KV/DeleteRange",
    TXN = "KV/Txn",
    COMPACT = "KV/Compact",
    WATCH = "Watch/Watch",
    GRANT = "Lease/LeaseGrant",
    REVOKE = "Lease/LeaseRevoke",
    KEEP_ALIVE = "Lease/LeaseKeepAlive",
    TIME_TO_LIVE = "Lease/LeaseTimeToLive",
    LEASES = "Lease/LeaseLeases",
    STATUS = "Maintenance/Status",
    MOVE_LEADER = "Maintenance/MoveLeader",
}

/// Bytes that a server may send on one stream before this client reads them.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// Why a call has no result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The TCP connection or a handshake failed. No request was sent.
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    /// The connection or the stream failed. The outcome of the request is unknown.
    #[error("the connection broke: {0}")]
    Broken(h2::Error),
    /// The method or a header is not valid in HTTP. No request was sent.
    #[error(transparent)]
    Request(#[from] http::Error),
    /// The server answered with an HTTP error and without a gRPC status.
    #[error("HTTP status {0}")]
    Http(StatusCode),
    /// The response violates the gRPC protocol.
    #[error("{0}")]
    Protocol(&'static str),
    /// The response is not a message of the expected type.
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    /// A call that had to succeed returned an error status. The first field names the call.
    #[error("{0}: {code:?}: {message}", code = .1.code, message = .1.message)]
    Refused(&'static str, Refusal),
}

type Result<T, E = Error> = std::result::Result<T, E>;

/// The error status of a call. Unlike [`Status`], it can be compared.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    /// The value of `grpc-status`.
    pub code: Code,
    /// The decoded value of `grpc-message`.
    pub message: String,
}

/// One connection to one server. Clones share the connection.
#[derive(Clone)]
pub struct Connection {
    authority: Authority,
    sender: SendRequest<Bytes>,
    headers: HeaderMap,
}

impl Connection {
    /// Connects to `address`, which has the form `host:port`.
    pub async fn open(address: &str, dialer: &Dialer) -> Result<Self> {
        let open = async {
            let authority = address.parse().map_err(io::Error::other)?;
            let socket = TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            let host = address.rsplit_once(':').unwrap_or_default().0;
            let socket = dialer.secure(host, socket).await?;
            let (sender, driver) = h2::client::Builder::new()
                .initial_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .handshake(Gathering::new(socket))
                .await
                .map_err(io::Error::other)?;
            // The task ends with the connection. Waiting calls then get its error.
            tokio::spawn(driver);
            io::Result::Ok((authority, sender))
        };
        let (authority, sender) = open.await.map_err(Error::Connect)?;
        let headers = [
            (header::CONTENT_TYPE, "application/grpc"),
            (header::TE, "trailers"),
        ];
        let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
        Ok(Connection {
            authority,
            sender,
            headers: HeaderMap::from_iter(headers),
        })
    }

    /// Returns the same connection with one more metadata entry in each call.
    pub fn with_header(
        mut self,
        name: &str,
        value: impl TryInto<HeaderValue, Error: Into<http::Error>>,
    ) -> Result<Self> {
        let name = HeaderName::try_from(name).map_err(http::Error::from)?;
        let value = value.try_into().map_err(|e| Error::Request(e.into()))?;
        self.headers.append(name, value);
        Ok(self)
    }

    /// Starts a call and returns its two halves.
    pub async fn stream(&self, method: &str) -> Result<(Requests, Responses)> {
        let uri = Uri::builder()
            .scheme(Scheme::HTTP)
            .authority(self.authority.clone())
            .path_and_query(method);
        let mut request = Request::post(uri.build()?).body(())?;
        *request.headers_mut() = self.headers.clone();
        let mut sender = self.sender.clone().ready().await.map_err(Error::Broken)?;
        let (head, body) = sender.send_request(request, false).map_err(Error::Broken)?;
        let responses = Responses {
            head,
            started: None,
            buffer: BytesMut::new(),
            received_at: Instant::now(),
        };
        Ok((Requests(body), responses))
    }

    /// Sends one framed request and reads one response. The inner error is the server's error status.
    pub async fn call<A: Message + Default>(
        &self,
        method: Method,
        frame: Bytes,
    ) -> Result<Result<A, Refusal>> {
        let (mut requests, mut responses) = self.stream(method).await?;
        requests.send_frame(frame, true)?;
        let answer = responses.next_or_end().await?;
        if answer.is_some() && responses.next_or_end().await?.is_some() {
            return Err(Error::Protocol("a unary call has two responses"));
        }
        if let Some(refusal) = responses.refusal().await? {
            return Ok(Err(refusal));
        }
        Ok(Ok(A::decode(answer.ok_or(NO_MESSAGE)?)?))
    }

    /// Makes a unary call that must succeed.
    pub async fn ask<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A> {
        let answer = self.call(method, frame(request)).await?;
        answer.map_err(|refusal| Error::Refused(method, refusal))
    }
}

const NO_MESSAGE: Error = Error::Protocol("the stream ended without a message");

/// Encodes a message with its gRPC prefix. Panics if it has 4 GiB or more.
pub fn frame(message: &impl Message) -> Bytes {
    framed(message).expect("requests are smaller than 4 GiB")
}

/// The sending half of a call.
pub struct Requests(SendStream<Bytes>);

impl Requests {
    /// Queues a request. The caller must limit how many are unanswered.
    pub fn send(&mut self, request: &impl Message) -> Result<()> {
        self.send_frame(frame(request), false)
    }

    /// Queues bytes that are already framed. `is_last` ends the request stream.
    pub fn send_frame(&mut self, frame: Bytes, is_last: bool) -> Result<()> {
        self.0.send_data(frame, is_last).map_err(Error::Broken)
    }

    /// Ends the request stream with empty HTTP/2 trailers.
    pub fn send_trailers(&mut self) -> Result<()> {
        let sent = self.0.send_trailers(HeaderMap::new());
        sent.map_err(Error::Broken)
    }
}

/// The receiving half of a call. Cancelling a read loses no message.
pub struct Responses {
    head: ResponseFuture,
    started: Option<(Parts, RecvStream)>,
    buffer: BytesMut,
    /// When the latest message was read from the connection.
    pub received_at: Instant,
}

impl Responses {
    /// Returns the next encoded message. The end of the stream is an error.
    pub async fn next(&mut self) -> Result<Bytes> {
        let message = self.next_or_refusal().await?;
        message.map_err(|refusal| Error::Refused("the stream ended", refusal))
    }

    /// Returns the next encoded message, or the error status that ends the stream.
    pub async fn next_or_refusal(&mut self) -> Result<Result<Bytes, Refusal>> {
        match self.next_or_end().await? {
            Some(message) => Ok(Ok(message)),
            None => Ok(Err(self.refusal().await?.ok_or(NO_MESSAGE)?)),
        }
    }

    /// Passes the whole body to `sink`, without copying or parsing it. Returns the final status.
    pub async fn drain(&mut self, mut sink: impl FnMut(Bytes)) -> Result<Status> {
        // A server that rejects a call by its headers may reset the stream afterwards.
        if let Some(status) = Status::from_header_map(self.headers().await?) {
            return Ok(status);
        }
        while let Some(chunk) = self.chunk().await? {
            sink(chunk);
        }
        self.status().await
    }

    /// Waits for the response headers.
    pub async fn headers(&mut self) -> Result<&HeaderMap> {
        Ok(&self.started().await?.0.headers)
    }

    async fn next_or_end(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(mut prefix) = self.buffer.get(1..PREFIX_BYTES) {
                let length = prefix.get_u32() as usize;
                if self.buffer.len() >= PREFIX_BYTES + length {
                    self.buffer.advance(PREFIX_BYTES);
                    return Ok(Some(self.buffer.split_to(length).freeze()));
                }
            }
            match self.chunk().await? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(Error::Protocol("the stream ended inside a message")),
            }
            self.received_at = Instant::now();
        }
    }

    async fn chunk(&mut self) -> Result<Option<Bytes>> {
        let (_, body) = self.started().await?;
        let chunk = body.data().await.transpose().map_err(Error::Broken)?;
        if let Some(chunk) = &chunk {
            let released = body.flow_control().release_capacity(chunk.len());
            released.map_err(Error::Broken)?;
        }
        Ok(chunk)
    }

    async fn started(&mut self) -> Result<&mut (Parts, RecvStream)> {
        if self.started.is_none() {
            let response = (&mut self.head).await.map_err(Error::Broken)?;
            self.started = Some(response.into_parts());
        }
        Ok(self.started.as_mut().expect("it was just set"))
    }

    /// Returns the status of a stream that has ended.
    async fn status(&mut self) -> Result<Status> {
        let (head, body) = self.started().await?;
        if let Some(status) = Status::from_header_map(&head.headers) {
            return Ok(status);
        }
        if head.status != StatusCode::OK {
            return Err(Error::Http(head.status));
        }
        let trailers = body.trailers().await.map_err(Error::Broken)?;
        let status = trailers.as_ref().and_then(Status::from_header_map);
        status.ok_or(Error::Protocol("the response has no gRPC status"))
    }

    async fn refusal(&mut self) -> Result<Option<Refusal>> {
        let status = self.status().await?;
        Ok((status.code() != Code::Ok).then(|| Refusal {
            code: status.code(),
            message: status.message().to_owned(),
        }))
    }
}
