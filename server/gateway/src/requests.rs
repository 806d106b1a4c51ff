//! Turns the JSON objects of an HTTP body into gRPC frames.
//!
//! Each object is bounded in size and in the time that it takes to arrive. Unknown fields and unknown names of enum
//! values are ignored, as in etcd.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use holdfast_proto::framing::{PREFIX_BYTES, framed};
use http_body::Body as _;
use http_body_util::BodyExt;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor};
use tokio::time::timeout;
use tonic::{Status, body::Body};

use crate::limits;

/// The requests in one HTTP body.
pub(super) struct Requests {
    body: Body,
    ended: bool,
    descriptor: MessageDescriptor,
    message_bytes_max: usize,
    arrival_max: Duration,
    /// What has arrived and is not converted yet.
    buffer: BytesMut,
}

impl Requests {
    pub(super) fn new(
        body: Body,
        descriptor: MessageDescriptor,
        message_bytes_max: usize,
        arrival_max: Duration,
    ) -> Self {
        Self {
            body,
            ended: false,
            descriptor,
            message_bytes_max,
            arrival_max,
            buffer: BytesMut::new(),
        }
    }

    /// The request of a method that takes one. An empty body is an empty request.
    pub(super) async fn only(&mut self) -> Result<Bytes, Status> {
        let announced = self.body.size_hint().lower();
        self.check_size(usize::try_from(announced).unwrap_or(usize::MAX))?;
        let limit = self.arrival_max;
        let whole = async {
            while self.read().await? {
                self.check_size(self.buffer.len())?;
            }
            Ok::<_, Status>(())
        };
        timeout(limit, whole).await.map_err(|_| too_slow(limit))??;
        let json = std::mem::take(&mut self.buffer);
        match json.trim_ascii() {
            [] => self.convert(b"{}"),
            json => self.convert(json),
        }
    }

    /// The next request of a stream. A stream may pause for any time between two requests.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        while self.buffer.trim_ascii_start().is_empty() {
            // An idle stream keeps no large buffer.
            self.buffer = BytesMut::new();
            if !self.read().await? {
                return Ok(None);
            }
        }
        let limit = self.arrival_max;
        let object = async {
            let mut scanner = Scanner::default();
            loop {
                if let Some(end) = scanner.find_end(&self.buffer) {
                    return Ok::<_, Status>(end);
                }
                self.check_size(self.buffer.len())?;
                if !self.read().await? {
                    return Ok(self.buffer.len());
                }
            }
        };
        let end = timeout(limit, object).await;
        let end = end.map_err(|_| too_slow(limit))??;
        let json = self.buffer.split_to(end);
        self.convert(&json).map(Some)
    }

    /// Appends the next frame to the buffer. Returns false at the end of the body.
    async fn read(&mut self) -> Result<bool, Status> {
        if self.ended {
            return Ok(false);
        }
        let frame = self.body.frame().await;
        self.ended = !matches!(frame, Some(Ok(_)));
        let frame = frame.transpose().map_err(|error| {
            Status::invalid_argument(format!("holdfast: bad HTTP body: {}", error.message()))
        })?;
        if let Some(data) = frame.as_ref().and_then(|frame| frame.data_ref()) {
            self.buffer.extend_from_slice(data);
        }
        Ok(!self.ended)
    }

    fn check_size(&self, json_bytes: usize) -> Result<(), Status> {
        check_size(
            json_bytes,
            limits::JSON_EXPANSION_MAX * self.message_bytes_max,
        )
    }

    fn convert(&self, json: &[u8]) -> Result<Bytes, Status> {
        let frame = to_frame(&self.descriptor, json)?;
        check_size(frame.len() - PREFIX_BYTES, self.message_bytes_max)?;
        Ok(frame)
    }
}

/// Gives the status that etcd's gateway passes on from its gRPC server.
fn check_size(bytes: usize, max: usize) -> Result<(), Status> {
    if bytes > max {
        return Err(Status::resource_exhausted(format!(
            "grpc: received message larger than max ({bytes} vs. {max})"
        )));
    }
    Ok(())
}

fn too_slow(limit: Duration) -> Status {
    Status::deadline_exceeded(format!(
        "holdfast: the request did not arrive within {limit:?}"
    ))
}

/// Converts the first JSON value. What follows it is ignored, as in etcd.
pub(super) fn to_frame(descriptor: &MessageDescriptor, json: &[u8]) -> Result<Bytes, Status> {
    /// An error quotes the bad value, which may be huge.
    const ERROR_CHARACTERS: usize = 256;
    if !json.trim_ascii_start().starts_with(b"{") {
        let why = "holdfast: bad JSON request: expected an object";
        return Err(Status::invalid_argument(why));
    }
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut json = serde_json::Deserializer::from_slice(json);
    let message = DynamicMessage::deserialize_with_options(descriptor.clone(), &mut json, &options);
    let message = message.map_err(|error| {
        if error.is_eof() {
            return Status::invalid_argument("unexpected EOF");
        }
        let why: String = error.to_string().chars().take(ERROR_CHARACTERS).collect();
        Status::invalid_argument(format!("holdfast: bad JSON request: {why}"))
    })?;
    framed(&message).ok_or_else(|| Status::resource_exhausted("holdfast: the request is too large"))
}

/// Finds the end of a JSON object that arrives in pieces. It looks at each byte once, and leaves validation to the
/// parser.
#[derive(Default)]
pub(super) struct Scanner {
    seen: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl Scanner {
    /// Returns the length of the first object. Anything else ends at its first byte, so it is refused at once.
    pub(super) fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        for byte in &bytes[self.seen..] {
            self.seen += 1;
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_string => self.escaped = true,
                b'"' if self.depth > 0 => self.in_string = !self.in_string,
                _ if self.in_string || byte.is_ascii_whitespace() => {}
                b'{' => self.depth += 1,
                b'}' if self.depth > 1 => self.depth -= 1,
                _ if *byte == b'}' || self.depth == 0 => return Some(self.seen),
                _ => {}
            }
        }
        None
    }
}
