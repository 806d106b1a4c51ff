//! Automatic compaction: the default of the nodes, and the settings of keyspaces.

use holdfast_client::proto::v1::{AutoCompaction, KeyspaceSettings};
use holdfast_proto::v1::Group;
use holdfast_server::config::CompactionMode;

use crate::harness::{Cluster, run};

fn keeping(revisions: u64, period_ms: u64) -> KeyspaceSettings {
    KeyspaceSettings {
        auto_compaction: Some(AutoCompaction {
            revisions,
            period_ms,
        }),
        ..Default::default()
    }
}

async fn until_compacted(cluster: &Cluster, keyspace: &str, revision: i64) {
    let is_done = |group: &Group| group.compact_revision == revision;
    cluster.node(1).until_group(keyspace, is_done).await;
}

#[test]
fn each_keyspace_keeps_the_old_versions_that_are_set_for_it() {
    run(async |rng| {
        let cluster = Cluster::start_with(rng, |config| {
            config.compaction.mode = CompactionMode::Revision;
            config.compaction.retention = "3".to_owned();
        })
        .await;
        let client = cluster.client(1).await;
        let both = client.create_keyspace("both", keeping(1, 1)).await;
        assert!(both.unwrap_err().to_string().contains("auto_compaction"));
        for (name, settings) in [("all", keeping(0, 0)), ("brief", keeping(0, 1000))] {
            client.create_keyspace(name, settings).await.unwrap();
        }
        // Each keyspace ends at revision 5. Only that revision exceeds the default retention, so one compaction is due.
        for name in ["all", "default", "brief"] {
            let keyspace = client.keyspace(name).unwrap();
            for _ in 0..4 {
                keyspace.put("key", "value").await.unwrap();
            }
        }
        until_compacted(&cluster, "default", 2).await;
        until_compacted(&cluster, "brief", 5).await;
        // `all` was written before the other keyspaces, so the compactor has already checked it.
        until_compacted(&cluster, "all", -1).await;

        let owner = client
            .alter_keyspace("all", keeping(9, 0), &["owner"])
            .await;
        let kept = owner.unwrap().settings.unwrap().auto_compaction;
        assert_eq!(kept, keeping(0, 0).auto_compaction);
        let default = KeyspaceSettings::default();
        let altered = client.alter_keyspace("all", default, &["auto_compaction"]);
        altered.await.unwrap();
        until_compacted(&cluster, "all", 2).await;
    });
}
