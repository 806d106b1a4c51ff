//! Queries the cluster's members, and maps member ids to the harness's node numbers.
//!
//! A node gets a new member id when it joins again. Ids are never reused, so every id that was seen is kept.

use std::time::Duration;

use futures_util::future::join_all;
use holdfast_client::{
    DEFAULT_KEYSPACE,
    proto::v1::{
        ListFeaturesRequest, ListMembersRequest, MemberStatus, membership_client::MembershipClient,
    },
};
use tokio::time::{Instant, sleep};
use tonic::transport::Endpoint;

use super::{OPERATOR_WAITS, Observer, POLL_INTERVAL};
use crate::{
    history::{KeyspaceId, NodeId, keyspace_name},
    nemesis::member_list::{Member, Roster},
    tls::Channel,
};

/// Timeout for a member list. The node queries its peers for it, and some of them may not answer.
const LISTED_WITHIN: Duration = Duration::from_secs(2);

impl Observer {
    /// Records that `node` has used the member id `member`.
    pub(super) fn learn(&self, member: u64, node: NodeId) {
        if member != 0 {
            self.nodes_of_members.lock().insert(member, node);
        }
    }

    /// Returns the node that has or had this member id.
    pub fn node_of(&self, member: u64) -> Option<NodeId> {
        self.nodes_of_members.lock().get(&member).copied()
    }

    /// Returns the sorted nodes of these members. Unknown member ids are skipped.
    pub async fn nodes_of(&self, members: &[u64]) -> Vec<NodeId> {
        if members.iter().any(|id| self.node_of(*id).is_none()) {
            join_all(self.nodes.iter().map(|node| self.member_id(node.id))).await;
        }
        let mut nodes: Vec<NodeId> = members.iter().filter_map(|id| self.node_of(*id)).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// Returns those of `nodes` that are voters of a keyspace. Returns all of them if the cluster does not report its
    /// voters.
    pub async fn holders(&self, keyspace: KeyspaceId, nodes: &[NodeId]) -> Vec<NodeId> {
        let name = match keyspace {
            0 => DEFAULT_KEYSPACE.to_owned(),
            id => keyspace_name(id),
        };
        let asked = self
            .nodes
            .iter()
            .map(|n| self.client.admin().groups(&n.direct));
        let told = join_all(asked).await.into_iter().flatten();
        let groups = told.flat_map(|told| told.groups);
        let groups = groups.filter(|group| group.keyspace == name && !group.voters.is_empty());
        let Some(latest) = groups.max_by_key(|group| group.applied_index) else {
            return nodes.to_vec();
        };
        let mut voters = self.nodes_of(&latest.voters).await;
        voters.retain(|node| nodes.contains(node));
        voters
    }

    /// Asks a node for its current member id.
    pub async fn member_id(&self, node: NodeId) -> Option<u64> {
        let found = self.nodes.iter().find(|n| n.id == node)?;
        let client = self.client.with_timeout(OPERATOR_WAITS);
        let status = client.admin().status(&found.direct).await.ok()?;
        let member = status.header?.member_id;
        self.learn(member, node);
        Some(member).filter(|member| *member != 0)
    }

    /// Returns all member ids that a node was seen with, the latest last.
    pub fn known_ids(&self, node: NodeId) -> Vec<u64> {
        let known = self.nodes_of_members.lock();
        let of_node = known.iter().filter(|(_, of)| **of == node);
        of_node.map(|(member, _)| *member).collect()
    }

    /// Returns a client for one node's `Membership` service, on its own connection.
    pub(in crate::nemesis) fn membership(
        &self,
        node: NodeId,
        within: Duration,
    ) -> Option<MembershipClient<Channel>> {
        let address = &self.nodes.iter().find(|n| n.id == node)?.direct;
        let address = address.trim_start_matches("http://");
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let endpoint = endpoint.connect_timeout(within).timeout(within);
        Some(MembershipClient::new(crate::tls::channel(&endpoint)))
    }

    /// Returns whether the cluster has the feature `members` enabled. Only then can nodes join, leave and rejoin.
    pub async fn manages_members(&self) -> bool {
        let asked = self.nodes.iter().map(async |node| {
            let mut client = self.membership(node.id, OPERATOR_WAITS)?;
            let listed = client.list_features(ListFeaturesRequest {}).await.ok()?;
            Some(listed.into_inner().features)
        });
        let mut features = join_all(asked).await.into_iter().flatten().flatten();
        features.any(|feature| feature.name == "members" && feature.is_enabled)
    }

    /// Returns one node's member list. Returns `None` if the list lacks a keyspace of the run, as on a node that has
    /// just joined.
    pub async fn roster(&self, node: NodeId) -> Option<Roster> {
        let mut client = self.membership(node, LISTED_WITHIN)?;
        let listed = client.list_members(ListMembersRequest {}).await.ok()?;
        let listed = listed.into_inner();
        self.learn(listed.node_id, node);
        for name in self.keyspaces.iter().map(|id| keyspace_name(*id)) {
            let mut replicas = listed.members.iter().flat_map(|member| &member.replicas);
            replicas.find(|replica| replica.keyspace == name)?;
        }
        let members = listed.members.into_iter();
        Some(Roster {
            cluster_id: listed.cluster_id,
            members: members.map(|status| self.member(status)).collect(),
            leaderless: listed.leaderless,
            is_settled: listed.is_settled,
        })
    }

    fn member(&self, status: MemberStatus) -> Member {
        let member = status.member.unwrap_or_default();
        let address = member.client_url.rsplit("://").next().unwrap_or_default();
        if let Some(node) = self.nodes.iter().find(|node| node.endpoint == address) {
            self.learn(member.id, node.id);
        }
        Member {
            id: member.id,
            node: self.node_of(member.id).unwrap_or(0),
            state: member.state(),
            zone: member.zone,
            is_well: status.is_up && !status.is_degraded,
            down_ms: status.down_ms,
            replicas: status.replicas,
        }
    }

    /// Polls `nodes` in turn until the member list of one satisfies `condition`. Returns that list.
    ///
    /// # Errors
    ///
    /// The deadline has passed. The message is the last unmet condition.
    pub async fn until_listed(
        &self,
        nodes: &[NodeId],
        deadline: Instant,
        condition: impl Fn(&Roster) -> Result<(), String>,
    ) -> Result<Roster, String> {
        let mut missing = "no node lists the members".to_owned();
        for node in nodes.iter().cycle() {
            if let Some(roster) = self.roster(*node).await {
                match condition(&roster) {
                    Ok(()) => return Ok(roster),
                    Err(why) => missing = format!("node {node} says: {why}"),
                }
            }
            if Instant::now() >= deadline {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(missing)
    }
}
