//! Watchers that do not read their events use bounded memory, and do not block other watchers.

use serde_json::{Value, json};

use super::*;
use crate::http::client::Http;

const MIB: usize = 1 << 20;

/// Returns a request that watches a prefix with the previous values.
fn with_previous(keys: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        prev_kv: true,
        ..prefix(keys, start_revision)
    }
}

/// Waits until the watchers of a node hold at least `bytes`.
async fn until_held(node: &Node, bytes: usize) {
    until("the watchers hold memory", PATIENCE, async || {
        let (_, text) = Http::connect(node).await.get("/metrics").await;
        let line = |line: &str| {
            line.strip_prefix("holdfast_watch_memory_bytes ")?
                .parse()
                .ok()
        };
        let held: usize = text.lines().find_map(line).unwrap_or(0);
        (held >= bytes).then_some(()).ok_or(format!("{held} bytes"))
    })
    .await;
}

/// Stalls watchers of different large revisions until they exhaust the memory of `node`. Another watcher must still
/// receive a large revision, and the stalled watchers must be able to resume.
async fn stalled_watchers_give_way(
    client: &Client,
    node: &Node,
    metadata: &[(&'static str, &str)],
) {
    const KEYS: usize = 16;
    let last = put_many(client, "k", KEYS, MIB).await;
    client.delete("k").prefix().await.unwrap();
    // Use different ranges, so that the watches do not share their events in memory.
    let distinct = |n: usize| WatchCreateRequest {
        range_end: format!("l{n}").into(),
        ..with_previous("k", last + 1)
    };
    let mut stalled = Vec::new();
    for n in 0..64 * MIB / (KEYS * MIB) {
        let mut stream = Stream::open(node, metadata).await;
        stream.create(distinct(n)).await;
        until_held(node, (n + 1) * KEYS * MIB).await;
        stalled.push(stream);
    }
    let mut reader = Stream::open(node, metadata).await;
    reader.create(distinct(99)).await;
    assert_eq!(reader.next().await.events.len(), KEYS);
    node.until_line(0, &["watch streams were ended"]).await;
    let ended = stalled[0].try_next().await.map(drop).unwrap_err();
    // The node has sent a part of the response. gRPC's libraries report that, instead of the node's `Unavailable`.
    assert_eq!(ended.code(), Code::Internal, "{ended}");
    assert!(ended.message().contains("Unexpected EOF"), "{ended}");
    let mut resumed = Stream::open(node, metadata).await;
    resumed.create(distinct(0)).await;
    assert_eq!(resumed.next().await.events.len(), KEYS);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn stalled_relays_are_ended_when_a_reader_needs_their_memory() {
        run(async |rng| {
            let (cluster, _, others) = crate::elsewhere::start(rng).await;
            let node = cluster.node(others[0]);
            stalled_watchers_give_way(&crate::elsewhere::only_through(node), node, ORDERS).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn stalled_watchers_are_ended_when_a_reader_needs_their_memory() {
        run(async |rng| {
            let cluster = Cluster::start_of(rng, 1, |_| {}).await;
            stalled_watchers_give_way(&cluster.client(1).await, cluster.node(1), &[]).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn stalled_watchers_share_a_large_revision_and_get_it_later() {
        run(async |rng| {
            let cluster = Cluster::start_of(rng, 1, |_| {}).await;
            let (node, client) = (cluster.node(1), cluster.client(1).await);
            put_many(&client, "k", 12, MIB).await;
            let deleted = delete_prefix(node, "k").await;
            let kib_before = node.memory_kib("VmRSS");
            let (mut grpc, mut json) = (Vec::new(), Vec::new());
            for _ in 0..20 {
                let mut stream = Stream::open(node, &[]).await;
                stream.create(with_previous("k", deleted)).await;
                grpc.push(stream);
                // `k` and `l` in base64.
                let watch = json!({"key": "aw==", "range_end": "bA==", "start_revision": deleted, "prev_kv": true});
                let mut http = Http::connect(node).await;
                let request = json!({"create_request": watch}).to_string();
                assert_eq!(http.send("POST", "/v3/watch", &request).await, 200);
                assert!(http.chunk().await.unwrap().contains("created"));
                json.push(http);
            }
            // If the last watcher has received its events, the earlier watchers have received theirs too.
            let mut line = String::new();
            while !line.ends_with('\n') {
                line += &json[19].chunk().await.unwrap();
            }
            let line: Value = serde_json::from_str(&line).unwrap();
            assert_eq!(line["result"]["events"].as_array().unwrap().len(), 12);
            assert_eq!(grpc[19].next().await.events.len(), 12);
            let growth_mib = node.memory_kib("VmRSS").saturating_sub(kib_before) / 1024;
            assert!(growth_mib < 200, "the node grew by {growth_mib} MiB");
            assert_eq!(grpc[0].next().await.events.len(), 12);
        });
    }
}
