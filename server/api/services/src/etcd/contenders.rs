//! The queue of contenders that implements a lock or an election.
//!
//! Each contender has the key `NAME/LEASE`, with its lease id in hexadecimal. The key with the lowest create revision
//! holds the lock. etcd's client libraries use the same keys, so they can share a queue with this service. A contender
//! watches only its predecessor, so a release wakes one waiter.

mod contender;

use std::sync::Arc;

use bytes::Bytes;
use holdfast_consensus::{
    group::Group,
    watch::{Feed, KeyRange, Update, Watch},
};
use holdfast_mvcc::validate;
use holdfast_proto::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, LeaseGrantRequest, RangeRequest, RequestOp, ResponseHeader,
        TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        lease_server::Lease,
        range_request::{SortOrder, SortTarget},
        request_op::Request as Operation,
        response_op::Response as Answer,
    },
    metadata::KEYSPACE,
    mvccpb::{Event, KeyValue},
};
use holdfast_transport::Forwarded;
use prost::Message;
use tokio::sync::oneshot;
use tonic::{Code, Request, Status};

use self::contender::Contender;
use super::{kv::KvService, lease::LeaseService, watch::replica_lost};
use crate::{
    access::Caller,
    context::{self, ServiceContext},
    forward::no_replica::Elsewhere,
    limits, status,
};

/// The TTL of the lease that is granted to a lock or election request without a lease, as in etcd.
const OWN_LEASE_TTL_SECONDS: i64 = 60;

/// Gives one caller access to the lock and election queues of a keyspace that has a replica on this node.
#[derive(Clone)]
pub(crate) struct Queues {
    context: Arc<ServiceContext>,
    group: Arc<Group>,
    caller: Arc<Caller>,
}

/// The contender that holds a lock or leads an election.
pub(crate) struct Holder {
    pub header: Option<ResponseHeader>,
    pub key: Bytes,
    pub create_revision: i64,
    pub lease: i64,
}

/// Returns the key range of all contenders for the lock or election `name`.
pub(crate) fn keys_of(name: &[u8]) -> KeyRange {
    KeyRange {
        key: [name, b"/"].concat().into(),
        end: [name, b"0"].concat().into(),
    }
}

/// Builds the request that reads the oldest contender for the lock or election `name`.
pub(crate) fn first_of(name: &[u8]) -> RangeRequest {
    let keys = keys_of(name);
    RangeRequest {
        key: keys.key,
        range_end: keys.end,
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Builds a comparison that is true if the key was created at `revision`.
pub(crate) fn created_at(key: &Bytes, revision: i64) -> Compare {
    let expected = TargetUnion::CreateRevision(revision);
    equal(key, CompareTarget::Create, expected)
}

fn equal(key: &Bytes, target: CompareTarget, expected: TargetUnion) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(expected),
    }
}

pub(crate) fn delete(key: &Bytes) -> Operation {
    Operation::RequestDeleteRange(DeleteRangeRequest {
        key: key.clone(),
        ..Default::default()
    })
}

/// Returns the first key-value pair that the transaction's operation at `position` read.
pub(crate) fn found(answer: &TxnResponse, position: usize) -> Option<&KeyValue> {
    match &answer.responses.get(position)?.response {
        Some(Answer::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    }
}

fn revision(answer: &TxnResponse) -> i64 {
    answer.header.map_or(0, |header| header.revision)
}

/// Changes the code of a client error to `Unknown`, as etcd's Lock and Election services do. Retryable codes are kept.
fn as_in_etcd(status: Status) -> Status {
    let is_wrong_request = matches!(
        status.code(),
        Code::InvalidArgument | Code::NotFound | Code::PermissionDenied
    );
    if is_wrong_request && status.message().starts_with("etcdserver:") {
        return Status::unknown(status.message());
    }
    status
}

fn txn_of(
    condition: Option<Compare>,
    operations: impl IntoIterator<Item = Operation>,
) -> TxnRequest {
    let operations = operations.into_iter().map(Some);
    TxnRequest {
        compare: condition.into_iter().collect(),
        success: operations.map(|request| RequestOp { request }).collect(),
        failure: Vec::new(),
    }
}

/// Runs the one write that a call stands for, if the condition holds. It is a transaction with the metadata of the
/// call. So it has the call's deadline and retry id, and it is forwarded if this node has no usable replica.
pub(crate) async fn write<T>(
    context: &Arc<ServiceContext>,
    request: Request<T>,
    condition: Option<Compare>,
    operation: Operation,
) -> Result<TxnResponse, Status> {
    let txn = txn_of(condition, [operation]);
    let deadline = context::deadline(request.metadata());
    let may_forward = request.extensions().get::<Forwarded>().is_none();
    let kv = KvService::new(context.clone(), context.reads.clone());
    let answer = match kv.answer_txn(request.map(|_| txn.clone())).await {
        Ok(answer) => Ok(answer.into_inner()),
        Err(refusal) => match Elsewhere::of(&refusal).filter(|_| may_forward) {
            Some(elsewhere) => context.txn_elsewhere(elsewhere, &txn, deadline).await,
            None => Err(refusal),
        },
    };
    answer.map_err(as_in_etcd)
}

impl Queues {
    /// Opens the lock and election queues of the keyspace that a request names.
    pub async fn of<T: Sync>(
        context: &Arc<ServiceContext>,
        request: &Request<T>,
    ) -> Result<Self, Status> {
        let group = context.group(request).await?;
        let context = context.clone();
        let caller = Caller::of(request.extensions()).clone();
        Ok(Queues {
            context,
            group,
            caller,
        })
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let name = self.group.keyspace().parse();
        let name = name.expect("the name of a keyspace is ASCII");
        request.metadata_mut().insert(KEYSPACE, name);
        request.extensions_mut().insert(self.caller.clone());
        request
    }

    /// Runs the operations in one transaction, if the condition holds.
    pub async fn txn(
        &self,
        condition: Option<Compare>,
        operations: impl IntoIterator<Item = Operation>,
    ) -> Result<TxnResponse, Status> {
        let txn = txn_of(condition, operations);
        // The call may have waited long for the lock, so check that the auth policy is still fresh.
        self.context.access.policies.confirm().await?;
        let kv = KvService::new(self.context.clone(), self.context.reads.clone());
        let answer = kv.answer_txn(self.request(txn)).await;
        Ok(answer.map_err(as_in_etcd)?.into_inner())
    }

    /// Checks a write like one that the caller has sent itself.
    async fn admit(&self, txn: TxnRequest) -> Result<(), Status> {
        let limits = &self.context.config.limits;
        validate::txn(&txn, limits.txn_ops_max).map_err(status::invalid)?;
        validate::size(txn.encoded_len(), limits.request_bytes_max).map_err(status::invalid)?;
        self.context.access.policies.confirm().await?;
        self.context.permitted_group(&self.request(txn)).await?;
        self.group.admit_request().map_err(|e| status::group(&e))?;
        self.group.count_write();
        Ok(())
    }

    /// Joins the queue of a lock or election and waits until this contender is first. If the call fails or is dropped,
    /// the contender leaves the queue.
    pub async fn acquire(
        self,
        name: Bytes,
        mut lease: i64,
        value: Bytes,
    ) -> Result<Holder, Status> {
        if lease == 0 {
            let grant = self.request(LeaseGrantRequest {
                ttl: OWN_LEASE_TTL_SECONDS,
                id: 0,
            });
            let leases = LeaseService::new(self.context.clone());
            lease = leases.lease_grant(grant).await?.get_ref().id;
        }
        let stopping = self.context.stopping.subscribe();
        let mut contender = Contender::new(self, name, lease, value);
        let (mut call, answer) = oneshot::channel();
        let (taken, is_taken) = oneshot::channel();
        // Use a task, because the contender's key must be deleted even after the call is dropped.
        holdfast_host::task::spawn(async move {
            match contender.acquire(&mut call).await {
                Ok(holder) => {
                    // The call can still be dropped while the answer is in the channel.
                    if call.send(Ok(holder)).is_err() || is_taken.await.is_err() {
                        contender.leave().await;
                    }
                }
                Err(status) => {
                    let leaving = holdfast_host::task::spawn(contender.leave());
                    // A stopping node waits for its open calls, but not for its tasks.
                    let is_stopping = *stopping.borrow();
                    if is_stopping {
                        let _ =
                            tokio::time::timeout(limits::lease::LOCK_LEAVE_AT_STOP_MAX, leaving)
                                .await;
                    }
                    let _ = call.send(Err(as_in_etcd(status)));
                }
            }
        });
        let answer = answer.await;
        let _ = taken.send(());
        answer.map_err(|_| Status::internal("holdfast: waiting for the lock failed"))?
    }

    pub fn feed(&self, watches: impl IntoIterator<Item = Watch>) -> Feed {
        let past_reads = self.context.watches.past_reads.clone();
        let mut feed = Feed::new(self.group.watch_hub(), past_reads);
        for (id, watch) in (0..).zip(watches) {
            feed.add(id, watch);
        }
        feed
    }

    /// Waits for events of the queue `name`. `None` if the caller must read the keys again: events were lost to a
    /// compaction, or permissions have changed.
    pub async fn next_events(
        &self,
        name: &[u8],
        feed: &mut Feed,
    ) -> Result<Option<Vec<Event>>, Status> {
        let access = &self.context.access;
        let (mut all, mut policies) = (Vec::new(), access.policies.changes());
        while all.is_empty() {
            tokio::select! {
                () = feed.ready() => {}
                _ = policies.changed() => return Ok(None),
                status = self.lost() => return Err(status),
            }
            for update in feed.updates().await.map_err(status::not_served)? {
                let Update::Events { events, .. } = update else {
                    return Ok(None);
                };
                let decode = |event| Event::decode(event).expect("this node has encoded it");
                all.extend(events.messages().map(decode));
            }
        }
        access.policies.confirm().await?;
        let permitted = access
            .permit_keys(&self.caller, self.group.keyspace(), &first_of(name))
            .await;
        Ok(permitted.ok().map(|()| all))
    }

    /// Waits until this node no longer serves the keyspace. Returns a status that makes the client try another node.
    pub async fn lost(&self) -> Status {
        replica_lost(self.context.clone(), self.group.clone()).await;
        Status::unavailable(status::SERVER_STOPPED)
    }
}
