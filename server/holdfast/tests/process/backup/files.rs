//! `snapshot save`, `status` and `restore`.

use std::fs;

use holdfast_client::ErrorKind;
use holdfast_proto::{
    etcdserverpb::SnapshotRequest,
    v1::{
        BackupRecords, BeginRestoreRequest, KeyspaceSettings, LoadRequest,
        backups_client::BackupsClient,
    },
};
use tonic::Code;

use super::tool::{ctl, keys, put, refused};
use crate::{
    crashes::steps::until_ok,
    harness::{Cluster, PATIENCE, channel, run, until},
    protocol::requests::{in_keyspace, serializable_get},
};

#[test]
fn a_value_above_the_limit_is_refused_before_anything_changes() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |it| it.limits.request_bytes_max = 2048).await;
        let snapshot = include_bytes!("../../../../control/backup/archive/testdata/etcd-3.5.db");
        fs::write(cluster.dir().join("etcd.db"), snapshot).unwrap();
        assert_eq!(ctl(&cluster, "snapshot status etcd.db").await["keys"], 43);
        let client = cluster.client(1).await;
        put(&client, "a", "1").await;
        let line = "snapshot restore etcd.db --replace";
        refused(&cluster, line, 1, "limits.request_bytes_max").await;
        assert_eq!(keys(&client, "default", 0).await.len(), 1);
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_snapshot_under_load_is_restored_beside_and_over_its_keyspace() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(1).await;
            let lease = client.lease_grant(600).await.unwrap().id;
            client.put("leased", "value").lease(lease).await.unwrap();
            // These values make a snapshot of several chunks. One value is larger than a chunk.
            for (number, bytes) in [1_400_000, 200_000, 200_000, 0].into_iter().enumerate() {
                put(&client, &format!("large-{number}"), &"v".repeat(bytes)).await;
            }
            let load = cluster.load(4).await;
            load.until_more(50).await;
            let saved = ctl(&cluster, "snapshot save one").await;
            load.until_more(20).await;
            load.stop().await;
            assert_eq!(ctl(&cluster, "snapshot status one").await, saved);
            let expected = keys(&client, "default", saved["revision"].as_i64().unwrap()).await;
            assert_eq!(saved["keys"], expected.len());

            let mut bytes = fs::read(cluster.dir().join("one")).unwrap();
            fs::write(cluster.dir().join("cut"), &bytes[..bytes.len() - 512]).unwrap();
            bytes[1_000_000] ^= 1;
            fs::write(cluster.dir().join("changed"), bytes).unwrap();
            let before = keys(&client, "default", 0).await;
            refused(&cluster, "snapshot restore cut --replace", 1, "cut short").await;
            refused(&cluster, "snapshot restore changed --replace", 1, "damaged").await;
            refused(&cluster, "snapshot restore one", 1, "--replace").await;
            refused(&cluster, "snapshot restore one --as No", 1, "name").await;
            assert_eq!(keys(&client, "default", 0).await, before);

            ctl(&cluster, "snapshot restore one --as copy --keep-leases").await;
            assert_eq!(keys(&client, "copy", 0).await, expected);
            let copy = client.keyspace("copy").unwrap();
            assert_eq!(copy.lease_keep_alive_once(lease).await.unwrap().ttl, 600);

            let seen = put(&client, "later", "lost").await;
            let mut watch = client.watch("").prefix().await.unwrap();
            ctl(&cluster, "snapshot restore one --replace --revision-bump 1").await;
            assert_eq!(keys(&client, "default", 0).await, expected);
            assert!(put(&client, "after", "restore").await > seen);
            let ended = watch.message().await.unwrap_err();
            let is_compacted = matches!(ended.kind(), ErrorKind::WatchCompacted { .. });
            assert!(is_compacted, "{ended}");
            let renewal = client.lease_keep_alive_once(lease).await.unwrap_err();
            assert!(matches!(renewal.kind(), ErrorKind::LeaseNotFound));
            let time = client.lease_time_to_live(lease).keys().await.unwrap();
            assert_eq!((time.granted_ttl, time.keys.len()), (600, 1));
        });
    }

    #[test]
    #[ignore = "slow"]
    fn all_keyspaces_move_to_a_single_node_and_restored_leases_expire() {
        run(async |rng| {
            let old = Cluster::start(rng).await;
            let client = old.client(1).await;
            let settings = KeyspaceSettings {
                owner: "shop".into(),
                ..Default::default()
            };
            client.create_keyspace("orders", settings).await.unwrap();
            put(&client.keyspace("orders").unwrap(), "order", "1").await;
            let lease = client.lease_grant(3).keep_alive().await.unwrap();
            client.put("leased", "").lease(lease.id()).await.unwrap();
            ctl(&old, "snapshot save all --all").await;
            let seen = put(&client, "later", "lost").await;

            let new = Cluster::start_of(rng, 1, |_| {}).await;
            fs::copy(old.dir().join("all"), new.dir().join("all")).unwrap();
            refused(&new, "snapshot restore all --as x", 2, "--keyspace").await;
            let restored = ctl(&new, "snapshot restore all").await;
            assert_eq!(
                (&restored["keys"], &restored["leases"]),
                (&1.into(), &1.into())
            );
            assert!(restored["revision"].as_i64().unwrap() > seen);
            let moved = new.client(1).await;
            assert_eq!(
                keys(&moved, "orders", 0).await,
                keys(&client, "orders", 0).await
            );
            let (orders, _) = moved.describe_keyspace("orders").await.unwrap();
            assert_eq!(orders.settings.unwrap().owner, "shop");
            until("the lease ends", PATIENCE, async || {
                let left = keys(&moved, "default", 0).await;
                left.is_empty().then_some(()).ok_or(format!("{left:?}"))
            })
            .await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn an_interrupted_restore_serves_nothing_and_is_repeated() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(1).await;
            put(&client, "a", "1").await;
            put(&client, "b", "2").await;
            let expected = keys(&client, "default", 0).await;
            ctl(&cluster, "snapshot save one").await;
            let seen = put(&client, "c", "3").await;
            let begin = BeginRestoreRequest {
                backup_revision: 3,
                replace: true,
                ..Default::default()
            };
            let half = LoadRequest {
                group_id: client.begin_restore(begin).await.unwrap().group_id,
                records: Some(BackupRecords {
                    keys: expected[..1].to_vec(),
                    leases: Vec::new(),
                }),
                ..Default::default()
            };
            client.load(half.clone()).await.unwrap();
            for node in &mut cluster.nodes {
                node.kill9();
                node.start();
            }
            cluster.until_leaders().await;
            let reads = cluster.nodes.iter().map(async |node| {
                let stale = serializable_get("a");
                node.kv().range(stale).await.unwrap_err()
            });
            for refusal in futures_util::future::join_all(reads).await {
                assert_eq!(refusal.code(), Code::Unavailable);
                assert!(refusal.message().contains("being restored"), "{refusal}");
            }
            let restored = ctl(&cluster, "snapshot restore one --revision-bump 1").await;
            assert!(restored["revision"].as_i64().unwrap() > seen);
            let late = client.load(half).await.unwrap_err().to_string();
            assert!(late.contains("another restore"), "{late}");
            assert_eq!(keys(&client, "default", 0).await, expected);
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_node_without_a_replica_forwards_snapshots_and_restores() {
        run(async |rng| {
            let cluster = Cluster::start_of(rng, 4, |_| {}).await;
            let client = cluster.client(1).await;
            let orders = client.keyspace("orders").unwrap();
            let begin = BeginRestoreRequest {
                backup_revision: 1,
                ..Default::default()
            };
            let begun = orders.begin_restore(begin).await.unwrap();
            let voters = client.describe_keyspace("orders").await.unwrap().0.voters;
            let other = cluster.node((1..=4).find(|id| !voters.contains(id)).unwrap());
            let finish = LoadRequest {
                group_id: begun.group_id,
                finish: true,
                ..Default::default()
            };
            until_ok("the restore is finished", async || {
                let mut backups = BackupsClient::new(channel(&other.client_url()));
                backups.load(in_keyspace("orders", finish.clone())).await
            })
            .await;
            assert_eq!(put(&orders, "a", "1").await, begun.revision + 1);
            let snapshot = other
                .maintenance()
                .snapshot(in_keyspace("orders", SnapshotRequest {}))
                .await;
            let (mut stream, mut bytes) = (snapshot.unwrap().into_inner(), Vec::new());
            while let Some(response) = stream.message().await.unwrap() {
                bytes.extend(response.blob);
            }
            fs::write(cluster.dir().join("one"), bytes).unwrap();
            let status = ctl(&cluster, "snapshot status one").await;
            assert_eq!(
                (&status["keyspace"], &status["keys"]),
                (&"orders".into(), &1.into())
            );
        });
    }
}
