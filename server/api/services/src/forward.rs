//! Forwards a request to a node with a replica when this node has no replica of the keyspace.
//!
//! ```text
//!   no replica here ─▶ forward ─▶ the leader, or the nearest ─▶ its KvService (see `transport/forward.rs`)
//!                         ▲                                       │
//!                         └─ was never sent, or may be repeated ──┤
//!   client ◀── status, metadata, header and body, unchanged ◀─────┘
//! ```
//!
//! Guarantees:
//!
//! - There is one hop. The receiving node answers from its own replica, or refuses the request.
//! - A write that may have arrived is sent again only if it has a retry id, and it is marked as a retry. Unless the
//!   state machine answers the retry, the outcome is reported as unknown: the earlier attempt may have taken effect.
//! - The replicas come from this node's copy of the registry. The current registry is read from the cluster only after
//!   all these replicas have failed.
//! - The forwarded request carries the time that remains until the client's deadline.

pub(crate) mod connections;
pub(crate) mod degraded;
pub(crate) mod no_replica;

use std::{
    cmp::Reverse,
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use holdfast_access::Identity;
use holdfast_consensus::{
    group::GroupError,
    raft::{NodeId, TransportError},
};
use holdfast_detector::{Report, State};
use holdfast_mvcc as mvcc;
use holdfast_proto::{
    etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader, TxnRequest},
    framing::{PREFIX_BYTES, framed},
    metadata::{CLIENT_ID, OUTCOME, RETRY, TIMEOUT, outcome},
};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt, Full, Limited};
use prost::Message;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Code, Status, body::Body};

use self::no_replica::Elsewhere;
use super::{
    access::AnsweredByPeer,
    context::{ServiceContext, wants_leader},
    status,
};
use crate::etcd::kv::read_shape::ReadShape;
use crate::limits;

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const HASH: &str = "/etcdserverpb.Maintenance/Hash";
const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
const BEGIN_RESTORE: &str = "/holdfast.v1.Backups/BeginRestore";
const RESTORE: &str = "/holdfast.v1.Backups/Restore";
const RAISE_REVISION: &str = "/holdfast.v1.Backups/RaiseRevision";
const LOAD: &str = "/holdfast.v1.Backups/Load";
const SIZES: &str = "/holdfast.v1.Monitor/Sizes";
const TXN: &str = "/etcdserverpb.KV/Txn";
const REGISTER: &str = "/holdfast.v1.Sessions/Register";
const LEASE_TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
const LEASE_LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";
/// This stream is forwarded in batches, by the Lease service.
pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Whether a request for a keyspace that is elsewhere is forwarded. Other services tell of the node that is asked.
pub(super) fn is_forwarded(path: &str) -> bool {
    path.starts_with("/etcdserverpb.KV/")
        || path.starts_with("/v3lockpb.Lock/")
        || path.starts_with("/v3electionpb.Election/")
        || matches!(
            path,
            REGISTER | HASH | HASH_KV | SNAPSHOT | BEGIN_RESTORE | LOAD | SIZES
        )
        || matches!(path, RESTORE | RAISE_REVISION)
        || (path.starts_with("/etcdserverpb.Lease/") && path != KEEP_ALIVE)
}

/// What a request asks of whoever answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It may be stale: the nearest replica will do.
    Near,
    /// It changes nothing that counts, and is sent again at will.
    Read,
    /// It is sent again only under a retry id.
    Write,
}

impl Kind {
    /// Of a call with this message, in its frame.
    pub(super) fn of(path: &str, frame: &Bytes) -> Self {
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
            HASH | HASH_KV | SNAPSHOT | LOAD | RAISE_REVISION | SIZES => Kind::Read,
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
    /// The one message of a call, in its frame.
    pub(super) async fn whole_frame(
        &self,
        body: Body,
        message_max: usize,
    ) -> Result<Bytes, Status> {
        match Limited::new(body, PREFIX_BYTES + message_max)
            .collect()
            .await
        {
            Ok(frame) => Ok(frame.to_bytes()),
            Err(error) => Err(match error.downcast::<Status>() {
                // The memory for bodies is used up.
                Ok(refusal) if refusal.code() == Code::ResourceExhausted => *refusal,
                // The body is too large. If it broke off instead, the client is gone and gets no answer.
                _ => status::invalid(mvcc::validate::Invalid::TooLarge {
                    bytes: message_max,
                    max: self.request_bytes_max(),
                }),
            }),
        }
    }

    /// Whether a call is a step of a restore that this node takes, although the keyspace does not serve here.
    pub(super) fn restores_here(&self, path: &str, keyspace: &str) -> bool {
        matches!(path, BEGIN_RESTORE | RESTORE | LOAD)
            && self.registry.known().is_none_or(|contents| {
                let keyspace = contents.keyspaces.get(keyspace);
                keyspace.is_none_or(|it| it.voters.contains(&self.config.node.id))
            })
    }

    /// Has a node with a replica answer a call: `frame` is its message as it came. It ends with the client's
    /// patience; without a deadline the search for a node does, and the answer takes its time.
    pub(super) async fn forward(
        &self,
        path: &str,
        elsewhere: &Elsewhere,
        frame: Bytes,
        deadline: Option<Instant>,
    ) -> Response<Body> {
        let forwarded = self.try_forward(path, elsewhere, frame, deadline).await;
        forwarded.unwrap_or_else(Status::into_http)
    }

    async fn try_forward(
        &self,
        path: &str,
        elsewhere: &Elsewhere,
        frame: Bytes,
        deadline: Option<Instant>,
    ) -> Result<Response<Body>, Status> {
        let Some((place, _room)) = self.forwarder.enter(frame.len()) else {
            return Err(status::group(&GroupError::Overloaded));
        };
        let kind = Kind::of(path, &frame);
        if kind == Kind::Near && self.will_answer_stale_reads(elsewhere.keyspace()) {
            return Err(self.unknown_keyspace(elsewhere.keyspace()));
        }
        if kind == Kind::Write {
            self.count_forwarded(elsewhere.keyspace());
        }
        let mut headers = elsewhere.forwarded_headers();
        let may_repeat = kind != Kind::Write || headers.contains_key(CLIENT_ID);
        let patience = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
        let patience = deadline.map_or(patience, |deadline| deadline.min(patience));
        let unknown = || status::group(&GroupError::LeaderLost);
        let mut in_doubt = false;
        loop {
            for node in self.candidates(elsewhere.keyspace(), kind) {
                let call = call(path, &headers, &frame, deadline);
                let answered = tokio::select! {
                    // An answer that is there counts, however late it was looked for.
                    biased;
                    answered = self.forwarder.peers.forward_call(node, call) => answered,
                    () = self.reporter.suspected(node) => Err(TransportError::Lost {
                        to: node,
                        why: "it is held for dead".into(),
                    }),
                };
                match answered {
                    Ok(answer) if is_for_others(&answer) => {}
                    Ok(answer) if in_doubt && !settles_doubt(&answer) => return Err(unknown()),
                    Ok(mut answer) => {
                        answer.extensions_mut().insert(AnsweredByPeer);
                        let body = |body| {
                            Body::new(ForwardedBody {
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
                && !contents.keyspaces.contains_key(elsewhere.keyspace())
            {
                return Err(match in_doubt {
                    true => unknown(),
                    false => status::unknown_keyspace(elsewhere.keyspace()),
                });
            }
        }
    }

    /// Whether this node is a voter whose replica is about to run. Serializable reads from one voter never go back, so
    /// a replica that may be ahead of it must not answer them. A quarantine makes no such promise.
    fn will_answer_stale_reads(&self, keyspace: &str) -> bool {
        let contents = self.registry.known();
        let keyspace = contents.as_ref().and_then(|c| c.keyspaces.get(keyspace));
        keyspace.is_some_and(|keyspace| {
            keyspace.voters.contains(&self.config.node.id)
                && !self.integrity.quarantined.contains(keyspace.group_id)
        })
    }

    /// Counts a write of a client: where a keyspace is written from says where it should be at home.
    fn count_forwarded(&self, keyspace: &str) {
        let contents = self.registry.known();
        let keyspace = contents.as_ref().and_then(|c| c.keyspaces.get(keyspace));
        if let Some(keyspace) = keyspace {
            self.keyspaces.forwarded_writes.count(keyspace.group_id);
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
        self.access.policies.sign(&Identity::Node, &mut headers);
        let elsewhere = Elsewhere::new(keyspace, headers);
        let frame = framed(&anything).expect("it is small");
        let answer = self.try_forward(RANGE, &elsewhere, frame, Some(deadline));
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
struct ForwardedBody {
    body: Body,
    /// It is under way until all of it is sent.
    _place: OwnedSemaphorePermit,
}

impl http_body::Body for ForwardedBody {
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
