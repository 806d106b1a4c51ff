//! Tests of links that fail while every node runs. A majority is connected, so its clients must be served.

use std::{sync::Arc, time::Duration};

use holdfast_client::Client;
use holdfast_links::{LinkFault, LinkState};
use holdfast_proto::v1::KeyspaceSettings;
use holdfast_server::config::Role;
use rand::{Rng, rngs::StdRng};

use crate::{
    distance::{route_dials_through, route_through},
    elsewhere::{ORDERS, only_through},
    harness::{Cluster, PATIENCE, run, until},
    protocol::requests::with_replicas,
};

/// Starts three nodes with node 1 as the leader. Returns the links from node 1 to the nodes 2 and 3.
pub async fn start(rng: &mut StdRng, role_of_third: Role) -> (Cluster, [Arc<LinkState>; 2]) {
    let (mut cluster, links) = (Cluster::down(rng, |_| {}), <[Arc<LinkState>; 2]>::default());
    cluster
        .node_mut(3)
        .configure(|it| it.node.role = role_of_third);
    for (other, link) in (2..).zip(&links) {
        route_through(&mut cluster, 1, other, link).await;
    }
    cluster.start_all_and_wait().await;
    cluster.make_leader(1).await;
    (cluster, links)
}

async fn until_written(client: &Client, value: &[u8]) {
    until("a write", PATIENCE, async || {
        let put = client.put("key", value.to_vec()).await;
        put.map_err(|error| error.to_string())
    })
    .await;
}

pub fn cut() -> LinkFault {
    LinkFault {
        cut: true,
        ..Default::default()
    }
}

fn wrong_mtu() -> LinkFault {
    LinkFault {
        packet_bytes_max: 4_000,
        ..Default::default()
    }
}

/// Returns a value that is too large for a link with the fault [`wrong_mtu`], even when it is compressed.
fn large_value(rng: &mut StdRng) -> Vec<u8> {
    let mut value = vec![0; 8_000];
    rng.fill_bytes(&mut value);
    value
}

#[test]
fn the_node_that_reaches_all_takes_over_when_one_link_is_down() {
    run(async |rng| {
        let (cluster, links) = start(rng, Role::Keep).await;
        let client = cluster.stock_client(2).await;
        links[0].set(cut());
        until_written(&client, b"through node 2").await;
        until("node 3 as the leader", PATIENCE, async || {
            let leader = cluster.node(3).default_group().await.leader;
            (leader == 3)
                .then_some(())
                .ok_or(format!("node {leader} leads"))
        })
        .await;
    });
}

#[test]
fn a_node_whose_firewall_lets_no_connection_in_passes_requests_on() {
    run(async |rng| {
        let (mut cluster, inbound) = (Cluster::down(rng, |_| {}), Arc::default());
        for from in [1, 2] {
            route_dials_through(&mut cluster, from, 3, &inbound).await;
        }
        cluster.start_all_and_wait().await;
        cluster.make_leader(1).await;
        let (other, closed) = (cluster.stock_client(1).await, cluster.stock_client(3).await);
        let mut watch = closed.watch("watched").await.unwrap();
        inbound.set(cut());
        until_written(&closed, b"through node 3").await;
        other.put("watched", "new").await.unwrap();
        let read = closed.get("watched").first().await.unwrap();
        assert_eq!(read.unwrap().value, "new");
        assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
    });
}

async fn check_detour(rng: &mut StdRng, between_sites: LinkFault) {
    let (cluster, links) = start(rng, Role::Arbiter).await;
    let clients = [cluster.stock_client(1).await, cluster.stock_client(2).await];
    links[0].set(between_sites);
    for client in &clients {
        let value = large_value(rng);
        until_written(client, &value).await;
        assert_eq!(client.get("key").await.unwrap().kvs[0].value, value);
    }
}

/// Four nodes, of which node 4 has no replica of the keyspace. Node 1 leads the keyspace, and is nearest to node 4.
struct Outsider {
    cluster: Cluster,
    client: Client,
    client_of_leader: Client,
    link_to_leader: Arc<LinkState>,
}

impl Outsider {
    async fn start(rng: &mut StdRng) -> Self {
        let mut cluster = Cluster::new(rng, 4, |_| {});
        let [link_to_leader, far] = <[Arc<LinkState>; 2]>::default();
        far.set(LinkFault::distance(Duration::from_millis(20)));
        for (node, link) in [(1, &link_to_leader), (2, &far), (3, &far)] {
            route_through(&mut cluster, 4, node, link).await;
        }
        cluster.start_all_and_wait().await;
        let zones = [1, 2, 3].map(|id| cluster.node(id).config.node.zone.clone());
        let settings = KeyspaceSettings {
            home: zones[0].clone(),
            zones: zones.to_vec(),
            ..with_replicas(3)
        };
        let operator = cluster.client(1).await;
        let created = operator.create_keyspace(ORDERS, settings).await.unwrap();
        assert_eq!(created.keyspace.unwrap().voters, [1, 2, 3]);
        let [client_of_leader, client] = [1, 4].map(|id| only_through(cluster.node(id)));
        client_of_leader.admin().transfer_leader(1).await.unwrap();
        until_written(&client, b"small").await;
        Self {
            cluster,
            client,
            client_of_leader,
            link_to_leader,
        }
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_node_without_a_replica_forwards_around_a_link_that_drops_large_packets() {
        run(async |rng| {
            let outsider = Outsider::start(rng).await;
            outsider.link_to_leader.set(wrong_mtu());
            let value = large_value(rng);
            // This client gives up before the stuck connection breaks, after which another replica would be tried anyway.
            let client = outsider.client.with_timeout(Duration::from_secs(1));
            until("ten writes in a row", PATIENCE, async || {
                for _ in 0..10 {
                    let put = client.put("key", value.clone()).await;
                    put.map_err(|error| error.to_string())?;
                }
                Ok::<_, String>(())
            })
            .await;
            let read = outsider.client.get("key").await.unwrap();
            assert_eq!(read.kvs[0].value, value);
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_node_without_a_replica_relays_a_watch_around_a_link_that_drops_large_packets() {
        run(async |rng| {
            let outsider = Outsider::start(rng).await;
            let mut watch = outsider.client.watch("watched").await.unwrap();
            outsider.link_to_leader.set(wrong_mtu());
            let value = large_value(rng);
            let put = outsider.client_of_leader.put("watched", value.clone());
            put.await.unwrap();
            let response = tokio::time::timeout(PATIENCE, watch.message()).await;
            let response = response.expect("an event").unwrap().unwrap();
            assert_eq!(response.events[0].kv.as_ref().unwrap().value, value);
            // A new relay can miss the bad link by luck. So check that the node has found it.
            let found = ["carries heartbeats, but no large messages"];
            outsider.cluster.until_logged(4, 0, &found).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_leader_that_drops_large_packets_is_replaced_and_status_names_its_links() {
        run(async |rng| {
            let (cluster, links) = start(rng, Role::Keep).await;
            let client = cluster.stock_client(2).await;
            for link in &links {
                link.set(wrong_mtu());
            }
            until_written(&client, &large_value(rng)).await;

            let names_link = async || {
                let overview = client.placement_overview().await;
                let keyspaces = overview.map_err(|error| error.to_string())?.keyspaces;
                let mut risks = keyspaces.iter().flat_map(|keyspace| &keyspace.risks);
                Ok::<_, String>(
                    risks.any(|risk| risk.contains("nodes 1 and 2 drops large packets")),
                )
            };
            for (is_broken, what) in [(true, "the risk"), (false, "the end of the risk")] {
                until(what, PATIENCE, async || {
                    let is_right = names_link().await? == is_broken;
                    is_right.then_some(()).ok_or("not yet".to_owned())
                })
                .await;
                links.iter().for_each(|link| link.set(LinkFault::default()));
            }
        });
    }

    #[test]
    #[ignore = "slow"]
    fn both_sites_serve_while_only_the_arbiter_connects_them() {
        run(async |rng| check_detour(rng, cut()).await);
    }

    #[test]
    #[ignore = "slow"]
    fn both_sites_serve_while_only_the_arbiter_carries_large_packets() {
        run(async |rng| check_detour(rng, wrong_mtu()).await);
    }

    #[test]
    #[ignore = "slow"]
    fn a_site_without_the_leader_writes_although_its_nodes_are_nearer_than_the_arbiter() {
        run(async |rng| {
            let mut cluster = Cluster::new(rng, 5, |_| {});
            cluster
                .node_mut(5)
                .configure(|it| it.node.role = Role::Arbiter);
            let [between_sites, to_arbiter] = <[Arc<LinkState>; 2]>::default();
            to_arbiter.set(LinkFault::distance(Duration::from_millis(10)));
            for node in [3, 4] {
                route_through(&mut cluster, node, 1, &between_sites).await;
                route_through(&mut cluster, node, 2, &between_sites).await;
                route_through(&mut cluster, node, 5, &to_arbiter).await;
            }
            cluster.start_all_and_wait().await;
            cluster.make_leader(1).await;
            let client = cluster.stock_client(3).await;
            between_sites.set(cut());
            until_written(&client, b"through the arbiter").await;
        });
    }
}
