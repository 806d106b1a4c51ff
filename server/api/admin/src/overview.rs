//! The Admin service: the status of nodes, zones and Raft groups, leader transfer, and debug calls.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::Stream;
use holdfast_api_requests::{
    caller::Caller, deadline, hand_over::hand_over, keyspace::Replicas, status::Reply,
};
use holdfast_config::Config;
use holdfast_consensus::{
    group::Group,
    raft::{GroupId, NodeId, Voters},
};
use holdfast_detector::{Evidence, Report, Reporter, State};
use holdfast_host::Part;
use holdfast_identity::DataDir;
use holdfast_keyspace::{Assignment, Keyspaces, Lifecycle, LifecycleError, Registry};
use holdfast_proto::v1::{
    self, DebugCreateGroupsRequest, DebugCreateGroupsResponse, DebugDropGroupsRequest,
    DebugDropGroupsResponse, DebugStartGroupsRequest, DebugStartGroupsResponse,
    DebugStopGroupsRequest, DebugStopGroupsResponse, GroupsRequest, GroupsResponse, NodesRequest,
    NodesResponse, PeerState, PeersRequest, PeersResponse, TransferLeaderRequest,
    TransferLeaderResponse, WatchGroupsRequest, admin_server::Admin,
};
use holdfast_transport::Participation;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::activity::{NodeParts, condition::warnings};

/// Time between two polls for new groups and leadership changes in `WatchGroups`.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// If a file of this name exists in the data directory, the debug RPCs may create, drop, stop and start groups.
const ALLOWS_DEBUG_GROUPS: &str = "debug-groups";

/// Implements the gRPC service `Admin`: status of nodes, groups and peers, leader transfer, and debug calls.
#[derive(Clone)]
#[expect(missing_docs, reason = "each type explains its field")]
pub struct AdminService {
    pub config: Arc<Config>,
    pub data: Arc<DataDir>,
    pub keyspaces: Arc<Keyspaces>,
    pub standing: Arc<Participation>,
    pub reporter: Reporter,
    pub stopping: watch::Sender<bool>,
    pub lifecycle: Arc<OnceLock<Arc<dyn Lifecycle>>>,
    pub registry: Arc<Registry>,
    pub replicas: Arc<Replicas>,
    pub node: Arc<NodeParts>,
}

impl AdminService {
    /// Returns the handle that starts and drops groups, for the debug RPCs. Fails unless the marker file exists, so
    /// these RPCs need write access to the data directory.
    fn lifecycle(&self) -> Result<&Arc<dyn Lifecycle>, Status> {
        let allowed = self.data.path().join(ALLOWS_DEBUG_GROUPS);
        if !allowed.exists() {
            return Err(Status::failed_precondition(format!(
                "holdfast: debug calls for groups are only for tests and benchmarks; \
                 the file {} that allows them does not exist",
                allowed.display()
            )));
        }
        let owner = self.lifecycle.get();
        owner.ok_or_else(|| Status::unavailable("holdfast: the node is starting"))
    }
}

fn lifecycle_failed(e: LifecycleError) -> Status {
    let why = format!("holdfast: {e}");
    match e {
        LifecycleError::NotRunning(_) => Status::unavailable(why),
        LifecycleError::Refused { .. } => Status::failed_precondition(why),
        LifecycleError::Stopping { .. } => Status::unavailable(why),
        LifecycleError::Unknown(_) => Status::not_found(why),
        LifecycleError::Failed(_) => Status::internal(why),
    }
}

fn groups(service: &AdminService) -> GroupsResponse {
    let groups = service.keyspaces.all();
    let stays_out_because = service.standing.outward().stays_out_because();
    GroupsResponse {
        node_id: service.config.node.id,
        log_syncs: groups.first().map_or(0, |group| group.log_syncs()),
        groups: groups.iter().map(|g| describe(g)).collect(),
        stays_out_because: stays_out_because.unwrap_or_default(),
        next_group_id: service.lifecycle.get().map_or(0, |owner| owner.next_id()),
    }
}

/// A group's id, leader, term and reason for stopping. `WatchGroups` sends a response when any of them changes.
type Shape = (GroupId, Option<NodeId>, u64, Option<String>, Voters);

/// Returns the state of the groups that `WatchGroups` monitors. It is polled often, so it reads nothing else.
fn shape(service: &AdminService) -> (Vec<Shape>, Option<String>) {
    let groups = service.keyspaces.all().into_iter().map(|group| {
        let (leader, voters) = (group.reads().proven_leader(), group.raft().voters());
        let leadership = group.leadership();
        let leadership = leadership.borrow();
        (
            group.id(),
            leader,
            leadership.term,
            leadership.stopped.clone(),
            voters,
        )
    });
    (
        groups.collect(),
        service.standing.outward().stays_out_because(),
    )
}

fn describe(group: &Group) -> v1::Group {
    let state = group.status();
    let published = group.read().0;
    let (first_log_index, durable_applied_index) = group.log_bounds();
    v1::Group {
        id: group.id(),
        keyspace: group.keyspace().to_string(),
        leader: group.reads().proven_leader().unwrap_or(0),
        term: state.leadership.term,
        voters: state.voters,
        last_log_index: state.last_log_index,
        committed_index: state.committed_index,
        applied_index: published.index.unwrap_or(0),
        durable_applied_index,
        first_log_index,
        revision: published.revisions.current,
        compact_revision: published.revisions.compact,
        stopped_because: state.leadership.stopped.unwrap_or_default(),
        snapshots_installed: group.raft().shared().snapshots_installed(),
        version: published.version,
    }
}

fn millis(duration: Option<Duration>) -> u64 {
    duration.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}

fn micros(duration: Option<Duration>) -> u64 {
    duration.map_or(0, |d| u64::try_from(d.as_micros()).unwrap_or(u64::MAX))
}

/// Returns the state of each node according to this node's failure detector.
pub(crate) fn peers(node_id: NodeId, reporter: &Reporter) -> PeersResponse {
    PeersResponse {
        node_id,
        peers: reporter.report().iter().map(peer).collect(),
    }
}

fn peer(report: &Report) -> v1::Peer {
    let (state, part) = match report.state {
        State::NotMet => (PeerState::NotMet, ""),
        State::Alive => (PeerState::Alive, ""),
        State::Sick(Part::LogSync) => (PeerState::Sick, "log-sync"),
        State::Sick(Part::Apply) => (PeerState::Sick, "apply"),
        State::Sick(Part::EventLoop) => (PeerState::Sick, "event-loop"),
        State::Suspected(Evidence::Silent) => (PeerState::Silent, ""),
        State::Suspected(Evidence::Gone) => (PeerState::Gone, ""),
    };
    v1::Peer {
        node_id: report.node,
        state: state.into(),
        since_ms: millis(report.since),
        stalled_part: part.to_owned(),
        round_trip_us: micros(report.round_trip),
        patience_ms: millis(report.patience),
        heard_ms: millis(report.heard),
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn nodes(&self, _: Request<NodesRequest>) -> Reply<NodesResponse> {
        let roster = self.registry.members.now();
        Ok(Response::new(NodesResponse {
            cluster_id: roster.cluster_id,
            nodes: roster
                .nodes()
                .map(|member| v1::Node {
                    id: member.id,
                    zone: member.zone.clone(),
                    client_url: member.reported_client_url().unwrap_or_default().to_owned(),
                    peer_url: member.peer_url.clone(),
                    role: member.role,
                    answering: member.id == self.config.node.id,
                })
                .collect(),
        }))
    }

    async fn groups(&self, _: Request<GroupsRequest>) -> Reply<GroupsResponse> {
        Ok(Response::new(groups(self)))
    }

    async fn peers(&self, _: Request<PeersRequest>) -> Reply<PeersResponse> {
        Ok(Response::new(peers(self.config.node.id, &self.reporter)))
    }

    async fn warnings(&self, _: Request<v1::WarningsRequest>) -> Reply<v1::WarningsResponse> {
        let warnings = warnings(&self.node);
        Ok(Response::new(v1::WarningsResponse { warnings }))
    }

    type WatchGroupsStream = Pin<Box<dyn Stream<Item = Result<GroupsResponse, Status>> + Send>>;

    async fn watch_groups(&self, _: Request<WatchGroupsRequest>) -> Reply<Self::WatchGroupsStream> {
        let service = self.clone();
        let (tx, rx) = mpsc::channel(4);
        let mut stopping = self.stopping.subscribe();
        holdfast_host::task::spawn(async move {
            let mut last_sent = None;
            loop {
                let now = shape(&service);
                if last_sent.as_ref() != Some(&now) {
                    last_sent = Some(now);
                    if tx.send(Ok(groups(&service))).await.is_err() {
                        return;
                    }
                }
                tokio::select! {
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                    () = tx.closed() => return,
                    _ = stopping.wait_for(|stopping| *stopping) => return,
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(rx))))
    }

    async fn debug_create_groups(
        &self,
        request: Request<DebugCreateGroupsRequest>,
    ) -> Reply<DebugCreateGroupsResponse> {
        let roster = self.registry.members.now();
        let groups = request.into_inner().groups.into_iter();
        let groups = groups.map(|group| Assignment {
            id: group.id,
            keyspace: group.keyspace,
            voters: if group.voters.is_empty() {
                roster.nodes().map(|member| member.id).collect()
            } else {
                group.voters
            },
            restored_revision: 0,
            is_kept: false,
        });
        let created = self.lifecycle()?.create(groups.collect());
        created.await.map_err(lifecycle_failed)?;
        Ok(Response::new(DebugCreateGroupsResponse {}))
    }

    async fn debug_drop_groups(
        &self,
        request: Request<DebugDropGroupsRequest>,
    ) -> Reply<DebugDropGroupsResponse> {
        let dropped = self.lifecycle()?.drop_groups(request.into_inner().ids);
        dropped.await.map_err(lifecycle_failed)?;
        Ok(Response::new(DebugDropGroupsResponse {}))
    }

    async fn debug_stop_groups(
        &self,
        request: Request<DebugStopGroupsRequest>,
    ) -> Reply<DebugStopGroupsResponse> {
        let stopped = self.lifecycle()?.stop(request.into_inner().ids);
        stopped.await.map_err(lifecycle_failed)?;
        Ok(Response::new(DebugStopGroupsResponse {}))
    }

    async fn debug_start_groups(
        &self,
        request: Request<DebugStartGroupsRequest>,
    ) -> Reply<DebugStartGroupsResponse> {
        let started = self.lifecycle()?.start(request.into_inner().ids);
        started.await.map_err(lifecycle_failed)?;
        Ok(Response::new(DebugStartGroupsResponse {}))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Reply<TransferLeaderResponse> {
        let deadline = deadline::of_step(request.metadata());
        let headers = request.metadata().clone().into_headers();
        let caller = Caller::of(request.extensions()).clone();
        let request = request.into_inner();
        let name = match request.keyspace.as_str() {
            "" => holdfast_keyspace::DEFAULT,
            name => name,
        };
        caller.is_about_keyspace(name);
        let group = match self.keyspaces.by_name(name) {
            Some(group) => group,
            None => {
                let found = self.replicas.missing_group(name, &headers, deadline);
                found.await?
            }
        };
        let to = Some(request.to_node).filter(|node| *node != 0);
        let leader = hand_over(&group, to, deadline).await?;
        Ok(Response::new(TransferLeaderResponse { leader }))
    }
}
