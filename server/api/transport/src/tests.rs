//! Tests of the transport against a fake peer: stalled streams, and peers that have not confirmed this node's data.

mod dialing;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use holdfast_consensus::raft::{NodeId, PeerTransport, TransportError};
use holdfast_detector::Names;
use holdfast_proto::peer::{
    self,
    peer_server::{Peer, PeerServer as PeerGrpc},
};
use holdfast_standing::{Gate, Quorums};
use tonic::{Request, Response, Status, Streaming, transport::server::TcpIncoming};

use super::{
    batches::UNSURE,
    batches::{Replies, Reply, answer_forward},
    client::{GrpcTransport, PeerAddress},
    signature::Sender,
};
use crate::{limits, port::peer_builder};

const TO: NodeId = 2;
/// The group whose append stream the fake peer stops reading after the first request.
const STUCK: u64 = 1;
const LIVELY: u64 = 2;

/// A peer that answers everything but the appends of one group.
struct PartlyStalled;

fn unused<T>() -> Reply<T> {
    Err(Status::unimplemented("not in this test"))
}

#[tonic::async_trait]
impl Peer for PartlyStalled {
    async fn placed(&self, _: Request<peer::PlacedRequest>) -> Reply<peer::PlacedResponse> {
        unused()
    }

    async fn probe_link(&self, _: Request<peer::LinkProbe>) -> Reply<peer::LinkProbe> {
        unused()
    }

    async fn explain(&self, _: Request<peer::ExplainRequest>) -> Reply<peer::ExplainResponse> {
        unused()
    }

    async fn hand_over(&self, _: Request<peer::HandOverRequest>) -> Reply<peer::HandOverResponse> {
        unused()
    }

    async fn change_members(
        &self,
        _: Request<peer::ChangeMembersRequest>,
    ) -> Reply<peer::ChangeMembersResponse> {
        unused()
    }

    async fn members(&self, _: Request<peer::MembersRequest>) -> Reply<peer::MembersResponse> {
        unused()
    }

    async fn dropped(&self, _: Request<peer::DroppedRequest>) -> Reply<peer::DroppedResponse> {
        unused()
    }

    async fn locks(&self, _: Request<peer::LocksRequest>) -> Reply<peer::LocksResponse> {
        unused()
    }

    async fn leading(&self, _: Request<peer::LeadingRequest>) -> Reply<peer::LeadingResponse> {
        let groups = vec![peer::Led {
            read_index: 7,
            ..Default::default()
        }];
        Ok(Response::new(peer::LeadingResponse {
            groups,
            arrived: None,
        }))
    }

    async fn hello(&self, _: Request<peer::HelloRequest>) -> Reply<peer::HelloResponse> {
        unused()
    }

    async fn vote(&self, _: Request<peer::VoteRequest>) -> Reply<peer::VoteResponse> {
        Ok(Response::new(peer::VoteResponse::default()))
    }

    type AppendStream = Replies<peer::AppendResponse>;

    async fn append(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Reply<Self::AppendStream> {
        let mut requests = request.into_inner();
        let first = requests.message().await?.expect("a first request");
        if first.group_id == STUCK {
            // Hold the request stream so that it stays open.
            let never = stream::once(async move {
                let _kept = requests;
                std::future::pending().await
            });
            return Ok(Response::new(Box::pin(never)));
        }
        let first = stream::once(std::future::ready(Ok(first)));
        let answers = first.chain(requests);
        let answers = answers.map(|request| request.map(|_| peer::AppendResponse::default()));
        Ok(Response::new(Box::pin(answers)))
    }

    type HeartbeatStream = Replies<peer::HeartbeatBatchResponse>;

    async fn heartbeat(
        &self,
        request: Request<Streaming<peer::HeartbeatBatch>>,
    ) -> Reply<Self::HeartbeatStream> {
        let answers = request.into_inner().map(|batch| {
            let answer = |heartbeat: peer::Heartbeat| peer::HeartbeatResponse {
                id: heartbeat.id,
                response: Some(peer::AppendResponse::default()),
                unavailable: String::new(),
            };
            let responses = batch?.heartbeats.into_iter().map(answer).collect();
            Ok(peer::HeartbeatBatchResponse { responses })
        });
        Ok(Response::new(Box::pin(answers)))
    }

    type SnapshotStream = Replies<peer::SnapshotAck>;

    async fn snapshot(
        &self,
        _: Request<Streaming<peer::SnapshotChunk>>,
    ) -> Reply<Self::SnapshotStream> {
        unused()
    }

    type FetchSnapshotStream = Replies<peer::SnapshotChunk>;

    async fn fetch_snapshot(
        &self,
        _: Request<peer::FetchSnapshotRequest>,
    ) -> Reply<Self::FetchSnapshotStream> {
        unused()
    }

    async fn transfer_leader(
        &self,
        _: Request<peer::TransferLeaderRequest>,
    ) -> Reply<peer::TransferLeaderResponse> {
        unused()
    }

    async fn survey(&self, _: Request<peer::SurveyMessage>) -> Reply<peer::SurveyMessage> {
        unused()
    }

    type ForwardStream = Replies<peer::ForwardReplyBatch>;

    async fn forward(
        &self,
        _: Request<Streaming<peer::ForwardBatch>>,
    ) -> Reply<Self::ForwardStream> {
        unused()
    }
}

/// Starts the fake peer, and returns its address.
fn serve() -> std::net::SocketAddr {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = incoming.local_addr().unwrap();
    let message_max = limits::PEER_MESSAGE_BYTES_MAX as usize;
    let service = PeerGrpc::new(PartlyStalled).max_decoding_message_size(message_max);
    tokio::spawn(
        peer_builder(4 << 20)
            .add_service(service)
            .serve_with_incoming(incoming),
    );
    address
}

async fn transport(confirmed_by: &[u64]) -> GrpcTransport {
    transport_to(
        &format!("http://{}", serve()),
        Names::default(),
        confirmed_by,
    )
}

/// A fake for which any set of nodes is a quorum of the listed groups, and of no other group.
struct OnlyOf(&'static [u64]);

impl Quorums for OnlyOf {
    fn is_of_cluster(&self, _: &BTreeSet<u64>) -> bool {
        false
    }

    fn groups_of(&self, _: &BTreeSet<u64>) -> Vec<u64> {
        self.0.to_vec()
    }
}

fn transport_to(url: &str, names: Names, confirmed_by: &[u64]) -> GrpcTransport {
    let sender = Sender {
        cluster_id: 1,
        node_id: 1,
        incarnation: 1,
        process_id: 1,
    };
    let peers = [PeerAddress {
        id: TO,
        url: url.to_owned(),
    }];
    let mut gate = Gate::closed(sender.node_id);
    confirmed_by.iter().for_each(|member| gate.confirm(*member));
    gate.prove(&OnlyOf(&[0, STUCK, LIVELY]));
    let (_, gate) = tokio::sync::watch::channel(holdfast_standing::Outward {
        gate: Some(gate),
        ..Default::default()
    });
    let members = holdfast_keyspace::roster::Members::new(Default::default());
    let trust = super::trust::Trust::new(&Default::default(), Arc::new(members));
    let mut transport = GrpcTransport::new(sender, Duration::from_secs(60), 16, gate, trust);
    transport.names = names;
    transport.set_peers(peers.to_vec()).unwrap();
    transport
}

/// Returns an append request of 512 KiB.
fn request(group_id: u64) -> peer::AppendRequest {
    peer::AppendRequest {
        group_id,
        entries: vec![peer::Entry {
            payload: Bytes::from(vec![7; 512 * 1024]),
            ..Default::default()
        }],
        ..Default::default()
    }
}

async fn within_a_minute<T>(what: &str, done: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(Duration::from_secs(60), done).await;
    done.unwrap_or_else(|_| panic!("{what}: not within a minute"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_is_not_read_holds_up_no_other() {
    let transport = transport(&[TO]).await;
    // Open several streams that the peer does not read, and fill their windows.
    let mut stuck = Vec::new();
    for _ in 0..3 {
        let taken = Arc::new(AtomicU64::new(0));
        let counted = taken.clone();
        let requests = stream::repeat_with(move || {
            counted.fetch_add(1, Ordering::Relaxed);
            request(STUCK)
        });
        let opened = transport.append(TO, Box::pin(requests));
        let answers = within_a_minute("opening a stuck stream", opened)
            .await
            .unwrap();
        stuck.push((answers, taken));
    }
    // The flow control windows are full when the transport stops taking requests.
    let total = || -> u64 {
        stuck
            .iter()
            .map(|(_, taken)| taken.load(Ordering::Relaxed))
            .sum()
    };
    let full = async {
        let mut before = 0;
        while total() != before || before == 0 {
            before = total();
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    };
    within_a_minute("filling the windows", full).await;

    let requests = stream::repeat_with(|| request(LIVELY)).take(40);
    let opened = transport.append(TO, Box::pin(requests));
    let answers = within_a_minute("another append stream", opened)
        .await
        .unwrap();
    let answered = within_a_minute("its answers", answers.count()).await;
    assert_eq!(answered, 40, "20 MiB went by");
    let heartbeat = transport.heartbeat(TO, peer::AppendRequest::default());
    within_a_minute("a heartbeat", heartbeat).await.unwrap();
    let patience = Duration::from_secs(60);
    let vote = transport.vote(TO, peer::VoteRequest::default(), patience);
    within_a_minute("a vote", vote).await.unwrap();
    drop(stuck);
}

fn read_index_request() -> peer::Forward {
    peer::Forward {
        request: Some(peer::forward::Request::ReadIndex(peer::ReadIndex::default())),
        ..Default::default()
    }
}

#[tokio::test]
async fn a_peer_that_may_have_another_lineage_is_not_asked_for_a_read_index() {
    let transport = transport(&[]).await;
    let answer = transport.forward(TO, read_index_request()).await;
    assert!(
        matches!(&answer, Err(TransportError::Unreachable { why, .. }) if why.contains("not confirmed")),
        "{answer:?}"
    );
}

#[tokio::test]
async fn a_group_without_a_proof_sends_nothing_even_to_a_peer_that_has_confirmed() {
    let (transport, group_id) = (transport(&[TO]).await, 9);
    let vote = peer::VoteRequest {
        group_id,
        ..Default::default()
    };
    let read = peer::Forward {
        group_id,
        ..read_index_request()
    };
    let errors = [
        (transport.vote(TO, vote, Duration::from_secs(60)).await).unwrap_err(),
        transport
            .heartbeat(TO, request(group_id))
            .await
            .unwrap_err(),
        transport.forward(TO, read).await.unwrap_err(),
    ];
    for error in errors {
        assert!(error.to_string().contains("not confirmed"), "{error}");
    }
    let appended = transport.append(TO, stream::iter([request(group_id)]).boxed());
    if let Ok(mut answers) = appended.await {
        assert!(!matches!(answers.next().await, Some(Ok(_))));
    }
}

#[tokio::test]
async fn a_peer_that_may_have_another_lineage_gets_no_read_index() {
    let answer = answer_forward(false, Arc::default(), None, read_index_request()).await;
    assert!(format!("{answer:?}").contains(UNSURE), "{answer:?}");
}

#[tokio::test]
async fn a_poll_gives_a_read_index_only_from_a_peer_of_the_same_lineage() {
    for (gate, read_index) in [(&[TO][..], 7), (&[], 0)] {
        let transport = transport(gate).await;
        let answer = transport.leading(TO).await.unwrap();
        assert_eq!(answer.groups[0].read_index, read_index);
    }
}
