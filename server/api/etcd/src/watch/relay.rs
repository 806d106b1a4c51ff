//! Serves the watches of one stream through a node that has a replica.
//!
//! The relay is an ordinary client of that node's Watch service. It tracks the next revision of each watch, so that
//! another node can take over. It disables fragments, so that it never stops in the middle of a revision. It requires a
//! leader, so that a partitioned node closes the stream.
//!
//! A relay closes if it would exceed the node's memory budget. The stream opens another one when memory is free.

mod inbound;

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use holdfast_access::Identity;
use holdfast_api_requests::forward::Forwarder;
use holdfast_consensus::{
    raft::NodeId,
    watch::{Charge, Selection, Update, Watch},
};
use holdfast_proto::{
    etcdserverpb::{
        WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
        watch_create_request::FilterType, watch_request::RequestUnion,
    },
    framing::framed,
    metadata::{HAS_LEADER, KEYSPACE},
};
use holdfast_rpcs::Rpc;
use http::{Request, Version, header};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, body::Body};

use self::inbound::Inbound;
use super::WatchService;
use crate::limits;

pub(super) use self::inbound::Broken;

/// The watch id in the response to a progress request.
pub(super) const ALL_WATCHES: i64 = -1;

/// The origin of a progress request: the client, or the relay itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asker {
    Client,
    Relay,
}

pub(super) struct Relay {
    pub node: NodeId,
    forwarder: Arc<Forwarder>,
    /// The highest Raft term seen in a response.
    pub term: u64,
    requests: mpsc::Sender<Vec<WatchRequest>>,
    responses: Inbound,
    unsent: Vec<WatchRequest>,
    received: Option<Result<WatchResponse, Broken>>,
    /// Maps a watch's id on the remote node to the client's id and the watch. Remote ids are never reused.
    watches: BTreeMap<i64, (i64, Watch)>,
    remote_ids: HashMap<i64, i64>,
    last_remote_id: i64,
    /// The remote id of the last watch that the remote node has created or refused.
    last_created: i64,
    /// For each unanswered progress request, oldest first: whether the client or the relay has sent it.
    askers: VecDeque<Asker>,
}

impl Relay {
    /// Opens a stream to the nearest node that serves the keyspace and has a leader.
    pub async fn open(service: &WatchService, keyspace: &str) -> Option<Relay> {
        for node in service.forwarder.nearest_replicas(keyspace) {
            let (requests, unsent) = mpsc::channel::<Vec<WatchRequest>>(1);
            let frames = ReceiverStream::new(unsent).map(|requests| {
                let frames: Vec<Bytes> = requests.iter().filter_map(framed).collect();
                Ok::<_, Status>(Frame::data(Bytes::from(frames.concat())))
            });
            let request = Request::post(Rpc::Watch.path())
                .version(Version::HTTP_2)
                .header(header::CONTENT_TYPE, "application/grpc")
                .header(header::TE, "trailers")
                .header(KEYSPACE, keyspace)
                .header(HAS_LEADER, "true");
            let mut request = request.body(Body::new(StreamBody::new(frames))).ok()?;
            // Call with this node's identity, because this node already checks the client's permission for each watch.
            let policies = &service.access.policies;
            policies.sign(&Identity::Node, request.headers_mut());
            let call = service.forwarder.peers().relay_watch(node, request).boxed();
            let patience = service.reporter.patience(2 * limits::LEADER_SILENCE_MAX);
            let opened = tokio::select! {
                opened = tokio::time::timeout(patience, call) => opened,
                () = service.reporter.out_of_reach(node) => continue,
            };
            if let Ok(Ok(response)) = opened
                && Status::from_header_map(response.headers()).is_none()
            {
                let memory = service.watches.memory().clone();
                return Some(Relay {
                    node,
                    forwarder: service.forwarder.clone(),
                    term: 0,
                    requests,
                    responses: Inbound::new(response.into_body(), memory),
                    unsent: Vec::new(),
                    received: None,
                    watches: BTreeMap::new(),
                    remote_ids: HashMap::new(),
                    last_remote_id: 0,
                    last_created: 0,
                    askers: VecDeque::new(),
                });
            }
        }
        None
    }

    /// Fetches the keyspace's current revision from a node with a replica.
    pub async fn now(&mut self, service: &WatchService, keyspace: &str) -> Result<i64, Status> {
        let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
        let header = service
            .forwarder
            .header_elsewhere(keyspace, deadline)
            .await?;
        self.term = self.term.max(header.raft_term);
        Ok(header.revision)
    }

    /// Hands the relay a memory reservation for its first large response.
    pub fn reserve(&mut self, reserved: Option<Charge>) {
        self.responses.reserved = reserved;
    }

    /// Reserves memory for the responses that the connection buffers while the relay is not read. Returns when other
    /// watchers need that memory.
    pub async fn until_in_the_way(&mut self) {
        let pause = || tokio::time::sleep(limits::watch::WATCH_MEMORY_RETRY_AFTER);
        // Pause first, because even a client that keeps reading makes the relay wait briefly.
        pause().await;
        let window_bytes = limits::WATCH_RELAY_WINDOW_BYTES as usize;
        let memory = self.responses.memory.clone();
        let _window = memory.charge(window_bytes);
        while memory.has_room(window_bytes) && !self.responses.holds_scarce_memory() {
            pause().await;
        }
    }

    fn send(&mut self, request: RequestUnion) {
        let request_union = Some(request);
        self.unsent.push(WatchRequest { request_union });
    }

    pub fn is_sending(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub fn add(&mut self, id: i64, watch: Watch) {
        self.last_remote_id += 1;
        let no_put = watch.no_put.then_some(FilterType::Noput);
        let no_delete = watch.no_delete.then_some(FilterType::Nodelete);
        self.send(RequestUnion::CreateRequest(WatchCreateRequest {
            key: watch.range.key.clone(),
            range_end: watch.range.end.clone(),
            start_revision: watch.next,
            progress_notify: watch.progress_notify,
            filters: no_put.into_iter().chain(no_delete).map(i32::from).collect(),
            prev_kv: watch.prev_kv,
            watch_id: self.last_remote_id,
            fragment: false,
        }));
        self.remote_ids.insert(id, self.last_remote_id);
        self.watches.insert(self.last_remote_id, (id, watch));
    }

    pub fn remove(&mut self, id: i64) {
        if let Some(watch_id) = self.remote_ids.remove(&id) {
            self.watches.remove(&watch_id);
            self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    pub fn request_progress(&mut self) {
        self.ask_progress(Asker::Client);
    }

    /// Requests progress, to advance the resume revision of idle watches. Otherwise a compaction would cancel them when
    /// the stream next moves to another node.
    pub fn refresh_positions(&mut self) {
        // Release the memory that was reserved for a large first response, which would have arrived by now.
        self.responses.reserved = None;
        if self.askers.is_empty() {
            self.ask_progress(Asker::Relay);
        }
    }

    fn ask_progress(&mut self, asker: Asker) {
        self.askers.push_back(asker);
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    /// Sends the waiting requests, or receives a response. Safe to cancel.
    pub async fn ready(&mut self) {
        tokio::select! {
            Ok(permit) = self.requests.reserve(), if !self.unsent.is_empty() => {
                permit.send(std::mem::take(&mut self.unsent));
            }
            received = self.responses.next() => self.received = Some(received),
        }
    }

    /// Converts the last received response into updates for the client. An error ends the relay.
    pub fn updates(&mut self) -> Result<Vec<Update>, Broken> {
        let Some(received) = self.received.take() else {
            return Ok(Vec::new());
        };
        if matches!(received, Err(Broken::Ended(_))) {
            // The cause may be an event that is too large for the link. It would break the next relay too.
            self.forwarder.doubt_link(self.node);
        }
        Ok(self.update(received?).into_iter().collect())
    }

    fn update(&mut self, mut response: WatchResponse) -> Option<Update> {
        let header = response.header.unwrap_or_default();
        self.term = self.term.max(header.raft_term);
        let through = header.revision;
        if response.created {
            // Create requests are answered in order. A refusal has no watch id, so derive the id by counting responses.
            self.last_created += 1;
            response.watch_id = self.last_created;
            if !response.canceled {
                return None;
            }
        }
        if response.watch_id == ALL_WATCHES {
            let asker = self.askers.pop_front()?;
            for (_, (_, watch)) in self.watches.range_mut(..=self.last_created) {
                watch.next = watch.next.max(through + 1);
            }
            if asker == Asker::Client && self.last_created < self.last_remote_id {
                // This progress response does not cover watches that the remote node had not created yet, so ask again.
                self.ask_progress(asker);
                return None;
            }
            return (asker == Asker::Client).then_some(Update::Progress(through));
        }
        if response.canceled {
            let (id, _) = self.watches.remove(&response.watch_id)?;
            self.remote_ids.remove(&id);
            return Some(Update::Compacted {
                id,
                compact_revision: response.compact_revision,
                reason: response.cancel_reason,
            });
        }
        let (id, watch) = self.watches.get_mut(&response.watch_id)?;
        watch.next = watch.next.max(through + 1);
        Some(Update::Events {
            id: *id,
            through,
            events: Selection::of(response.events, &self.responses.memory),
        })
    }

    pub fn into_watches(self) -> BTreeMap<i64, Watch> {
        self.watches.into_values().collect()
    }
}
