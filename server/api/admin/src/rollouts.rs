//! The Rollouts service: kill switches, and the events of a rolling restart.

use std::sync::Arc;

use holdfast_api_requests::{
    caller::Caller,
    deadline,
    status::{self, Reply, bad_argument},
};
use holdfast_keyspace::{Registry, events::Kind, switches::Mechanism};
use holdfast_proto::v1::{
    ListSwitchesRequest, ListSwitchesResponse, RecordStepRequest, RecordStepResponse,
    SetSwitchRequest, SetSwitchResponse, Switch, rollouts_server::Rollouts,
};
use tonic::{Request, Response};

/// Implements the gRPC service `Rollouts`.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct RolloutsService {
    pub registry: Arc<Registry>,
}

#[tonic::async_trait]
impl Rollouts for RolloutsService {
    async fn set_switch(&self, request: Request<SetSwitchRequest>) -> Reply<SetSwitchResponse> {
        let deadline = deadline::of_step(request.metadata());
        let (caller, request) = (Caller::of(request.extensions()), request.get_ref());
        let (name, zone) = (&request.mechanism, &request.zone);
        let state = if request.is_off { "off" } else { "on" };
        let place = if zone.is_empty() { "all zones" } else { zone };
        caller.is_about(format_args!("switch {name} {state} in {place}"));
        let mechanism: Mechanism = request.mechanism.parse().map_err(bad_argument)?;
        let registry = &self.registry;
        let set = registry.set_switch(mechanism, &request.zone, request.is_off, deadline);
        set.await.map_err(status::registry)?;
        Ok(Response::new(SetSwitchResponse {}))
    }

    async fn list_switches(&self, _: Request<ListSwitchesRequest>) -> Reply<ListSwitchesResponse> {
        let switches = Mechanism::ALL.map(|mechanism| Switch {
            mechanism: mechanism.name().to_owned(),
            description: mechanism.description().to_owned(),
            is_off: self.registry.switches.is_off(mechanism),
        });
        Ok(Response::new(ListSwitchesResponse {
            switches: switches.into(),
        }))
    }

    async fn record_step(&self, request: Request<RecordStepRequest>) -> Reply<RecordStepResponse> {
        let deadline = deadline::of_step(request.metadata());
        let RecordStepRequest { node, text } = request.into_inner();
        let registry = &self.registry;
        if !registry.members.now().nodes().any(|it| it.name == node) {
            return Err(bad_argument("node: must be the name of a member"));
        }
        registry.events.record(Kind::Roll, node, text);
        // Write the queued events now. This node may be the next to restart, and would then lose them.
        let written = registry.write_events(deadline).await;
        written.map_err(status::registry)?;
        Ok(Response::new(RecordStepResponse {}))
    }
}
