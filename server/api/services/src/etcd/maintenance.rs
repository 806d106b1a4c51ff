//! etcd's Maintenance service: status, alarms, hashes, snapshots and leadership.
//!
//! Status and alarms describe the node that is asked. A node without a replica forwards a hash or a snapshot.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use holdfast_consensus::{
    group::{Group, HandOverError},
    raft::{Broken, NodeId},
};
use holdfast_mvcc as mvcc;
use holdfast_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    MoveLeaderRequest, MoveLeaderResponse, ResponseHeader, SnapshotRequest, SnapshotResponse,
    StatusRequest, StatusResponse, alarm_request::AlarmAction, downgrade_request::DowngradeAction,
    maintenance_server::Maintenance,
};
use tonic::{Request, Response, Status, codegen::BoxStream};

use super::{
    kv::large_reads::{self, LargeReads},
    version,
};
use crate::limits;
use crate::{
    access::Caller,
    admin::backup,
    context::{self, ServiceContext},
    forward::no_replica::Elsewhere,
    status::{self, Reply},
};

/// Serves etcd's Maintenance API.
pub(crate) struct MaintenanceService {
    context: Arc<ServiceContext>,
    reads: Arc<LargeReads>,
}

impl MaintenanceService {
    pub(crate) fn new(context: Arc<ServiceContext>, reads: Arc<LargeReads>) -> Self {
        Self { context, reads }
    }

    /// Returns the local replica for a request. If this node has none, the inner `Err` has the keyspace's name.
    async fn replica<T: Sync>(
        &self,
        request: &Request<T>,
    ) -> Result<Result<Arc<Group>, String>, Status> {
        match self.context.group(request).await {
            Ok(group) => Ok(Ok(group)),
            Err(refusal) => match Elsewhere::of(&refusal) {
                Some(elsewhere) => Ok(Err(elsewhere.keyspace().to_owned())),
                None => Err(refusal),
            },
        }
    }

    async fn header(&self, replica: &Result<Arc<Group>, String>) -> Option<ResponseHeader> {
        Some(match replica {
            Ok(group) => {
                let term = group.leadership().borrow().term;
                self.context.header(group.read().0.revisions.current, term)
            }
            Err(keyspace) => self.context.header_if_known(keyspace).await,
        })
    }

    /// Builds this node's status for a keyspace that has no replica here.
    async fn status_without_replica(&self, keyspace: &str, why: &str) -> StatusResponse {
        let header = self.context.header_if_known(keyspace).await;
        let leader = self.context.registry.known().and_then(|registry| {
            let group = registry.keyspaces.get(keyspace)?.group_id;
            let (leader, age) = self.context.keyspaces.led.leader(group)?;
            (age <= limits::PEER_LOST_AFTER).then_some(leader)
        });
        StatusResponse {
            header: Some(header),
            leader: leader.unwrap_or(0),
            raft_term: header.raft_term,
            errors: vec![why.to_owned()],
            ..versions()
        }
    }
}

/// Returns a status response with only the version fields set.
fn versions() -> StatusResponse {
    StatusResponse {
        version: version::ETCD_SERVER.to_owned(),
        holdfast_version: version::HOLDFAST.to_owned(),
        ..StatusResponse::default()
    }
}

/// Returns the NOSPACE and CORRUPT alarms that node `this` knows for the members of a group.
pub(crate) fn known_alarms(this: NodeId, group: &Group) -> Vec<AlarmMember> {
    let disk_space = group.raft().disk_space();
    // A node knows the state of the followers only while it is their leader.
    let (mut short, broken) = if group.leadership().borrow().leader == Some(this) {
        (disk_space.short_peers(), group.raft().lost_acks())
    } else {
        Default::default()
    };
    if disk_space.is_short() {
        short.insert(this);
    }
    alarms(short, &broken)
}

/// Returns whether `text` has the form `X.Y` or `X.Y.Z`.
fn is_version(text: &str) -> bool {
    let mut numbers = text.split('.');
    matches!(numbers.clone().count(), 2 | 3) && numbers.all(|n| n.parse::<u32>().is_ok())
}

/// Builds the list of alarms:
/// - NOSPACE for each node in `short`, whose disk is nearly full. A node knows this about itself, and a leader also
///   about its followers.
/// - CORRUPT for each node in `broken`, whose log lacks entries that it had acknowledged to this leader.
fn alarms(short: BTreeSet<NodeId>, broken: &[Broken]) -> Vec<AlarmMember> {
    let of = |alarm: AlarmType| {
        move |member_id| AlarmMember {
            member_id,
            alarm: alarm.into(),
        }
    };
    let short = short.into_iter().map(of(AlarmType::Nospace));
    let broken = broken.iter().map(|broken| broken.node);
    short.chain(broken.map(of(AlarmType::Corrupt))).collect()
}

/// Transfers the leadership at a client's request. Returns the new leader.
pub(crate) async fn hand_over(
    group: &Group,
    to: Option<u64>,
    deadline: Instant,
) -> Result<u64, Status> {
    let deadline = deadline.min(Instant::now() + limits::HAND_OVER_REQUEST_MAX);
    group.hand_over(to, deadline).await.map_err(|e| match e {
        HandOverError::NotLeader(_) => status::not_leader(),
        HandOverError::NotAVoter(_) => status::bad_transferee(),
        HandOverError::NoVoterReady(_) | HandOverError::TimedOut => {
            Status::unavailable(format!("holdfast: {e}"))
        }
    })
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    async fn alarm(&self, request: Request<AlarmRequest>) -> Reply<AlarmResponse> {
        if request.get_ref().action() != AlarmAction::Get {
            let identity = &Caller::of(request.extensions()).identity;
            let decided = self
                .context
                .access
                .policies
                .decide(|it| it.check_root(identity));
            decided.await.map_err(status::refused)?;
        }
        let replica = self.replica(&request).await?;
        // Alarms describe nodes, so without a replica use the `system` group, which every node runs.
        let group = replica.clone().ok();
        let group = group.or_else(|| self.context.registry.system());
        if request.get_ref().action() == AlarmAction::Activate {
            return Err(status::unsupported("raising an alarm by hand"));
        }
        // An alarm clears itself when its cause ends, so a request to deactivate one does nothing.
        let asked = request.get_ref();
        let mut alarms = match (asked.action(), group) {
            (AlarmAction::Get, Some(group)) => known_alarms(self.context.config.node.id, &group),
            _ => Vec::new(),
        };
        if asked.action() == AlarmAction::Get {
            let alarm = AlarmType::Corrupt.into();
            let corrupt = self.context.integrity.corrupt_nodes().into_iter();
            alarms.extend(corrupt.map(|member_id| AlarmMember { member_id, alarm }));
        }
        if asked.alarm() != AlarmType::None {
            alarms.retain(|alarm| alarm.alarm == asked.alarm);
        }
        Ok(Response::new(AlarmResponse {
            header: self.header(&replica).await,
            alarms,
        }))
    }

    async fn status(&self, request: Request<StatusRequest>) -> Reply<StatusResponse> {
        if let Some(why) = self.context.stays_out.read().clone() {
            return Ok(Response::new(StatusResponse {
                header: Some(self.context.header(0, 0)),
                errors: vec![format!("holdfast: this node stays out: {why}")],
                ..versions()
            }));
        }
        let group = match self.context.group(&request).await {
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
        let leader = self.context.leader(&group).await;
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
        let alarms = known_alarms(self.context.config.node.id, &group).into_iter();
        // Use etcd's text format for alarms.
        errors.extend(alarms.map(|alarm| {
            let (id, alarm) = (alarm.member_id, alarm.alarm().as_str_name());
            format!("memberID:{id} alarm:{alarm} ")
        }));
        let broken = group.raft().lost_acks();
        errors.extend(broken.iter().map(|broken| format!("holdfast: {broken}")));
        let term = state.leadership.term;
        Ok(Response::new(StatusResponse {
            header: Some(self.context.header(published.revisions.current, term)),
            db_size: bytes(size),
            // The space that a compaction would free is unknown, so report the whole size as in use.
            db_size_in_use: bytes(size),
            leader: leader.unwrap_or(0),
            raft_index: state.committed_index,
            raft_term: term,
            raft_applied_index: published.index.unwrap_or(0),
            errors,
            is_learner: !state.voters.contains(&self.context.config.node.id),
            ..versions()
        }))
    }

    /// Does nothing: the storage engine frees space while it runs.
    async fn defragment(&self, request: Request<DefragmentRequest>) -> Reply<DefragmentResponse> {
        let replica = self.replica(&request).await?;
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
        let group = self.context.group(&request).await?;
        let at = request.get_ref().revision;
        let hashed = {
            let group = group.clone();
            // Hashing reads all keys, so it runs on a blocking thread.
            self.reads.run(move |reading| {
                let (published, view, _pin) = group.read_pinned();
                let hashed = mvcc::hash(&reading.of(&view), published.revisions, at);
                hashed.map(|(hash, at)| (hash, at, published.revisions))
            })
        };
        let (hash, hash_revision, revisions) =
            hashed.await?.0.map_err(|e| large_reads::refused(&e))?;
        let term = group.leadership().borrow().term;
        Ok(Response::new(HashKvResponse {
            header: Some(self.context.header(revisions.current, term)),
            hash,
            compact_revision: revisions.compact,
            hash_revision,
        }))
    }

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<BoxStream<SnapshotResponse>>, Status> {
        backup::snapshot(&self.context, request).await
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Reply<MoveLeaderResponse> {
        let replica = self.replica(&request).await?;
        // As in etcd, only the leader accepts this request.
        let group = replica.as_ref().map_err(|_| status::not_leader())?;
        let deadline = context::deadline(request.metadata());
        let to = request.get_ref().target_id;
        hand_over(group, Some(to), deadline).await?;
        Ok(Response::new(MoveLeaderResponse {
            header: self.header(&replica).await,
        }))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_consensus::raft::Reach;

    use super::*;

    #[test]
    fn a_full_disk_and_lost_entries_raise_different_alarms() {
        let lost = Broken {
            node: 3,
            group: 1,
            acked: Reach { term: 2, index: 9 },
            conflict: 5,
        };
        let alarm = |member_id, alarm: AlarmType| AlarmMember {
            member_id,
            alarm: alarm.into(),
        };
        let nospace = |node| alarm(node, AlarmType::Nospace);
        let corrupt = |node| alarm(node, AlarmType::Corrupt);
        assert_eq!(alarms([].into(), &[]), []);
        assert_eq!(
            alarms([1, 3].into(), &[lost]),
            [nospace(1), nospace(3), corrupt(3)]
        );
    }
}
