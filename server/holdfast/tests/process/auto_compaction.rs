//! Automatic compaction: the default of the nodes, and the settings of keyspaces.

use holdfast_client::proto::v1::{AutoCompaction, KeyspaceSettings};
use holdfast_server::config::CompactionMode;

use crate::harness::{Cluster, PATIENCE, run, until};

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
    until("a compaction", PATIENCE, async || {
        let told = cluster.node(1).groups().await?;
        let group = told.groups.iter().find(|group| group.keyspace == keyspace);
        let is_done = group.is_some_and(|group| group.compact_revision == revision);
        is_done.then_some(()).ok_or(format!("{group:?}"))
    })
    .await;
}

#[test]
fn each_keyspace_keeps_the_history_that_is_set_for_it() {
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
        // Each ends at revision 5. Only that one is beyond the default, so one compaction is due.
        for name in ["all", "default", "brief"] {
            for _ in 0..4 {
                client
                    .keyspace(name)
                    .unwrap()
                    .put("key", "value")
                    .await
                    .unwrap();
            }
        }
        until_compacted(&cluster, "default", 2).await;
        until_compacted(&cluster, "brief", 5).await;
        // The others were written later, so this one has had its turn.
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
