//! The peer calls that compare replicas and clocks: client and server side.

use std::sync::Arc;

use holdfast_consensus::raft::{NodeId, TransportError, transport::BoxFuture};
use holdfast_integrity::{Integrity, IntegrityPeers, Unanswered, clocks, limits::ANSWER_WAIT_MAX};
use holdfast_proto::peer::{
    ClockRequest, ClockResponse, DigestRequest, DigestResponse, QuarantineRequest,
    QuarantineResponse,
    integrity_client::IntegrityClient,
    integrity_server::{self, IntegrityServer},
};
use tonic::{Request, Response, Status};

use super::{GrpcTransport, PeerPort, client::within};
use crate::limits;

impl IntegrityPeers for GrpcTransport {
    fn digest(
        &self,
        node: NodeId,
        request: DigestRequest,
    ) -> BoxFuture<Result<DigestResponse, TransportError>> {
        let client = self
            .member(node)
            .map(|p| IntegrityClient::new(p.calls.clone()));
        let patience = self.patience_with(node, ANSWER_WAIT_MAX);
        Box::pin(async move { within(node, patience, { client? }.digest(request)).await })
    }

    fn quarantine(
        &self,
        node: NodeId,
        request: QuarantineRequest,
    ) -> BoxFuture<Result<(), TransportError>> {
        let client = self
            .member(node)
            .map(|p| IntegrityClient::new(p.calls.clone()));
        let patience = self.patience_with(node, ANSWER_WAIT_MAX);
        Box::pin(async move {
            let mut client = client?;
            let answer = within(node, patience, client.quarantine(request));
            answer.await.map(drop)
        })
    }

    fn clock(&self, node: NodeId) -> BoxFuture<Result<i64, TransportError>> {
        let client = self
            .member(node)
            .map(|p| IntegrityClient::new(p.calls.clone()));
        let patience = self.patience_with(node, ANSWER_WAIT_MAX);
        Box::pin(async move {
            let mut client = client?;
            let answer = within(node, patience, client.clock(ClockRequest {}));
            Ok(answer.await?.unix_micros)
        })
    }
}

impl PeerPort {
    /// Adds the service that answers digest, quarantine and clock requests.
    pub fn with_integrity(self, integrity: Arc<Integrity>) -> Self {
        let service = IntegrityServer::new(Service(integrity));
        self.with_forwarded(
            service.max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX as usize),
        )
    }
}

struct Service(Arc<Integrity>);

fn status(error: Unanswered) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl integrity_server::Integrity for Service {
    async fn digest(
        &self,
        request: Request<DigestRequest>,
    ) -> Result<Response<DigestResponse>, Status> {
        let answer = self.0.digest(request.get_ref()).await;
        answer.map(Response::new).map_err(status)
    }

    async fn quarantine(
        &self,
        request: Request<QuarantineRequest>,
    ) -> Result<Response<QuarantineResponse>, Status> {
        tokio::task::block_in_place(|| self.0.quarantine(request.into_inner())).map_err(status)?;
        Ok(Response::new(QuarantineResponse {}))
    }

    async fn clock(&self, _: Request<ClockRequest>) -> Result<Response<ClockResponse>, Status> {
        let unix_micros = clocks::unix_micros();
        Ok(Response::new(ClockResponse { unix_micros }))
    }
}
