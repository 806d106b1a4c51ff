//! Nodes that join a running cluster, and waits for what the cluster says about its members.

use holdfast_proto::v1::{
    ListEventsRequest, ListMembersRequest, ListMembersResponse, MemberStatus,
    membership_client::MembershipClient,
};
use holdfast_server::config::{Config, Rejoin};
use rand::rngs::StdRng;
use tonic::transport::Channel;

use super::{Cluster, Node, PATIENCE, free_ports, until, within};

/// Settings for tests of a node that has lost data, and is not to heal.
pub fn never_rejoin(config: &mut Config) {
    config.node.rejoin = Rejoin::Never;
}

impl Node {
    pub fn membership(&self) -> MembershipClient<Channel> {
        MembershipClient::new(self.channel.clone())
    }

    pub async fn members(&self) -> Result<ListMembersResponse, String> {
        let listed = within(
            PATIENCE,
            self.membership().list_members(ListMembersRequest {}),
        )
        .await;
        listed.map_err(|status| format!("node {}: {status}", self.id))
    }

    /// The member at this node's address.
    pub fn find_in<'a>(&self, listed: &'a ListMembersResponse) -> Option<&'a MemberStatus> {
        let is_here =
            |status: &&MemberStatus| status.member.as_ref().unwrap().peer_url == self.peer_url();
        listed.members.iter().rfind(is_here)
    }

    /// Deletes the data directory of a node that does not run.
    pub fn wipe(&self) {
        std::fs::remove_dir_all(self.data_dir()).unwrap();
    }

    /// Waits until an event of this kind has this text in it.
    pub async fn until_event(&self, kind: &str, text: &str) {
        until(&format!("an event {kind}: {text}"), PATIENCE, async || {
            let listed = within(
                PATIENCE,
                self.membership().list_events(ListEventsRequest::default()),
            )
            .await;
            let events = listed.map_err(|status| status.to_string())?.events;
            let found = events
                .iter()
                .any(|event| event.kind == kind && event.text.contains(text));
            found.then_some(()).ok_or_else(|| format!("{events:#?}"))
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
        until(
            &format!("the voters are {wanted:?}"),
            PATIENCE,
            async || {
                let listed = self.node(asked).members().await?;
                let is_right = ["system", "default"].iter().all(|keyspace| {
                    let votes = |status: &&MemberStatus| {
                        status
                            .replicas
                            .iter()
                            .any(|r| r.keyspace == *keyspace && r.is_voter)
                    };
                    let voters = listed.members.iter().filter(votes);
                    voters
                        .map(|status| status.member.as_ref().unwrap().id)
                        .eq(wanted.iter().copied())
                });
                if listed.is_settled && is_right {
                    Ok(listed)
                } else {
                    Err(format!("{listed:?}"))
                }
            },
        )
        .await
    }
}
