//! The Placement service: reports where the replicas of keyspaces are placed, and why.

use std::sync::Arc;

use holdfast_api_requests::{
    deadline,
    status::{self, Reply, bad_argument},
};
use holdfast_controller::placement::reports::{ReportError, Reports};
use holdfast_keyspace::name;
use holdfast_proto::v1::{
    ExplainRequest, ExplainResponse, OverviewRequest, OverviewResponse, WhatIfRequest,
    WhatIfResponse, placement_server::Placement,
};
use tonic::{Request, Response, Status};

use crate::limits;

/// Implements the gRPC service `Placement`: overview, explanations and what-if analysis.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct PlacementService {
    pub placement: Arc<Reports>,
}

/// Converts the error of a placement report to a gRPC status.
fn unanswered(error: ReportError) -> Status {
    match error {
        ReportError::Registry(error) => status::registry(error),
        ReportError::UnknownTarget(_) => bad_argument(error),
        ReportError::NoController | ReportError::Silent { .. } | ReportError::NotYet(_) => {
            Status::unavailable(format!("holdfast: {error}"))
        }
    }
}

#[tonic::async_trait]
impl Placement for PlacementService {
    async fn overview(&self, _: Request<OverviewRequest>) -> Reply<OverviewResponse> {
        let overview = self.placement.overview().await;
        Ok(Response::new(overview.map_err(unanswered)?))
    }

    async fn explain(&self, request: Request<ExplainRequest>) -> Reply<ExplainResponse> {
        let deadline = deadline::of_step(request.metadata());
        let name = request.into_inner().keyspace;
        name::check(&name).map_err(bad_argument)?;
        let explained = self.placement.explain(&name, deadline).await;
        Ok(Response::new(ExplainResponse {
            explanation: Some(explained.map_err(unanswered)?),
        }))
    }

    async fn what_if(&self, request: Request<WhatIfRequest>) -> Reply<WhatIfResponse> {
        let lost = request.into_inner().lost;
        if lost.len() > limits::WHAT_IF_LOST_MAX {
            let (names, most) = (lost.len(), limits::WHAT_IF_LOST_MAX);
            return Err(bad_argument(format_args!(
                "lost = {names} names: at most {most} can be lost at once"
            )));
        }
        let outlook = self.placement.what_if(&lost).await;
        Ok(Response::new(outlook.map_err(unanswered)?))
    }
}
