//! Leases that never expire by themselves. The test decides how keep-alives are answered.

use std::time::Instant;

use tonic::{Streaming, codegen::BoxStream};

use super::*;

#[derive(Default)]
pub struct Leases {
    /// The time to live of all leases; 0 if they have ended.
    pub ttl: i64,
    /// How long the answer to a keep-alive takes.
    pub delay: Duration,
    /// The node and the time of arrival of each keep-alive.
    pub renewals: Vec<(u64, Instant)>,
    /// The client id and the sequence number of each attempt to grant or revoke a lease.
    pub retry_ids: Vec<(Option<String>, Option<String>)>,
}

impl Service {
    /// Records the retry id of a lease write, and fails the first attempt as if its response were lost.
    fn lease_write(&self, metadata: &MetadataMap) -> Result<(), Status> {
        let id = (text(metadata, CLIENT_ID), text(metadata, REQUEST_SEQ));
        self.world.leases.lock().retry_ids.push(id);
        let lost = || Status::unavailable("etcdserver: request timed out");
        metadata.get(RETRY).map(drop).ok_or_else(lost)
    }
}

#[tonic::async_trait]
impl pb::lease_server::Lease for Service {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        self.lease_write(request.metadata())?;
        Ok(Response::new(Default::default()))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        self.lease_write(request.metadata())?;
        Ok(Response::new(Default::default()))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<BoxStream<pb::LeaseKeepAliveResponse>>, Status> {
        let request = request.into_inner().message().await?;
        let (ttl, delay) = {
            let mut leases = self.world.leases.lock();
            leases.renewals.push((self.id, Instant::now()));
            (leases.ttl, leases.delay)
        };
        tokio::time::sleep(delay).await;
        let response = pb::LeaseKeepAliveResponse {
            header: self.header(),
            id: request.unwrap_or_default().id,
            ttl,
        };
        Ok(Response::new(Box::pin(tokio_stream::once(Ok(response)))))
    }
}
