//! etcd's Maintenance service: status, alarms, hashes, snapshots and leadership.
//!
//! The status describes the node that is asked. A node without a replica forwards a hash or a snapshot.

mod alarms;
mod snapshot;

use std::sync::Arc;

use futures_util::future::join_all;
use holdfast_api_requests::{
    build,
    caller::{Access, Caller},
    deadline,
    forward::Forwarder,
    hand_over::hand_over,
    keyspace::{self, Replicas, no_replica::Elsewhere},
    large_reads::{self, LargeReads},
    status::{self, Reply},
};
use holdfast_archiver::Backups;
use holdfast_config::Config;
use holdfast_consensus::group::Group;
use holdfast_controller::membership::Membership;
use holdfast_detector::Reporter;
use holdfast_identity::DataDir;
use holdfast_integrity::Integrity;
use holdfast_keyspace::{DEFAULT, Keyspaces, Registry, SYSTEM_GROUP};
use holdfast_mvcc as mvcc;
use holdfast_proto::{
    etcdserverpb::{
        AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
        DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse,
        HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse, ResponseHeader,
        SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
        alarm_request::AlarmAction, downgrade_request::DowngradeAction,
        maintenance_server::Maintenance,
    },
    v1::{self, MemberState},
};
use holdfast_transport::{Participation, roster_exchange::Gossip};
use tokio::sync::watch;
use tonic::{Request, Response, Status, codegen::BoxStream};

use super::running::while_running;

/// Serves etcd's Maintenance API.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct MaintenanceService {
    pub config: Arc<Config>,
    pub data: Arc<DataDir>,
    pub keyspaces: Arc<Keyspaces>,
    pub standing: Arc<Participation>,
    pub reporter: Reporter,
    pub stopping: watch::Sender<bool>,
    pub registry: Arc<Registry>,
    pub membership: Arc<Membership>,
    pub gossip: Arc<Gossip>,
    pub reads: Arc<LargeReads>,
    pub forwarder: Arc<Forwarder>,
    pub integrity: Arc<Integrity>,
    pub backups: Arc<Backups>,
    pub access: Arc<Access>,
    pub replicas: Arc<Replicas>,
}

impl MaintenanceService {
    async fn header(&self, replica: &Result<Arc<Group>, String>) -> Option<ResponseHeader> {
        Some(match replica {
            Ok(group) => {
                let term = group.applied_term();
                self.replicas.header(group.read().0.revisions.current, term)
            }
            Err(keyspace) => self.forwarder.header_if_known(keyspace).await,
        })
    }

    /// Returns the alarms in the text format of etcd's status.
    fn alarm_lines(&self, keyspace: &str) -> Vec<String> {
        let alarms = alarms::all(self, keyspace).into_iter();
        let lines = alarms.map(|it| {
            format!(
                "memberID:{} alarm:{} ",
                it.member_id,
                it.alarm().as_str_name()
            )
        });
        lines.collect()
    }

    /// Builds this node's status for a keyspace that has no replica here.
    async fn status_without_replica(&self, keyspace: &str, why: &str) -> StatusResponse {
        let header = self.forwarder.header_if_known(keyspace).await;
        let id = keyspace::group_id(&self.replicas, keyspace);
        let leader = id.and_then(|id| self.replicas.remote_leader(id));
        // Installers treat any error as an unhealthy member. So report the missing replica only when posing as etcd
        // 3.5, for existing scripts.
        let is_of_3_5 = self.config.etcd.reported().of_storage().is_none();
        let no_replica = Vec::from_iter(is_of_3_5.then(|| why.to_owned()));
        let roster = self.registry.members.now();
        let own = roster.member(self.config.node.id);
        StatusResponse {
            header: Some(header),
            leader: leader.unwrap_or(0),
            raft_term: header.raft_term,
            errors: [no_replica, self.alarm_lines(keyspace)].concat(),
            is_learner: own.is_some_and(|it| it.state() == MemberState::Learner),
            ..self.versions(keyspace)
        }
    }

    /// Returns a status response that has only the version fields, and the fields that depend on the reported etcd
    /// version.
    fn versions(&self, keyspace: &str) -> StatusResponse {
        let reported = self.config.etcd.reported();
        let mut status = StatusResponse {
            version: reported.to_string(),
            holdfast_version: build::VERSION.to_owned(),
            ..StatusResponse::default()
        };
        if let Some(storage) = reported.of_storage() {
            let registry = self.registry.known();
            let quota = registry
                .and_then(|it| Some(it.keyspaces.get(keyspace)?.settings.as_ref()?.bytes_max));
            status.storage_version = storage.to_string();
            status.db_size_quota = i64::try_from(quota.unwrap_or(0)).unwrap_or(i64::MAX);
            status.downgrade_info = Some(DowngradeInfo::default());
        }
        status
    }
}

/// Returns whether `text` has the form `X.Y` or `X.Y.Z`.
fn is_version(text: &str) -> bool {
    let mut numbers = text.split('.');
    matches!(numbers.clone().count(), 2 | 3) && numbers.all(|n| n.parse::<u32>().is_ok())
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    async fn alarm(&self, request: Request<AlarmRequest>) -> Reply<AlarmResponse> {
        // `etcdctl endpoint health` lists the alarms. As in etcd, it must fail on a member that is not a voter.
        refuse_on_learner(self)?;
        if request.get_ref().action() != AlarmAction::Get {
            let (caller, asked) = (Caller::of(request.extensions()), request.get_ref());
            let (action, alarm) = (asked.action().as_str_name(), asked.alarm().as_str_name());
            caller.is_about(format_args!(
                "{action} {alarm} of member {}",
                asked.member_id
            ));
            let identity = &caller.identity;
            let decided = self.access.policies.decide(|it| it.check_root(identity));
            decided.await.map_err(status::refused)?;
        }
        let replica = self.replicas.replica(&request).await?;
        let keyspace = replica
            .as_ref()
            .map_or_else(String::as_str, |it| it.keyspace());
        let asked = request.get_ref();
        alarms::refresh(self, keyspace).await;
        let alarms = if asked.action() == AlarmAction::Get {
            let mut alarms = alarms::all(self, keyspace);
            let corrupt = self.integrity.corrupt_nodes().into_iter();
            alarms.extend(corrupt.map(|node| keyspace::alarms::alarm(node, AlarmType::Corrupt)));
            alarms.retain(|it| asked.alarm() == AlarmType::None || it.alarm == asked.alarm);
            alarms
        } else {
            let alarm = keyspace::alarms::alarm(asked.member_id, asked.alarm());
            let is_raised = asked.action() == AlarmAction::Activate;
            let deadline = deadline::of_step(request.metadata());
            let is_set = alarms::set(self, keyspace, alarm, is_raised, deadline).await?;
            Vec::from_iter(is_set.then_some(alarm))
        };
        Ok(Response::new(AlarmResponse {
            header: self.header(&replica).await,
            alarms,
        }))
    }

    async fn status(&self, request: Request<StatusRequest>) -> Reply<StatusResponse> {
        if let Some(why) = self.standing.outward().stays_out_because() {
            return Ok(Response::new(StatusResponse {
                header: Some(self.replicas.header(0, 0)),
                errors: vec![format!("holdfast: this node stays out: {why}")],
                ..self.versions(DEFAULT)
            }));
        }
        let group = match self.replicas.group(&request).await {
            Ok(group) => group,
            // The status describes this node, so the request cannot be forwarded.
            Err(refusal) => {
                let Some(elsewhere) = Elsewhere::of(&refusal) else {
                    return Err(refusal);
                };
                let status = self.status_without_replica(elsewhere.keyspace(), refusal.message());
                return Ok(Response::new(status.await));
            }
        };
        let leader = self.replicas.leader(&group).await;
        let state = group.status();
        let published = group.read().0;
        let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let sized = group.clone();
        // Computing the size may read tables from disk.
        let size = tokio::task::spawn_blocking(move || sized.raft().shared().store().size_bytes());
        let size = size.await.map_err(|e| Status::internal(e.to_string()))?;
        let size = size.map_err(|e| Status::internal(format!("holdfast: {e}")))?;
        let mut errors = Vec::new();
        if let Some(why) = &state.leadership.stopped {
            errors.push(format!("holdfast: the group has stopped: {why}"));
        } else if leader.is_none() {
            errors.push("etcdserver: no leader".to_string());
        }
        errors.extend(self.alarm_lines(group.keyspace()));
        let broken = group.raft().lost_acks();
        errors.extend(broken.iter().map(|broken| format!("holdfast: {broken}")));
        Ok(Response::new(StatusResponse {
            header: Some(
                self.replicas
                    .header(published.revisions.current, published.term),
            ),
            db_size: bytes(size),
            // The space that a compaction would free is unknown, so report the whole size as in use.
            db_size_in_use: bytes(size),
            leader: leader.unwrap_or(0),
            raft_index: state.committed_index,
            raft_term: state.leadership.term,
            raft_applied_index: published.index.unwrap_or(0),
            errors,
            is_learner: !state.voters.contains(&self.config.node.id),
            ..self.versions(group.keyspace())
        }))
    }

    /// Waits until this node has returned the space of all compacted versions to the file system. The node keeps
    /// serving. Only the client's deadline limits the wait, and the cleanup continues after that deadline.
    async fn defragment(&self, request: Request<DefragmentRequest>) -> Reply<DefragmentResponse> {
        let replica = self.replicas.replica(&request).await?;
        if let Ok(group) = &replica {
            // Another node may have acknowledged a compaction that this node has not applied yet.
            self.replicas.leader(group).await;
        }
        // All keyspaces of a node share its files, so the call concerns each of them, whichever it names.
        let groups = self.keyspaces.served();
        let collections = groups.iter().map(|group| {
            let collected = group.collected_to(group.read().0.revisions.compact);
            while_running(&self.stopping, group, collected)
        });
        // Ignore errors: a stopped group must not keep the others from freeing their space.
        join_all(collections).await;
        let system = self.keyspaces.by_id(SYSTEM_GROUP);
        if let Some(group) = replica.as_ref().ok().or(system.as_ref()) {
            let reclaim = async { group.raft().shared().store().reclaim().await };
            let reclaimed = while_running(&self.stopping, group, reclaim).await?;
            reclaimed.map_err(|e| Status::internal(format!("holdfast: {e}")))?;
        }
        Ok(Response::new(DefragmentResponse {
            header: self.header(&replica).await,
        }))
    }

    async fn hash(&self, request: Request<HashRequest>) -> Reply<HashResponse> {
        let now = request.map(|_| HashKvRequest { revision: 0 });
        Ok(self.hash_kv(now).await?.map(|hashed| HashResponse {
            header: hashed.header,
            hash: hashed.hash,
        }))
    }

    async fn downgrade(&self, request: Request<DowngradeRequest>) -> Reply<DowngradeResponse> {
        let request = request.into_inner();
        Err(if request.action() == DowngradeAction::Cancel {
            Status::failed_precondition("etcdserver: no inflight downgrade job")
        } else if is_version(&request.version) {
            status::unsupported("a downgrade")
        } else {
            Status::invalid_argument("etcdserver: wrong downgrade target version format")
        })
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> Reply<HashKvResponse> {
        let group = self.replicas.group(&request).await?;
        let at = request.get_ref().revision;
        if at > group.read().0.revisions.current {
            // This node may not have applied that revision yet, although another node has acknowledged its write.
            self.replicas.leader(&group).await;
        }
        let hashed = {
            let group = group.clone();
            // Hashing reads all keys, so it runs on a blocking thread.
            self.reads.run(move |reading| {
                let (published, view, _pin) = group.read_pinned();
                let hashed = mvcc::hash(&reading.of(&view), published.revisions, at);
                hashed.map(|(hash, at)| (hash, at, published))
            })
        };
        let (hash, hash_revision, published) =
            hashed.await?.0.map_err(|e| large_reads::refused(&e))?;
        let revisions = published.revisions;
        Ok(Response::new(HashKvResponse {
            header: Some(self.replicas.header(revisions.current, published.term)),
            hash,
            compact_revision: revisions.compact,
            hash_revision,
        }))
    }

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<BoxStream<SnapshotResponse>>, Status> {
        snapshot::answer(self, request).await
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Reply<MoveLeaderResponse> {
        let replica = self.replicas.replica(&request).await?;
        // As in etcd, only the leader accepts this request.
        let group = replica.as_ref().map_err(|_| status::not_leader())?;
        let deadline = deadline::of_step(request.metadata());
        let to = request.get_ref().target_id;
        Caller::of(request.extensions()).is_about(format_args!("member {to}"));
        hand_over(group, Some(to), deadline).await?;
        Ok(Response::new(MoveLeaderResponse {
            header: self.header(&replica).await,
        }))
    }
}

/// Fails with etcd's error on a learner that will become a voter. etcd's clients then try another endpoint.
fn refuse_on_learner(service: &MaintenanceService) -> Result<(), Status> {
    let roster = service.registry.members.now();
    let state = roster.member(service.config.node.id).map(v1::Member::state);
    let is_learner = service.config.placement.all_vote && state == Some(MemberState::Learner);
    if is_learner || service.membership.owes_vote() {
        return Err(Status::failed_precondition(
            "etcdserver: rpc not supported for learner",
        ));
    }
    Ok(())
}
