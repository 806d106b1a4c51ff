//! Operators create, alter and drop keyspaces while nodes are killed and restarted.

use std::time::Duration;

use holdfast_client::{
    Client,
    proto::v1::{Keyspace, KeyspaceSettings, SurvivalGoal},
};
use holdfast_proto::{
    etcdserverpb::kv_client::KvClient,
    v1::{CreateKeyspaceRequest, GroupsResponse, keyspaces_client::KeyspacesClient},
};
use tonic::{Code, transport::Endpoint};

use crate::{
    crashes::steps::{ensure, until_code, until_error, until_ok},
    harness::{Cluster, PATIENCE, channel, run, until},
    protocol::requests::{assert_error, fails, get_request, in_keyspace, put_request},
};

async fn create(client: &Client, name: &str) -> Keyspace {
    let created = client.create_keyspace(name, KeyspaceSettings::default());
    let created = created.await.unwrap();
    assert!(created.serves, "{name} serves when it is created");
    created.keyspace.unwrap()
}

/// Returns the value of `key` in a keyspace.
async fn value(client: &Client, keyspace: &str) -> Option<Vec<u8>> {
    let keyspace = client.keyspace(keyspace).unwrap();
    let found = keyspace.get("key").await.unwrap().kvs;
    found.first().map(|kv| kv.value.to_vec())
}

#[test]
fn invalid_names_and_settings_are_refused_with_the_reason() {
    run(async |rng| {
        let cluster = Cluster::start(rng).await;
        let client = cluster.client(2).await;
        let mut keyspaces = KeyspacesClient::new(channel(&cluster.node(2).client_url()));
        let mut create = async |name: &str, settings: KeyspaceSettings| {
            let request = CreateKeyspaceRequest {
                name: name.to_owned(),
                settings: Some(settings),
            };
            let refused = keyspaces.create(request).await.unwrap_err();
            (refused.code(), refused.message().to_owned())
        };
        let settings = KeyspaceSettings::default;
        for name in ["", "Orders", "a.b", "-a", "system"] {
            let (code, message) = create(name, settings()).await;
            assert_eq!(code, Code::InvalidArgument, "{message}");
            assert!(message.contains("a-z, 0-9"), "{message}");
        }
        let (code, message) = create("default", settings()).await;
        assert_eq!(code, Code::AlreadyExists, "{message}");
        let nowhere = KeyspaceSettings {
            home: "zone-x".into(),
            ..settings()
        };
        let (code, message) = create("orders", nowhere).await;
        assert_eq!(code, Code::FailedPrecondition, "{message}");
        assert!(
            message.contains("zone-x") && message.contains("zone-a"),
            "{message}"
        );
        let many = KeyspaceSettings {
            replicas: 5,
            ..settings()
        };
        let (code, message) = create("orders", many).await;
        assert_eq!(code, Code::FailedPrecondition, "{message}");
        assert!(message.contains("5"), "{message}");
        assert_eq!(client.keyspaces().await.unwrap().len(), 1, "only `default`");
        let altered = client.alter_keyspace("orders", settings(), &["owner"]);
        assert_error(altered.await, "does not exist");
    });
}

#[test]
fn settings_are_altered_one_by_one_also_those_of_default() {
    run(async |rng| {
        let cluster = Cluster::start(rng).await;
        let client = cluster.client(1).await;
        let given = KeyspaceSettings {
            home: "zone-b".into(),
            failover: vec!["zone-c".into()],
            owner: "shop@example.com".into(),
            ..Default::default()
        };
        client.create_keyspace("orders", given).await.unwrap();
        let home = KeyspaceSettings {
            home: "zone-a".into(),
            owner: "not taken".into(),
            ..Default::default()
        };
        for (name, owner) in [("orders", "shop@example.com"), ("default", "")] {
            let altered = client.alter_keyspace(name, home.clone(), &["home"]).await;
            assert_eq!(altered.unwrap().settings.unwrap().home, "zone-a");
            for node in 1..=3 {
                let asked = cluster.client(node).await;
                let (found, replica) = asked.describe_keyspace(name).await.unwrap();
                assert_eq!(replica.unwrap().node_id, node);
                let settings = found.settings.unwrap();
                assert_eq!(
                    (settings.home.as_str(), settings.owner.as_str()),
                    ("zone-a", owner)
                );
                assert_eq!(found.voters, [1, 2, 3]);
            }
        }
        let (orders, _) = client.describe_keyspace("orders").await.unwrap();
        let stored = orders.settings.unwrap().survive();
        assert_eq!(stored, SurvivalGoal::Unspecified, "no goal was chosen");
        let placed = client.placement_overview().await.unwrap().keyspaces;
        let placed = placed.iter().find(|it| it.name == "orders").unwrap();
        assert_eq!(placed.goal(), SurvivalGoal::Zone, "three zones");
        let refused = client.alter_keyspace("orders", home, &["colour"]).await;
        assert_error(refused, "colour");
    });
}

#[test]
fn a_host_names_a_keyspace_below_a_domain_that_the_configuration_names_and_nowhere_else() {
    run(async |rng| {
        let cluster = Cluster::start_with(rng, |config| {
            config.node.keyspace_domains = vec!["db.example.com".to_owned()];
        })
        .await;
        let client = cluster.client(1).await;
        create(&client, "orders").await;
        let url = cluster.node(1).client_url();
        let put = async |host: &str| {
            let origin = format!("http://{host}:2379").parse().unwrap();
            let endpoint = Endpoint::from_shared(url.clone()).unwrap().origin(origin);
            let mut kv = KvClient::new(endpoint.connect_lazy());
            kv.put(put_request("key", host.to_owned())).await
        };
        put("orders.db.example.com").await.unwrap();
        // These hosts are not below the configured domain, so they select `default`.
        put("orders.example.com").await.unwrap();
        put("orders.localhost").await.unwrap();
        put("orders").await.unwrap();
        put("db.example.com").await.unwrap();
        assert_eq!(
            value(&client, "orders").await.unwrap(),
            b"orders.db.example.com"
        );
        assert_eq!(value(&client, "default").await.unwrap(), b"db.example.com");
        let unknown = put("stock.db.example.com").await.unwrap_err();
        assert_eq!(unknown.code(), Code::NotFound, "{unknown}");
        assert!(unknown.message().contains("\"stock\""), "{unknown}");
        let system = in_keyspace("system", get_request("key"));
        let refused = fails(KvClient::new(channel(&url)).range(system)).await;
        assert_eq!(refused.code(), Code::PermissionDenied);
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_keyspace_is_written_to_through_every_node_as_soon_as_it_is_created_and_is_there_after_a_crash()
     {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(1).await;
            for round in 0..10 {
                let name = format!("orders-{round}");
                create(&client, &name).await;
                // Every node must know the keyspace immediately.
                for node in &cluster.nodes {
                    let mut kv = KvClient::new(channel(&node.client_url()));
                    let value = format!("{round} of node {}", node.id);
                    let mut put = in_keyspace(&name, put_request("key", value));
                    put.set_timeout(Duration::from_secs(5));
                    kv.put(put).await.unwrap();
                }
            }
            cluster.groups += 10;
            cluster.kill_all();
            cluster.start_all_and_wait().await;
            for round in 0..10 {
                let found = value(&client, &format!("orders-{round}")).await;
                assert_eq!(found, Some(format!("{round} of node 3").into_bytes()));
            }
            assert_eq!(
                value(&client, "default").await,
                None,
                "keyspaces share nothing"
            );
            let keyspaces = client.keyspaces().await.unwrap();
            let names: Vec<String> = keyspaces.into_iter().map(|k| k.name).collect();
            assert_eq!(names.len(), 11, "{names:?}");
            assert_eq!(names[0], "default");
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_keyspace_is_dropped_permanently_and_its_name_can_be_reused() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(1).await;
            let first = create(&client, "orders").await;
            let orders = client.keyspace("orders").unwrap();
            // Even an unused keyspace is dropped only if the confirmation repeats its name.
            let refused = client.drop_keyspace("orders", "order", false).await;
            assert_error(refused, "confirm = \"order\"");
            orders.put("key", "1").await.unwrap();
            let refused = client.drop_keyspace("orders", "orders", false).await;
            assert_error(refused, "is in use");
            assert_eq!(value(&client, "orders").await, Some(b"1".to_vec()));
            // A node that is down drops the keyspace when it returns.
            cluster.node_mut(3).kill9();
            let dropped = client.drop_keyspace("orders", "orders", true).await;
            dropped.unwrap();
            let fresh = async || client.keyspace("orders").unwrap().get("key").await;
            until_error("does not exist", fresh).await;
            let health = async || cluster.node(1).health("holdfast.keyspace.orders").await;
            until_code(Code::NotFound, health).await;
            let second = create(&client, "orders").await;
            assert!(second.group_id > first.group_id, "ids are never used again");
            assert_eq!(
                value(&client, "orders").await,
                None,
                "nothing of the first is left"
            );
            orders.put("key", "2").await.unwrap();
            cluster.node_mut(3).start();
            cluster.groups += 1;
            cluster.until_leaders().await;
            let runs_only_the_second = |it: &GroupsResponse| {
                let runs = |id| it.groups.iter().any(|group| group.id == id);
                runs(second.group_id) && !runs(first.group_id)
            };
            cluster.node(3).until_groups(runs_only_the_second).await;
            assert_eq!(value(&client, "orders").await, Some(b"2".to_vec()));
            let refused = client.drop_keyspace("nope", "nope", true).await;
            assert_error(refused, "does not exist");
        });
    }

    #[test]
    #[ignore = "slow"]
    fn default_is_dropped_created_and_there_after_a_start_like_any_other() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(1).await;
            create(&client, "orders").await;
            // This put names no keyspace, like the put of a stock etcd client.
            let put = async |id: u64| cluster.node(id).kv().put(put_request("key", "1")).await;
            put(1).await.unwrap();
            let refused = client.drop_keyspace("default", "default", false).await;
            assert_error(refused, "is in use");
            let dropped = client.drop_keyspace("default", "default", true).await;
            dropped.unwrap();
            let gone = async || {
                for id in 1..=3 {
                    until("stock clients get NotFound", PATIENCE, async || {
                        let status = put(id).await.err().ok_or("the put succeeded")?;
                        let is_named = status.message().contains("\"default\"");
                        ensure(status.code() == Code::NotFound && is_named, &status)
                    })
                    .await;
                }
            };
            gone().await;
            let names = client.keyspaces().await.unwrap();
            assert_eq!(names.len(), 1, "{names:?}");
            assert_eq!(value(&client, "orders").await, None, "others serve");
            let again = create(&client, "default").await;
            assert!(again.group_id > 2, "ids are never used again");
            assert_eq!(value(&client, "default").await, None, "it is another one");
            for id in 1..=3 {
                put(id).await.unwrap();
            }
            let dropped = client.drop_keyspace("default", "default", true).await;
            dropped.unwrap();
            gone().await;
            // A restart must not bring back `default`, although every node was founded with it.
            cluster.kill_all();
            cluster.start_all();
            let client = cluster.client(2).await;
            until_ok("the other keyspace serves", async || {
                let orders = client.keyspace("orders").unwrap();
                orders.get("key").await
            })
            .await;
            for id in 1..=3 {
                // The previous read needed only two nodes, so the third may still be starting.
                cluster.node(id).until_group("orders", |_| true).await;
                let reply = cluster
                    .node(id)
                    .until_groups(|it| it.groups.len() >= 2)
                    .await;
                let names: Vec<_> = reply.groups.iter().map(|group| &*group.keyspace).collect();
                assert_eq!(names, ["system", "orders"]);
            }
        });
    }
}
