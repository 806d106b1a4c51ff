//! Sends the reads and writes (steps) of locks, elections and observers to their keyspace. `holdfast-locks` implements
//! the queue of waiters.
//!
//! The call stays on the node that received it. Like a keep-alive, each step uses the local replica while that is
//! healthy, and otherwise another node. So a call outlasts a replica that is cut off, stalls or moves.
//!
//! The call is never forwarded, and each of its writes has a retry id. So a lost replica holds no call, and cannot
//! repeat a call's writes when it returns.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use holdfast_access::Identity;
use holdfast_api_requests::{
    caller::{Access, Caller},
    deadline,
    forward::Forwarder,
    keyspace::{Replicas, admit_request, no_replica::Elsewhere},
    large_reads::LargeReads,
    metrics::Metrics,
    permission::effects::TxnLine,
    phase::{Phase, PortState},
    status,
};
use holdfast_config::Config;
use holdfast_consensus::{
    group::{Group, GroupError, RetryId},
    watch::{KeyRange, Watch},
};
use holdfast_detector::Reporter;
use holdfast_locks::{Change, Keyspace, as_in_etcd};
use holdfast_mvcc::validate;
use holdfast_proto::{
    command::{Command, answer::Result as Outcome, command::Op},
    etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, TxnRequest, TxnResponse, lease_server::Lease,
    },
    metadata::{HAS_LEADER, KEYSPACE, OUTCOME, outcome},
};
use holdfast_rpcs::Rpc;
use holdfast_transport::Forwarded;
use http::HeaderValue;
use prost::Message;
use tonic::{Code, Request, Status};

use super::{
    kv::{KvService, mismatch},
    lease::LeaseService,
    watch::{OwnWatch, Target},
};
use crate::{limits, watch::WatchService};

/// The parts of a node that the Lock and Election services need to read and write for their callers.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct Contenders {
    pub config: Arc<Config>,
    pub reporter: Reporter,
    pub port: Arc<PortState>,
    pub reads: Arc<LargeReads>,
    pub metrics: Arc<Metrics>,
    pub forwarder: Arc<Forwarder>,
    pub access: Arc<Access>,
    pub replicas: Arc<Replicas>,
    pub kv: Arc<KvService>,
    pub leases: Arc<LeaseService>,
    pub watch: Arc<WatchService>,
}

/// Gives one caller access to the lock and election queues of a keyspace, wherever its replicas are.
pub(super) struct Queues {
    pub service: Arc<Contenders>,
    pub target: Target,
}

/// Runs a call that consists of one write, as a transaction with the call's metadata. So the transaction has the call's
/// deadline and retry id, and it is forwarded if this node has no usable replica.
pub(super) async fn write<T>(
    service: &Contenders,
    request: Request<T>,
    txn: TxnRequest,
) -> Result<TxnResponse, Status> {
    let deadline = deadline::of_step(request.metadata());
    let may_forward = request.extensions().get::<Forwarded>().is_none();
    let answer = match service.kv.answer_txn(request.map(|_| txn.clone())).await {
        Ok(answer) => Ok(answer.into_inner()),
        Err(refusal) => match Elsewhere::of(&refusal).filter(|_| may_forward) {
            Some(elsewhere) => {
                service
                    .forwarder
                    .txn_elsewhere(elsewhere, &txn, deadline)
                    .await
            }
            None => Err(refusal),
        },
    };
    answer.map_err(as_in_etcd)
}

fn step_deadline() -> Instant {
    Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT
}

impl Queues {
    /// Opens the lock and election queues of the request's keyspace.
    pub async fn of<T: Sync>(
        service: &Arc<Contenders>,
        request: &Request<T>,
    ) -> Result<Self, Status> {
        let mut target = Target::of(service.watch.clone(), request).await?;
        // A node of an older version forwards the whole call. This node may still forward the call's reads and writes.
        target.is_relayed = false;
        if target.wants_leader && target.healthy_replica().is_none() {
            let mut headers = service.forwarder.headers_for(&Identity::Node);
            headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
            let elsewhere = Elsewhere::new(&target.keyspace, headers);
            let nothing = TxnRequest::default();
            let deadline = deadline::of_step(request.metadata());
            service
                .forwarder
                .txn_elsewhere(&elsewhere, &nothing, deadline)
                .await?;
        }
        Ok(Self {
            service: service.clone(),
            target,
        })
    }

    /// Waits until this node stops serving clients. Returns a status that makes the client try another node.
    pub fn interrupted(&self) -> impl Future<Output = Status> + use<> {
        let port = self.service.port.clone();
        async move {
            port.until(|phase| phase > Phase::Serving).await;
            Status::unavailable(status::SERVER_STOPPED)
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let name = self.target.keyspace.parse();
        let name = name.expect("the name of a keyspace is ASCII");
        request.metadata_mut().insert(KEYSPACE, name);
        request.extensions_mut().insert(self.target.caller.clone());
        request
    }

    /// Runs a read or write on the local replica. Returns `None` if the replica has failed meanwhile, so that another
    /// node must run it.
    async fn while_healthy<T>(
        &self,
        group: &Group,
        step: impl Future<Output = Result<T, Status>>,
    ) -> Option<Result<T, Status>> {
        let result = tokio::select! {
            biased;
            result = step => result,
            () = group.until_degraded() => return None,
        };
        let is_for_others = result.as_ref().is_err_and(|status| {
            let is_lost = self.target.healthy_replica().is_none();
            Elsewhere::of(status).is_some() || (is_lost && status.code() == Code::Unavailable)
        });
        (!is_for_others).then_some(result)
    }

    /// Returns the metadata for forwarding a read or write. It has no client address, so only this node audits the
    /// call.
    fn elsewhere(&self, identity: &Identity) -> Result<Elsewhere, Status> {
        self.target.check_not_replaced()?;
        let headers = self.service.forwarder.headers_for(identity);
        Ok(Elsewhere::new(&self.target.keyspace, headers))
    }

    /// Checks a lock's or election's write as if the caller had sent that transaction itself.
    async fn admit(&self, group: &Group, txn: &TxnRequest) -> Result<(), Status> {
        let service = &self.service;
        let limits = &service.config.limits;
        validate::txn(txn, limits.txn_ops_max).map_err(status::invalid)?;
        validate::size(txn.encoded_len(), limits.request_bytes_max).map_err(status::invalid)?;
        self.target.confirm_policy().await?;
        let request = self.request(txn.clone());
        let serving = service.replicas.group(&request).await?;
        service
            .access
            .permit_request(&request, &serving, &service.reads)
            .await?;
        admit_request(group)?;
        group.proposals().count_write();
        Ok(())
    }

    /// Proposes a write of `caller`, or else one of this node.
    async fn propose(
        &self,
        group: &Group,
        txn: &TxnRequest,
        id: Option<&RetryId>,
        caller: Option<&Caller>,
    ) -> Result<TxnResponse, Status> {
        let (service, op) = (&self.service, Op::Txn(txn.clone()));
        let guard = caller.map(|caller| service.access.lease_guard(caller, group, &op));
        let command = Command {
            client_id: id.map(|id| id.client_id.clone()).unwrap_or_default(),
            request_seq: id.map_or(0, |id| id.seq),
            lease_guard: guard.transpose()?.flatten(),
            op: Some(op),
            ..Default::default()
        };
        let proposed = group.propose(command, step_deadline()).await;
        let proposed = proposed
            .inspect_err(|_| service.metrics.proposals_failed.inc())
            .map_err(|e| status::group(&e))?;
        match proposed.answer.result {
            Some(Outcome::Txn(mut answer)) => {
                service.replicas.complete(&mut answer.header, proposed.term);
                Ok(answer)
            }
            Some(Outcome::Error(error)) => Err(status::answered(&error)),
            Some(other) => Err(mismatch(&other)),
            None => Err(Status::internal("holdfast: the command has no answer")),
        }
    }

    /// Runs a transaction on another node, with the caller's rights.
    async fn forward(&self, txn: &TxnRequest, id: Option<&RetryId>) -> Result<TxnResponse, Status> {
        let (service, caller) = (&self.service, &self.target.caller);
        let line = TxnLine::of(&service.access, caller, txn);
        service.access.audit_request(caller, txn);
        let elsewhere = self.elsewhere(&caller.identity)?;
        let step = service
            .forwarder
            .step_elsewhere(Rpc::KvTxn, elsewhere, txn, id);
        step.await.inspect(|answer| line.ran(answer))
    }
}

#[tonic::async_trait]
impl Keyspace for Queues {
    type RetryId = RetryId;

    /// Grants a lease. If a retry makes two grants take effect, the unused lease expires.
    async fn grant(&self, request: LeaseGrantRequest) -> Result<i64, Status> {
        let service = &self.service;
        if let Some(group) = self.target.healthy_replica() {
            let grant = service.leases.lease_grant(self.request(request));
            if let Some(granted) = self.while_healthy(&group, grant).await {
                return Ok(granted?.get_ref().id);
            }
        }
        let elsewhere = self.elsewhere(&self.target.caller.identity)?;
        let grant = service
            .forwarder
            .step_elsewhere(Rpc::LeaseGrant, elsewhere, &request, None);
        let granted: LeaseGrantResponse = grant.await?;
        Ok(granted.id)
    }

    async fn read(&self, txn: &TxnRequest) -> Result<TxnResponse, Status> {
        let service = &self.service;
        if let Some(group) = self.target.healthy_replica() {
            // The call may have waited long for the lock, so check that the auth policy is still fresh.
            self.target.confirm_policy().await?;
            let read = service.kv.answer_txn(self.request(txn.clone()));
            if let Some(answer) = self.while_healthy(&group, read).await {
                return Ok(answer?.into_inner());
            }
        }
        self.forward(txn, None).await
    }

    async fn retry_id(&self) -> Result<RetryId, Status> {
        if let Some(group) = self.target.healthy_replica() {
            let take = async {
                let id = group.proposals().own_retry_id(step_deadline()).await;
                id.map_err(|e| status::group(&e))
            };
            if let Some(id) = self.while_healthy(&group, take).await {
                return id;
            }
        }
        let (service, elsewhere) = (&self.service, self.elsewhere(&Identity::Node)?);
        let id = service
            .forwarder
            .take_retry_id(&elsewhere, step_deadline())
            .await;
        id.ok_or_else(status::no_leader)
    }

    fn forget(&self, id: RetryId) {
        id.evicted();
    }

    async fn write(&self, txn: &TxnRequest, id: &RetryId) -> Result<TxnResponse, Status> {
        let Some(group) = self.target.healthy_replica() else {
            return self.forward(txn, Some(id)).await;
        };
        let write = async {
            let line = TxnLine::of(&self.service.access, &self.target.caller, txn);
            self.admit(&group, txn).await?;
            let answer = self
                .propose(&group, txn, Some(id), Some(&self.target.caller))
                .await;
            answer.inspect(|answer| line.ran(answer))
        };
        if let Some(answer) = self.while_healthy(&group, write).await {
            return answer;
        }
        // The local attempt may have taken effect. Only a refusal by the state machine proves that it has not.
        let answer = self.forward(txn, Some(id)).await;
        answer.map_err(|status| match status.metadata().get(OUTCOME) {
            Some(said) if said == outcome::REFUSED => status,
            _ => status::group(&GroupError::LeaderLost),
        })
    }

    /// Runs as this node, because the caller may have lost its permissions.
    async fn clean_up(
        &self,
        txn: &TxnRequest,
        id: Option<&RetryId>,
    ) -> Result<TxnResponse, Status> {
        if let Some(group) = self.target.healthy_replica() {
            let write = self.propose(&group, txn, id, None);
            if let Some(answer) = self.while_healthy(&group, write).await {
                return answer;
            }
        }
        let elsewhere = self.elsewhere(&Identity::Node);
        let elsewhere = elsewhere.map_err(|_| status::unknown_keyspace(&self.target.keyspace))?;
        let service = &self.service;
        service
            .forwarder
            .step_elsewhere(Rpc::KvTxn, elsewhere, txn, id)
            .await
    }

    async fn wait_for(&self, change: Change) -> Result<(), Status> {
        let keys = [(change.predecessor, true), (change.own, false)];
        let watches = keys.map(|(key, no_put)| Watch {
            range: KeyRange {
                key,
                end: Bytes::new(),
            },
            next: change.from_revision,
            no_put,
            ..Watch::default()
        });
        OwnWatch::new(&self.target, watches).next().await.map(drop)
    }

    fn outlasts_outage(&self) -> bool {
        !self.target.wants_leader && self.target.check_not_replaced().is_ok()
    }

    fn with_distance(&self, time: Duration) -> Duration {
        self.service.reporter.patience(time)
    }
}
