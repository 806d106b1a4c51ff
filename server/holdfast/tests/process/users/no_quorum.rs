//! A node without a quorum refuses requests for data at once, but lets `root` save a snapshot.

use std::time::Instant;

use holdfast_proto::etcdserverpb::SnapshotRequest;
use holdfast_testing::program;
use tokio::process::Command;

use super::*;

/// Saves a snapshot of node 1. The call that etcdctl uses is refused, because it cannot accept a stale snapshot.
async fn save(cluster: &Cluster, ann: &str) {
    let node = cluster.node(1);
    let client = Client::builder().endpoints([node.client_url()]);
    let client = client.timeout(PATIENCE).connect_timeout(PATIENCE);
    let client = client.user("root", PASSWORD).connect().await.unwrap();
    let root = client.authenticate("root", PASSWORD).await.unwrap();
    let ask = |token| with_metadata(SnapshotRequest {}, &[(TOKEN, token)]);
    let refusal = fails(node.maintenance().snapshot(ask(&root))).await;
    assert_eq!(refusal.code(), Code::Unavailable);
    let refusal = fails(node.maintenance().snapshot(ask(ann))).await;
    assert_eq!(refusal.code(), Code::PermissionDenied);

    let mut command = Command::new(program("holdfastctl"));
    let command = command.env_clear().current_dir(cluster.dir());
    let line = "--user root:secret --timeout 3s -o json snapshot save --all --allow-stale backup --endpoints";
    let command = command.args(line.split(' ')).arg(node.client_url());
    let output = command.kill_on_drop(true).output().await.unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("may lack acknowledged writes"), "{said}");
    let saved: serde_json::Value = serde_json::from_slice(&output.stdout).expect(&said);
    assert_eq!(saved["keyspaces"][0]["keys"], 1, "{saved}");
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_lone_node_names_the_setting_at_once_and_gives_root_a_snapshot_also_after_a_restart() {
        run(async |rng| {
            let (mut cluster, root) = start(rng, 3, |it| it.auth.staleness_max_ms = 2_000).await;
            root.put("a/1", "v").await.unwrap();
            let ann = through(&cluster, 1, "ann").await;
            ann.get("a/1").await.unwrap();
            let token = ann.authenticate("ann", PASSWORD).await.unwrap();
            let (wire, read) = (
                Wire::connect(cluster.node(1)).await,
                serializable_get("a/1"),
            );
            cluster.kill_others(1);
            let ask = async || wire.ask(RANGE, &read, &[(TOKEN, &token)]).await;
            until_error("auth.staleness_max_ms", ask).await;
            until("the refusal does not wait", PATIENCE, async || {
                let began = Instant::now();
                assert_error(ask().await, "auth.staleness_max_ms");
                ensure(
                    began.elapsed() < Duration::from_millis(200),
                    &began.elapsed(),
                )
            })
            .await;
            save(&cluster, &token).await;

            cluster.node_mut(1).kill9();
            cluster.node_mut(1).start();
            save(&cluster, &token).await;
        });
    }
}
