//! The limits of a keyspace: bytes of data, and requests per second.

use std::time::{Duration, Instant};

use holdfast_client::{Client, proto::v1::KeyspaceSettings};
use tonic::{Code, Status};

use crate::{
    crashes::steps::until_ok,
    harness::{Cluster, PATIENCE, run, until},
    protocol::requests::{in_keyspace, put_request, serializable_get},
};

const OWNER: &str = "shop@example.com";

async fn create(client: &Client, name: &str, settings: KeyspaceSettings) {
    let settings = KeyspaceSettings {
        owner: OWNER.to_owned(),
        ..settings
    };
    let created = client.create_keyspace(name, settings).await.unwrap();
    assert!(created.serves);
}

/// Puts a value of 16 KiB through a node, as a stock client does.
async fn put(cluster: &Cluster, node: u64, number: u64) -> Result<(), Status> {
    let put = put_request(format!("key-{number:08}"), vec![b'v'; 16 << 10]);
    let mut kv = cluster.node(node).kv();
    kv.put(in_keyspace("small", put)).await.map(drop)
}

#[test]
fn a_full_keyspace_refuses_puts_until_a_compaction_frees_space() {
    run(async |rng| {
        let cluster = Cluster::start(rng).await;
        let client = cluster.client(1).await;
        let limit = KeyspaceSettings {
            bytes_max: 1 << 20,
            ..Default::default()
        };
        create(&client, "small", limit).await;
        let mut written = 0;
        let begun = Instant::now();
        let refused = loop {
            // The puts alternate between the leader and the followers, which forward them.
            match put(&cluster, 1 + written % 3, written).await {
                Ok(()) => written += 1,
                Err(refused) => break refused,
            }
            assert!(begun.elapsed() < PATIENCE, "{written} of 64 fit");
        };
        assert!(written >= 60, "{written} of about 64 fit");
        for node in 1..=3 {
            let refused = put(&cluster, node, written).await.unwrap_err();
            assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
        }
        let reply = refused.message();
        assert!(reply.starts_with("etcdserver: mvcc: database space exceeded: "));
        for what in ["\"small\"", "1048576", "bytes_max", OWNER] {
            assert!(reply.contains(what), "{reply}");
        }
        let small = client.keyspace("small").unwrap();
        let refused = small.put("key", "1").await.unwrap_err();
        assert!(refused.to_string().contains(OWNER), "{refused}");
        // Other keyspaces are unaffected. Deletes and compactions still work in the full keyspace.
        client.put("key", "1").await.unwrap();
        let deleted = small.delete("key-").prefix().await.unwrap();
        assert_eq!(deleted.deleted as u64, written);
        let revision = deleted.header.unwrap().revision;
        small.compact(revision).await.unwrap();
        until_ok("a put succeeds again", async || put(&cluster, 2, 0).await).await;
        let none = KeyspaceSettings::default();
        let altered = client.alter_keyspace("small", none, &["bytes_max"]).await;
        assert_eq!(altered.unwrap().settings.unwrap().bytes_max, 0);
    });
}

#[test]
fn a_node_limits_the_request_rate_of_a_keyspace_and_says_when_to_retry() {
    run(async |rng| {
        let cluster = Cluster::start(rng).await;
        let client = cluster.client(1).await;
        let limit = KeyspaceSettings {
            requests_per_second_max: 5,
            ..Default::default()
        };
        create(&client, "slow", limit).await;
        let mut kv = cluster.node(1).kv();
        let mut get = async |keyspace: &str| {
            let range = serializable_get("key");
            kv.range(in_keyspace(keyspace, range)).await.map(drop)
        };
        let refused = until("a request too many", PATIENCE, async || {
            match get("slow").await {
                Ok(()) => Err("it was answered".to_owned()),
                Err(refused) => Ok(refused),
            }
        });
        // The wait probes every 20 ms, which is 50 requests per second.
        let refused = refused.await;
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
        for what in ["\"slow\"", "5 requests a second", OWNER, "ask again in"] {
            assert!(refused.message().contains(what), "{refused}");
        }
        let wait = refused.metadata().get("grpc-retry-pushback-ms").unwrap();
        let wait: u64 = wait.to_str().unwrap().parse().unwrap();
        assert!((1..=200).contains(&wait), "{wait}");
        tokio::time::sleep(Duration::from_millis(wait)).await;
        get("slow").await.unwrap();
        for _ in 0..20 {
            get("default").await.unwrap();
        }
        // The client library waits and retries by itself.
        let slow = client.keyspace("slow").unwrap();
        for _ in 0..10 {
            slow.put("key", "1").await.unwrap();
        }
    });
}
