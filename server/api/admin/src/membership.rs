//! The Membership service: members, events, the pause of automatic actions, and features.

use std::{sync::Arc, time::Duration};

use holdfast_api_requests::{
    build,
    caller::{Access, Caller},
    deadline,
    features::enable_features,
    keyspace::Replicas,
    status::{self, Reply},
};
use holdfast_config::Config;
use holdfast_controller::membership::MembershipError;
use holdfast_identity::{DataDir, FORMAT};
use holdfast_keyspace::{
    Registry,
    roster::{changes::RuleError, features},
};
use holdfast_net::tls::NodeTls;
use holdfast_proto::v1::{
    AddMemberRequest, AddMemberResponse, DrainMemberRequest, DrainMemberResponse,
    EnableFeatureRequest, EnableFeatureResponse, Feature, JoinRequest, JoinResponse,
    ListEventsRequest, ListEventsResponse, ListFeaturesRequest, ListFeaturesResponse,
    ListMembersRequest, ListMembersResponse, MemberState, PauseAutopilotRequest,
    PauseAutopilotResponse, PlanDepartureRequest, PlanDepartureResponse, RemoveMemberRequest,
    RemoveMemberResponse, membership_server::Membership,
};
use holdfast_transport::roster_exchange::Gossip;
use tonic::{Request, Response};

/// Implements the gRPC service `Membership`.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct MembershipService {
    pub config: Arc<Config>,
    pub data: Arc<DataDir>,
    pub registry: Arc<Registry>,
    pub membership: Arc<holdfast_controller::membership::Membership>,
    pub gossip: Arc<Gossip>,
    pub tls: Arc<NodeTls>,
    pub access: Arc<Access>,
    pub replicas: Arc<Replicas>,
}

#[tonic::async_trait]
impl Membership for MembershipService {
    async fn join(&self, request: Request<JoinRequest>) -> Reply<JoinResponse> {
        // Redirect to the peer port: only that port checks node certificates, and a joining node has no user.
        if self.tls.peers.is_required() || self.access.policies.may_be_enabled() {
            Caller::of(request.extensions()).is_about("sent to the peer port");
            return Ok(Response::new(JoinResponse {
                ask_at: self.config.node.advertise_peer_url.clone(),
                ..JoinResponse::default()
            }));
        }
        if let Some(member) = &request.get_ref().member {
            Caller::of(request.extensions()).is_about(&member.peer_url);
        }
        self.gossip
            .answer_join(request.get_ref())
            .await
            .map(Response::new)
    }

    async fn list_members(&self, _: Request<ListMembersRequest>) -> Reply<ListMembersResponse> {
        self.membership
            .list()
            .await
            .map(Response::new)
            .map_err(status::membership)
    }

    async fn add_member(&self, request: Request<AddMemberRequest>) -> Reply<AddMemberResponse> {
        let deadline = deadline::of_step(request.metadata());
        let AddMemberRequest { name, peer_url, .. } = request.get_ref();
        let role = request.get_ref().role();
        Caller::of(request.extensions()).is_about(peer_url);
        let member = match self
            .membership
            .add(name, peer_url, (MemberState::Active, role), false, deadline)
            .await
        {
            // A retried request finds the member that its first attempt added. That member may have started by now.
            Err(error @ MembershipError::Rule(RuleError::Taken { id, .. })) => {
                let member = self.registry.members.now().member(id).cloned();
                let is_same = |member: &holdfast_proto::v1::Member| {
                    member.peer_url == peer_url.trim_end_matches('/')
                        && (member.has_started() || member.role() == role)
                        && (name.is_empty() || member.name == *name)
                };
                member.filter(is_same).ok_or(error)
            }
            added => added,
        };
        Ok(Response::new(AddMemberResponse {
            member: Some(member.map_err(status::membership)?),
        }))
    }

    async fn drain_member(
        &self,
        request: Request<DrainMemberRequest>,
    ) -> Reply<DrainMemberResponse> {
        let deadline = deadline::of_step(request.metadata());
        let DrainMemberRequest { id, cancel, force } = *request.get_ref();
        Caller::of(request.extensions()).is_about(format_args!("member {id}"));
        let state = if cancel {
            MemberState::Active
        } else {
            MemberState::Draining
        };
        let identity = &Caller::of(request.extensions()).identity;
        let is_root = self.access.policies.known().check_root(identity).is_ok();
        self.membership
            .set_state(id, is_root, state, force, deadline)
            .await
            .map_err(status::membership)?;
        Ok(Response::new(DrainMemberResponse {}))
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> Reply<RemoveMemberResponse> {
        let deadline = deadline::of_step(request.metadata());
        let RemoveMemberRequest { id, force } = *request.get_ref();
        Caller::of(request.extensions()).is_about(format_args!("member {id}"));
        match self
            .membership
            .set_state(id, true, MemberState::Leaving, force, deadline)
            .await
        {
            Err(MembershipError::Rule(RuleError::NotFound(_)))
                if (1..self.registry.members.now().next_id).contains(&id) => {}
            removed => removed.map_err(status::membership)?,
        }
        Ok(Response::new(RemoveMemberResponse {}))
    }

    async fn plan_departure(
        &self,
        request: Request<PlanDepartureRequest>,
    ) -> Reply<PlanDepartureResponse> {
        let deadline = deadline::of_step(request.metadata());
        let asked = request.get_ref();
        let state = if asked.is_removal {
            MemberState::Leaving
        } else {
            MemberState::Draining
        };
        let identity = &Caller::of(request.extensions()).identity;
        let is_root = self.access.policies.known().check_root(identity).is_ok();
        let effects = self
            .membership
            .plan_departure(asked.id, is_root, state, asked.force, deadline)
            .await
            .map_err(status::membership)?;
        Ok(Response::new(PlanDepartureResponse { effects }))
    }

    async fn list_events(&self, request: Request<ListEventsRequest>) -> Reply<ListEventsResponse> {
        if let Some(system) = self.registry.system() {
            // Another node may have acknowledged a cluster event that this node has not applied yet.
            self.replicas.leader(&system).await;
        }
        let paused_for = self.registry.paused_for().unwrap_or_default();
        Ok(Response::new(ListEventsResponse {
            events: self
                .membership
                .events(request.get_ref().since_ms)
                .map_err(status::membership)?,
            paused_for_ms: u64::try_from(paused_for.as_millis()).unwrap_or(u64::MAX),
        }))
    }

    async fn pause_autopilot(
        &self,
        request: Request<PauseAutopilotRequest>,
    ) -> Reply<PauseAutopilotResponse> {
        let time = Duration::from_millis(request.get_ref().for_ms);
        self.membership
            .pause(time, deadline::of_step(request.metadata()))
            .await
            .map_err(status::membership)?;
        Ok(Response::new(PauseAutopilotResponse {}))
    }

    async fn list_features(&self, _: Request<ListFeaturesRequest>) -> Reply<ListFeaturesResponse> {
        let roster = self.registry.members.now();
        let features = features::ALL.iter().map(|(name, description)| Feature {
            name: (*name).to_owned(),
            description: (*description).to_owned(),
            is_enabled: roster.has_feature(name),
        });
        Ok(Response::new(ListFeaturesResponse {
            features: features.collect(),
            version: build::VERSION.to_owned(),
            data_format: self.data.identity().format(),
            data_format_max: FORMAT,
        }))
    }

    async fn enable_feature(
        &self,
        request: Request<EnableFeatureRequest>,
    ) -> Reply<EnableFeatureResponse> {
        let (name, mut names) = (&request.get_ref().name, features::names());
        Caller::of(request.extensions()).is_about(format_args!("feature {name}"));
        let Some(at) = names.iter().position(|known| known == name) else {
            return Err(status::bad_argument(format_args!(
                "there is no such feature; there are: {}",
                names.join(", ")
            )));
        };
        names.truncate(at + 1);
        if !self.registry.members.now().has_feature(name) {
            let deadline = deadline::of_step(request.metadata());
            enable_features(&self.gossip, &self.data, &names, deadline).await?;
        }
        Ok(Response::new(EnableFeatureResponse {}))
    }
}
