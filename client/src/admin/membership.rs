//! Changes the members of a cluster, and reads its events and features.
//!
//! The `member_*` functions use etcd's API and work with both servers. Only Holdfast supports the other functions. Each
//! of those is safe to repeat, and returns when the cluster has recorded the change. [`Admin::node_list`] shows its
//! progress.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_proto::{
    etcdserverpb::{
        MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberPromoteResponse,
        MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    },
    v1::{
        AddMemberRequest, DepartureEffect, DrainMemberRequest, EnableFeatureRequest,
        ListEventsRequest, ListEventsResponse, ListFeaturesRequest, ListFeaturesResponse,
        ListMembersRequest, ListMembersResponse, Member, MemberRole, PauseAutopilotRequest,
        PlanDepartureRequest, RemoveMemberRequest,
    },
};
use tokio::task::JoinSet;

use super::Admin;
use crate::{
    endpoint::ServerKind,
    error::{ErrorKind, Result},
    rpc::Rpc,
};

impl Admin<'_> {
    /// Returns the members with their state and their replicas, as one node sees them. Needs no quorum.
    pub async fn node_list(self) -> Result<ListMembersResponse> {
        self.read_from_upgraded(ListMembersRequest {}).await
    }

    /// Reserves a member id for the node that will join with this peer URL. `name` may be empty.
    pub async fn add_node(self, name: &str, peer_url: &str) -> Result<Member> {
        self.add_node_as(name, peer_url, MemberRole::Full).await
    }

    /// Like [`Self::add_node`], for a node with this role.
    pub async fn add_node_as(self, name: &str, peer_url: &str, role: MemberRole) -> Result<Member> {
        let request = AddMemberRequest {
            role: role.into(),
            name: name.to_owned(),
            peer_url: peer_url.to_owned(),
        };
        Ok(self.client.run(request).await?.member.unwrap_or_default())
    }

    /// Moves all replicas off a node, which stays a member.
    ///
    /// With `force`, a keyspace may survive less afterwards. A step that would lose a quorum is always refused.
    pub async fn drain_node(self, id: u64, force: bool) -> Result<()> {
        let request = DrainMemberRequest {
            id,
            cancel: false,
            force,
        };
        self.client.run(request).await.map(drop)
    }

    /// Allows replicas on a node again. This also stops a removal that has not finished.
    pub async fn cancel_drain(self, id: u64) -> Result<()> {
        let request = DrainMemberRequest {
            id,
            cancel: true,
            force: false,
        };
        self.client.run(request).await.map(drop)
    }

    /// Moves all replicas off a node, and then removes it. `force` is as in [`drain_node`](Self::drain_node).
    pub async fn remove_node(self, id: u64, force: bool) -> Result<()> {
        self.client
            .run(RemoveMemberRequest { id, force })
            .await
            .map(drop)
    }

    /// Returns what a drain or a removal would do to each affected keyspace, or fails as that call would. Changes
    /// nothing.
    pub async fn plan_departure(
        self,
        request: PlanDepartureRequest,
    ) -> Result<Vec<DepartureEffect>> {
        Ok(self.read_from_upgraded(request).await?.effects)
    }

    /// Returns the events that the cluster has kept, oldest first, optionally only from the time `since`. Needs no
    /// quorum.
    pub async fn events(self, since: Option<SystemTime>) -> Result<ListEventsResponse> {
        let since = since.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let since_ms = since.map_or(0, millis);
        self.read_from_upgraded(ListEventsRequest { since_ms })
            .await
    }

    /// Stops the automatic actions of the cluster for this time. It replaces an earlier pause.
    pub async fn pause_autopilot(self, time: Duration) -> Result<()> {
        // Send at least 1 ms, because 0 would resume the autopilot.
        let for_ms = millis(time).max(1);
        self.client
            .run(PauseAutopilotRequest { for_ms })
            .await
            .map(drop)
    }

    /// Ends a pause of the automatic actions.
    pub async fn resume_autopilot(self) -> Result<()> {
        let request = PauseAutopilotRequest { for_ms: 0 };
        self.client.run(request).await.map(drop)
    }

    /// Returns the features and the data format of the node at `endpoint`, without retries or failover.
    pub async fn features(self, endpoint: &str) -> Result<ListFeaturesResponse> {
        self.client.ask(endpoint, ListFeaturesRequest {}).await
    }

    /// Enables a feature and those listed before it. This cannot be undone.
    pub async fn enable_feature(self, name: &str) -> Result<()> {
        let name = name.to_owned();
        self.client
            .run(EnableFeatureRequest { name })
            .await
            .map(drop)
    }

    /// Adds a member with etcd's `MemberAdd`. A learner does not vote until [`member_promote`](Self::member_promote).
    pub async fn member_add(
        self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<MemberAddResponse> {
        let request = MemberAddRequest {
            peer_ur_ls: peer_urls,
            is_learner,
        };
        self.client.run(request).await
    }

    /// Removes a member with etcd's `MemberRemove`.
    pub async fn member_remove(self, id: u64) -> Result<MemberRemoveResponse> {
        self.client.run(MemberRemoveRequest { id }).await
    }

    /// Changes the peer URLs of a member with etcd's `MemberUpdate`.
    pub async fn member_update(
        self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<MemberUpdateResponse> {
        let request = MemberUpdateRequest {
            id,
            peer_ur_ls: peer_urls,
        };
        self.client.run(request).await
    }

    /// Makes a learner a voter with etcd's `MemberPromote`.
    pub async fn member_promote(self, id: u64) -> Result<MemberPromoteResponse> {
        self.client.run(MemberPromoteRequest { id }).await
    }

    /// Runs a read that older nodes do not support. If it reaches such a node during an upgrade, it tries all
    /// endpoints.
    pub(super) async fn read_from_upgraded<R: Rpc>(self, request: R) -> Result<R::Response> {
        let error = match self.client.run(request.clone()).await {
            Err(error)
                if matches!(error.kind(), ErrorKind::Unsupported(_))
                    && self.client.server_kind() == ServerKind::Holdfast =>
            {
                error
            }
            result => return result,
        };
        let mut asked = JoinSet::new();
        for endpoint in self.client.endpoints() {
            let (client, request) = (self.client.clone(), request.clone());
            asked.spawn(async move { client.ask(&endpoint.url, request).await });
        }
        while let Some(answer) = asked.join_next().await {
            if let Ok(Ok(response)) = answer {
                return Ok(response);
            }
        }
        Err(error)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
