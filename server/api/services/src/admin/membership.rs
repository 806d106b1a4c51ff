//! The Membership service: members, events, the pause of automatic actions, and features.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_controller::membership::MembershipError;
use holdfast_identity::FORMAT;
use holdfast_keyspace::roster::{changes::RuleError, features};
use holdfast_proto::v1::{
    AddMemberRequest, AddMemberResponse, DrainMemberRequest, DrainMemberResponse,
    EnableFeatureRequest, EnableFeatureResponse, Feature, JoinRequest, JoinResponse,
    ListEventsRequest, ListEventsResponse, ListFeaturesRequest, ListFeaturesResponse,
    ListMembersRequest, ListMembersResponse, MemberState, PauseAutopilotRequest,
    PauseAutopilotResponse, RemoveMemberRequest, RemoveMemberResponse, Roster,
    membership_server::Membership,
};
use tonic::{Request, Response, Status};

use super::keyspaces;
use crate::{
    access::Caller,
    context::{self, ServiceContext},
    etcd::version,
    status::{self, Reply},
};

pub(crate) struct MembershipService(pub(crate) Arc<ServiceContext>);

/// Converts a membership error to a gRPC status.
pub(crate) fn refused(error: MembershipError) -> Status {
    let why = format!("holdfast: {error}");
    match error {
        MembershipError::Registry(error) => status::registry(error),
        MembershipError::Rule(RuleError::Invalid(..)) | MembershipError::PauseTooLong => {
            Status::invalid_argument(why)
        }
        MembershipError::Rule(RuleError::NotFound(_)) => Status::not_found(why),
        MembershipError::NeedsRoot(_) | MembershipError::LastCopy(_) => {
            Status::permission_denied(why)
        }
        MembershipError::Leaderless(_) => status::not_served(error),
        _ => Status::failed_precondition(why),
    }
}

impl MembershipService {
    /// Enables the named features if every node supports the last one in the list.
    pub(crate) async fn enable(&self, names: &[String], deadline: Instant) -> Result<(), Status> {
        let initial = self
            .poll_nodes(names.last().map_or("", String::as_str))
            .await?;
        let enabled = self.0.membership.enable(names, &initial, deadline).await;
        enabled.map_err(refused)
    }

    /// Checks that every node supports a feature. Returns the member list, with the id of each node's data directory
    /// (its incarnation) filled in.
    async fn poll_nodes(&self, feature: &str) -> Result<Roster, Status> {
        let context = &self.0;
        let mut roster = (*context.registry.members.now()).clone();
        for id in roster.nodes().map(|member| member.id).collect::<Vec<_>>() {
            let incarnation = if id == context.config.node.id {
                context.data.identity().incarnation
            } else {
                let refusal = |why: &dyn std::fmt::Display| {
                    Status::failed_precondition(format!(
                        "holdfast: node {id} does not confirm that it knows the feature {feature}: {why}. Every node must \
                     be up and upgraded"
                    ))
                };
                let news = context
                    .gossip
                    .exchange_with(id, roster.version)
                    .await
                    .map_err(|error| refusal(&error))?;
                if !news.features.iter().any(|known| known == feature) {
                    return Err(refusal(&"it runs an older version"));
                }
                // A node that has lost its data also answers. Prefer the recorded incarnation, because the member id
                // belongs to the original data directory.
                context.data.known_peer(id).unwrap_or(news.incarnation)
            };
            let members = roster.members.iter_mut();
            members
                .filter(|member| member.id == id)
                .for_each(|member| member.incarnation = incarnation);
        }
        Ok(roster)
    }
}

#[tonic::async_trait]
impl Membership for MembershipService {
    async fn join(&self, request: Request<JoinRequest>) -> Reply<JoinResponse> {
        // Redirect to the peer port: only that port checks node certificates, and a joining node has no user.
        if self.0.tls.peers.is_required() || self.0.access.policies.may_be_enabled() {
            Caller::of(request.extensions()).is_about("sent to the peer port");
            return Ok(Response::new(JoinResponse {
                ask_at: self.0.config.node.advertise_peer_url.clone(),
                ..JoinResponse::default()
            }));
        }
        if let Some(member) = &request.get_ref().member {
            Caller::of(request.extensions()).is_about(&member.peer_url);
        }
        self.0
            .gossip
            .answer_join(request.get_ref())
            .await
            .map(Response::new)
    }

    async fn list_members(&self, _: Request<ListMembersRequest>) -> Reply<ListMembersResponse> {
        self.0
            .membership
            .list()
            .await
            .map(Response::new)
            .map_err(refused)
    }

    async fn add_member(&self, request: Request<AddMemberRequest>) -> Reply<AddMemberResponse> {
        let deadline = context::deadline(request.metadata());
        let AddMemberRequest { name, peer_url, .. } = request.get_ref();
        let role = request.get_ref().role();
        Caller::of(request.extensions()).is_about(peer_url);
        let member = match self
            .0
            .membership
            .add(name, peer_url, (MemberState::Active, role), false, deadline)
            .await
        {
            // A retried request finds the member that its first attempt added. That member may have started by now.
            Err(error @ MembershipError::Rule(RuleError::Taken { id, .. })) => {
                let member = self.0.registry.members.now().member(id).cloned();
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
            member: Some(member.map_err(refused)?),
        }))
    }

    async fn drain_member(
        &self,
        request: Request<DrainMemberRequest>,
    ) -> Reply<DrainMemberResponse> {
        let deadline = context::deadline(request.metadata());
        let DrainMemberRequest { id, cancel, force } = *request.get_ref();
        Caller::of(request.extensions()).is_about(format_args!("member {id}"));
        let state = if cancel {
            MemberState::Active
        } else {
            MemberState::Draining
        };
        let identity = &Caller::of(request.extensions()).identity;
        let is_root = self.0.access.policies.known().check_root(identity).is_ok();
        self.0
            .membership
            .set_state(id, is_root, state, force, deadline)
            .await
            .map_err(refused)?;
        Ok(Response::new(DrainMemberResponse {}))
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> Reply<RemoveMemberResponse> {
        let deadline = context::deadline(request.metadata());
        let RemoveMemberRequest { id, force } = *request.get_ref();
        Caller::of(request.extensions()).is_about(format_args!("member {id}"));
        match self
            .0
            .membership
            .set_state(id, true, MemberState::Leaving, force, deadline)
            .await
        {
            Err(MembershipError::Rule(RuleError::NotFound(_)))
                if (1..self.0.registry.members.now().next_id).contains(&id) => {}
            removed => removed.map_err(refused)?,
        }
        Ok(Response::new(RemoveMemberResponse {}))
    }

    async fn list_events(&self, request: Request<ListEventsRequest>) -> Reply<ListEventsResponse> {
        if let Some(system) = self.0.registry.system() {
            // Another node may have confirmed an event before this one has applied it.
            self.0.leader(&system).await;
        }
        let paused_for = self.0.registry.paused_for().unwrap_or_default();
        Ok(Response::new(ListEventsResponse {
            events: self
                .0
                .membership
                .events(request.get_ref().since_ms)
                .map_err(refused)?,
            paused_for_ms: u64::try_from(paused_for.as_millis()).unwrap_or(u64::MAX),
        }))
    }

    async fn pause_autopilot(
        &self,
        request: Request<PauseAutopilotRequest>,
    ) -> Reply<PauseAutopilotResponse> {
        let time = Duration::from_millis(request.get_ref().for_ms);
        self.0
            .membership
            .pause(time, context::deadline(request.metadata()))
            .await
            .map_err(refused)?;
        Ok(Response::new(PauseAutopilotResponse {}))
    }

    async fn list_features(&self, _: Request<ListFeaturesRequest>) -> Reply<ListFeaturesResponse> {
        let roster = self.0.registry.members.now();
        let features = features::ALL.iter().map(|(name, description)| Feature {
            name: (*name).to_owned(),
            description: (*description).to_owned(),
            is_enabled: roster.has_feature(name),
        });
        Ok(Response::new(ListFeaturesResponse {
            features: features.collect(),
            version: version::HOLDFAST.to_owned(),
            data_format: self.0.data.identity().format(),
            data_format_max: FORMAT,
        }))
    }

    async fn enable_feature(
        &self,
        request: Request<EnableFeatureRequest>,
    ) -> Reply<EnableFeatureResponse> {
        let (name, mut names) = (&request.get_ref().name, features::names());
        let Some(at) = names.iter().position(|known| known == name) else {
            return Err(keyspaces::invalid(format_args!(
                "there is no such feature; there are: {}",
                names.join(", ")
            )));
        };
        names.truncate(at + 1);
        if !self.0.registry.members.now().has_feature(name) {
            let deadline = context::deadline(request.metadata());
            self.enable(&names, deadline).await?;
        }
        Ok(Response::new(EnableFeatureResponse {}))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::metadata::{OUTCOME, outcome};

    use super::*;

    #[test]
    fn a_refusal_during_an_election_says_that_it_had_no_effect() {
        let status = refused(MembershipError::Leaderless("orders".to_owned()));
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert_eq!(
            status.metadata().get(OUTCOME).unwrap(),
            outcome::NOT_APPENDED
        );
    }
}
