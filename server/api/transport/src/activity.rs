//! The peer call that reports the request load of a node: client and server side.

use futures_util::future::BoxFuture;
use holdfast_consensus::raft::NodeId;
use holdfast_monitor::{Peers, limits::ACTIVITY_WAIT_MAX};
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

impl Peers for GrpcTransport {
    fn activity(&self, node: NodeId, query: ActivityQuery) -> BoxFuture<'_, Option<NodeActivity>> {
        Box::pin(async move {
            let mut client = ActivitiesClient::new(self.member(node).ok()?.calls.clone());
            let patience = self.patience_with(node, ACTIVITY_WAIT_MAX);
            let answer = within(node, patience, client.report(query));
            answer.await.ok()
        })
    }
}

impl PeerPort {
    /// Adds the service that reports the load of this node.
    pub fn with_activity<F>(self, report: F) -> Self
    where
        F: Fn(ActivityQuery) -> BoxFuture<'static, NodeActivity> + Send + Sync + 'static,
    {
        self.with_forwarded(ActivitiesServer::new(Service(report)))
    }
}

struct Service<F>(F);

#[tonic::async_trait]
impl<F> Activities for Service<F>
where
    F: Fn(ActivityQuery) -> BoxFuture<'static, NodeActivity> + Send + Sync + 'static,
{
    async fn report(
        &self,
        query: Request<ActivityQuery>,
    ) -> Result<Response<NodeActivity>, Status> {
        Ok(Response::new(self.0(query.into_inner()).await))
    }
}
