//! Serves etcd's Lock API.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_proto::v3lockpb::{
    LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server::Lock,
};
use tonic::{Request, Response};

use super::contenders::{self, Holder, Queues};
use crate::context::ServiceContext;
use crate::status::Reply;

pub(crate) struct LockService(pub Arc<ServiceContext>);

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Reply<LockResponse> {
        let queues = Queues::of(&self.0, &request).await?;
        let LockRequest { name, lease } = request.into_inner();
        let Holder { header, key, .. } = queues.acquire(name, lease, Bytes::new()).await?;
        Ok(Response::new(LockResponse { header, key }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Reply<UnlockResponse> {
        let delete = contenders::delete(&request.get_ref().key);
        let header = contenders::write(&self.0, request, None, delete)
            .await?
            .header;
        Ok(Response::new(UnlockResponse { header }))
    }
}
