//! Requests for keyspaces of which this node has no replica: a node that has one answers them.
//!
//! ```text
//!   no such group here ─▶ pass ─▶ the leader, or the nearest ─▶ its KvService (see `peer/passing.rs`)
//!                          ▲                                      │
//!                          └─ was never sent, or may be repeated ─┤
//!   client ◀── status, metadata, header and body as they came ◀───┘
//! ```
//!
//! What holds here:
//!
//! - One hop: whoever is passed a request answers it from its own replica, or refuses it.
//! - A write that may have arrived is sent again only under a retry id, and marked as a retry. What is refused
//!   then is not refused to the client, for the earlier sending may have taken effect.
//! - Who has a replica is known from this node's own copy of the registry. The cluster is asked what the registry
//!   says now only after all those nodes were of no use.
//! - The client's deadline goes along, less the time that has passed.

use std::{
    cmp::Reverse,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use holdfast_consensus::{
    group::GroupError,
    raft::{NodeId, TransportError},
};
use holdfast_detector::{Report, State};
use holdfast_mvcc as mvcc;
use holdfast_proto::{
    etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader, TxnRequest},
    framing::{PREFIX_BYTES, framed},
    metadata::{CLIENT_ID, KEYSPACE, OUTCOME, RETRY, TIMEOUT, outcome},
};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt, Full};
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Status, body::Body};

use super::{
    context::{ServiceContext, wants_leader},
    kv::ReadShape,
    protocol, status,
};
use crate::{limits, transport::GrpcTransport};

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const HASH: &str = "/etcdserverpb.Maintenance/Hash";
const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
const TXN: &str = "/etcdserverpb.KV/Txn";
const REGISTER: &str = "/holdfast.v1.Sessions/Register";
const LEASE_TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
const LEASE_LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";
/// This stream is passed on in batches, by the Lease service.
pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Whether a request for a keyspace that is elsewhere is passed on. Other services tell of the node that is asked.
pub(super) fn is_passed(path: &str) -> bool {
    path.starts_with("/etcdserverpb.KV/")
        || path.starts_with("/v3lockpb.Lock/")
        || path.starts_with("/v3electionpb.Election/")
        || matches!(path, REGISTER | HASH | HASH_KV)
        || (path.starts_with("/etcdserverpb.Lease/") && path != KEEP_ALIVE)
}

/// Beside the refusal of a request: its keyspace has no replica on this node.
#[derive(Debug, thiserror::Error)]
#[error("keyspace {keyspace:?} has no replica on this node")]
pub(super) struct Elsewhere {
    keyspace: String,
    /// All that stood beside the message.
    headers: HeaderMap,
}

impl Elsewhere {
    pub(super) fn new(keyspace: &str, headers: HeaderMap) -> Self {
        Self {
            keyspace: keyspace.to_owned(),
            headers,
        }
    }

    /// The keyspace.
    pub(super) fn keyspace(&self) -> &str {
        &self.keyspace
    }

    /// What stands beside a refusal, if that is why.
    pub(super) fn of(status: &Status) -> Option<&Self> {
        std::error::Error::source(status)?.downcast_ref()
    }

    /// The metadata that goes along: not what is between the client and this node only.
    fn passed_headers(&self) -> HeaderMap {
        let mut headers = self.headers.clone();
        for name in [header::HOST, header::CONTENT_LENGTH] {
            headers.remove(name);
        }
        headers.remove(TIMEOUT);
        protocol::answer_alike(&mut headers);
        let keyspace = HeaderValue::from_str(&self.keyspace);
        headers.insert(KEYSPACE, keyspace.expect("the name of a keyspace is ASCII"));
        headers
    }
}

/// What passes requests on, and how much of that is under way.
pub struct Forwarder {
    pub(super) peers: Arc<GrpcTransport>,
    requests: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl Forwarder {
    /// Passes requests on over these connections.
    pub fn new(peers: Arc<GrpcTransport>) -> Self {
        Self {
            peers,
            requests: Arc::new(Semaphore::new(limits::PASSED_REQUESTS_MAX)),
            bytes: Arc::new(Semaphore::new(limits::PASSED_BYTES_MAX)),
        }
    }

    /// A place for a request until its answer is sent, and room for its bytes until there is one: at once or not
    /// at all.
    fn enter(&self, bytes: usize) -> Option<(OwnedSemaphorePermit, OwnedSemaphorePermit)> {
        let bytes = u32::try_from(bytes.min(limits::PASSED_BYTES_MAX)).ok()?;
        let place = self.requests.clone().try_acquire_owned().ok()?;
        let room = self.bytes.clone().try_acquire_many_owned(bytes).ok()?;
        Some((place, room))
    }
}

/// What a request asks of whoever answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// It may be stale: the nearest replica will do.
    Near,
    /// It changes nothing that counts, and is sent again at will.
    Read,
    /// It is sent again only under a retry id.
    Write,
}

impl Kind {
    /// Of a call with this message, in its frame.
    fn of(path: &str, frame: &Bytes) -> Self {
        // A message that is compressed is not looked into.
        let plain = frame.first() == Some(&0) && frame.len() >= PREFIX_BYTES;
        let message = plain.then(|| frame.slice(PREFIX_BYTES..));
        let read = |shape: ReadShape| match shape.is_serializable() {
            true => Kind::Near,
            false => Kind::Read,
        };
        match path {
            RANGE | RANGE_STREAM => {
                let range = message.and_then(|message| RangeRequest::decode(message).ok());
                range.map_or(Kind::Read, |range| read(ReadShape::of_range(&range)))
            }
            TXN => {
                let txn = message.and_then(|message| TxnRequest::decode(message).ok());
                let txn = txn.filter(mvcc::is_read_only);
                txn.map_or(Kind::Write, |txn| read(ReadShape::of_txn(&txn)))
            }
            HASH | HASH_KV => Kind::Read,
            // An id that nobody uses gives way by itself.
            REGISTER => Kind::Read,
            LEASE_TIME_TO_LIVE | LEASE_LEASES | KEEP_ALIVE => Kind::Read,
            _ => Kind::Write,
        }
    }
}

/// Whom to ask, best first: who is well, then the leader, then the nearest. Who is held for dead is left out.
fn order(replicas: &[NodeId], leader: Option<NodeId>, reports: &[Report]) -> Vec<NodeId> {
    let candidates = replicas.iter().filter_map(|node| {
        let report = reports.iter().find(|report| report.node == *node)?;
        let trouble = match report.state {
            State::Alive => 0,
            State::Sick(_) => 1,
            State::NotMet => 2,
            State::Suspected(_) => return None,
        };
        let distance = report.round_trip.unwrap_or(Duration::MAX);
        Some((trouble, Reverse(leader == Some(*node)), distance, *node))
    });
    let mut candidates: Vec<_> = candidates.collect();
    candidates.sort_unstable();
    candidates.into_iter().map(|(.., node)| node).collect()
}

/// The status of an answer that is nothing else.
fn refusal(answer: &Response<Body>) -> Option<(Code, Option<&HeaderValue>)> {
    let code = answer.headers().get("grpc-status")?;
    let code = Code::from_bytes(code.as_bytes());
    (code != Code::Ok).then(|| (code, answer.headers().get(OUTCOME)))
}

/// Whether a node has refused a request with which another may do better, and done nothing.
fn is_for_others(answer: &Response<Body>) -> bool {
    refusal(answer).is_some_and(|(code, said)| {
        code == Code::Unavailable && said.is_some_and(|said| said == outcome::NOT_APPENDED)
    })
}

/// Whether an answer to a repeated write says what became of all its sendings.
fn settles_doubt(answer: &Response<Body>) -> bool {
    refusal(answer).is_none_or(|(_, said)| said.is_some_and(|said| said == outcome::REFUSED))
}

impl ServiceContext {
    /// Has a node with a replica answer a call: `frame` is its message as it came. It ends with the client's
    /// patience; without a deadline the search for a node does, and the answer takes its time.
    pub(super) async fn pass(
        &self,
        path: &str,
        elsewhere: &Elsewhere,
        frame: Bytes,
        deadline: Option<Instant>,
    ) -> Response<Body> {
        let passed = self.passed(path, elsewhere, frame, deadline).await;
        passed.unwrap_or_else(Status::into_http)
    }

    async fn passed(
        &self,
        path: &str,
        elsewhere: &Elsewhere,
        frame: Bytes,
        deadline: Option<Instant>,
    ) -> Result<Response<Body>, Status> {
        let Some((place, _room)) = self.passing.enter(frame.len()) else {
            return Err(status::group(&GroupError::Overloaded));
        };
        let kind = Kind::of(path, &frame);
        if kind == Kind::Write {
            self.count_passed(&elsewhere.keyspace);
        }
        let mut headers = elsewhere.passed_headers();
        let may_repeat = kind != Kind::Write || headers.contains_key(CLIENT_ID);
        let patience = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
        let patience = deadline.map_or(patience, |deadline| deadline.min(patience));
        let unknown = || status::group(&GroupError::LeaderLost);
        let mut in_doubt = false;
        loop {
            for node in self.candidates(&elsewhere.keyspace, kind) {
                let call = call(path, &headers, &frame, deadline);
                let answered = tokio::select! {
                    // An answer that is there counts, however late it was looked for.
                    biased;
                    answered = self.passing.peers.pass(node, call) => answered,
                    () = self.reporter.suspected(node) => Err(TransportError::Lost {
                        to: node,
                        why: "it is held for dead".into(),
                    }),
                };
                match answered {
                    Ok(answer) if is_for_others(&answer) => {}
                    Ok(answer) if in_doubt && !settles_doubt(&answer) => return Err(unknown()),
                    Ok(answer) => {
                        let body = |body| {
                            Body::new(Passed {
                                body,
                                _place: place,
                            })
                        };
                        return Ok(answer.map(body));
                    }
                    Err(TransportError::Lost { .. }) if !may_repeat => return Err(unknown()),
                    Err(TransportError::Lost { .. }) if kind == Kind::Write => {
                        in_doubt = true;
                        headers.insert(RETRY, HeaderValue::from_static("1"));
                    }
                    Err(error) => tracing::debug!(%error, "a request is passed to the next node"),
                }
            }
            let again = Instant::now() + limits::PASSED_AGAIN_AFTER;
            if again >= patience || wants_leader(&headers) {
                return Err(match in_doubt {
                    true => unknown(),
                    false => status::no_leader(),
                });
            }
            tokio::time::sleep_until(again.into()).await;
            // Replicas may have moved. If that cannot be known now, those known are asked again.
            let known_by = patience.min(Instant::now() + limits::LEADER_SILENCE_MAX);
            if let Ok(contents) = self.registry.read(known_by).await
                && !contents.keyspaces.contains_key(&elsewhere.keyspace)
            {
                return Err(match in_doubt {
                    true => unknown(),
                    false => status::unknown_keyspace(&elsewhere.keyspace),
                });
            }
        }
    }

    /// Counts a write of a client: where a keyspace is written from says where it should be at home.
    fn count_passed(&self, keyspace: &str) {
        let contents = self.registry.known();
        let keyspace = contents.as_ref().and_then(|c| c.keyspaces.get(keyspace));
        if let Some(keyspace) = keyspace {
            self.keyspaces.passed_writes.count(keyspace.group_id);
        }
    }

    /// Who is to be asked, as far as this node knows without asking.
    fn candidates(&self, keyspace: &str, kind: Kind) -> Vec<NodeId> {
        let Some(contents) = self.registry.known() else {
            return Vec::new();
        };
        let Some(keyspace) = contents.keyspaces.get(keyspace) else {
            return Vec::new();
        };
        let leader = match kind {
            Kind::Near => None,
            Kind::Read | Kind::Write => self.keyspaces.led.leader(keyspace.group_id),
        };
        let mut replicas = keyspace.voters.clone();
        replicas.retain(|node| *node != self.config.node.id);
        order(
            &replicas,
            leader.map(|(node, _)| node),
            &self.reporter.report(),
        )
    }

    /// The other nodes with a replica, nearest first. Nodes that are suspected of having failed are left out.
    pub(super) fn nearest_replicas(&self, keyspace: &str) -> Vec<NodeId> {
        self.candidates(keyspace, Kind::Near)
    }

    /// The present revision of a keyspace that has no replica here.
    pub(super) async fn revision_elsewhere(
        &self,
        keyspace: &str,
        deadline: Instant,
    ) -> Result<i64, Status> {
        Ok(self.header_elsewhere(keyspace, deadline).await?.revision)
    }

    /// The header of a linearizable read of a keyspace that has no replica here.
    pub(super) async fn header_elsewhere(
        &self,
        keyspace: &str,
        deadline: Instant,
    ) -> Result<ResponseHeader, Status> {
        let anything = RangeRequest {
            key: Bytes::from_static(b"\0"),
            ..Default::default()
        };
        let mut headers = HeaderMap::new();
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        let grpc = HeaderValue::from_static("application/grpc");
        headers.insert(header::CONTENT_TYPE, grpc);
        let elsewhere = Elsewhere::new(keyspace, headers);
        let frame = framed(&anything).expect("it is small");
        let answer = self.passed(RANGE, &elsewhere, frame, Some(deadline));
        let (head, body) = answer.await?.into_parts();
        if let Some(status) = Status::from_header_map(&head.headers) {
            return Err(status);
        }
        let answer = body.collect().await?;
        if let Some(status) = answer.trailers().and_then(Status::from_header_map)
            && status.code() != Code::Ok
        {
            return Err(status);
        }
        let answer = answer.to_bytes();
        let message = answer.get(PREFIX_BYTES..).unwrap_or_default();
        let answer = RangeResponse::decode(message);
        let answer = answer.map_err(|e| Status::internal(format!("holdfast: {e}")))?;
        Ok(answer.header.unwrap_or_default())
    }

    /// This node's header with the revision and term of a keyspace that has no replica here. Both are 0, which
    /// clients take as unknown, if no replica answers soon.
    pub(super) async fn header_if_known(&self, keyspace: &str) -> ResponseHeader {
        let deadline = Instant::now() + limits::REMOTE_HEADER_WAIT_MAX;
        let asked = self.header_elsewhere(keyspace, deadline);
        let told = tokio::time::timeout_at(deadline.into(), asked).await;
        let told = told.ok().and_then(Result::ok).unwrap_or_default();
        self.header(told.revision, told.raft_term)
    }
}

/// The call as it goes to a peer.
fn call(
    path: &str,
    headers: &HeaderMap,
    frame: &Bytes,
    deadline: Option<Instant>,
) -> Request<Body> {
    let mut call = Request::new(Body::new(Full::new(frame.clone())));
    *call.method_mut() = http::Method::POST;
    *call.version_mut() = http::Version::HTTP_2;
    *call.uri_mut() = path.parse().expect("it was the path of a request");
    *call.headers_mut() = headers.clone();
    if let Some(deadline) = deadline {
        let left = deadline.saturating_duration_since(Instant::now());
        call.headers_mut().insert(TIMEOUT, timeout(left));
    }
    call
}

/// A time as the gRPC protocol writes it: up to eight digits and a unit.
fn timeout(left: Duration) -> HeaderValue {
    const DIGITS_END: u128 = 100_000_000;
    let text = match (left.as_micros(), left.as_millis()) {
        (micros, _) if micros < DIGITS_END => format!("{micros}u"),
        (_, millis) if millis < DIGITS_END => format!("{millis}m"),
        _ => format!("{}S", left.as_secs().min(DIGITS_END as u64 - 1)),
    };
    HeaderValue::try_from(text).expect("digits and a letter")
}

/// The body of an answer that a peer gives. If the connection to it breaks, the client is told as gRPC has it.
struct Passed {
    body: Body,
    /// It is under way until all of it is sent.
    _place: OwnedSemaphorePermit,
}

impl http_body::Body for Passed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(cx).map(|frame| {
            Some(frame?.or_else(|error| {
                tracing::debug!(%error, "an answer that a peer gave broke off");
                self.body = Body::empty();
                let mut trailers = HeaderMap::new();
                let lost = status::group(&GroupError::LeaderLost);
                lost.add_header(&mut trailers)?;
                Ok(Frame::trailers(trailers))
            }))
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests;
