//! Questions about members, and the translation of member ids into the harness's numbers for nodes.
//!
//! A node gets a new member id when it joins again. No id is given twice, so every id that was seen is remembered.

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

/// Longest wait for a list of members. The node asks its peers, of which some may be silent.
const LISTED_WITHIN: Duration = Duration::from_secs(2);

impl Observer {
    /// Remembers that a node has answered under a member id.
    pub(super) fn learn(&self, member: u64, node: NodeId) {
        if member != 0 {
            self.nodes_of_members.lock().insert(member, node);
        }
    }

    /// The node that has, or had, a member id.
    pub fn node_of(&self, member: u64) -> Option<NodeId> {
        self.nodes_of_members.lock().get(&member).copied()
    }

    /// The nodes of these members, in order. Ids that no node was seen to have are left out.
    pub async fn nodes_of(&self, members: &[u64]) -> Vec<NodeId> {
        if members.iter().any(|id| self.node_of(*id).is_none()) {
            join_all(self.nodes.iter().map(|node| self.member_id(node.id))).await;
        }
        let mut nodes: Vec<NodeId> = members.iter().filter_map(|id| self.node_of(*id)).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// Those of `nodes` that vote in a keyspace. All of them if the cluster does not say it.
    pub async fn holders(&self, keyspace: KeyspaceId, nodes: &[NodeId]) -> Vec<NodeId> {
        let name = match keyspace {
            0 => DEFAULT_KEYSPACE.to_owned(),
            id => keyspace_name(id),
        };
        let asked = self.nodes.iter().map(|n| self.client.groups(&n.direct));
        let told = join_all(asked).await.into_iter().flatten();
        let groups = told.flat_map(|told| told.groups);
        let groups = groups.filter(|group| group.keyspace == name && !group.voters.is_empty());
        let Some(newest) = groups.max_by_key(|group| group.applied_index) else {
            return nodes.to_vec();
        };
        let mut voters = self.nodes_of(&newest.voters).await;
        voters.retain(|node| nodes.contains(node));
        voters
    }

    /// The member id under which a node answers now.
    pub async fn member_id(&self, node: NodeId) -> Option<u64> {
        let found = self.nodes.iter().find(|n| n.id == node)?;
        let client = self.client.with_timeout(OPERATOR_WAITS);
        let status = client.status(&found.direct).await.ok()?;
        let member = status.header?.member_id;
        self.learn(member, node);
        Some(member).filter(|member| *member != 0)
    }

    /// All member ids that a node has had so far, the newest last.
    pub fn known_ids(&self, node: NodeId) -> Vec<u64> {
        let known = self.nodes_of_members.lock();
        let of_node = known.iter().filter(|(_, of)| **of == node);
        of_node.map(|(member, _)| *member).collect()
    }

    /// A client of one node's service `Membership`, with a connection of its own.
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

    /// Whether the cluster keeps its members itself. Only then can nodes join, leave and heal.
    pub async fn manages_members(&self) -> bool {
        let asked = self.nodes.iter().map(async |node| {
            let mut client = self.membership(node.id, OPERATOR_WAITS)?;
            let listed = client.list_features(ListFeaturesRequest {}).await.ok()?;
            Some(listed.into_inner().features)
        });
        let mut features = join_all(asked).await.into_iter().flatten().flatten();
        features.any(|feature| feature.name == "members" && feature.is_enabled)
    }

    /// The members as one node lists them. A node that has just joined may lack keyspaces of the run, and is not believed.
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

    /// Asks `nodes` in turn until the list of one of them meets a condition. Returns that list.
    ///
    /// # Errors
    ///
    /// The deadline has passed; says what was missing last.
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
