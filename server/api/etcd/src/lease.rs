//! The Lease service.
//!
//! Grants and revocations are writes. The list of leases and their keys are linearizable reads of the local
//! state. Only the leader knows the remaining time.

mod keep_alive;

use std::{sync::Arc, time::Instant};

use holdfast_access::Mode;
use holdfast_api_requests::{
    caller::{Access, Caller},
    deadline,
    forward::Forwarder,
    keyspace::{Replicas, admit_request, linearizable},
    large_reads::{self, Held, LargeReads, WalkError, Walked},
    permission::effects::Line,
    phase::PortState,
    status::{self, Reply},
};
use holdfast_consensus::group::Group;
use holdfast_detector::Reporter;
use holdfast_keyspace::Keyspaces;
use holdfast_mvcc::{self as mvcc, Reader, Revisions, StateError};
use holdfast_proto::{
    command::{answer::Result as Outcome, command::Op},
    etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
        LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
        LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, lease_server::Lease,
    },
    peer::LeaseQuery,
};
use tonic::{Request, Response, Status, Streaming, codegen::BoxStream};

use super::kv::{KvService, mismatch};

/// Serves etcd's Lease API.
#[derive(Clone)]
#[expect(missing_docs, reason = "each type explains its field")]
pub struct LeaseService {
    pub keyspaces: Arc<Keyspaces>,
    pub reporter: Reporter,
    pub port: Arc<PortState>,
    pub reads: Arc<LargeReads>,
    pub forwarder: Arc<Forwarder>,
    pub access: Arc<Access>,
    pub replicas: Arc<Replicas>,
    pub kv: Arc<KvService>,
}

impl LeaseService {
    /// Applies the keyspace's rate limit to a lease read. Returns the group and the request's deadline.
    async fn admit<T: Sync>(&self, request: &Request<T>) -> Result<(Arc<Group>, Instant), Status> {
        let group = self.replicas.group(request).await?;
        admit_request(&group)?;
        Ok((group, deadline::of_step(request.metadata())))
    }

    /// Runs a linearizable read whose response can be large.
    async fn read<A: Send + 'static>(
        &self,
        group: Arc<Group>,
        deadline: Instant,
        read: impl Fn(&Walked<'_>, Revisions) -> Result<A, StateError<WalkError>>
        + Send
        + Sync
        + 'static,
    ) -> Result<(A, Held), Status> {
        linearizable(&group, deadline).await?;
        let done = self.reads.run_promptly(move |reading| {
            let (published, view, _pin) = group.read_pinned();
            read(&reading.of(&view), published.revisions)
        });
        let (answer, held) = done.await?;
        Ok((answer.map_err(|e| large_reads::refused(&e.into()))?, held))
    }

    /// Succeeds if the caller may use the keys that are now attached to `leases`. `None` means all leases.
    async fn permit<T: Sync>(
        &self,
        request: &Request<T>,
        mode: Mode,
        leases: Option<Vec<i64>>,
    ) -> Result<(), Status> {
        let (access, caller) = (&self.access, Caller::of(request.extensions()));
        let group = self.replicas.group(request).await?;
        if access.permits_all(caller, group.keyspace(), mode) {
            return Ok(());
        }
        linearizable(&group, deadline::of_step(request.metadata())).await?;
        access
            .permit_leases(caller, &group, mode, leases, &self.reads)
            .await
    }

    /// Succeeds if the caller may delete the keys that are now attached to the lease. Adds the keys to the audit line.
    async fn permit_revocation(&self, request: &Request<LeaseRevokeRequest>) -> Result<(), Status> {
        let (access, caller) = (&self.access, Caller::of(request.extensions()));
        let lease = request.get_ref().id;
        if !access.audits_keys(caller) {
            return self.permit(request, Mode::Write, Some(vec![lease])).await;
        }
        let group = self.replicas.group(request).await?;
        linearizable(&group, deadline::of_step(request.metadata())).await?;
        let (keys, _held) = Access::keys_of_lease(&group, lease, &self.reads).await?;
        access.audit_keys(caller, Mode::Write, &keys);
        access
            .permit_each(caller, group.keyspace(), Mode::Write, &keys)
            .await
    }

    /// Checks that all members of the request's keyspace support leases.
    async fn check_has_leases<T: Sync>(&self, request: &Request<T>) -> Result<(), Status> {
        let group = self.replicas.group(request).await?;
        if group.version() >= mvcc::LEASES {
            return Ok(());
        }
        // The local replica may only be lagging, so catch up before checking again.
        let deadline = deadline::of_step(request.metadata());
        linearizable(&group, deadline).await?;
        let raised = group.members().raised_to(mvcc::LEASES, deadline).await;
        raised.map_err(|why| status::no_leases_yet(&why))
    }
}

#[tonic::async_trait]
impl Lease for LeaseService {
    async fn lease_grant(
        &self,
        mut request: Request<LeaseGrantRequest>,
    ) -> Reply<LeaseGrantResponse> {
        self.check_has_leases(&request).await?;
        if request.get_ref().id == 0 {
            request.get_mut().id = rand::random_range(1..=i64::MAX);
        }
        Caller::of(request.extensions()).is_about(format_args!("lease {:x}", request.get_ref().id));
        match self.kv.write(request, Op::LeaseGrant).await? {
            (Outcome::LeaseGrant(mut answer), term, _) => {
                self.replicas.complete(&mut answer.header, term);
                Ok(Response::new(answer))
            }
            (other, ..) => Err(mismatch(&other)),
        }
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Reply<LeaseRevokeResponse> {
        self.check_has_leases(&request).await?;
        let id = request.get_ref().id;
        Caller::of(request.extensions()).is_about(format_args!("lease {id:x}"));
        self.permit_revocation(&request).await?;
        let line = Line::of(&request);
        match self.kv.write(request, Op::LeaseRevoke).await? {
            (Outcome::LeaseRevoke(mut answer), term, _) => {
                line.wrote(answer.header);
                self.replicas.complete(&mut answer.header, term);
                Ok(Response::new(answer))
            }
            (other, ..) => Err(mismatch(&other)),
        }
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<BoxStream<LeaseKeepAliveResponse>>, Status> {
        let answers = keep_alive::serve(self.clone(), request).await?;
        Ok(Response::new(answers))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Reply<LeaseTimeToLiveResponse> {
        let (group, deadline) = self.admit(&request).await?;
        let LeaseTimeToLiveRequest { id, keys } = *request.get_ref();
        let caller = Caller::of(request.extensions());
        let keyspace = group.keyspace().to_owned();
        caller.is_about(format_args!("lease {id:x}"));
        let query = LeaseQuery {
            ids: vec![id],
            renew: false,
        };
        let times = group.leases().lease_times(&query, deadline).await;
        let times = times.map_err(|e| status::group(&e))?;
        let time = times.times[0];
        let answer = |revision, keys: Option<Vec<_>>| {
            Response::new(LeaseTimeToLiveResponse {
                header: Some(self.replicas.header(revision, times.term)),
                id,
                ttl: keys.as_ref().map_or(-1, |_| time.remaining_seconds),
                granted_ttl: keys.as_ref().map_or(0, |_| time.granted_seconds),
                keys: keys.unwrap_or_default(),
            })
        };
        let exists = time.granted_seconds > 0;
        if !(exists && keys) {
            return Ok(answer(times.revision, exists.then(Vec::new)));
        }
        let read = self.read(group, deadline, move |state, revisions| {
            let keys = mvcc::lease_keys(state, revisions, id)?;
            // The lease may have ended since the leader answered.
            Ok((revisions.current, mvcc::lease(state, id)?.map(|_| keys)))
        });
        let ((revision, keys), held) = read.await?;
        let shown = keys.as_deref().unwrap_or_default();
        let access = &self.access;
        access.audit_keys(caller, Mode::Read, shown);
        access
            .permit_each(caller, &keyspace, Mode::Read, shown)
            .await?;
        let mut answer = answer(revision, keys);
        held.until_sent(&mut answer);
        Ok(answer)
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Reply<LeaseLeasesResponse> {
        self.permit(&request, Mode::Read, None).await?;
        let (group, deadline) = self.admit(&request).await?;
        let replica = group.clone();
        let read = self.read(group, deadline, |state, revisions| {
            let leases = mvcc::leases(state).map(|lease| {
                let kept = state.keep(size_of::<LeaseStatus>());
                kept.map_err(StateError::Read)?;
                lease.map(|(id, _)| LeaseStatus { id })
            });
            Ok((revisions.current, leases.collect::<Result<Vec<_>, _>>()?))
        });
        let ((revision, leases), held) = read.await?;
        let header = Some(self.replicas.header(revision, replica.applied_term()));
        let mut answer = Response::new(LeaseLeasesResponse { header, leases });
        held.until_sent(&mut answer);
        Ok(answer)
    }
}
