//! A gRPC client on bare HTTP/2. It needs little CPU, which it shares with the servers.
//!
//! It never retries or reconnects, so each request reaches the server at most once.

use std::{net::SocketAddr, time::Instant};

use anyhow::{Context, Result, bail, ensure};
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
use http::{HeaderMap, HeaderValue, Request, Uri, header, uri::Authority};
use prost::Message;
use tokio::net::TcpStream;
use tonic::{Code, Status};

/// The path of an RPC: `/package.Service/Name`.
pub type Method = &'static str;

pub const RANGE: Method = "/etcdserverpb.KV/Range";
pub const PUT: Method = "/etcdserverpb.KV/Put";
pub const DELETE: Method = "/etcdserverpb.KV/DeleteRange";
pub const TXN: Method = "/etcdserverpb.KV/Txn";
pub const COMPACT: Method = "/etcdserverpb.KV/Compact";
pub const WATCH: Method = "/etcdserverpb.Watch/Watch";
pub const GRANT: Method = "/etcdserverpb.Lease/LeaseGrant";
pub const REVOKE: Method = "/etcdserverpb.Lease/LeaseRevoke";
pub const KEEP_ALIVE: Method = "/etcdserverpb.Lease/LeaseKeepAlive";
pub const TIME_TO_LIVE: Method = "/etcdserverpb.Lease/LeaseTimeToLive";
pub const LEASES: Method = "/etcdserverpb.Lease/LeaseLeases";
pub const STATUS: Method = "/etcdserverpb.Maintenance/Status";

/// Bytes that a server may send on one stream before this client reads them.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// The error status of a call.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    pub code: Code,
    pub message: String,
}

/// One connection to one server.
#[derive(Clone)]
pub struct Connection {
    authority: Authority,
    sender: SendRequest<Bytes>,
    token: Option<HeaderValue>,
}

impl Connection {
    pub async fn open(address: SocketAddr, dialer: &Dialer) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let socket = dialer.secure(&address.ip().to_string(), socket).await?;
        let (sender, driver) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(Gathering::new(socket))
            .await?;
        // The task ends with the connection. Waiting calls then get its error.
        tokio::spawn(driver);
        let authority = address.to_string().parse()?;
        Ok(Connection {
            authority,
            sender,
            token: None,
        })
    }

    /// The same connection, for the calls of a user.
    pub fn with_token(&self, token: &str) -> Result<Self> {
        let token = Some(token.parse()?);
        Ok(Connection {
            token,
            ..self.clone()
        })
    }

    /// Starts a streaming call.
    pub async fn stream(&self, method: Method) -> Result<(Requests, Responses)> {
        let uri = Uri::builder()
            .scheme("http")
            .authority(self.authority.clone())
            .path_and_query(method);
        let grpc = HeaderValue::from_static("application/grpc");
        let mut request = Request::post(uri.build()?)
            .header(header::CONTENT_TYPE, grpc)
            .header(header::TE, HeaderValue::from_static("trailers"))
            .body(())?;
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        let mut sender = self.sender.clone().ready().await?;
        let (head, body) = sender.send_request(request, false)?;
        let responses = Responses {
            head,
            started: None,
            buffer: BytesMut::new(),
            received_at: Instant::now(),
        };
        Ok((Requests(body), responses))
    }

    /// Sends one framed request and reads one answer. The outer error is a transport failure.
    pub async fn call<A: Message + Default>(
        &self,
        method: Method,
        frame: Bytes,
    ) -> Result<Result<A, Refusal>> {
        let (mut requests, mut responses) = self.stream(method).await?;
        requests.0.send_data(frame, true)?;
        let answer = responses.next_or_end().await?;
        if answer.is_some() {
            let second = responses.next_or_end().await?;
            ensure!(second.is_none(), "{method} answered twice");
        }
        if let Some(refusal) = responses.status().await? {
            return Ok(Err(refusal));
        }
        let answer = answer.with_context(|| format!("{method} gave no answer"))?;
        Ok(Ok(A::decode(answer)?))
    }

    /// Makes a call that must succeed.
    pub async fn ask<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A> {
        match self.call(method, frame(request)).await? {
            Ok(answer) => Ok(answer),
            Err(Refusal { code, message }) => bail!("{method}: {code:?}: {message}"),
        }
    }
}

pub fn frame(message: &impl Message) -> Bytes {
    framed(message).expect("requests are smaller than 4 GiB")
}

/// The sending half of a call.
pub struct Requests(SendStream<Bytes>);

impl Requests {
    /// Queues a request. The caller limits how many are unanswered.
    pub fn send(&mut self, request: &impl Message) -> Result<()> {
        self.send_frame(frame(request), false)
    }

    /// The same for a request that is framed already.
    pub fn send_frame(&mut self, frame: Bytes, is_last: bool) -> Result<()> {
        Ok(self.0.send_data(frame, is_last)?)
    }
}

/// The receiving half of a call. Cancelling a read loses no message.
pub struct Responses {
    head: ResponseFuture,
    started: Option<(HeaderMap, RecvStream)>,
    buffer: BytesMut,
    /// When the latest message was read from the connection.
    pub received_at: Instant,
}

impl Responses {
    /// Returns the next encoded message. The end of the stream is an error.
    pub async fn next(&mut self) -> Result<Bytes> {
        match self.next_or_end().await? {
            Some(message) => Ok(message),
            None => bail!("the stream ended: {:?}", self.status().await?),
        }
    }

    /// Returns the next encoded message, or the error status that ends the stream.
    pub async fn next_or_refusal(&mut self) -> Result<Result<Bytes, Refusal>> {
        match self.next_or_end().await? {
            Some(message) => Ok(Ok(message)),
            None => Ok(Err(self
                .status()
                .await?
                .context("the stream ended without an answer")?)),
        }
    }

    async fn next_or_end(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(prefix) = self.buffer.get(1..PREFIX_BYTES) {
                let length = u32::from_be_bytes(prefix.try_into()?) as usize;
                if self.buffer.len() >= PREFIX_BYTES + length {
                    self.buffer.advance(PREFIX_BYTES);
                    return Ok(Some(self.buffer.split_to(length).freeze()));
                }
            }
            let (_, body) = self.started().await?;
            let Some(chunk) = body.data().await.transpose()? else {
                ensure!(self.buffer.is_empty(), "the stream ended inside a message");
                return Ok(None);
            };
            body.flow_control().release_capacity(chunk.len())?;
            self.buffer.extend_from_slice(&chunk);
            self.received_at = Instant::now();
        }
    }

    async fn started(&mut self) -> Result<&mut (HeaderMap, RecvStream)> {
        if self.started.is_none() {
            let (head, body) = (&mut self.head).await?.into_parts();
            self.started = Some((head.headers, body));
        }
        Ok(self.started.as_mut().expect("it was just set"))
    }

    /// Returns the error status of a stream that has ended, if there is one.
    async fn status(&mut self) -> Result<Option<Refusal>> {
        let (headers, body) = self.started().await?;
        let status = match Status::from_header_map(headers) {
            Some(status) => Some(status),
            None => Status::from_header_map(&body.trailers().await?.unwrap_or_default()),
        };
        let status = status.context("the answer has no gRPC status")?;
        Ok((status.code() != Code::Ok).then(|| Refusal {
            code: status.code(),
            message: status.message().to_owned(),
        }))
    }
}
