//! Restores that replace data, are repeated, or are interrupted.

use std::fs;

use holdfast_client::{Client, KeyValue};
use holdfast_proto::{
    command::LeaseRecord,
    v1::{BackupRecords, BeginRestoreRequest, LoadRequest, RestoreRequest},
};
use holdfast_testing::wait::holds_in;
use rand::rngs::StdRng;

use super::tool::{ctl, keys, pairs, put, refused, try_ctl, until_archived};
use crate::{
    harness::{Cluster, PATIENCE, Workdir, run, until},
    protocol::requests::{serializable_get, with_replicas},
};

/// Lua prints numbers with 14 digits, so revisions must stay below this.
const LUA_LIMIT: i64 = 100_000_000_000_000;

async fn node_with_archive(rng: &mut StdRng, archive: &Workdir) -> (Cluster, Client) {
    let to = archive.path().to_str().unwrap();
    let cluster = Cluster::start_of(rng, 1, |it| it.backup.to = to.to_owned()).await;
    let client = cluster.client(1).await;
    (cluster, client)
}

/// Uploads a restore of `default` with one key and its lease. Returns the request that activates the restored data.
async fn stage(client: &Client) -> RestoreRequest {
    let request = RestoreRequest {
        begin: Some(BeginRestoreRequest {
            backup_revision: 2,
            replace: true,
            ..Default::default()
        }),
        stage: true,
        ..Default::default()
    };
    let answer = client.restore(request.clone()).await.unwrap();
    let key = KeyValue {
        key: "new".into(),
        value: "1".into(),
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        lease: 7,
    };
    let lease = LeaseRecord {
        id: 7,
        ttl_seconds: 600,
        remaining_seconds: 100,
    };
    let load = LoadRequest {
        group_id: answer.begun.unwrap().group_id,
        records: Some(BackupRecords {
            keys: vec![key],
            leases: vec![lease],
        }),
        ..Default::default()
    };
    let finish = LoadRequest {
        records: None,
        finish: true,
        ..load.clone()
    };
    let (staging, staged_group_id) = (
        client.keyspace(&answer.staging_keyspace).unwrap(),
        load.group_id,
    );
    staging.load(load).await.unwrap();
    staging.load(finish).await.unwrap();
    RestoreRequest {
        staged_group_id,
        ..request
    }
}

async fn until_each_node_has(cluster: &Cluster, key: &'static str) {
    for node in &cluster.nodes {
        until("a node serves the key itself", PATIENCE, async || {
            let local = serializable_get(key);
            let found = node.kv().range(local).await.map_err(|it| it.to_string())?;
            let count = found.into_inner().count;
            (count == 1).then_some(()).ok_or(format!("{count} keys"))
        })
        .await;
    }
}

#[test]
fn a_keyspace_that_is_altered_during_the_load_is_not_replaced() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let client = cluster.client(1).await;
        put(&client, "old", "1").await;
        let switch = stage(&client).await;
        try_ctl(&cluster, "keyspace alter default --owner shop")
            .await
            .unwrap();
        let refusal = client.restore(switch).await.unwrap_err().to_string();
        assert!(refusal.contains("altered"), "{refusal}");
        assert_eq!(pairs(&client).await, ["old=1"]);
        assert_eq!(client.keyspaces().await.unwrap().len(), 1);
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow: the restore waits 30 s for a quorum"]
    fn the_steps_in_the_refusal_bring_back_a_keyspace_without_a_quorum() {
        run(async |rng| {
            let mut cluster = Cluster::start_of(rng, 5, |_| {}).await;
            let client = cluster.client(1).await;
            let settings = with_replicas(3);
            client.create_keyspace("orders", settings).await.unwrap();
            put(&client.keyspace("orders").unwrap(), "a", "1").await;
            ctl(&cluster, "snapshot save one --keyspace orders").await;
            let voters = client.describe_keyspace("orders").await.unwrap().0.voters;
            for id in &voters[1..] {
                cluster.node_mut(*id).kill9();
            }
            let restore = "snapshot restore one --replace --default-settings";
            let refusal = try_ctl(&cluster, restore).await.unwrap_err();
            let steps = refusal
                .lines()
                .filter_map(|it| it.strip_prefix("  holdfastctl "));
            let steps: Vec<_> = steps.collect();
            assert_eq!(steps.len(), 3, "{refusal}");
            refused(&cluster, steps[0], 7, "have not seen that yet").await;
            for step in &steps[1..] {
                try_ctl(&cluster, step).await.unwrap();
            }
            ctl(&cluster, restore).await;
            assert_eq!(keys(&client, "orders", 0).await.len(), 1);
        });
    }

    #[test]
    #[ignore = "slow"]
    fn the_old_data_serves_until_the_switch_and_the_nodes_complete_it() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(1).await;
            put(&client, "old", "1").await;
            let abandoned = stage(&client).await;
            let switch = stage(&client).await;
            let seen = put(&client, "old", "2").await;
            let late = client.restore(abandoned).await.unwrap_err().to_string();
            assert!(late.contains("another restore"), "{late}");
            assert_eq!(pairs(&client).await, ["old=2"]);
            let saved = try_ctl(&cluster, "snapshot save all --all").await.unwrap();
            assert_eq!(saved["keyspaces"].as_array().unwrap().len(), 1);

            // One node is down when the restored data is activated, and the client sends no request afterwards.
            cluster.node_mut(3).kill9();
            client.get("old").await.unwrap();
            client.restore(switch).await.unwrap();
            assert_eq!(pairs(&client).await, ["new=1"]);
            assert!((seen + 1..LUA_LIMIT).contains(&put(&client, "after", "").await));
            until("the replaced keyspace is dropped", PATIENCE, async || {
                let all = client.keyspaces().await.unwrap();
                holds_in(all.len() == 1, all)
            })
            .await;
            let lease = client.lease_time_to_live(7).await.unwrap();
            assert!(lease.ttl > 400, "the time to live starts again: {lease:?}");
            cluster.node_mut(3).start();
            until_each_node_has(&cluster, "after").await;
            for node in &mut cluster.nodes {
                node.kill9();
                node.start();
            }
            cluster.until_leaders().await;
            until_each_node_has(&cluster, "after").await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn revisions_rise_through_repeated_restores_and_keep_14_digits() {
        run(async |rng| {
            let old = Cluster::start_of(rng, 1, |_| {}).await;
            let new = Cluster::start_of(rng, 1, |_| {}).await;
            let mut seen = put(&old.client(1).await, "a", "1").await;
            ctl(&old, "snapshot save one").await;
            fs::copy(old.dir().join("one"), new.dir().join("one")).unwrap();
            let bumped = " --revision-bump 1";
            for (cluster, more) in [(&old, ""), (&old, ""), (&old, bumped), (&new, "")] {
                ctl(cluster, &format!("snapshot restore one --replace{more}")).await;
                let revision = put(&cluster.client(1).await, "a", "2").await;
                assert!(
                    seen < revision && revision < LUA_LIMIT,
                    "{seen}, {revision}"
                );
                seen = revision;
            }
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_second_run_of_restore_all_completes_the_first() {
        run(async |rng| {
            let archive = Workdir::new();
            let (old, client) = node_with_archive(rng, &archive).await;
            until_archived(&old, put(&client, "a", "1").await).await;
            ctl(&old, "restore --as orders").await;
            ctl(&old, "backup verify --all").await;
            drop((client, old));

            let (new, client) = node_with_archive(rng, &archive).await;
            let from = format!("--from {}", archive.path().display());
            // Simulate an interrupted `restore --all`: only `default` is restored, and has been written to since.
            ctl(&new, &format!("restore {from}")).await;
            let written = put(&client, "b", "2").await;
            until_archived(&new, written).await;
            let second = try_ctl(&new, "restore --all").await.unwrap();
            assert_eq!(second["already_restored"][0], "default");
            assert_eq!(pairs(&client).await, ["a=1", "b=2"]);
            assert_eq!(keys(&client, "orders", 0).await.len(), 1);
            refused(&new, "restore", 1, "--replace").await;
            // Wait for the first catalog. A restore to a time before that catalog would be refused, but not for the
            // reason that this test expects.
            ctl(&new, "backup verify --all").await;
            refused(
                &new,
                "restore --all --at 0s --allow-earlier",
                1,
                "--replace",
            )
            .await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn undelete_undoes_all_deletions_of_a_span_and_keeps_later_writes() {
        run(async |rng| {
            let archive = Workdir::new();
            let (cluster, client) = node_with_archive(rng, &archive).await;
            let start = put(&client, "app/obsolete", "1").await;
            until_archived(&cluster, start).await;
            client.delete("app/obsolete").await.unwrap();
            for name in ["a", "b", "rewritten", "removed"] {
                put(&client, &format!("app/{name}"), "1").await;
            }
            let lease = client.lease_grant(600).await.unwrap().id;
            client.put("app/lock", "1").lease(lease).await.unwrap();
            put(&client, "app/a", "2").await;
            client.delete("app/").prefix().await.unwrap();
            client.lease_revoke(lease).await.unwrap();
            for key in ["app/rewritten", "app/removed", "other"] {
                put(&client, key, "3").await;
            }
            client.delete("app/removed").await.unwrap();

            let time = until_archived(&cluster, start).await[0]["first_time"].take();
            let line = format!("restore --undelete app/ --at {}", time.as_str().unwrap());
            for put_back in [4, 0] {
                let done = try_ctl(&cluster, &line).await.unwrap();
                assert_eq!(
                    (&done["deleted"], &done["put_back"]),
                    (&6.into(), &put_back.into())
                );
                let expected = [
                    "app/a=2",
                    "app/b=1",
                    "app/obsolete=1",
                    "app/removed=3",
                    "app/rewritten=3",
                    "other=3",
                ];
                assert_eq!(pairs(&client).await, expected);
            }
            let line = format!("restore --undelete other --at {start}");
            refused(&cluster, &line, 1, "no deletion").await;
        });
    }
}
