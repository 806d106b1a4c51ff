//! The Reports service: the series for the console's charts, and the folders of keys.

use std::sync::Arc;

use holdfast_keyspace::events::wall_clock_ms;
use holdfast_monitor::{Monitor, limits};
use holdfast_proto::{
    peer::ActivityQuery,
    v1::{self, NodeActivity, reports_server},
};
use tonic::{Request, Response};

use super::{activity::activities, monitor::Below};
use crate::{
    access::Caller,
    context::{self, ServiceContext},
    etcd::kv::large_reads,
    status::{self, Reply},
};

/// Implements the gRPC service `Reports`.
pub(crate) struct ReportsService(pub Arc<ServiceContext>);

#[tonic::async_trait]
impl reports_server::Reports for ReportsService {
    async fn history(&self, request: Request<v1::HistoryRequest>) -> Reply<v1::HistoryResponse> {
        let keyspace = &request.get_ref().keyspace;
        if !keyspace.is_empty() && self.0.monitor.traffic.meter(keyspace).is_none() {
            return Err(status::unknown_keyspace(keyspace));
        }
        let request = request.into_inner();
        let step_ms = Monitor::series_step_ms(&request);
        let query = ActivityQuery {
            history: Some(request.clone()),
            ..Default::default()
        };
        // An older version ignores the query, and reports its keyspaces instead.
        let nodes = activities(&self.0, query).await.into_iter();
        let nodes = nodes.map(|it| NodeActivity {
            points: self.0.monitor.with_remembered_points(
                it.member.as_ref().map_or(0, |member| member.id),
                &request,
                it.points,
            ),
            member: it.member,
            has_answered: it.has_answered,
            ..Default::default()
        });
        Ok(Response::new(v1::HistoryResponse {
            step_ms,
            now_ms: wall_clock_ms(),
            nodes: nodes.collect(),
        }))
    }

    async fn list_keys(
        &self,
        request: Request<v1::ListKeysRequest>,
    ) -> Reply<v1::ListKeysResponse> {
        let (context, keys) = (&self.0, Below::new(&request.get_ref().prefix));
        let group = context.group(&request).await?;
        let caller = Caller::of(request.extensions());
        (context.access.permit(caller, &group, &keys, &context.reads)).await?;
        let deadline = context::deadline(request.metadata());
        (group.linearizable(deadline).await).map_err(|it| status::group(&it))?;
        let mut request = request.into_inner();
        let (usual, most) = limits::LISTED_KEYS;
        request.limit = match request.limit {
            0 => usual,
            limit => limit.min(most),
        };
        let listed = context.reads.run(move |reading| {
            // The pin keeps garbage collection away from the revision that is read.
            let (published, view, _pin) = group.read_pinned();
            holdfast_mvcc::list_folder(&reading.of(&view), published.revisions, &request)
        });
        let (listed, memory) = listed.await?;
        let mut response = Response::new(listed.map_err(|it| large_reads::refused(&it))?);
        memory.until_sent(&mut response);
        Ok(response)
    }
}
