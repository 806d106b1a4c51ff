//! Locks and elections.
//!
//! A contender's key is named after its lease. So `Lock` and `Campaign` are safe to repeat on another node, and the repeat
//! keeps the place in the queue.
//!
//! `Unlock` and `Proclaim` take no retry id. A node that hangs could execute one much later, and release a lock that the
//! caller has taken again. So the proxy sends the writes that they stand for, with retry ids.

use holdfast_client::relay::{Class, read_ahead};
use holdfast_proto::{
    Rpc,
    etcdserverpb::{
        Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, PutRequest, RequestOp,
        TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request as Operation,
    },
    v3electionpb::{
        CampaignRequest, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    },
    v3lockpb::{LockRequest, UnlockRequest, UnlockResponse},
};
use prost::Message;
use tonic::{Code, Status};

use crate::call::{Call, Reply, frame, next, repeated, reply, responses};

/// The TTL of the lease for a contender that brings none, as on a node.
const OWN_LEASE_TTL_SECONDS: i64 = 60;

pub(crate) async fn lock(mut call: Call) -> Reply {
    let mut request: LockRequest = call.message().await?;
    request.lease = lease(&mut call, request.lease).await?;
    acquire(call, request).await
}

pub(crate) async fn campaign(mut call: Call) -> Reply {
    let mut request: CampaignRequest = call.message().await?;
    request.lease = lease(&mut call, request.lease).await?;
    acquire(call, request).await
}

/// Returns the contender's lease. If a node granted a missing one, each attempt would wait behind the one before it.
async fn lease(call: &mut Call, given: i64) -> Result<i64, Status> {
    if given != 0 {
        return Ok(given);
    }
    let grant = LeaseGrantRequest {
        ttl: OWN_LEASE_TTL_SECONDS,
        id: 0,
    };
    let granted = call.ask::<LeaseGrantResponse>(Rpc::LeaseGrant, &grant, Class::Write);
    Ok(granted.await?.id)
}

async fn acquire(call: Call, request: impl Message) -> Reply {
    let (mut lasting, body) = (call.lasting(), frame(&request));
    let acquired = async {
        loop {
            let response = lasting.open(repeated(&body)).await?;
            match read_ahead(response).await {
                Ok(response) => return Ok(response),
                Err(status) => lasting.fail_over(&status).await?,
            }
        }
    };
    let interrupted = call.interrupted();
    tokio::select! {
        biased;
        reply = acquired => reply,
        status = interrupted => Err(status),
    }
}

pub(crate) async fn unlock(mut call: Call) -> Reply {
    let UnlockRequest { key } = call.message().await?;
    let delete = Operation::RequestDeleteRange(DeleteRangeRequest {
        key,
        ..Default::default()
    });
    let header = write(&mut call, None, delete).await?.header;
    reply(&UnlockResponse { header })
}

pub(crate) async fn proclaim(mut call: Call) -> Reply {
    let ProclaimRequest { leader, value } = call.message().await?;
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    let leads = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: leader.key.clone(),
        target_union: Some(TargetUnion::CreateRevision(leader.rev)),
        ..Default::default()
    };
    let put = Operation::RequestPut(PutRequest {
        key: leader.key,
        value,
        lease: leader.lease,
        ..Default::default()
    });
    let answer = write(&mut call, Some(leads), put).await?;
    if !answer.succeeded {
        return Err(Status::unknown("election: not leader"));
    }
    let header = answer.header;
    reply(&ProclaimResponse { header })
}

async fn write(
    call: &mut Call,
    condition: Option<Compare>,
    operation: Operation,
) -> Result<TxnResponse, Status> {
    let request = Some(operation);
    let txn = TxnRequest {
        compare: condition.into_iter().collect(),
        success: vec![RequestOp { request }],
        failure: Vec::new(),
    };
    let answer = call.ask(Rpc::KvTxn, &txn, Class::Write).await;
    answer.map_err(as_in_etcd)
}

/// Changes the code of a wrong request to `Unknown`, as etcd's Lock and Election services do.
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

/// Streams the leaders of an election. Each node begins with the current value, which the caller may already have.
pub(crate) async fn observe(mut call: Call) -> Reply {
    let body = frame(&call.message::<LeaderRequest>().await?);
    let mut lasting = call.lasting();
    Ok(call.stream(async move |_, output| {
        let mut last_sent = None;
        loop {
            let mut leaders = responses::<LeaderResponse>(lasting.open(repeated(&body)).await?);
            let failure = loop {
                let leader = tokio::select! {
                    leader = next(&mut leaders) => leader,
                    status = lasting.hung() => Err(status),
                };
                let leader = match leader {
                    Ok(leader) => leader,
                    Err(status) => break status,
                };
                let revision = leader.kv.as_ref().map(|kv| kv.mod_revision);
                if std::mem::replace(&mut last_sent, revision) != revision {
                    output.send(&leader).await;
                }
            };
            lasting.fail_over(&failure).await?;
        }
    }))
}
