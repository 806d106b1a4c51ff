//! Authentication and permissions hold on every node, and for gRPC, the JSON gateway and the peer port.

mod audit;
mod default_keyspaces;
mod empty_founder;
mod ended_rights;
mod floods;
mod leases;
mod limits;
mod lost_password;
mod methods;
mod no_quorum;
mod rights;
mod stale_rights;
mod tokens;

use std::time::Duration;

use holdfast_client::{
    Client, Error, ErrorKind, Get, Op, Password, Permission, PermissionType, Put, Txn, prefix_end,
};
use holdfast_proto::{
    etcdserverpb::kv_client::KvClient,
    metadata::{self, CLIENT_ID, KEYSPACE, REQUEST_SEQ, TOKEN},
    v1::RegisterRequest,
};
use holdfast_server::config::Config;
use rand::rngs::StdRng;
use serde_json::json;
use tonic::{Code, Request};

pub use self::rights::add_holders;
use crate::{
    crashes::steps::{ensure, until_code, until_error},
    harness::{Cluster, PATIENCE, Wire, channel, run, until},
    http::client::Http,
    protocol::requests::{
        PUT, RANGE, assert_error, fails, get_request, put_request, serializable_get, succeeds,
        with_metadata, with_replicas,
    },
    tls::ports::founding_id,
};

const PASSWORD: &str = "secret";

/// Starts a cluster with authentication, and returns it with a client of `root`. `ann` may read and write the prefix
/// `a/` of `default`.
async fn start(rng: &mut StdRng, nodes: u64, settings: impl Fn(&mut Config)) -> (Cluster, Client) {
    let settings = |config: &mut Config| {
        config.auth.bcrypt_cost = 4;
        settings(config);
    };
    let cluster = Cluster::start_of(rng, nodes, settings).await;
    let root = cluster
        .connect(1, |client| client.user("root", PASSWORD).timeout(PATIENCE))
        .await;
    enable(&root).await;
    (cluster, root)
}

pub async fn enable(root: &Client) {
    root.role_add("ann").await.unwrap();
    for name in ["root", "ann"] {
        root.user_add(name, Password::Text(PASSWORD)).await.unwrap();
        root.user_grant_role(name, name).await.unwrap();
    }
    grant(root, "a/").await;
    root.auth_enable().await.unwrap();
}

async fn grant(root: &Client, prefix: &'static str) {
    let permission = Permission {
        perm_type: PermissionType::Readwrite.into(),
        key: prefix.into(),
        range_end: prefix_end(prefix.as_bytes()),
    };
    root.role_grant_permission("ann", permission).await.unwrap();
}

/// Waits until the node requires authentication, and returns a client of `user` that uses only this node.
async fn through(cluster: &Cluster, node: u64, user: &str) -> Client {
    let wire = Wire::connect(cluster.node(node)).await;
    let anonymous = async || wire.ask(RANGE, &get_request("a"), &[]).await;
    until_code(Code::InvalidArgument, anonymous).await;
    let client = Client::builder()
        .endpoints([cluster.node(node).client_url()])
        .discover(false);
    let client = client.user(user, PASSWORD).timeout(PATIENCE);
    client.connect_timeout(PATIENCE).connect().await.unwrap()
}

/// Returns a client of `ann` for the keyspace `orders` that uses only this node.
async fn ann_in_orders(cluster: &Cluster, node: u64) -> Client {
    let ann = through(cluster, node, "ann").await;
    ann.keyspace("orders").unwrap()
}

#[track_caller]
fn assert_denied<T>(result: Result<T, Error>) {
    assert_error(result, "permission denied");
}

/// Creates `orders` on three of four nodes. Returns a node with a replica and the one without.
async fn create_orders(root: &Client) -> [u64; 2] {
    let settings = with_replicas(3);
    root.create_keyspace("orders", settings).await.unwrap();
    let voters = root.describe_keyspace("orders").await.unwrap().0.voters;
    [voters[0], (1..=4).find(|id| !voters.contains(id)).unwrap()]
}

#[test]
fn a_token_works_on_every_node_until_its_password_or_its_user_goes() {
    run(async |rng| {
        let (cluster, root) = start(rng, 3, |_| {}).await;
        let wires = futures_util::future::join_all(cluster.nodes.iter().map(Wire::connect)).await;
        let until_all_answer = async |token: &str, code: Code| {
            for wire in &wires {
                until("the token is judged", PATIENCE, async || {
                    let answer = wire
                        .ask(RANGE, &get_request("a/1"), &[(TOKEN, token)])
                        .await;
                    let answered = answer.map_or_else(|status| status.code(), |()| Code::Ok);
                    ensure(answered == code, &answered)
                })
                .await;
            }
        };
        let ann = through(&cluster, 2, "ann").await;
        let mut watch = ann.watch("a/1").await.unwrap();
        let old = root.authenticate("ann", PASSWORD).await.unwrap();
        until_all_answer(&old, Code::Ok).await;
        until_all_answer(&format!("{old}x"), Code::Unauthenticated).await;
        root.user_change_password("ann", PASSWORD).await.unwrap();
        until_all_answer(&old, Code::Unauthenticated).await;
        // The client library authenticates again, and its watch misses no event.
        ann.put("a/1", "v").await.unwrap();
        assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);

        let new = root.authenticate("ann", PASSWORD).await.unwrap();
        root.user_delete("ann").await.unwrap();
        until_all_answer(&new, Code::Unauthenticated).await;
        assert!(matches!(
            watch.message().await.unwrap_err().kind(),
            ErrorKind::Denied(_)
        ));
        let wrong = Client::builder()
            .endpoints([cluster.node(1).client_url()])
            .user("root", "wrong");
        let refused = wrong.connect_timeout(PATIENCE).connect().await;
        assert_error(refused, "invalid user ID or password");
    });
}

#[test]
fn neither_the_gateway_nor_the_peer_port_nor_a_foreign_client_id_is_a_way_around() {
    run(async |rng| {
        let (cluster, root) = start(rng, 3, |_| {}).await;
        let (node, _) = (cluster.node(1), through(&cluster, 1, "ann").await);
        let mut http = Http::connect(node).await;
        let user = json!({"name": "ann", "password": PASSWORD});
        let signed_in = http.ok("/v3/auth/authenticate", user).await;
        let ann = signed_in["token"].as_str().unwrap();
        // `a/` and `b` in base64.
        for (token, key, status) in [
            ("", "YS8=", 400),
            ("x", "YS8=", 401),
            (ann, "Yg==", 403),
            (ann, "YS8=", 200),
        ] {
            http.extra = if token.is_empty() {
                ""
            } else {
                format!("Authorization: {token}\r\n").leak()
            };
            let body = json!({ "key": key }).to_string();
            let answer = http.post("/v3/kv/put", &body).await;
            assert_eq!(answer.0, status, "{answer:?}");
        }
        http.extra = "";
        assert_eq!(http.get("/health").await.0, 200);

        let of_root = root.authenticate("root", PASSWORD).await.unwrap();
        for (name, value, code) in [
            (TOKEN, &*of_root, Code::InvalidArgument),
            (metadata::CALLER, &*of_root, Code::Unauthenticated),
            (metadata::CALLER, "cm9vdA.0.AAAA", Code::Unauthenticated),
        ] {
            let mut request = Request::new(get_request("a/1"));
            let beside = request.metadata_mut();
            beside.insert(metadata::CLUSTER_ID, founding_id(node).into());
            beside.insert(metadata::NODE_ID, 2_u64.into());
            beside.insert(metadata::TO_NODE, 1_u64.into());
            beside.insert(name, value.parse().unwrap());
            let refusal = fails(KvClient::new(channel(&node.peer_url())).range(request)).await;
            assert_eq!(refusal.code(), code, "{refusal}");
        }

        let register = with_metadata(RegisterRequest {}, &[(TOKEN, &of_root)]);
        let id = succeeds(node.sessions().register(register)).await.client_id;
        let (wire, put) = (Wire::connect(node).await, put_request("a/1", ""));
        let send = async |token: &str, id: &str| {
            let metadata = [(TOKEN, token), (CLIENT_ID, id), (REQUEST_SEQ, "1")];
            wire.ask(PUT, &put, &metadata).await
        };
        send(&of_root, &id).await.unwrap();
        for id in [&*id, id.split_once('~').unwrap().0] {
            let refusal = send(ann, id).await.unwrap_err();
            assert!(
                refusal.message().contains("not given to this user"),
                "{refusal}"
            );
        }
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_permission_holds_for_keys_transactions_leases_locks_and_watches_also_without_a_replica() {
        run(async |rng| {
            let (cluster, root) = start(rng, 4, |_| {}).await;
            let (nodes, orders) = (create_orders(&root).await, root.keyspace("orders").unwrap());
            for node in nodes {
                let elsewhere = ann_in_orders(&cluster, node).await;
                assert_denied(elsewhere.get("a/1").await);
                assert_denied(elsewhere.lease_grant(60).await);
            }
            grant(&orders, "a/").await;
            let foreign = orders.lease_grant(600).await.unwrap().id;
            orders.put("b/1", "secret").lease(foreign).await.unwrap();
            for node in nodes {
                let ann = ann_in_orders(&cluster, node).await;
                let mut watch = ann.watch("a/").prefix().await.unwrap();
                let own = ann.lease_grant(600).await.unwrap().id;
                ann.put("a/1", "v").lease(own).await.unwrap();
                assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
                ann.lease_keep_alive_once(own).await.unwrap();

                assert_denied(ann.get("b/1").await);
                assert_denied(ann.get("a/").from_key().await);
                assert_denied(ann.put("b/1", "v").await);
                assert_denied(ann.delete("a").prefix().await);
                assert_denied(ann.watch("b/1").await);
                let nested =
                    Txn::new().or_else([Op::from(Get::new("a/1")), Put::new("b/1", "v").into()]);
                assert_denied(
                    ann.txn()
                        .and_then([Op::from(Get::new("a/1")), nested.into()])
                        .await,
                );
                assert_denied(ann.put("a/2", "v").lease(foreign).await);
                assert_denied(ann.lease_keep_alive_once(foreign).await);
                assert_denied(ann.lease_time_to_live(foreign).keys().await);
                assert_denied(ann.lease_revoke(foreign).await);
                assert_denied(ann.leases().await);
                assert_denied(ann.snapshot().await);

                let token = root.authenticate("ann", PASSWORD).await.unwrap();
                let wire = Wire::connect(cluster.node(node)).await;
                let beside = [(TOKEN, &*token), (KEYSPACE, "orders")];
                let lock = |name: &'static str| holdfast_proto::v3lockpb::LockRequest {
                    name: name.into(),
                    lease: own,
                };
                let path = "/v3lockpb.Lock/Lock";
                wire.ask(path, &lock("a/lock"), &beside).await.unwrap();
                let refusal = wire.ask(path, &lock("b/lock"), &beside).await.unwrap_err();
                assert_eq!(refusal.message(), "etcdserver: permission denied");
                ann.lease_revoke(own).await.unwrap();
            }
            assert_eq!(
                orders.get("b/1").first().await.unwrap().unwrap().value,
                "secret"
            );

            let mut watches = Vec::new();
            for node in nodes {
                let ann = ann_in_orders(&cluster, node).await;
                watches.push(ann.watch("a/").prefix().await.unwrap());
            }
            orders
                .role_revoke_permission("ann", "a/", "a0")
                .await
                .unwrap();
            for mut watch in watches {
                assert_denied(watch.message().await);
            }
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_node_without_a_quorum_stops_serving_data_but_still_reports_its_state() {
        run(async |rng| {
            let (mut cluster, root) =
                start(rng, 3, |config| config.auth.staleness_max_ms = 1_000).await;
            root.put("a/1", "v").await.unwrap();
            let ann = through(&cluster, 1, "ann").await;
            let token = ann.authenticate("ann", PASSWORD).await.unwrap();
            let wire = Wire::connect(cluster.node(1)).await;
            let read = serializable_get("a/1");
            cluster.node_mut(2).kill9();
            cluster.node_mut(3).kill9();
            let ask = async || wire.ask(RANGE, &read, &[(TOKEN, &token)]).await;
            until_error("cannot confirm its permissions", ask).await;
            let operator = cluster
                .connect(1, |client| client.user("root", PASSWORD).timeout(PATIENCE))
                .await;
            assert_eq!(operator.node_list().await.unwrap().members.len(), 3);

            // The node's last checkpoint on disk was written before authentication was enabled.
            cluster.node_mut(1).kill9();
            cluster.node_mut(1).start();
            until("the node has opened its state", PATIENCE, async || {
                let refusal = fails(cluster.node(1).kv().range(read.clone())).await;
                let has_state = refusal.message().contains("cannot confirm")
                    && !refusal.message().contains("does not run");
                has_state.then_some(()).ok_or(refusal.to_string())
            })
            .await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_new_node_joins_and_never_answers_without_a_user() {
        run(async |rng| {
            let (mut cluster, root) = start(rng, 3, |_| {}).await;
            root.put("a/1", "v").await.unwrap();
            let new = cluster.add_node(rng, "zone-c");
            let node = cluster.node_mut(new);
            node.start();
            assert!(!node.exit(PATIENCE).await.success());
            assert!(node.log().contains("holdfastctl node add"));
            root.add_node("", &node.peer_url()).await.unwrap();
            node.start();
            until("the node asks for a user", PATIENCE, async || {
                let refusal = fails(cluster.node(new).kv().range(get_request("a/1"))).await;
                ensure(refusal.code() == Code::InvalidArgument, &refusal)
            })
            .await;
            let ann = through(&cluster, new, "ann").await;
            assert_eq!(ann.get("a/1").await.unwrap().count, 1);
        });
    }
}
