//! A request that names no keyspace uses its user's default keyspace. It never falls back to the keyspace `default`.

use holdfast_proto::v3lockpb::LockRequest;

use super::{
    tokens::{CREATE, Stream},
    *,
};

async fn count(client: &Client, key: &'static str) -> i64 {
    client.get(key).prefix().await.unwrap().count
}

#[test]
fn a_change_ends_the_streams_that_relied_on_the_setting() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |_| {}).await;
        let renew = json!({"ID": root.lease_grant(600).await.unwrap().id}).to_string();
        let token = root.authenticate("ann", PASSWORD).await.unwrap();
        let (mut watches, _) = Stream::open(&cluster, "/v3/watch", &token, CREATE).await;
        let (mut leases, _) = Stream::open(&cluster, "/v3/lease/keepalive", &token, &renew).await;
        let ann = through(&cluster, 1, "ann").await;
        let mut named = ann.keyspace("default").unwrap().watch("a/1").await.unwrap();

        let set = async |client: &Client, name| client.user_set_default_keyspace("ann", name).await;
        assert_denied(set(&ann, Some("orders")).await);
        assert_denied(ann.user_default_keyspace("root").await);
        assert!(set(&root, Some("system")).await.is_err());
        assert!(set(&root, Some("No Name")).await.is_err());
        set(&root, Some("orders")).await.unwrap();
        for end in [watches.0.chunk().await.unwrap(), leases.ask(&renew).await] {
            assert!(
                end.contains("default keyspace of this user has changed"),
                "{end}"
            );
        }
        root.put("a/1", "v").await.unwrap();
        assert_eq!(named.message().await.unwrap().unwrap().events.len(), 1);

        // Setting a user's default keyspace grants no permission, and prevents disabling authentication.
        assert_denied(ann.get("a/1").await);
        assert_error(root.auth_disable().await, "set-default-keyspace");
        set(&root, None).await.unwrap();
        assert_eq!(count(&ann, "a/").await, 1);
        root.auth_disable().await.unwrap();
    });
}

#[test]
fn no_header_is_from_another_keyspace_before_a_user_has_signed_in() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |_| {}).await;
        let created = root.create_keyspace("orders", Default::default());
        created.await.unwrap();
        let set = root.user_set_default_keyspace("ann", Some("orders"));
        set.await.unwrap();
        let orders = root.keyspace("orders").unwrap();
        orders.put("a/1", "v").await.unwrap();
        // The terms of the two keyspaces may be equal, so use the revision to tell which keyspace a header is from.
        let mut http = Http::connect(cluster.node(1)).await;
        for (extra, revision) in [("", "2"), ("Holdfast-Keyspace: default\r\n", "1")] {
            http.extra = extra;
            let ann = json!({"name": "ann", "password": PASSWORD});
            let answer = http.ok("/v3/auth/authenticate", ann).await;
            assert_eq!(answer["header"]["revision"], revision, "{extra}");
        }
        let (_, refusal) = Stream::open(&cluster, "/v3/watch", "expired", CREATE).await;
        assert!(refusal.contains("invalid auth token"), "{refusal}");
        assert!(!refusal.contains("raft_term"), "{refusal}");
    });
}

#[test]
fn the_gateway_tells_a_caller_without_a_user_only_the_client_urls() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |_| {}).await;
        let (node, path) = (cluster.node(1), "/v3/cluster/member/list");
        let mut http = Http::connect(node).await;
        let only_urls = json!({"members": [{"clientURLs": [node.client_url()]}]});
        assert_eq!(http.ok(path, json!({})).await, only_urls);
        assert_eq!(http.post("/v3/cluster/member/remove", "{}").await.0, 400);
        // After an outage, Patroni 4.0.6 lists the members with its old token until that succeeds.
        http.extra = "Authorization: expired\r\n";
        assert_eq!(http.ok(path, json!({})).await, only_urls);
        let token = root.authenticate("ann", PASSWORD).await.unwrap();
        http.extra = format!("Authorization: {token}\r\n").leak();
        let whole = http.ok(path, json!({})).await;
        assert!(whole["members"][0]["peerURLs"].is_array(), "{whole}");
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_password_selects_the_keyspace_on_every_node_unless_the_request_names_one() {
        run(async |rng| {
            let (cluster, root) = start(rng, 4, |_| {}).await;
            let (nodes, orders) = (create_orders(&root).await, root.keyspace("orders").unwrap());
            let set = root.user_set_default_keyspace("ann", Some("orders"));
            set.await.unwrap();
            grant(&orders, "a/").await;
            for node in nodes {
                let ann = through(&cluster, node, "ann").await;
                assert_eq!(ann.keyspace_name().await.unwrap(), "orders");
                assert_eq!(ann.members().await.unwrap().len(), 4);
                let mut watch = ann.watch("a/1").await.unwrap();
                let lease = ann.lease_grant(600).await.unwrap().id;
                ann.put("a/1", "v").lease(lease).await.unwrap();
                assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
                assert_eq!(ann.lease_keep_alive_once(lease).await.unwrap().ttl, 600);

                let token = ann.authenticate("ann", PASSWORD).await.unwrap();
                let (wire, name) = (Wire::connect(cluster.node(node)).await, "a/lock".into());
                let (lock, beside) = (LockRequest { name, lease }, [(TOKEN, &*token)]);
                wire.ask("/v3lockpb.Lock/Lock", &lock, &beside)
                    .await
                    .unwrap();
                let mut http = Http::connect(cluster.node(node)).await;
                for (extra, keys) in [
                    ("", Some("2")),
                    ("Host: default.localhost\r\n", None),
                    ("Holdfast-Keyspace: default\r\n", None),
                ] {
                    http.extra = format!("Authorization: {token}\r\n{extra}").leak();
                    // The prefix `a/` in base64.
                    let all = json!({"key": "YS8=", "range_end": "YTA="});
                    let answer = http.ok("/v3/kv/range", all).await;
                    assert_eq!(answer["count"].as_str(), keys, "{extra}");
                }
                assert_eq!(
                    (count(&orders, "a/").await, count(&root, "a/").await),
                    (2, 0)
                );
                ann.lease_revoke(lease).await.unwrap();
            }
            root.drop_keyspace("orders", "orders", true).await.unwrap();
            for node in nodes {
                let ann = through(&cluster, node, "ann").await;
                until_error("permission denied", async || ann.put("a/1", "v").await).await;
            }
            assert_eq!(count(&root, "a/").await, 0);
        });
    }
}
