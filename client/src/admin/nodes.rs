//! Asks single nodes for their status, and moves a leader.

use holdfast_proto::{
    etcdserverpb::{
        HashKvRequest, HashKvResponse, Member, MemberListRequest, MemberListResponse,
        MoveLeaderRequest, StatusRequest, StatusResponse,
    },
    v1::{
        DebugCreateGroupsRequest, DebugDropGroupsRequest, GroupsRequest, GroupsResponse, NewGroup,
        Node, NodesRequest, PeersRequest, PeersResponse, TransferLeaderRequest, WarningsRequest,
    },
};

use super::Admin;
use crate::{
    endpoint::ServerKind,
    error::{Effect, Error, ErrorKind, Result},
};

impl Admin<'_> {
    /// Returns the members of the cluster, from etcd's `MemberList` call.
    pub async fn members(self) -> Result<Vec<Member>> {
        Ok(self.member_list().await?.members)
    }

    /// Like [`members`](Self::members), but also returns the response header.
    pub async fn member_list(self) -> Result<MemberListResponse> {
        self.client
            .run(MemberListRequest { linearizable: true })
            .await
    }

    /// Returns the nodes of the cluster with their zones. etcd does not support this.
    pub async fn nodes(self) -> Result<Vec<Node>> {
        Ok(self.client.run(NodesRequest {}).await?.nodes)
    }

    /// Returns the status of the node at `endpoint`, without retries or failover.
    pub async fn status(self, endpoint: &str) -> Result<StatusResponse> {
        self.client.ask(endpoint, StatusRequest {}).await
    }

    /// Returns the hash of the data at `revision` (0 for the current one) on the node at `endpoint`, without retries or
    /// failover.
    pub async fn hash_kv(self, endpoint: &str, revision: i64) -> Result<HashKvResponse> {
        self.client.ask(endpoint, HashKvRequest { revision }).await
    }

    /// Returns the Raft groups on the node at `endpoint`, without retries or failover. etcd does not support this.
    pub async fn groups(self, endpoint: &str) -> Result<GroupsResponse> {
        self.client.ask(endpoint, GroupsRequest {}).await
    }

    /// Returns the failure detector's view of all nodes from the node at `endpoint`, without retries or failover. etcd
    /// does not support this.
    pub async fn peers(self, endpoint: &str) -> Result<PeersResponse> {
        self.client.ask(endpoint, PeersRequest {}).await
    }

    /// Returns the warnings of the node at `endpoint` for its operator, such as a certificate that expires soon.
    pub async fn warnings(self, endpoint: &str) -> Result<Vec<String>> {
        Ok(self
            .client
            .ask(endpoint, WarningsRequest {})
            .await?
            .warnings)
    }

    /// Starts Raft groups on the node at `endpoint` only. It is for tests and measurements, and the node must allow it.
    #[doc(hidden)]
    pub async fn debug_create_groups(self, endpoint: &str, groups: Vec<NewGroup>) -> Result<()> {
        let created = self
            .client
            .ask(endpoint, DebugCreateGroupsRequest { groups });
        created.await.map(drop)
    }

    /// Drops Raft groups on the node at `endpoint` only. It is for tests and measurements, and the node must allow it.
    #[doc(hidden)]
    pub async fn debug_drop_groups(self, endpoint: &str, ids: Vec<u64>) -> Result<()> {
        let dropped = self.client.ask(endpoint, DebugDropGroupsRequest { ids });
        dropped.await.map(drop)
    }

    /// Transfers the leadership of this client's keyspace to another node, and returns the id of the new leader. If
    /// `to_node` is 0, Holdfast chooses the node; etcd requires an id.
    pub async fn transfer_leader(self, to_node: u64) -> Result<u64> {
        if self.client.server_kind() != ServerKind::Etcd {
            let keyspace = self.client.keyspace_name().await?;
            return Ok(self
                .client
                .run(TransferLeaderRequest { keyspace, to_node })
                .await?
                .leader);
        }
        // etcd accepts `MoveLeader` only on the current leader, so find that node first.
        for endpoint in self.client.cluster().endpoints().iter() {
            let Ok(status) = self.status(&endpoint.url).await else {
                continue;
            };
            if status.header.is_some_and(|h| h.member_id == status.leader) {
                self.client
                    .ask(&endpoint.url, MoveLeaderRequest { target_id: to_node })
                    .await?;
                return Ok(to_node);
            }
        }
        Err(Error::new(ErrorKind::NoLeader, Effect::None))
    }
}
