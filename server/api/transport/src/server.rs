//! The peer service: checks the sender of each message, then gives the message to its group.

use std::sync::Arc;

use futures_util::StreamExt;
use holdfast_consensus::{
    group::{Failover, Group, MemberVersions},
    raft::{AckedStates, GroupId, MessageError, NodeId, Reach},
};
use holdfast_controller::placement::{self, local_view::LocalView};
use holdfast_identity::DataDir;
use holdfast_keyspace::{Keyspaces, replacement::locks};
use holdfast_monitor::traces::Traces;
use holdfast_net::listener::Admission;
use holdfast_proto::{
    metadata,
    peer::{self, peer_server::Peer},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{
    batches::{
        Replies, Reply, UNSURE, answer_forward, answer_heartbeat, forwarded_bytes, serve_batches,
    },
    compression::Compressible,
    hello, leader_poll,
    participation::Participation,
    signature::{MISMATCH_AT_FOUNDING, MISMATCH_WITH_SERVING_CLUSTER, number},
    trust::Trust,
    until_error, zones,
};
use crate::limits;
use crate::roster_exchange::Gossip;

/// Serves the messages of peers.
pub struct PeerServer {
    pub(super) gossip: Arc<Gossip>,
    data: Arc<DataDir>,
    keyspaces: Arc<Keyspaces>,
    here: Arc<LocalView>,
    versions: Arc<MemberVersions>,
    trust: Trust,
    failover: Arc<Failover>,
    participation: Arc<Participation>,
    traces: Traces,
}

impl PeerServer {
    /// Creates a server that accepts the members known to `trust`.
    pub fn new(
        gossip: Arc<Gossip>,
        here: Arc<LocalView>,
        versions: Arc<MemberVersions>,
        trust: Trust,
        failover: Arc<Failover>,
    ) -> Self {
        Self {
            data: gossip.examiner.data.clone(),
            participation: gossip.participation.clone(),
            gossip,
            keyspaces: here.keyspaces().clone(),
            here,
            versions,
            trust,
            failover,
            traces: Traces::default(),
        }
    }

    /// Enables tracing of forwarded writes. Their spans continue the trace of the sending node.
    pub fn with_traces(self, traces: Traces) -> Self {
        Self { traces, ..self }
    }

    /// Checks the cluster, sender and receiver ids in the metadata of a call. Returns the id of the sender.
    fn check<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let (founding_id, me) = self.data.ids();
        let field = |name: &'static str| -> Result<u64, Status> {
            number(request.metadata(), name)
                .ok_or_else(|| Status::invalid_argument(format!("metadata {name} is missing")))
        };
        let cluster = field(metadata::CLUSTER_ID)?;
        if cluster != founding_id {
            tracing::warn!(
                theirs = %format_args!("{cluster:x}"),
                ours = %format_args!("{founding_id:x}"),
                "refused a peer of another cluster"
            );
            let steps = if self.data.identity().former_founding_ids.contains(&cluster) {
                "This cluster was recovered from that of the sender"
            } else if self.participation.cluster_serves() {
                MISMATCH_WITH_SERVING_CLUSTER
            } else {
                MISMATCH_AT_FOUNDING
            };
            return Err(Status::failed_precondition(format!(
                "etcdserver: cluster ID mismatch: node {me} is of the cluster {founding_id:016x}, the sender of \
                 {cluster:016x}. {steps}"
            )));
        }
        let to = field(metadata::TO_NODE)?;
        if to != me {
            return Err(Status::failed_precondition(format!(
                "the message is for node {to}, this is node {}",
                me
            )));
        }
        let from = field(metadata::NODE_ID)?;
        if self.trust.members.now().node(from).is_none() || from == me {
            return Err(Status::permission_denied(format!(
                "node {from} is not a peer of node {}",
                me
            )));
        }
        self.trust.check_sender(request, from)?;
        if let Some(admission) = request.extensions().get::<Admission>() {
            admission.mark_verified();
        }
        self.gossip.transport.heard.from(from);
        Ok(from)
    }

    /// Runs [`Self::check`], and also refuses a sender whose data directory is not the recorded incarnation.
    pub(super) fn check_incarnation<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let from = self.check(request)?;
        holdfast_planted::planted!(WipedVoterVotes => return Ok(from));
        let theirs = number(request.metadata(), metadata::INCARNATION);
        match (self.data.expected_incarnation(from), theirs) {
            (Some(known), Some(theirs)) if known != theirs => Err(Status::failed_precondition(
                format!("node {from} has lost its data and must stay out"),
            )),
            _ => Ok(from),
        }
    }

    /// Runs [`Self::check_incarnation`] and refuses a duplicate process. Votes and appends need this, because a copy
    /// that has run in another network sends them without a startup handshake.
    fn check_process<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let from = self.check_incarnation(request)?;
        if self.copy_check(from, request)() {
            let why = format!("another process is known as node {from}");
            return Err(Status::unavailable(why));
        }
        Ok(from)
    }

    /// Returns a function that tells, when called, whether the stream's sender is known to be a duplicate process.
    fn copy_check<T>(&self, from: NodeId, request: &Request<T>) -> impl Fn() -> bool + use<T> {
        let process_id = number(request.metadata(), metadata::PROCESS_ID);
        let participation = self.participation.clone();
        move || {
            process_id.is_some_and(|id| participation.recall(|it| it.knows_other_process(from, id)))
        }
    }

    /// Returns the Raft group for a vote or append. Fails if this node may not vote for or acknowledge the sender.
    fn voting_group(&self, from: NodeId, id: GroupId) -> Result<Arc<Group>, Status> {
        if !self.participation.outward().lets(id, from) {
            return Err(Status::unavailable(UNSURE));
        }
        self.group(id)
    }

    fn group(&self, id: GroupId) -> Result<Arc<Group>, Status> {
        self.keyspaces
            .by_id(id)
            .ok_or_else(|| Status::unavailable(format!("group {id} does not run on this node")))
    }
}

/// Records how far the leader says it has synced its log, so that a later data loss on the leader is detected.
fn keep_flushed(
    acked_states: &AckedStates,
    from: NodeId,
    group: GroupId,
    request: &peer::AppendRequest,
) {
    let leads = request
        .vote
        .filter(|vote| vote.committed && vote.voted_for == from);
    if let Some(vote) = leads
        && request.leader_flushed > 0
    {
        let reach = Reach {
            term: vote.term,
            index: request.leader_flushed,
        };
        acked_states.keep(from, group, reach);
    }
}

fn status(e: MessageError) -> Status {
    match e {
        MessageError::Malformed(e) => Status::invalid_argument(e.to_string()),
        MessageError::Stopped(why) => Status::unavailable(why),
    }
}

#[tonic::async_trait]
impl Peer for PeerServer {
    async fn hello(&self, request: Request<peer::HelloRequest>) -> Reply<peer::HelloResponse> {
        let from = self.check(&request)?;
        let answer = hello::answer(&self.gossip, &self.versions, from, request.into_inner());
        answer.await.map(Response::new)
    }

    async fn vote(&self, request: Request<peer::VoteRequest>) -> Reply<peer::VoteResponse> {
        let from = self.check_process(&request)?;
        let request = request.into_inner();
        let group = self.voting_group(from, request.group_id)?;
        let answer = group.raft().handle_vote(request).await.map_err(status)?;
        Ok(Response::new(answer))
    }

    async fn survey(&self, request: Request<peer::SurveyMessage>) -> Reply<peer::SurveyMessage> {
        let from = self.check_process(&request)?;
        if self.participation.outward().stays_out() {
            return Ok(Response::new(peer::SurveyMessage {
                stays_out: true,
                ..Default::default()
            }));
        }
        if !self.participation.outward().is_confirmed_by(from) {
            return Err(Status::unavailable(UNSURE));
        }
        Ok(Response::new(self.failover.answer(from, request.get_ref())))
    }

    async fn probe_link(&self, request: Request<peer::LinkProbe>) -> Reply<peer::LinkProbe> {
        self.check_incarnation(&request)?;
        Ok(Response::new(request.into_inner()))
    }

    type AppendStream = Replies<peer::AppendResponse>;

    async fn append(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Reply<Self::AppendStream> {
        let from = self.check_process(&request)?;
        let mut requests = request.into_inner();
        let Some(first) = requests.message().await? else {
            return Err(Status::invalid_argument("an empty append stream"));
        };
        let group_id = first.group_id;
        let group = self.voting_group(from, group_id)?;
        let first = futures_util::stream::once(std::future::ready(first));
        let acked_states = self.data.acked().clone();
        let requests = first
            .chain(until_error(requests))
            .map(Compressible::decompressed)
            .inspect(move |request| keep_flushed(&acked_states, from, group_id, request));
        let answers = group.raft().handle_append(requests);
        Ok(Response::new(Box::pin(answers.map(|a| a.map_err(status)))))
    }

    type HeartbeatStream = Replies<peer::HeartbeatBatchResponse>;

    async fn heartbeat(
        &self,
        request: Request<Streaming<peer::HeartbeatBatch>>,
    ) -> Reply<Self::HeartbeatStream> {
        let from = self.check_incarnation(&request)?;
        // Accept the stream from any process: a node probes with an empty stream before it has introduced itself.
        let is_copy = self.copy_check(from, &request);
        let is_known = move |_: &peer::HeartbeatBatch| std::future::ready(!is_copy());
        let keyspaces = self.keyspaces.clone();
        let gate = self.participation.subscribe();
        let acked_states = self.data.acked().clone();
        let batches = until_error(request.into_inner()).take_while(is_known);
        let requests = batches.map(|batch| batch.heartbeats);
        let replies = serve_batches(
            requests,
            move |heartbeat| {
                let request = heartbeat.request.as_ref();
                let is_let_in = request.is_some_and(|it| gate.borrow().lets(it.group_id, from));
                // Record nothing for a group that does not run here, or for a leader whose log may have diverged.
                if let Some(request) = request
                    && is_let_in
                    && keyspaces.by_id(request.group_id).is_some()
                {
                    keep_flushed(&acked_states, from, request.group_id, request);
                }
                answer_heartbeat(is_let_in, keyspaces.clone(), heartbeat)
            },
            |_| 0,
            |responses| peer::HeartbeatBatchResponse { responses },
        );
        Ok(Response::new(replies))
    }

    type SnapshotStream = Replies<peer::SnapshotAck>;

    async fn snapshot(
        &self,
        request: Request<Streaming<peer::SnapshotChunk>>,
    ) -> Reply<Self::SnapshotStream> {
        let from = self.check_process(&request)?;
        let mut chunks = request.into_inner();
        let header = chunks
            .message()
            .await?
            .and_then(|first| first.header)
            .ok_or_else(|| Status::invalid_argument("a snapshot begins with its header"))?;
        let group = self.voting_group(from, header.group_id)?;
        let (acks, stream) = mpsc::channel(limits::SNAPSHOT_WINDOW_CHUNKS_MAX);
        holdfast_host::task::spawn(async move {
            let (progress, mut progress_acks) = mpsc::channel(limits::SNAPSHOT_WINDOW_CHUNKS_MAX);
            let relay = {
                let acks = acks.clone();
                async move {
                    while let Some(ack) = progress_acks.recv().await {
                        if acks.send(Ok(ack)).await.is_err() {
                            break;
                        }
                    }
                }
            };
            let chunks = until_error(chunks).map(Compressible::decompressed);
            let receive = group
                .raft()
                .receive_snapshot(header, Box::pin(chunks), progress);
            let (received, ()) = tokio::join!(receive, relay);
            if let Err(e) = received {
                tracing::warn!(from, error = %e, "a snapshot was not received");
                // The sender may have disconnected already.
                let _ = acks.send(Err(Status::aborted(e.to_string()))).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    type FetchSnapshotStream = Replies<peer::SnapshotChunk>;

    async fn fetch_snapshot(
        &self,
        request: Request<peer::FetchSnapshotRequest>,
    ) -> Reply<Self::FetchSnapshotStream> {
        let from = self.check_incarnation(&request)?;
        let peer = self.gossip.transport.peer(from);
        let compress = peer
            .map_err(|e| Status::unavailable(e.to_string()))?
            .compressor();
        let group = self.group(request.get_ref().group_id)?;
        let allowed = zones::check(&self.gossip.membership.registry, &group, from);
        allowed.map_err(Status::permission_denied)?;
        let chunks = group.raft().stream_snapshot(from, request.into_inner());
        let chunks = chunks.await.map_err(status)?;
        let chunks = chunks.ok_or_else(|| Status::failed_precondition("ask another node"))?;
        let chunks = chunks.map(move |chunk| {
            chunk
                .map(&compress)
                .map_err(|e| Status::internal(e.to_string()))
        });
        Ok(Response::new(Box::pin(chunks)))
    }

    async fn transfer_leader(
        &self,
        request: Request<peer::TransferLeaderRequest>,
    ) -> Reply<peer::TransferLeaderResponse> {
        let from = self.check_process(&request)?;
        let request = request.into_inner();
        let group = self.voting_group(from, request.group_id)?;
        let refused = group.elector().handle_transfer_leader(request).await;
        Ok(Response::new(peer::TransferLeaderResponse {
            refused_because: refused.map_err(status)?.unwrap_or_default(),
        }))
    }

    async fn leading(
        &self,
        request: Request<peer::LeadingRequest>,
    ) -> Reply<peer::LeadingResponse> {
        let from = self.check_incarnation(&request)?;
        // Report no leaderships to a peer that has not confirmed that this node has lost no data.
        let takes_part = self.participation.outward().is_confirmed_by(from);
        let mut answer = if takes_part {
            leader_poll::led_here(&self.keyspaces)
        } else {
            peer::LeadingResponse::default()
        };
        let peer = self.gossip.transport.peer(from).ok();
        answer.arrived = peer.map(|peer| peer.traffic.arrived());
        let mut answer = Response::new(answer);
        if takes_part {
            // The peer's failure detector takes the process id in this answer as a sign of life.
            let process_id = self.gossip.sender.process_id.into();
            answer
                .metadata_mut()
                .insert(metadata::PROCESS_ID, process_id);
        }
        Ok(answer)
    }

    async fn placed(&self, request: Request<peer::PlacedRequest>) -> Reply<peer::PlacedResponse> {
        let from = self.check_incarnation(&request)?;
        let answer = if self.participation.outward().is_confirmed_by(from) {
            self.here.placed()
        } else {
            peer::PlacedResponse::default()
        };
        Ok(Response::new(answer))
    }

    async fn explain(
        &self,
        request: Request<peer::ExplainRequest>,
    ) -> Reply<peer::ExplainResponse> {
        self.check_incarnation(&request)?;
        Ok(Response::new(self.here.explain(request.get_ref())))
    }

    async fn hand_over(
        &self,
        request: Request<peer::HandOverRequest>,
    ) -> Reply<peer::HandOverResponse> {
        self.check_incarnation(&request)?;
        let answer = placement::hand_over_here(&self.keyspaces, request.into_inner()).await;
        Ok(Response::new(answer))
    }

    async fn change_members(
        &self,
        request: Request<peer::ChangeMembersRequest>,
    ) -> Reply<peer::ChangeMembersResponse> {
        self.check_incarnation(&request)?;
        let change = request.get_ref();
        if let Some(peer::change_members_request::Change::AddLearner(new)) = &change.change
            && let Some(group) = self.keyspaces.by_id(change.group_id)
            && let Err(refused_because) =
                zones::check(&self.gossip.membership.registry, &group, new.node_id)
        {
            return Ok(Response::new(peer::ChangeMembersResponse {
                refused_because,
            }));
        }
        let answer = placement::change_members_here(&self.keyspaces, request.into_inner()).await;
        Ok(Response::new(answer))
    }

    async fn members(
        &self,
        request: Request<peer::MembersRequest>,
    ) -> Reply<peer::MembersResponse> {
        self.check_incarnation(&request)?;
        let answer = placement::members_here(&self.keyspaces, request.into_inner()).await;
        Ok(Response::new(answer))
    }

    async fn dropped(
        &self,
        request: Request<peer::DroppedRequest>,
    ) -> Reply<peer::DroppedResponse> {
        self.check_incarnation(&request)?;
        let is_dropped = self.keyspaces.has_dropped(request.into_inner().group_id);
        Ok(Response::new(peer::DroppedResponse { is_dropped }))
    }

    async fn locks(&self, request: Request<peer::LocksRequest>) -> Reply<peer::LocksResponse> {
        self.check_incarnation(&request)?;
        let page = locks::page(&self.keyspaces, request.into_inner()).await;
        page.map(Response::new).map_err(Status::unavailable)
    }

    type ForwardStream = Replies<peer::ForwardReplyBatch>;

    async fn forward(
        &self,
        request: Request<Streaming<peer::ForwardBatch>>,
    ) -> Reply<Self::ForwardStream> {
        let from = self.check_incarnation(&request)?;
        let (gate, keyspaces) = (self.participation.subscribe(), self.keyspaces.clone());
        let (traces, is_copy) = (self.traces.clone(), self.copy_check(from, &request));
        let requests = until_error(request.into_inner()).map(|batch| batch.requests);
        let replies = serve_batches(
            requests,
            move |mut request: peer::Forward| {
                // A node may report a sync only of its own log. A duplicate process of that node may report none.
                if let Some(peer::forward::Request::Synced(notice)) = &mut request.request {
                    notice.voter = from;
                    notice.entry.take_if(|_| is_copy());
                }
                let parent = Some(&*request.traceparent).filter(|it| !it.is_empty());
                let span = parent.and_then(|_| traces.start("propose", parent));
                let is_let_in = gate.borrow().lets(request.group_id, from);
                answer_forward(is_let_in, keyspaces.clone(), span, request.decompressed())
            },
            forwarded_bytes,
            |replies| peer::ForwardReplyBatch { replies },
        );
        Ok(Response::new(replies))
    }
}
