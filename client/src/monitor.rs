//! Load, error budgets, incidents and drills. Only Holdfast knows these.

use holdfast_proto::v1::{
    ActivityRequest, ActivityResponse, AddNoteRequest, BudgetsRequest, BudgetsResponse, Drill,
    GetIncidentRequest, Incident, ListDrillsRequest, ListIncidentsRequest, ListIncidentsResponse,
    RecordDrillRequest,
};

use crate::{client::Client, error::Result};

impl Client {
    /// The load on all nodes and keyspaces in the last seconds. Needs no quorum.
    pub async fn activity(&self) -> Result<ActivityResponse> {
        self.read_from_upgraded(ActivityRequest {}).await
    }

    /// The error budgets of the keyspaces that have objectives. Needs no quorum.
    pub async fn budgets(&self) -> Result<BudgetsResponse> {
        self.read_from_upgraded(BudgetsRequest {}).await
    }

    /// The incidents, newest first, and the causes that recur. Needs no quorum.
    pub async fn incidents(&self) -> Result<ListIncidentsResponse> {
        self.read_from_upgraded(ListIncidentsRequest {}).await
    }

    /// One incident in full. `id` may be `latest`. Needs no quorum.
    pub async fn incident(&self, id: &str) -> Result<Incident> {
        let request = GetIncidentRequest { id: id.to_owned() };
        Ok(self
            .read_from_upgraded(request)
            .await?
            .incident
            .unwrap_or_default())
    }

    /// Adds a note to an incident, and returns the id of that. `id` may be `latest`.
    pub async fn add_incident_note(&self, id: &str, text: &str) -> Result<String> {
        let (id, text) = (id.to_owned(), text.to_owned());
        Ok(self.run(AddNoteRequest { id, text }).await?.id)
    }

    /// Puts the results of a drill on the scoreboard.
    pub async fn record_drill(&self, drill: Drill) -> Result<()> {
        self.run(RecordDrillRequest { drill: Some(drill) })
            .await
            .map(drop)
    }

    /// The latest result of each scenario for each keyspace. Needs no quorum.
    pub async fn drills(&self) -> Result<Vec<Drill>> {
        Ok(self.read_from_upgraded(ListDrillsRequest {}).await?.drills)
    }
}
