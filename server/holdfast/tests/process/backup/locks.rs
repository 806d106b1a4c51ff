//! A keyspace that is replaced keeps each lock with its holder, its waiters and their revisions.

use std::{collections::BTreeSet, process::Stdio};

use futures_util::{StreamExt, stream};
use holdfast_client::{Client, KeyValue};
use holdfast_proto::v1::{
    BeginRestoreRequest, KeyspaceSettings, LoadRequest, PlannedKeyspace, RestoreRequest,
};
use holdfast_testing::wait::holds_in;

use super::tool::{command_of, ctl, keys, pairs, put};
use crate::harness::{Cluster, PATIENCE, run, until};

const LEASES: [i64; 3] = [0x2a, 0x2b, 0x2c];

async fn grant_leases(client: &Client) {
    for id in LEASES {
        client.lease_grant(600).id(id).await.unwrap();
    }
}

/// Joins the queue of a lock. Returns the key, if that was acknowledged.
async fn contend(client: &Client, name: &str, lease: i64) -> Option<String> {
    let key = format!("{name}/{lease:x}");
    let put = client.put(key.clone(), vec![0; 600]).lease(lease).await;
    put.ok().map(|_| key)
}

async fn take_many(client: &Client, count: usize) {
    let taken = stream::iter(0..count).map(async |n| {
        contend(client, &format!("many-{n}"), LEASES[n % 2])
            .await
            .unwrap();
    });
    taken.buffer_unordered(50).count().await;
}

async fn locks(client: &Client, keyspace: &str) -> Vec<KeyValue> {
    let mut all = keys(client, keyspace, 0).await;
    all.retain(|it| it.lease != 0);
    all
}

#[test]
fn the_queues_are_those_of_the_replaced_keyspace_and_not_those_of_the_backup() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let client = cluster.client(1).await;
        grant_leases(&client).await;
        let first = contend(&client, "job", LEASES[0]).await.unwrap();
        let released = contend(&client, "other", LEASES[0]).await.unwrap();
        contend(&client, "job", LEASES[1]).await.unwrap();
        ctl(&cluster, "snapshot save old").await;
        for key in [first, released] {
            client.delete(key).await.unwrap();
        }
        // The first holder now waits behind the second.
        contend(&client, "job", LEASES[0]).await.unwrap();
        client.lease_grant(600).id(0x2d).await.unwrap();
        contend(&client, "other", 0x2d).await.unwrap();
        take_many(&client, 1_000).await;
        let before = locks(&client, "default").await;
        for line in [
            "snapshot restore old --replace",
            "restore --undo 1",
            "snapshot restore old --replace --no-undo",
        ] {
            ctl(&cluster, line).await;
            assert!(locks(&client, "default").await == before, "{line}");
        }
        assert_eq!(client.keyspaces().await.unwrap().len(), 3);
        for lease in [LEASES[0], LEASES[1], 0x2d] {
            client.lease_revoke(lease).await.unwrap();
        }
        assert!(pairs(&client).await.is_empty());
    });
}

#[test]
fn a_lock_that_is_taken_during_the_switch_stays_taken() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let client = cluster.client(1).await;
        put(&client, "a", "1").await;
        grant_leases(&client).await;
        ctl(&cluster, "snapshot save old").await;
        let mut taken = BTreeSet::new();
        let take = async {
            for n in 0..=usize::MAX {
                taken.extend(contend(&client, &format!("job-{n}"), LEASES[n % 3]).await);
            }
        };
        let replace = async {
            ctl(&cluster, "snapshot restore old --replace").await;
            ctl(&cluster, "restore --undo 1").await;
        };
        tokio::select! {
            () = take => {}
            () = replace => {}
        }
        assert!(!taken.is_empty());
        for lock in locks(&client, "default").await {
            taken.remove(&*String::from_utf8_lossy(&lock.key));
        }
        assert_eq!(taken, BTreeSet::new());
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn the_nodes_carry_the_locks_over_after_the_command_and_all_nodes_are_killed() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(1).await;
            put(&client, "a", "1").await;
            ctl(&cluster, "snapshot save old").await;
            grant_leases(&client).await;
            take_many(&client, 1_000).await;
            let before = locks(&client, "default").await;
            let line = "snapshot restore old --replace --no-undo";
            let mut command = command_of(&cluster, line)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap();
            let switched = async {
                while client
                    .describe_keyspace("default")
                    .await
                    .unwrap()
                    .0
                    .restored_revision
                    == 0
                {}
            };
            tokio::time::timeout(PATIENCE, switched).await.unwrap();
            command.start_kill().unwrap();
            cluster.kill_all();
            cluster.start_all();
            let client = cluster.client(1).await;
            until("the replaced keyspace is dropped", PATIENCE, async || {
                let all = client.keyspaces().await.map_err(|it| it.to_string())?;
                holds_in(all.len() == 1, all)
            })
            .await;
            assert!(locks(&client, "default").await == before);
        });
    }

    #[test]
    #[ignore = "slow"]
    fn the_locks_reach_a_replacement_on_other_nodes() {
        run(async |rng| {
            let cluster = Cluster::start_of(rng, 6, |_| {}).await;
            let client = cluster.client(1).await;
            let within = |zones: [&str; 3]| KeyspaceSettings {
                zones: zones.map(|it| format!("zone-{it}")).into(),
                ..Default::default()
            };
            client
                .create_keyspace("orders", within(["a", "b", "c"]))
                .await
                .unwrap();
            let orders = client.keyspace("orders").unwrap();
            grant_leases(&orders).await;
            take_many(&orders, 1_000).await;
            let before = locks(&client, "orders").await;
            let replaced = client.describe_keyspace("orders").await.unwrap().0;
            let mut request = RestoreRequest {
                begin: Some(BeginRestoreRequest {
                    settings: Some(within(["d", "e", "f"])),
                    backup_revision: 2,
                    replace: true,
                    ..Default::default()
                }),
                planned: Some(PlannedKeyspace {
                    group_id: replaced.group_id,
                    settings: replaced.settings,
                }),
                stage: true,
                keep_replaced: true,
                ..Default::default()
            };
            let staged = orders.restore(request.clone()).await.unwrap();
            request.staged_group_id = staged.begun.unwrap().group_id;
            let end = LoadRequest {
                group_id: request.staged_group_id,
                finish: true,
                ..Default::default()
            };
            let staging = client.keyspace(&staged.staging_keyspace).unwrap();
            staging.load(end).await.unwrap();
            orders.restore(request).await.unwrap();
            assert!(locks(&client, "orders").await == before);
            let voters = client.describe_keyspace("orders").await.unwrap().0.voters;
            assert!(voters.iter().all(|it| !replaced.voters.contains(it)));
        });
    }
}
