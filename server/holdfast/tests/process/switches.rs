//! `holdfastctl switch` turns a mechanism off in the cluster, or in one zone.

use serde_json::{Value, json};

use crate::{
    harness::{Cluster, PATIENCE, run, until},
    rolling::holdfastctl,
};

/// Returns the output of a command, or its error output if it fails.
async fn output(cluster: &Cluster, line: &str) -> Result<String, String> {
    let output = holdfastctl(cluster, line).output().await.unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

async fn nodes_without_fast_path(cluster: &Cluster, command: &str) -> Value {
    let text = output(cluster, &format!("switch {command} -o json")).await;
    let list: Value = serde_json::from_str(&text.unwrap()).unwrap();
    assert_eq!(list[0]["mechanism"], "fast-path");
    assert_eq!(list[1]["nodes_off"], json!([]));
    list[0]["nodes_off"].clone()
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_switch_holds_where_it_was_set_and_reaches_a_node_that_was_down() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            for (command, nodes) in [
                ("off fast-path --zone zone-b", json!([2])),
                ("on fast-path", json!([])),
                ("off fast-path", json!([1, 2, 3])),
                ("on fast-path --zone zone-c", json!([1, 2])),
            ] {
                assert_eq!(nodes_without_fast_path(&cluster, command).await, nodes);
            }
            for (mistake, hint) in [
                ("switch off fast_path", "one of follower-commit, fast-path"),
                ("switch off fast-path --zone a", "one of zone-a, zone-b"),
            ] {
                let error = output(&cluster, mistake).await.unwrap_err();
                assert!(error.contains(hint), "{error}");
            }

            cluster.node_mut(3).stop().await;
            let error = output(&cluster, "switch off fast-path").await.unwrap_err();
            assert!(error.contains("not confirmed by node 3"), "{error}");
            cluster.node_mut(3).start();
            until("status shows the switch", PATIENCE, async || {
                let status = holdfastctl(&cluster, "status").output().await.unwrap();
                let text = String::from_utf8([status.stdout, status.stderr].concat()).unwrap();
                let is_shown = text.contains("fast-path is off on all nodes");
                is_shown.then_some(()).ok_or(text)
            })
            .await;
            output(&cluster, "put key value").await.unwrap();
            assert!(output(&cluster, "get key").await.unwrap().contains("value"));
        });
    }
}
