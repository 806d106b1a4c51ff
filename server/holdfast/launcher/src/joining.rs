//! Adds nodes to a running cluster, and waits for changes of its membership.

use holdfast_config::{Config, Rejoin};
use holdfast_proto::v1::{
    ListEventsRequest, ListMembersRequest, ListMembersResponse, MemberStatus,
    membership_client::MembershipClient,
};
use holdfast_testing::wait::{PATIENCE, holds_in, until};
use rand::rngs::StdRng;
use tonic::transport::Channel;

use crate::{Cluster, Node, free_ports, within};

/// Keeps a node that has lost its data from rejoining the cluster.
pub fn never_rejoin(config: &mut Config) {
    config.node.rejoin = Rejoin::Never;
}

impl Node {
    /// Returns a client of `holdfast.v1.Membership`.
    pub fn membership(&self) -> MembershipClient<Channel> {
        MembershipClient::new(self.channel())
    }

    /// Asks the node for the members of its cluster.
    pub async fn members(&self) -> Result<ListMembersResponse, String> {
        let mut membership = self.membership();
        let listed = within(PATIENCE, membership.list_members(ListMembersRequest {})).await;
        listed.map_err(|status| format!("node {}: {status}", self.id))
    }

    /// Finds the latest member that has this node's peer address.
    pub fn find_in<'a>(&self, listed: &'a ListMembersResponse) -> Option<&'a MemberStatus> {
        let is_here =
            |status: &&MemberStatus| status.member.as_ref().unwrap().peer_url == self.peer_url();
        listed.members.iter().rfind(is_here)
    }

    /// Deletes the data directory of a stopped node.
    pub fn wipe(&self) {
        std::fs::remove_dir_all(self.data_dir()).unwrap();
    }

    /// Waits until the node lists an event of this kind that contains `text`.
    pub async fn until_event(&self, kind: &str, text: &str) {
        until(&format!("an event {kind}: {text}"), PATIENCE, async || {
            let (mut membership, request) = (self.membership(), ListEventsRequest::default());
            let listed = within(PATIENCE, membership.list_events(request)).await;
            let events = listed.map_err(|status| status.to_string())?.events;
            let found = events
                .iter()
                .any(|event| event.kind == kind && event.text.contains(text));
            holds_in(found, events)
        })
        .await;
    }
}

impl Cluster {
    /// Adds a node that will join when it is started. Returns its number in this cluster, which stays the same
    /// whatever member ids it gets.
    pub fn add_node(&mut self, rng: &mut StdRng, zone: &str) -> u64 {
        let (number, ports) = (self.nodes.len() as u64 + 1, free_ports(rng, 2));
        let mut config = self.nodes[0].config.clone();
        config.node.id = 0;
        config.node.zone = zone.to_owned();
        config.node.data_dir = self.dir().join(format!("node-{number}"));
        config.node.client_addr.set_port(ports[0]);
        config.node.peer_addr.set_port(ports[1]);
        config.cluster.members.clear();
        config.cluster.join = self.nodes.iter().map(Node::client_url).collect();
        let mut node = Node::new(config);
        node.id = number;
        self.nodes.push(node);
        number
    }

    /// Waits until placement is done, and exactly these member ids vote in `system` and `default`.
    pub async fn until_voters(&self, asked: u64, wanted: &[u64]) -> ListMembersResponse {
        let what = format!("the voters are {wanted:?}");
        until(&what, PATIENCE, async || {
            let listed = self.node(asked).members().await?;
            let is_right = ["system", "default"].iter().all(|keyspace| {
                let voters = listed.members.iter().filter(|status| {
                    let mut replicas = status.replicas.iter();
                    replicas.any(|it| it.keyspace == *keyspace && it.is_voter)
                });
                let ids = voters.map(|status| status.member.as_ref().unwrap().id);
                ids.eq(wanted.iter().copied())
            });
            holds_in(listed.is_settled && is_right, &listed).map(|()| listed)
        })
        .await
    }
}
