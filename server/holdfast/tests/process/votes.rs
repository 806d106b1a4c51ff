//! The results of promoting and removing a member, the member list and `/readyz` all reflect whether a node votes.

use std::time::Duration;

use holdfast_proto::{
    etcdserverpb::{
        MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
        cluster_client::ClusterClient,
    },
    v1::KeyspaceSettings,
};
use holdfast_testing::ports::free_address;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tonic::{Code, Request};

use crate::{
    crashes::steps::{ensure, until_ok},
    data_directory::single_node,
    harness::{Cluster, Node, PATIENCE, run, until},
    protocol::requests::{fails, succeeds},
};

/// Gives a request the timeout that kubeadm uses.
fn brief<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(2));
    request
}

/// Returns the ids in etcd's member list, each with whether it is a learner.
async fn listed(node: &Node) -> Vec<(u64, bool)> {
    let mut etcd = ClusterClient::new(node.channel());
    let list = succeeds(etcd.member_list(MemberListRequest { linearizable: true })).await;
    let members = list.members.iter();
    members.map(|it| (it.id, it.is_learner)).collect()
}

/// Returns the number of keyspaces in which member `id` votes, as `node` sees it.
async fn votes(node: &Node, id: u64) -> usize {
    let members = node.members().await.unwrap().members.into_iter();
    let own = members.filter(|status| status.member.as_ref().unwrap().id == id);
    let replicas = own.flat_map(|status| status.replicas);
    replicas.filter(|replica| replica.is_voter).count()
}

/// Sends an HTTP probe. The error has the response, or the connection error: a node that is repairing itself closes its
/// port.
async fn probe(node: &Node, path: &str) -> Result<(), String> {
    let mut answer = String::new();
    let asked = async {
        let mut socket = TcpStream::connect(node.config.node.client_addr).await?;
        let request = format!("GET {path} HTTP/1.1\r\nConnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await?;
        socket.read_to_string(&mut answer).await
    };
    let asked = tokio::time::timeout(PATIENCE, asked).await;
    let answered = asked.expect("the node hangs");
    answered.map_err(|error| error.to_string())?;
    let is_ok = answer.starts_with("HTTP/1.1 200");
    is_ok.then_some(()).ok_or(answer)
}

async fn until_ready(node: &Node) {
    until("it is ready", PATIENCE, async || {
        probe(node, "/readyz").await
    })
    .await;
}

#[test]
fn a_cluster_that_grows_as_with_kubeadm_survives_its_founder_at_once() {
    run(async |rng| {
        let mut cluster = single_node(rng, |_| {});
        cluster.start_and_wait(1).await;
        let client = cluster.client(1).await;
        let settings = KeyspaceSettings::default();
        client.create_keyspace("orders", settings).await.unwrap();
        let orders = client.keyspace("orders").unwrap();
        orders.put("a", "1").await.unwrap();
        let mut etcd = ClusterClient::new(cluster.node(1).channel());
        for zone in ["zone-b", "zone-c"] {
            let id = cluster.add_node(rng, zone);
            let add = MemberAddRequest {
                peer_ur_ls: vec![cluster.node(id).peer_url()],
                is_learner: true,
            };
            succeeds(etcd.member_add(add)).await;
            cluster.node_mut(id).start();
            let promote = || brief(MemberPromoteRequest { id });
            until_ok("it is promoted", async || {
                etcd.member_promote(promote()).await
            })
            .await;
            assert_eq!(votes(cluster.node(1), id).await, 3);
            assert_eq!(listed(cluster.node(1)).await.pop(), Some((id, false)));
            let again = fails(etcd.member_promote(promote())).await;
            assert!(again.message().ends_with("a learner member"), "{again}");
        }
        cluster.node_mut(1).kill9();
        let client = cluster.client(2).await;
        for keyspace in ["default", "orders"] {
            let client = client.keyspace(keyspace).unwrap();
            until_ok("a write", async || client.put("b", "2").await).await;
        }
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_leaving_member_that_stops_stays_listed_while_the_other_needs_it() {
        run(async |rng| {
            let mut cluster = Cluster::start_of(rng, 2, |_| {}).await;
            let client = cluster.client(1).await;
            let mut etcd = ClusterClient::new(cluster.node(1).channel());
            // With the autopilot paused, the member stops after the request and before its votes have moved.
            client.pause_autopilot(10 * PATIENCE).await.unwrap();
            until_ok("it is to leave", async || client.remove_node(2, true).await).await;
            cluster.node_mut(2).kill9();
            until("it is seen down", PATIENCE, async || {
                let list = cluster.node(1).members().await?;
                ensure(!list.members[1].is_up, &list)
            })
            .await;
            let list = MemberListRequest {
                linearizable: false,
            };
            assert_eq!(succeeds(etcd.member_list(list)).await.members.len(), 2);
            let again = etcd.member_remove(brief(MemberRemoveRequest { id: 2 }));
            let again = again.await.unwrap_err();
            assert_ne!(again.code(), Code::NotFound, "{again}");
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_promotion_or_removal_that_has_not_moved_the_votes_fails_and_can_be_repeated() {
        run(async |rng| {
            let mut cluster = single_node(rng, |_| {});
            cluster.start_and_wait(1).await;
            let client = cluster.client(1).await;
            let mut etcd = ClusterClient::new(cluster.node(1).channel());
            let id = cluster.add_node(rng, "zone-b");
            cluster.node_mut(id).start();
            until_ready(cluster.node(id)).await;
            let (first, second) = (cluster.node(1), cluster.node(id));
            assert_eq!(listed(first).await, [(1, false), (id, true)]);

            // Pause the autopilot, so that no replica moves. This simulates the slow moves of large keyspaces.
            client.pause_autopilot(PATIENCE).await.unwrap();
            let promote = || brief(MemberPromoteRequest { id });
            let early = fails(etcd.member_promote(promote())).await;
            assert!(early.message().ends_with("in sync with leader"), "{early}");
            assert_eq!(listed(first).await, [(1, false), (id, true)]);
            assert!(probe(second, "/readyz").await.is_err());
            client.resume_autopilot().await.unwrap();
            until("it is no learner", PATIENCE, async || {
                let listed = listed(first).await;
                ensure(listed == [(1, false), (id, false)], &listed)
            })
            .await;
            succeeds(etcd.member_promote(promote())).await;

            client.pause_autopilot(PATIENCE).await.unwrap();
            let early = fails(etcd.member_remove(brief(MemberRemoveRequest { id }))).await;
            assert_eq!(early.code(), Code::Unavailable, "{early}");
            assert_eq!(listed(first).await.len(), 2);
            client.resume_autopilot().await.unwrap();
            if let Err(late) = etcd.member_remove(MemberRemoveRequest { id }).await {
                assert_eq!(late.code(), Code::NotFound, "{late}");
            }
            assert_eq!(listed(first).await, [(1, false)]);
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_node_is_ready_only_as_a_voter_that_its_peers_reach() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(1).await;
            for node in &cluster.nodes {
                until_ready(node).await;
            }
            // Create more keyspaces than placement can move at once.
            for name in ["a", "b", "c", "d"] {
                let settings = KeyspaceSettings::default();
                client.create_keyspace(name, settings).await.unwrap();
                for node in &cluster.nodes {
                    assert_eq!(probe(node, "/readyz").await, Ok(()));
                }
            }

            cluster.node_mut(3).kill9();
            cluster.node(3).wipe();
            cluster.node_mut(3).start();
            until_ready(cluster.node(3)).await;
            assert_eq!(votes(cluster.node(1), 4).await, 6);

            // The leader cannot send entries to the new address, so the node must have all entries before its address
            // changes.
            until("its former id is removed", PATIENCE, async || {
                let list = client.node_list().await.map_err(|it| it.to_string())?;
                let is_over = list.is_settled && list.members.len() == 3;
                is_over.then_some(()).ok_or(format!("{list:?}"))
            })
            .await;
            until_ready(cluster.node(3)).await;

            let (advertised, elsewhere) = (cluster.node(3).peer_url(), free_address());
            cluster.node_mut(3).stop().await;
            cluster.node_mut(3).configure(|config| {
                config.node.peer_addr = elsewhere;
                config.node.advertise_peer_url.clone_from(&advertised);
            });
            cluster.node_mut(3).start();
            let others = "/readyz?exclude=caught_up_voter";
            until("it reads", PATIENCE, async || {
                probe(cluster.node(3), others).await
            })
            .await;
            let why = probe(cluster.node(3), "/readyz").await.unwrap_err();
            assert!(why.contains("has not reached this node"), "{why}");
            for id in [1, 2] {
                assert_eq!(probe(cluster.node(id), "/readyz").await, Ok(()));
            }
        });
    }
}
