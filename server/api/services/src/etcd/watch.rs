//! The Watch service.
//!
//! ```text
//!   requests ─▶ stream (one task for each) ────▶ source ─┬─ a replica here: holdfast_consensus::watch::Feed
//!                   │ backpressure                       └─ none here: relay to a node that has one
//!   client ◀── body ◀── outbox: frames the responses
//! ```
//!
//! When its source of events is lost, a stream moves its watches to another source. The client does not notice.

mod body;
pub(crate) mod budget;
mod outbox;
mod own;
mod relay;
mod source;
mod task;

use std::sync::Arc;

use futures_util::stream;
use holdfast_proto::etcdserverpb::{WatchRequest, WatchResponse, watch_server::Watch};
use tonic::{Request, Response, Status, Streaming, codegen::BoxStream};

use self::{body::WatchBody, task::StreamTask};
pub(crate) use self::{body::with_own_body, own::OwnWatch, source::Target};
use crate::context::ServiceContext;

/// Serves etcd's Watch API. Its server must be wrapped in [`with_own_body`].
pub(crate) struct WatchService {
    context: Arc<ServiceContext>,
}

impl WatchService {
    pub(crate) fn new(context: Arc<ServiceContext>) -> Self {
        Self { context }
    }
}

#[tonic::async_trait]
impl Watch for WatchService {
    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<BoxStream<WatchResponse>>, Status> {
        let (metadata, extensions, requests) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, ());
        let target = Target::of(&self.context, &request).await?;
        let (budget, counted) = (
            &self.context.watches,
            self.context.metrics.open_watch_stream(),
        );
        let open = budget.open(|output| async move {
            let _counted = counted;
            output.end(StreamTask::new(target).run(requests, &output).await);
        });
        let mut response = Response::new(Box::pin(stream::empty()) as BoxStream<_>);
        WatchBody::new(open, budget.unsent.outflow()).attach_to(&mut response);
        response.extensions_mut().insert(budget.unsent.clone());
        Ok(response)
    }
}
