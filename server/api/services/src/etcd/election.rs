//! The Election service: a lock whose holder publishes a value.

use std::{convert::Infallible, sync::Arc};

use futures_util::{StreamExt, stream};
use holdfast_consensus::watch::Watch;
use holdfast_proto::{
    etcdserverpb::{PutRequest, ResponseHeader, request_op::Request as Operation},
    mvccpb::{KeyValue, event::EventType},
    v3electionpb::{
        CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse,
        ProclaimRequest, ProclaimResponse, ResignRequest, ResignResponse,
        election_server::Election,
    },
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, codegen::BoxStream};

use super::contenders::{self, Queues, created_at};
use crate::context::ServiceContext;
use crate::status::Reply;

/// Serves etcd's Election API.
pub(crate) struct ElectionService(pub Arc<ServiceContext>);

fn required(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

/// Reads the current leader of an election. `kv` is empty if there is none.
async fn leader(queues: &Queues, name: &[u8]) -> Result<LeaderResponse, Status> {
    let first = Operation::RequestRange(contenders::first_of(name));
    let answer = queues.txn(None, [first]).await?;
    Ok(LeaderResponse {
        header: answer.header,
        kv: contenders::found(&answer, 0).cloned(),
    })
}

/// Streams the election's current leader, each value that it proclaims, and then each later leader.
async fn observe(
    queues: &Queues,
    name: &[u8],
    observer: &mpsc::Sender<LeaderResponse>,
) -> Result<Infallible, Status> {
    let mut sent_revision = 0;
    let mut send = async |header: ResponseHeader, kv: &KeyValue| {
        if std::mem::replace(&mut sent_revision, kv.mod_revision) != kv.mod_revision {
            let (header, kv) = (Some(header), Some(kv.clone()));
            // Ignore the error: the calling task detects a closed stream.
            let _ = observer.send(LeaderResponse { header, kv }).await;
        }
    };
    'leaders: loop {
        let LeaderResponse { header, kv } = leader(queues, name).await?;
        let header = header.unwrap_or_default();
        if let Some(kv) = &kv {
            send(header, kv).await;
        }
        let mut leader_key = kv.map(|kv| kv.key);
        let mut feed = queues.feed([Watch {
            range: contenders::keys_of(name),
            next: header.revision + 1,
            ..Watch::default()
        }]);
        while let Some(events) = queues.next_events(name, &mut feed).await? {
            for event in events {
                let is_deletion = event.r#type() == EventType::Delete;
                let kv = event.kv.unwrap_or_default();
                if *leader_key.get_or_insert_with(|| kv.key.clone()) != kv.key {
                    continue;
                }
                if is_deletion {
                    continue 'leaders;
                }
                let revision = kv.mod_revision;
                send(ResponseHeader { revision, ..header }, &kv).await;
            }
        }
    }
}

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Reply<CampaignResponse> {
        let queues = Queues::of(&self.0, &request).await?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        let holder = queues.acquire(name.clone(), lease, value).await?;
        Ok(Response::new(CampaignResponse {
            header: holder.header,
            leader: Some(LeaderKey {
                name,
                key: holder.key,
                rev: holder.create_revision,
                lease: holder.lease,
            }),
        }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Reply<ProclaimResponse> {
        let ProclaimRequest { leader, value } = request.get_ref().clone();
        let leader = required(leader)?;
        let leads = created_at(&leader.key, leader.rev);
        let put = Operation::RequestPut(PutRequest {
            key: leader.key,
            value,
            lease: leader.lease,
            ..Default::default()
        });
        let answer = contenders::write(&self.0, request, Some(leads), put).await?;
        if !answer.succeeded {
            return Err(Status::unknown("election: not leader"));
        }
        let header = answer.header;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Reply<LeaderResponse> {
        let queues = Queues::of(&self.0, &request).await?;
        let answer = leader(&queues, &request.get_ref().name).await?;
        if answer.kv.is_none() {
            return Err(Status::unknown("election: no leader"));
        }
        Ok(Response::new(answer))
    }

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<BoxStream<LeaderResponse>>, Status> {
        let queues = Queues::of(&self.0, &request).await?;
        let name = request.into_inner().name;
        let (observer, leaders) = mpsc::channel(1);
        let task = holdfast_host::task::spawn(async move {
            tokio::select! {
                Err(status) = observe(&queues, &name, &observer) => status,
                status = queues.lost() => status,
                () = observer.closed() => Status::cancelled("etcdserver: request canceled"),
            }
        });
        let end = stream::once(async {
            let failed = |e| Status::internal(format!("holdfast: observing failed: {e}"));
            Err(task.await.unwrap_or_else(failed))
        });
        let leaders = ReceiverStream::new(leaders).map(Ok);
        Ok(Response::new(Box::pin(leaders.chain(end))))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Reply<ResignResponse> {
        let leader = required(request.get_ref().leader.clone())?;
        let leads = created_at(&leader.key, leader.rev);
        let delete = contenders::delete(&leader.key);
        let answer = contenders::write(&self.0, request, Some(leads), delete).await?;
        let header = answer.header;
        Ok(Response::new(ResignResponse { header }))
    }
}
