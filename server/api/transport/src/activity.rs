//! The peer call that reports the request load of a node: client and server side.

use futures_util::future::BoxFuture;
use holdfast_consensus::raft::{NodeId, TransportError};
use holdfast_monitor::limits::ACTIVITY_WAIT_MAX;
use holdfast_proto::{
    peer::{
        ActivityQuery,
        activities_client::ActivitiesClient,
        activities_server::{Activities, ActivitiesServer},
    },
    v1::NodeActivity,
};
use tonic::{Request, Response, Status};

use super::{GrpcTransport, PeerPort, client::within};

impl GrpcTransport {
    /// Asks a peer for its request load: per client connection if `of_clients` is set, otherwise per keyspace.
    pub async fn activity_of(
        &self,
        node: NodeId,
        of_clients: bool,
    ) -> Result<NodeActivity, TransportError> {
        let mut client = ActivitiesClient::new(self.member(node)?.calls.clone());
        within(
            node,
            ACTIVITY_WAIT_MAX,
            client.report(ActivityQuery { of_clients }),
        )
        .await
    }
}

impl PeerPort {
    /// Adds the service that reports the load of this node.
    pub fn with_activity<F>(self, report: F) -> Self
    where
        F: Fn(bool) -> BoxFuture<'static, NodeActivity> + Send + Sync + 'static,
    {
        self.with_forwarded(ActivitiesServer::new(Service(report)))
    }
}

struct Service<F>(F);

#[tonic::async_trait]
impl<F> Activities for Service<F>
where
    F: Fn(bool) -> BoxFuture<'static, NodeActivity> + Send + Sync + 'static,
{
    async fn report(
        &self,
        query: Request<ActivityQuery>,
    ) -> Result<Response<NodeActivity>, Status> {
        Ok(Response::new(self.0(query.get_ref().of_clients).await))
    }
}
