//! Reads the placement of leaders and replicas, its reasons and its risks. etcd does not support these calls.

use holdfast_proto::v1::{
    ExplainRequest, Explanation, OverviewRequest, OverviewResponse, WhatIfRequest, WhatIfResponse,
};

use super::Admin;
use crate::error::Result;

impl Admin<'_> {
    /// Returns one node's current view of the nodes, the round-trip times between zones, and all keyspaces with their
    /// risks.
    pub async fn placement_overview(self) -> Result<OverviewResponse> {
        self.client.run(OverviewRequest {}).await
    }

    /// Like [`Self::placement_overview`], as the node at `endpoint` sees it, without retries or failover.
    pub async fn placement_overview_at(self, endpoint: &str) -> Result<OverviewResponse> {
        self.client.ask(endpoint, OverviewRequest {}).await
    }

    /// Returns the reasons for a keyspace's leader and voters, and what a pending move is waiting for.
    pub async fn explain_placement(self, keyspace: &str) -> Result<Explanation> {
        let keyspace = keyspace.to_owned();
        let explained = self.client.run(ExplainRequest { keyspace }).await?;
        Ok(explained.explanation.unwrap_or_default())
    }

    /// Predicts how every keyspace would be affected by the loss of these zones or nodes. Give a zone by name, and a
    /// node as `5` or `node-5`. Changes nothing.
    pub async fn what_if(self, lost: Vec<String>) -> Result<WhatIfResponse> {
        self.client.run(WhatIfRequest { lost }).await
    }
}
