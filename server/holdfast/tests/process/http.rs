//! HTTP on the client port: the JSON gateway, probes and metrics.

pub mod client;

use holdfast_client::proto::v1::KeyspaceSettings;
use serde_json::{Value, json};

use self::client::Http;
use crate::harness::{Cluster, PATIENCE, run, until};

/// `a`, `b` and `1` in base64.
const A: &str = "YQ==";
const B: &str = "Yg==";
const ONE: &str = "MQ==";

#[test]
fn the_gateway_has_the_names_and_errors_of_etcd() {
    run(async |rng| {
        let cluster = Cluster::start(rng).await;
        let mut http = Http::connect(cluster.node(1)).await;
        let put = http.ok("/v3/kv/put", json!({"key": A, "value": ONE})).await;
        assert_eq!(put["header"]["revision"], "2");
        let txn = json!({
            "compare": [{"key": A, "target": "MOD", "modRevision": 2, "unknown": true}],
            "success": [{"request_txn": {"success": [{"request_range": {"key": A, "limit": "1"}}]}}],
        });
        let txn = http.ok("/v3beta/kv/txn", txn).await;
        let range = &txn["responses"][0]["response_txn"]["responses"][0]["response_range"];
        let kv = json!({"key": A, "create_revision": "2", "mod_revision": "2", "version": "1", "value": ONE});
        assert_eq!(range["kvs"], json!([kv]));
        let (_, members) = http.post("/v3/cluster/member/list", "").await;
        let term = |response: &Value| {
            let term = response["header"]["raft_term"].as_str().unwrap();
            term.parse::<u64>().unwrap()
        };
        assert!(term(&members) >= term(&txn));
        let url = cluster.node(1).client_url();
        assert_eq!(members["members"][0]["clientURLs"], json!([url]));

        let large = format!(r#"{{"key":"{A}","value":"{}"}}"#, "A".repeat(2_200_000));
        for (route, body, status, code, message) in [
            ("kv/range", "", 400, 3, "etcdserver: key is not provided"),
            ("kv/range", "{", 400, 3, "unexpected EOF"),
            ("kv/range", r#"{"key":"!!"}"#, 400, 3, "invalid base64"),
            (
                "kv/range",
                r#"{"key":"YQ","revision":9}"#,
                400,
                11,
                "future revision",
            ),
            (
                "kv/put",
                r#"{"key":"YQ","lease":9}"#,
                404,
                5,
                "lease not found",
            ),
            ("kv/put", &large, 400, 3, "etcdserver: request is too large"),
            ("kv/nope", "", 404, 5, "Not Found"),
            ("auth/authenticate", "", 400, 9, "is not enabled"),
            ("auth/role/add", "", 400, 3, "role name is empty"),
            (
                "maintenance/downgrade",
                r#"{"version":"3.4"}"#,
                501,
                12,
                "not supported",
            ),
            (
                "maintenance/downgrade",
                r#"{"version":"x"}"#,
                400,
                3,
                "version format",
            ),
            (
                "maintenance/downgrade",
                r#"{"action":2}"#,
                400,
                9,
                "no inflight",
            ),
            ("watch", "nope", 400, 3, "bad JSON"),
        ] {
            let (got, error) = http.post(&format!("/v3/{route}"), body).await;
            assert_eq!((got, &error["code"]), (status, &json!(code)), "{error}");
            let text = error["message"].as_str().unwrap();
            assert!(text.contains(message), "{error}");
        }
        let hash = http.ok("/v3/maintenance/hash", json!({})).await;
        let hash_kv = http.ok("/v3/maintenance/hashkv", json!({})).await;
        assert!(hash["hash"].is_u64() && hash["hash"] == hash_kv["hash"]);

        // A client that sends the whole body before it reads still gets the error response.
        let (status, _) = http.post("/v3/kv/put", &large.repeat(8)).await;
        assert_eq!(status, 429);
        // The node refuses the request without waiting for the body.
        let mut http = Http::connect(cluster.node(1)).await;
        http.write("POST /v3/kv/put HTTP/1.1\r\nContent-Length: 99999999\r\n\r\n{")
            .await;
        assert_eq!(http.head().await, 429);

        let client = cluster.client(1).await;
        let settings = KeyspaceSettings::default();
        client.create_keyspace("orders", settings).await.unwrap();
        let orders = client.keyspace("orders").unwrap();
        orders.put("b", "1").await.unwrap();
        let mut http = Http::connect(cluster.node(1)).await;
        for (extra, count) in [
            ("", Value::Null),
            ("Host: orders.localhost:2379\r\n", json!("1")),
            ("Holdfast-Keyspace: orders\r\n", json!("1")),
            ("Grpc-Metadata-Holdfast-Keyspace: orders\r\n", json!("1")),
        ] {
            http.extra = extra;
            let range = http.ok("/v3/kv/range", json!({"key": B})).await;
            assert_eq!(range["count"], count, "{extra}");
        }

        assert_eq!(http.send("POST", "/v3/maintenance/snapshot", "").await, 200);
        assert!(result(&mut http).await["blob"].is_string());
    });
}

/// Reads one chunk, which must be one line with one result.
async fn result(http: &mut Http) -> Value {
    let chunk = http.chunk().await.unwrap();
    assert_eq!(chunk.find('\n'), Some(chunk.len() - 1), "{chunk}");
    serde_json::from_str::<Value>(&chunk).unwrap()["result"].take()
}

async fn until_metrics(http: &mut Http, expected: &[(&str, f64)]) {
    until("the metrics", PATIENCE, async || {
        let (_, text) = http.get("/metrics").await;
        let mut expected = expected.iter();
        match expected.find(|(series, value)| metric(&text, series) != Some(*value)) {
            Some(wrong) => Err(format!("not {wrong:?}: {text}")),
            None => Ok(()),
        }
    })
    .await;
}

#[test]
fn a_watch_outlives_its_request_and_keep_alives_end_with_theirs() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let mut http = Http::connect(cluster.node(1)).await;
        let mut watch = Http::connect(cluster.node(1)).await;
        let create = json!({"create_request": {"key": A}}).to_string();
        assert_eq!(watch.send("POST", "/v3/watch", &create).await, 200);
        assert_eq!(result(&mut watch).await["created"], true);

        http.ok("/v3/lease/grant", json!({"ID": 7, "TTL": 600}))
            .await;
        http.ok("/v3/kv/put", json!({"key": A, "lease": "7"})).await;
        assert_eq!(result(&mut watch).await["events"][0]["kv"]["lease"], "7");
        let streams = "etcd_debugging_mvcc_watch_stream_total";
        let watches = "etcd_debugging_mvcc_watcher_total";
        let leases = r#"holdfast_keyspace_leases{keyspace="default"}"#;
        until_metrics(&mut http, &[(streams, 1.0), (watches, 1.0), (leases, 1.0)]).await;

        // The second keep-alive in this stream is sent only after the first was answered.
        let head = "POST /v3/lease/keepalive HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
        let first = format!("{head}8\r\n{{\"ID\":7}}\r\n");
        http.write(&first).await;
        assert_eq!(http.head().await, 200);
        assert_eq!(result(&mut http).await["TTL"], "600");
        http.write("8\r\n{\"ID\":8}\r\n0\r\n\r\n").await;
        let unknown = result(&mut http).await;
        assert_eq!((&unknown["ID"], unknown.get("TTL")), (&json!("8"), None));
        assert_eq!(http.chunk().await, None);

        http.ok("/v3/kv/lease/revoke", json!({"ID": "7"})).await;
        let deleted = json!([{"type": "DELETE", "kv": {"key": A, "mod_revision": "3"}}]);
        assert_eq!(result(&mut watch).await["events"], deleted);
        drop(watch);
        until_metrics(&mut http, &[(streams, 0.0), (watches, 0.0), (leases, 0.0)]).await;

        // A bad request ends its stream with an error.
        http.write(&first).await;
        assert_eq!(http.head().await, 200);
        assert_eq!(result(&mut http).await["ID"], "7");
        http.write("1\r\n?\r\n").await;
        assert!(http.body().await.starts_with(r#"{"error":{"code":3,"#));
    });
}

/// Returns the value of `series` in the metrics text.
pub fn metric(text: &str, series: &str) -> Option<f64> {
    let mut values = text.lines().filter_map(|line| line.strip_prefix(series));
    values.find_map(|rest| rest.strip_prefix(' ')?.parse().ok())
}

#[test]
fn probes_and_metrics_follow_the_quorum() {
    run(async |rng| {
        let mut cluster = Cluster::start(rng).await;
        let mut http = Http::connect(cluster.node(1)).await;
        let own = env!("CARGO_PKG_VERSION");
        let version =
            format!(r#"{{"etcdserver":"3.5.30","etcdcluster":"3.5.0","holdfast":"{own}"}}"#);
        assert_eq!(http.get("/version").await, (200, version));
        // Patroni sends a body with this GET. The connection stays usable even if the body arrives late.
        http.write("GET /version HTTP/1.1\r\nContent-Length: 2\r\n\r\n")
            .await;
        assert_eq!(http.head().await, 200);
        http.body().await;
        http.write("{}").await;
        assert_eq!(http.get("/readyz/nope").await.0, 404);
        let mut until_health = async |expected: (u16, &str)| {
            until("the health", PATIENCE, async || {
                let (status, body) = http.get("/health").await;
                ((status, &*body) == expected).then_some(()).ok_or(body)
            })
            .await;
        };
        until_health((200, r#"{"health":"true","reason":""}"#)).await;

        let mut other = Http::connect(cluster.node(1)).await;
        other.ok("/v3/kv/put", json!({"key": A})).await;
        assert_eq!(other.post("/v3/kv/put", "{}").await.0, 400);
        let puts = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
        let handled = |code| format!(r#"grpc_server_handled_total{{grpc_code="{code}",{puts}"#);
        let exact = [
            (&*format!("grpc_server_started_total{{{puts}"), 2.0),
            (&handled("OK"), 1.0),
            (&handled("InvalidArgument"), 1.0),
            ("etcd_server_has_leader", 1.0),
            ("etcd_debugging_mvcc_current_revision", 2.0),
            (r#"holdfast_keyspace_revision{keyspace="default"}"#, 2.0),
            (r#"holdfast_peer_up{node="2"}"#, 1.0),
        ];
        until_metrics(&mut other, &exact).await;
        until("the metrics", PATIENCE, async || {
            let (_, text) = other.get("/metrics").await;
            for series in [
                "etcd_disk_wal_fsync_duration_seconds_count",
                "etcd_mvcc_db_total_size_in_bytes",
                "etcd_network_client_grpc_sent_bytes_total",
                r#"etcd_network_peer_round_trip_time_seconds_count{To="3"}"#,
                r#"etcd_network_peer_sent_bytes_total{To="2"}"#,
                r#"etcd_network_peer_received_bytes_total{From="3"}"#,
                "etcd_server_leader_changes_seen_total",
                "process_resident_memory_bytes",
            ] {
                if metric(&text, series).is_none_or(|value| value <= 0.0) {
                    return Err(format!("{series} is not positive: {text}"));
                }
            }
            Ok(())
        })
        .await;

        let failures = async |http: &mut Http| {
            let series = r#"etcd_network_peer_sent_failures_total{To="2"}"#;
            metric(&http.get("/metrics").await.1, series).unwrap()
        };
        let failures_before = failures(&mut other).await;
        cluster.node_mut(2).kill9();
        cluster.node_mut(3).kill9();
        until("a failure is counted", PATIENCE, async || {
            let now = failures(&mut other).await;
            (now > failures_before).then_some(()).ok_or(now.to_string())
        })
        .await;
        until_health((503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#)).await;
        let (status, body) = other.get("/readyz").await;
        assert_eq!(status, 503);
        assert!(body.contains("[-]linearizable_read failed"), "{body}");
        for path in ["/livez", "/readyz?exclude=linearizable_read"] {
            assert_eq!(other.get(path).await, (200, "ok\n".to_owned()));
        }
        assert_eq!(other.get("/health?serializable=true").await.0, 200);
        until_metrics(&mut other, &[("etcd_server_has_leader", 0.0)]).await;
    });
}
