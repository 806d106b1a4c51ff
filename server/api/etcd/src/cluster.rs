//! etcd's Cluster service: lists and changes the members, with etcd's errors.
//!
//! In etcd, a change of members is one step. Here it lasts until the replicas have moved, and the responses reflect
//! that:
//!
//! - A new member is a learner until it has become a voter. Only then does a promotion succeed.
//! - A reader is always a learner, and an arbiter has no client URL. So clients that sync their endpoints use neither.
//! - A removed member is listed while a quorum counts on its vote. Only after that does the removal succeed.

use std::sync::Arc;

use holdfast_api_requests::{
    caller::Caller,
    deadline::{self, before},
    forward::Forwarder,
    keyspace::{self, Replicas},
    status::{self, Reply},
};
use holdfast_consensus::group::GroupError;
use holdfast_controller::membership::{Membership, MembershipError};
use holdfast_detector::Reporter;
use holdfast_keyspace::{Registry, roster::changes::RuleError};
use holdfast_proto::{
    etcdserverpb::{
        Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
        MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
        MemberUpdateRequest, MemberUpdateResponse, ResponseHeader, cluster_server::Cluster,
    },
    v1::{self, MemberRole, MemberState},
};
use tonic::{Request, Response, Status};

use crate::limits;

/// Serves etcd's Cluster API.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct ClusterService {
    pub reporter: Reporter,
    pub registry: Arc<Registry>,
    pub membership: Arc<Membership>,
    pub forwarder: Arc<Forwarder>,
    pub replicas: Arc<Replicas>,
}

impl ClusterService {
    fn members<T>(&self, request: &Request<T>) -> Vec<Member> {
        let roster = self.registry.members.now();
        let members = roster
            .members
            .iter()
            .filter(|member| self.is_listed(member));
        let mut members = Vec::from_iter(members.map(as_in_etcd));
        for url in members.iter_mut().flat_map(|it| &mut it.client_ur_ls) {
            *url = self.replicas.listed_url(request, url);
        }
        members
    }

    fn is_listed(&self, member: &v1::Member) -> bool {
        !member.is_departing() || self.membership.is_still_needed(member.id)
    }

    /// Builds the header for a membership change. It has the keyspace's term, because clients discard a response with a
    /// lower term.
    async fn header<T: Sync>(&self, request: &Request<T>) -> Option<ResponseHeader> {
        let term = match self.replicas.replica(request).await {
            Ok(Ok(group)) => group.applied_term(),
            Ok(Err(keyspace)) => self.forwarder.header_if_known(&keyspace).await.raft_term,
            Err(_) => 0,
        };
        Some(self.replicas.header(0, term))
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Reply<MemberListResponse> {
        if Caller::of(request.extensions()).unverified.is_some() {
            // Send no header, because the caller's keyspace is unknown. If Patroni saw the higher term of another
            // keyspace, it would discard the answers of its own keyspace.
            let members = self.members(&request).into_iter().map(|member| Member {
                client_ur_ls: member.client_ur_ls,
                ..Member::default()
            });
            let (header, members) = (None, members.collect());
            return Ok(Response::new(MemberListResponse { header, members }));
        }
        let linearizable = request.get_ref().linearizable;
        let wants_leader = keyspace::wants_leader(request.metadata().as_ref());
        let term = match self.replicas.replica(&request).await {
            Ok(Ok(group)) => {
                if linearizable {
                    keyspace::linearizable(&group, deadline::of_step(request.metadata())).await?;
                }
                group.applied_term()
            }
            // This node has no replica, so a node that has one must confirm the quorum.
            Ok(Err(keyspace)) => {
                let header = if linearizable || wants_leader {
                    let deadline = deadline::of_step(request.metadata());
                    self.forwarder.header_elsewhere(&keyspace, deadline).await?
                } else {
                    self.forwarder.header_if_known(&keyspace).await
                };
                header.raft_term
            }
            // A node that still waits for its cluster knows a member list. It cannot confirm that the list is current,
            // or that a leader exists.
            Err(_) if !linearizable && !wants_leader => 0,
            Err(refused) => return Err(refused),
        };
        if linearizable {
            // The `system` keyspace has its own voters. If they have no quorum, the member list cannot have changed
            // recently, so ignore the error.
            let soon = deadline::of_step(request.metadata())
                .min(self.reporter.deadline(limits::LEADER_SILENCE_MAX));
            self.registry.read_if_connected(soon).await;
        }
        Ok(Response::new(MemberListResponse {
            // As in etcd, the header of a member list has no revision.
            header: Some(self.replicas.header(0, term)),
            members: self.members(&request),
        }))
    }

    async fn member_add(&self, request: Request<MemberAddRequest>) -> Reply<MemberAddResponse> {
        Caller::of(request.extensions()).is_about(request.get_ref().peer_ur_ls.join(","));
        let deadline = deadline::of_step(request.metadata());
        let asked = request.get_ref();
        let state = if asked.is_learner {
            MemberState::Learner
        } else {
            MemberState::Active
        };
        let url = advertised_url(&asked.peer_ur_ls)?;
        let added = self
            .membership
            .add(
                "",
                url,
                (state, MemberRole::Full),
                !asked.is_learner,
                deadline,
            )
            .await;
        Ok(Response::new(MemberAddResponse {
            member: Some(as_in_etcd(&added.map_err(refused)?)),
            header: self.header(&request).await,
            members: self.members(&request),
        }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Reply<MemberRemoveResponse> {
        Caller::of(request.extensions()).is_about(format_args!("member {}", request.get_ref().id));
        let (id, deadline) = (request.get_ref().id, deadline::of_step(request.metadata()));
        let header = self.header(&request).await;
        let roster = self.registry.members.now();
        if roster.member(id).is_some_and(|it| !self.is_listed(it)) {
            return Err(refused(RuleError::NotFound(id).into()));
        }
        let removed = self
            .membership
            .set_state(id, true, MemberState::Leaving, true, deadline);
        removed.await.map_err(refused)?;
        // Wait for the replicas to move, because scripts usually stop the node next.
        let mut rosters = self.registry.members.subscribe();
        let gone = rosters.wait_for(|roster| roster.member(id).is_none());
        let is_late = tokio::time::timeout_at(before(deadline).into(), gone)
            .await
            .is_err();
        if is_late && self.membership.is_still_needed(id) {
            // The member's removal continues in the background, and the request can be repeated.
            return Err(status::group(&GroupError::TimedOut));
        }
        Ok(Response::new(MemberRemoveResponse {
            header,
            members: self.members(&request),
        }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Reply<MemberUpdateResponse> {
        Caller::of(request.extensions()).is_about(format_args!("member {}", request.get_ref().id));
        let deadline = deadline::of_step(request.metadata());
        let url = advertised_url(&request.get_ref().peer_ur_ls)?;
        let change = |member: &mut v1::Member| url.clone_into(&mut member.peer_url);
        // Pass no peer URLs of other members. Only a node may update those, with the URLs that the members report to
        // it.
        let stated = Default::default();
        let updated = self
            .membership
            .update(request.get_ref().id, change, &stated, deadline);
        updated.await.map_err(refused)?;
        Ok(Response::new(MemberUpdateResponse {
            header: self.header(&request).await,
            members: self.members(&request),
        }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Reply<MemberPromoteResponse> {
        Caller::of(request.extensions()).is_about(format_args!("member {}", request.get_ref().id));
        let deadline = deadline::of_step(request.metadata());
        let promoted = self
            .membership
            .promote(request.get_ref().id, before(deadline), deadline);
        promoted.await.map_err(refused)?;
        Ok(Response::new(MemberPromoteResponse {
            header: self.header(&request).await,
            members: self.members(&request),
        }))
    }
}

fn as_in_etcd(member: &v1::Member) -> Member {
    let client_url = member.reported_client_url().map(str::to_owned);
    Member {
        id: member.id,
        // etcd clients treat a member without a name as not started.
        name: client_url
            .as_ref()
            .map(|_| member.name.clone())
            .unwrap_or_default(),
        peer_ur_ls: vec![member.peer_url.clone()],
        client_ur_ls: Vec::from_iter(client_url.filter(|_| member.role() != MemberRole::Arbiter)),
        is_learner: member.state() == MemberState::Learner
            || member.awaits_votes
            || member.is_reader(),
    }
}

/// Picks the peer URL that a member advertises. The member itself picks the same URL from its `--initial-cluster`.
fn advertised_url(urls: &[String]) -> Result<&str, Status> {
    let url = holdfast_config::etcd::peer_url(urls.iter().map(String::as_str).collect());
    let url = url.ok_or_else(|| Status::invalid_argument(INVALID_URLS))?;
    Ok(url.trim_end_matches('/'))
}

const INVALID_URLS: &str = "etcdserver: given member URLs are invalid";

fn refused(error: MembershipError) -> Status {
    let message = match error {
        MembershipError::Rule(RuleError::Invalid(..)) => {
            return Status::invalid_argument(INVALID_URLS);
        }
        MembershipError::Rule(RuleError::NotFound(_)) => {
            return Status::not_found("etcdserver: member not found");
        }
        MembershipError::Rule(RuleError::Taken { .. }) => "Peer URLs already exists",
        MembershipError::Rule(RuleError::LastMember(_))
        | MembershipError::QuorumLost { .. }
        | MembershipError::NoQuorum { .. } => {
            "re-configuration failed due to not enough started members"
        }
        MembershipError::NoLearner(_) => "can only promote a learner member",
        MembershipError::Behind(_) => {
            "can only promote a learner member which is in sync with leader"
        }
        other => return status::membership(other),
    };
    Status::failed_precondition(format!("etcdserver: {message}"))
}
