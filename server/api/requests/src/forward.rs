//! Forwards a request to a node with a replica when this node has no replica of the keyspace.
//!
//! ```text
//!   no replica here ─▶ forward ─▶ the leader, or the nearest ─▶ its KvService (through `holdfast-transport`)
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
//!   This node adds a retry id if the client sent none (`repeat.rs`).
//! - This node stops waiting for a replica that hangs as soon as its failure detector suspects that replica's node.
//! - A request that takes long makes this node probe its link. If that link drops large packets, another is used.
//! - The replicas come from this node's copy of the registry. The current registry is read from the cluster only after
//!   all these replicas have failed.
//! - The forwarded request carries the time that remains until the client's deadline.

mod answers;
mod body;
mod connections;
pub mod degraded;
mod own_calls;
mod repeat;
mod request_bytes;

use std::{
    cmp::Reverse,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_consensus::{
    group::{Failover, GroupError},
    raft::{NodeId, TransportError},
};
use holdfast_detector::{Evidence, Report, State};
use holdfast_integrity::Integrity;
use holdfast_keyspace::SYSTEM_GROUP;
use holdfast_mvcc as mvcc;
use holdfast_proto::{
    etcdserverpb::{RangeRequest, TxnRequest},
    framing::PREFIX_BYTES,
    metadata::{CLIENT_ID, OUTCOME, RETRY, TIMEOUT, outcome},
    repeat::{Class, Content},
};
use holdfast_rpcs::{Answer, Rpc, When, declared};
use holdfast_transport::GrpcTransport;
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt, Full, Limited};
use prost::Message;
use tonic::{Code, Status, body::Body};

use self::{
    body::{Beginning, ForwardedBody},
    connections::Connections,
};
use super::status;
use crate::{
    caller::{Access, AnsweredByPeer},
    keyspace::{Replicas, group_id, no_replica::Elsewhere, wants_leader},
    large_reads::{LargeReads, paced},
    limits,
    read_shape::ReadShape,
};

/// Returns the method of a path, if the port forwards its calls when the keyspace has no local replica. Most other
/// methods describe the node that receives them.
pub fn forwardable(path: &str) -> Option<Rpc> {
    Rpc::from_path(path).filter(|rpc| declared(*rpc).forwarding.when.is_by_port())
}

/// Returns whether a call can write to a keyspace, as far as its path shows.
pub fn may_write(path: &str) -> bool {
    let Some(rpc) = Rpc::from_path(path) else {
        return false;
    };
    declared(rpc).forwarding.when != When::Never && rpc.class(Content::Unread) != Class::Read
}

/// The class of a forwarded request. It decides which replica gets the request, and whether it may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A serializable read. The nearest replica can answer it.
    Near,
    /// A linearizable read, or another request that is always safe to retry.
    Read,
    /// A write. If it may have arrived, it is retried only with a retry id.
    Write,
}

impl Kind {
    /// Classifies a call by its method and its gRPC message frame.
    pub fn of(rpc: Rpc, frame: &Bytes) -> Self {
        // A compressed message is not decoded.
        let plain = frame.first() == Some(&0) && frame.len() >= PREFIX_BYTES;
        let message = plain.then(|| frame.slice(PREFIX_BYTES..));
        let read = |shape: ReadShape| {
            if shape.is_serializable() {
                Kind::Near
            } else {
                Kind::Read
            }
        };
        match (rpc.class(Content::Frame(frame)), rpc) {
            (Class::Read, Rpc::KvRange | Rpc::KvRangeStream) => {
                let range = message.and_then(|message| RangeRequest::decode(message).ok());
                range.map_or(Kind::Read, |range| read(ReadShape::of_range(&range)))
            }
            (Class::Read, Rpc::KvTxn) => {
                let txn = message.and_then(|message| TxnRequest::decode(message).ok());
                txn.map_or(Kind::Read, |txn| read(ReadShape::of_txn(&txn)))
            }
            (Class::Read | Class::Idempotent, _) => Kind::Read,
            (Class::Write | Class::Once, _) => Kind::Write,
        }
    }
}

/// Sorts replicas for forwarding: by health, then the leader first, then by round-trip time. Nodes that cannot be
/// called are left out.
fn order(replicas: &[NodeId], leader: Option<NodeId>, reports: &[Report]) -> Vec<NodeId> {
    let candidates = replicas.iter().filter_map(|node| {
        let report = reports.iter().find(|report| report.node == *node)?;
        let trouble = match report.state {
            State::Alive => 0,
            State::Sick(_) => 1,
            State::NotMet => 2,
            State::Suspected(_) if report.can_be_called => 3,
            State::Suspected(_) => return None,
        };
        let distance = report.round_trip.unwrap_or(Duration::MAX);
        Some((trouble, Reverse(leader == Some(*node)), distance, *node))
    });
    let mut candidates: Vec<_> = candidates.collect();
    candidates.sort_unstable();
    candidates.into_iter().map(|(.., node)| node).collect()
}

/// Returns the error code and the outcome metadata if the response's headers have an error status.
fn refusal(answer: &Response<Body>) -> Option<(Code, Option<&HeaderValue>)> {
    let code = status::code_in(answer.headers())?;
    (code != Code::Ok).then(|| (code, answer.headers().get(OUTCOME)))
}

/// Returns whether a node refused the request without any effect, so that another node can be tried.
fn is_for_others(answer: &Response<Body>) -> bool {
    refusal(answer).is_some_and(|(code, said)| {
        code == Code::Unavailable && said.is_some_and(|said| said == outcome::NOT_APPENDED)
    })
}

/// Returns whether the response to a retried write proves the outcome of all its attempts.
fn proves_outcome(answer: &Response<Body>) -> bool {
    refusal(answer).is_none_or(|(_, said)| said.is_some_and(|said| said == outcome::REFUSED))
}

/// Returns the deadline for finding a replica: the default request timeout from now, or `deadline` if that is earlier.
fn patience(deadline: Option<Instant>) -> Instant {
    let patience = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
    deadline.map_or(patience, |deadline| deadline.min(patience))
}

/// Sends requests to the nodes that have a replica of their keyspace.
pub struct Forwarder {
    replicas: Arc<Replicas>,
    access: Arc<Access>,
    reads: Arc<LargeReads>,
    integrity: Arc<Integrity>,
    failover: Arc<Failover>,
    connections: Connections,
}

impl Forwarder {
    /// Creates a forwarder that uses these connections to peers.
    pub fn new(
        peers: Arc<GrpcTransport>,
        replicas: Arc<Replicas>,
        access: Arc<Access>,
        reads: Arc<LargeReads>,
        integrity: Arc<Integrity>,
        failover: Arc<Failover>,
    ) -> Self {
        Self {
            connections: Connections::new(peers, &replicas.config.memory()),
            replicas,
            access,
            reads,
            integrity,
            failover,
        }
    }

    /// Returns the connections to peers, for a stream that is relayed.
    pub fn peers(&self) -> &Arc<GrpcTransport> {
        &self.connections.peers
    }

    /// Begins to probe the link to `node`, because a relayed stream over it has broken.
    pub fn doubt_link(&self, node: NodeId) {
        self.failover.doubt_link(node);
    }

    /// Reads the whole body of a call with one request message, including the gRPC prefix.
    pub async fn whole_frame(&self, body: Body, message_max: usize) -> Result<Bytes, Status> {
        match Limited::new(body, PREFIX_BYTES + message_max)
            .collect()
            .await
        {
            Ok(frame) => Ok(frame.to_bytes()),
            Err(error) => Err(match error.downcast::<Status>() {
                // The memory budget for request bodies is exhausted.
                Ok(refusal) if refusal.code() == Code::ResourceExhausted => *refusal,
                // The body is too large. The other possible cause is a disconnected client, which never sees this
                // status.
                _ => status::invalid(mvcc::validate::Invalid::TooLarge {
                    bytes: message_max,
                    max: self.replicas.config.limits.request_bytes_max,
                }),
            }),
        }
    }

    /// Returns whether the call is part of a restore that this node handles itself, although it does not serve the
    /// keyspace yet.
    pub fn restores_here(&self, rpc: Rpc, keyspace: &str) -> bool {
        declared(rpc).forwarding.when == When::NotRestoredHere
            && self.replicas.registry.known().is_none_or(|contents| {
                let keyspace = contents.keyspaces.get(keyspace);
                keyspace.is_none_or(|it| it.is_served_by(self.replicas.config.node.id))
            })
    }

    /// Forwards a call to a node with a replica. `frame` is the request message as it was received. The client's
    /// deadline bounds the whole call. Without a deadline, only the search for a node has a timeout.
    pub async fn forward(
        &self,
        rpc: Rpc,
        elsewhere: &Elsewhere,
        frame: Bytes,
        deadline: Option<Instant>,
    ) -> Response<Body> {
        debug_assert_ne!(
            declared(rpc).forwarding.when,
            When::Never,
            "{rpc:?} is forwarded"
        );
        let lacks_id = repeat::takes_retry_id(rpc)
            && !elsewhere.headers().contains_key(CLIENT_ID)
            && Kind::of(rpc, &frame) == Kind::Write;
        let forwarded = if lacks_id {
            Box::pin(self.forward_with_own_id(rpc, elsewhere, frame, deadline)).await
        } else {
            self.try_forward(rpc, elsewhere, frame, deadline).await
        };
        forwarded.unwrap_or_else(Status::into_http)
    }

    // An `async fn` is compiled in each crate that awaits it. Boxing compiles this large future only here.
    fn try_forward<'a>(
        &'a self,
        rpc: Rpc,
        elsewhere: &'a Elsewhere,
        frame: Bytes,
        deadline: Option<Instant>,
    ) -> BoxFuture<'a, Result<Response<Body>, Status>> {
        Box::pin(self.ask_replicas(rpc, elsewhere, frame, deadline))
    }

    async fn ask_replicas(
        &self,
        rpc: Rpc,
        elsewhere: &Elsewhere,
        frame: Bytes,
        deadline: Option<Instant>,
    ) -> Result<Response<Body>, Status> {
        let kind = Kind::of(rpc, &frame);
        let can_be_large = kind != Kind::Write && declared(rpc).forwarding.answer != Answer::Small;
        let keyspace = elsewhere.keyspace();
        let room = self.connections.bytes.take(keyspace, frame.len());
        let Some((place, _room)) = self.connections.enter(can_be_large).zip(room) else {
            return Err(status::group(&GroupError::Overloaded));
        };
        if kind == Kind::Near && self.will_answer_stale_reads(keyspace) {
            return Err(self.replicas.unknown_keyspace(keyspace));
        }
        // Count forwarded writes, because their origin shows which zone should be the keyspace's home.
        if kind == Kind::Write
            && let Some(id) = group_id(&self.replicas, keyspace)
        {
            self.replicas.keyspaces.forwarded_writes.count(id);
        }
        let mut headers = elsewhere.forwarded_headers();
        let may_repeat = kind != Kind::Write || headers.contains_key(CLIENT_ID);
        let give_up_at = patience(deadline);
        let unknown = || status::group(&GroupError::LeaderLost);
        let mut outcome_unknown = false;
        loop {
            let candidates = self.candidates(keyspace, kind);
            for &node in &candidates {
                let call = || place.route(call(rpc, &headers, &frame, deadline));
                let answered = tokio::select! {
                    // Prefer a response that has already arrived, even if the node is now suspected.
                    biased;
                    answered = self.ask_within_budget(node, (rpc, kind), keyspace, call) => answered,
                    () = self.given_up(node, may_repeat) => Err(TransportError::Lost {
                        to: node,
                        why: "it is suspected of having failed".into(),
                    }),
                    () = self.link_given_up(node, &candidates, may_repeat) => Err(TransportError::Lost {
                        to: node,
                        why: "its link drops large packets".into(),
                    }),
                };
                match answered {
                    Ok((answer, _)) if is_for_others(&answer) => {}
                    Ok((answer, _)) if outcome_unknown && !proves_outcome(&answer) => {
                        return Err(unknown());
                    }
                    Ok((mut answer, beginning)) => {
                        answer.extensions_mut().insert(AnsweredByPeer);
                        let body = |rest| {
                            Body::new(ForwardedBody {
                                beginning,
                                rest,
                                _place: place,
                            })
                        };
                        return Ok(paced(answer.map(body)));
                    }
                    Err(TransportError::Lost { .. }) if !may_repeat => return Err(unknown()),
                    Err(TransportError::Lost { .. }) if kind == Kind::Write => {
                        outcome_unknown = true;
                        headers.insert(RETRY, HeaderValue::from_static("1"));
                    }
                    Err(error) => {
                        tracing::debug!(%error, "forwarding failed; trying the next node")
                    }
                }
            }
            let waits = !wants_leader(&headers);
            if waits {
                let again = Instant::now() + limits::PASSED_AGAIN_AFTER;
                tokio::time::sleep_until(again.min(give_up_at).into()).await;
            }
            if !waits || Instant::now() >= give_up_at {
                return Err(if outcome_unknown {
                    unknown()
                } else {
                    status::no_leader()
                });
            }
            // The replicas may have moved, so refresh the registry. If that fails, try the known replicas again.
            let known_by =
                give_up_at.min(self.replicas.reporter.deadline(limits::LEADER_SILENCE_MAX));
            if let Some(contents) = self.replicas.registry.read_if_connected(known_by).await
                && !contents.keyspaces.contains_key(keyspace)
            {
                return Err(if outcome_unknown {
                    unknown()
                } else {
                    status::unknown_keyspace(keyspace)
                });
            }
        }
    }

    /// Sends a call to `node` once. Returns its response, and the frames that were already read from the body.
    async fn ask(
        &self,
        node: NodeId,
        rpc: Rpc,
        call: Request<Body>,
    ) -> Result<(Response<Body>, Beginning), TransportError> {
        let mut answer = self.connections.peers.forward_call(node, call).await?;
        // Do not read ahead in a stream, because its next message can take long.
        if declared(rpc).forwarding.answer == Answer::Stream {
            return Ok((answer, Beginning::new()));
        }
        let beginning = body::read_ahead(answer.body_mut()).await;
        let beginning = beginning.map_err(|status| TransportError::Lost {
            to: node,
            why: status.to_string(),
        })?;
        Ok((answer, beginning))
    }

    /// Waits until `node` is unreachable. If its process is gone and no retry is allowed, waits a little longer for an
    /// answer.
    async fn given_up(&self, node: NodeId, may_repeat: bool) {
        self.replicas.reporter.out_of_reach(node).await;
        let is_gone = |it: &Report| it.node == node && it.state == State::Suspected(Evidence::Gone);
        if !may_repeat && self.replicas.reporter.report().iter().any(is_gone) {
            tokio::time::sleep(limits::LAST_ANSWER_WAIT_MAX).await;
        }
    }

    /// Has the link to `node` probed while a call waits. Returns once the call should go to another of the `candidates`.
    async fn link_given_up(&self, node: NodeId, candidates: &[NodeId], may_repeat: bool) {
        loop {
            tokio::time::sleep(limits::PASSED_PROBE_AFTER).await;
            self.failover.doubt_link(node);
            if may_repeat && !self.by_link(candidates.to_vec()).contains(&node) {
                return;
            }
        }
    }

    /// Leaves out the nodes whose links drop large packets, and moves those with doubted links to the end.
    fn by_link(&self, nodes: Vec<NodeId>) -> Vec<NodeId> {
        // Every node runs `system`, and all its groups know the same about its links.
        let system = self.replicas.keyspaces.by_id(SYSTEM_GROUP);
        let usable = system.map(|it| it.elector().by_usable_link(nodes.clone()));
        // If no link carries large packets, small requests still pass.
        usable.filter(|it| !it.is_empty()).unwrap_or(nodes)
    }

    /// Returns whether this node is a voter or reader whose replica will run soon. Serializable reads on one voter never go back
    /// in time, so they must not be forwarded to a replica that may be ahead. A quarantined replica is exempt from this
    /// guarantee.
    fn will_answer_stale_reads(&self, keyspace: &str) -> bool {
        let contents = self.replicas.registry.known();
        let keyspace = contents.as_ref().and_then(|c| c.keyspaces.get(keyspace));
        keyspace.is_some_and(|keyspace| {
            keyspace.is_served_by(self.replicas.config.node.id)
                && !self.integrity.quarantined.contains(keyspace.group_id)
        })
    }

    /// Returns the nodes to forward to, best first, using only local information.
    fn candidates(&self, keyspace: &str, kind: Kind) -> Vec<NodeId> {
        let Some(contents) = self.replicas.registry.known() else {
            return Vec::new();
        };
        let Some(keyspace) = contents.keyspaces.get(keyspace) else {
            return Vec::new();
        };
        let leader = match kind {
            Kind::Near => None,
            Kind::Read | Kind::Write => self.replicas.keyspaces.led.leader(keyspace.group_id),
        };
        let mut replicas = keyspace.voters.clone();
        replicas.retain(|node| *node != self.replicas.config.node.id);
        self.by_link(order(
            &replicas,
            leader.map(|(node, _)| node),
            &self.replicas.reporter.report(),
        ))
    }

    /// Returns the other nodes with a replica, nearest first, if they can be called.
    pub fn nearest_replicas(&self, keyspace: &str) -> Vec<NodeId> {
        self.candidates(keyspace, Kind::Near)
    }
}

/// Builds the HTTP/2 request that is forwarded to a peer.
fn call(rpc: Rpc, headers: &HeaderMap, frame: &Bytes, deadline: Option<Instant>) -> Request<Body> {
    let mut call = Request::new(Body::new(Full::new(frame.clone())));
    *call.method_mut() = http::Method::POST;
    *call.version_mut() = http::Version::HTTP_2;
    *call.uri_mut() = Uri::from_static(rpc.path());
    *call.headers_mut() = headers.clone();
    if let Some(deadline) = deadline {
        let left = deadline.saturating_duration_since(Instant::now());
        call.headers_mut().insert(TIMEOUT, timeout(left));
    }
    call
}

/// Formats a duration as a `grpc-timeout` value: up to eight digits and a unit.
fn timeout(left: Duration) -> HeaderValue {
    const DIGITS_END: u128 = 100_000_000;
    let text = match (left.as_micros(), left.as_millis()) {
        (micros, _) if micros < DIGITS_END => format!("{micros}u"),
        (_, millis) if millis < DIGITS_END => format!("{millis}m"),
        _ => format!("{}S", left.as_secs().min(DIGITS_END as u64 - 1)),
    };
    HeaderValue::try_from(text).expect("digits and a letter")
}

#[cfg(test)]
mod tests;
