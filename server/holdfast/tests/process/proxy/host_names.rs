//! If an endpoint's host name selects a keyspace, the proxy and the client library use that keyspace on every node.

use std::net::SocketAddr;

use holdfast_client::Client;
use holdfast_testing::ports::free_address;
use serde_json::{Value, json};

use super::{Proxy, security::add_files};
use crate::{
    harness::{Cluster, PATIENCE, run},
    http::client::Http,
    tls::secure_cluster,
    users::enable,
};

/// The endpoint with the keyspace's host name is down, so each request goes to a node under another host name.
async fn writes_stay_in_the_keyspace(cluster: &Cluster, has_users: bool) {
    let admin = cluster
        .connect(1, |it| it.user("root", "secret").timeout(PATIENCE))
        .await;
    admin
        .create_keyspace("orders", Default::default())
        .await
        .unwrap();
    if has_users {
        enable(&admin).await;
    }
    let named = format!("orders.localhost:{}", free_address().port());
    let tls = cluster.node(1).client_tls.clone();
    let proxy = Proxy::start_with(cluster, |command| {
        command.args(["--endpoints", &named]);
        if let Some(files) = &tls {
            add_files(command, ["--cert", "--key", "--cacert"], files);
        }
    });
    let library = Client::builder().endpoints([cluster.node(1).client_url(), named]);
    let library = library.tls(tls).timeout(PATIENCE);
    let orders = admin.keyspace("orders").unwrap();
    for (key, builder) in [
        ("proxy", proxy.stock_client()),
        ("library", library.clone()),
    ] {
        let client = builder.user("root", "secret").connect_lazy().unwrap();
        client.put(key, "implied").await.unwrap();
        client
            .keyspace("default")
            .unwrap()
            .put(key, "named")
            .await
            .unwrap();
        for (reader, wanted) in [
            (&orders, "implied"),
            (&client, "implied"),
            (&admin, "named"),
        ] {
            let found = reader.get(key).first().await.unwrap();
            assert_eq!(found.expect(key).value, wanted);
        }
    }
    let library = library.user("root", "secret").connect_lazy().unwrap();
    assert_eq!(library.keyspace_name().await.unwrap(), "orders");
}

#[test]
fn writes_stay_in_the_keyspace_of_an_endpoint() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        writes_stay_in_the_keyspace(&cluster, false).await;
    });
}

#[test]
fn the_variable_selects_the_keyspace_of_calls_that_name_none() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let admin = cluster.client(1).await;
        admin
            .create_keyspace("orders", Default::default())
            .await
            .unwrap();
        let proxy = Proxy::start_with(&cluster, |it| _ = it.env("HOLDFAST_KEYSPACE", "orders"));
        let client = proxy.stock_client().connect_lazy().unwrap();
        client.put("key", "value").await.unwrap();
        for (keyspace, count) in [("orders", 1), ("default", 0)] {
            let found = client.keyspace(keyspace).unwrap().get("key").await.unwrap();
            assert_eq!(found.count, count, "{keyspace}");
        }
    });
}

/// Sends a JSON request to `address`, as a client that knows this address as `host`.
async fn post(address: SocketAddr, host: &str, path: &str, body: Value) -> Value {
    let mut http = Http::to(address).await.unwrap();
    http.extra = format!("Host: {host}\r\n").leak();
    http.ok(path, body).await
}

#[test]
fn a_client_that_follows_the_member_list_stays_in_its_keyspace_on_a_node_and_on_a_proxy() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |config| {
            config.node.keyspace_domains = vec!["kv.test".to_owned()];
        })
        .await;
        let admin = cluster.client(1).await;
        let created = admin.create_keyspace("orders", Default::default());
        created.await.unwrap();
        let (node, proxy) = (
            cluster.node(1).config.node.client_addr,
            Proxy::start(&cluster),
        );
        for address in [node, proxy.address] {
            let with_port = format!("orders.kv.test:{}", address.port());
            for (used, listed) in [
                (&*with_port, &*with_port),
                ("orders.kv.test", "orders.kv.test:80"),
            ] {
                let list = post(address, used, "/v3/cluster/member/list", json!({})).await;
                let urls = &list["members"][0]["clientURLs"];
                assert_eq!(*urls, json!([format!("http://{listed}")]));
                // `a` in base64.
                post(address, listed, "/v3/kv/put", json!({"key": "YQ=="})).await;
            }
        }
        let orders = admin.keyspace("orders").unwrap();
        assert_eq!(orders.get("a").first().await.unwrap().unwrap().version, 4);
        post(
            proxy.address,
            "proxy.test",
            "/v3/kv/put",
            json!({"key": "YQ=="}),
        )
        .await;
        assert_eq!(admin.get("a").first().await.unwrap().unwrap().version, 1);
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn writes_stay_in_the_keyspace_of_an_endpoint_with_tls_and_users() {
        run(async |rng| writes_stay_in_the_keyspace(&secure_cluster(rng).await, true).await);
    }
}
