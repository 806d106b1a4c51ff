//! The Rollouts service: kill switches, and the events of a rolling restart.

use std::sync::Arc;

use holdfast_keyspace::{events::Kind, switches::Mechanism};
use holdfast_proto::v1::{
    ListSwitchesRequest, ListSwitchesResponse, RecordStepRequest, RecordStepResponse,
    SetSwitchRequest, SetSwitchResponse, Switch, rollouts_server::Rollouts,
};
use tonic::{Request, Response};

use super::keyspaces::invalid;
use crate::{
    context::{self, ServiceContext},
    status::{self, Reply},
};

pub(crate) struct RolloutsService(pub Arc<ServiceContext>);

#[tonic::async_trait]
impl Rollouts for RolloutsService {
    async fn set_switch(&self, request: Request<SetSwitchRequest>) -> Reply<SetSwitchResponse> {
        let deadline = context::deadline(request.metadata());
        let request = request.into_inner();
        let mechanism: Mechanism = request.mechanism.parse().map_err(invalid)?;
        let registry = &self.0.registry;
        let set = registry.set_switch(mechanism, &request.zone, request.is_off, deadline);
        set.await.map_err(status::registry)?;
        Ok(Response::new(SetSwitchResponse {}))
    }

    async fn list_switches(&self, _: Request<ListSwitchesRequest>) -> Reply<ListSwitchesResponse> {
        let switches = Mechanism::ALL.map(|mechanism| Switch {
            mechanism: mechanism.name().to_owned(),
            description: mechanism.description().to_owned(),
            is_off: self.0.registry.switches.is_off(mechanism),
        });
        Ok(Response::new(ListSwitchesResponse {
            switches: switches.into(),
        }))
    }

    async fn record_step(&self, request: Request<RecordStepRequest>) -> Reply<RecordStepResponse> {
        let deadline = context::deadline(request.metadata());
        let RecordStepRequest { node, text } = request.into_inner();
        let registry = &self.0.registry;
        if !registry.members.now().nodes().any(|it| it.name == node) {
            return Err(invalid("node: must be the name of a member"));
        }
        registry.events.record(Kind::Roll, node, text);
        // This node may be the next to restart, which would empty its queue.
        let written = registry.write_events(deadline).await;
        written.map_err(status::registry)?;
        Ok(Response::new(RecordStepResponse {}))
    }
}
