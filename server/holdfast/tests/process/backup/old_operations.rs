//! What an operator has of release 0.3.0 stays usable: a node with users and a restore to undo, its archive, and each
//! kind of snapshot. `testdata/record-operations` recorded them with commit e9e2d114.

use std::{fs, path::Path, process::Command};

use holdfast_server::config::EngineName;
use serde_json::Value;

use super::tool::{ctl, pairs, refused, try_ctl};
use crate::harness::{Cluster, PATIENCE, run};

const ROOT: &str = "--user root:secret";
const OF_LSM_TREE: &str = "e9e2d114-operations.tar.gz";
const OF_SLED: &str = "e9e2d114-operations-sled.tar.gz";

fn unpack(cluster: &Cluster, recording: &str, name: &str) {
    let testdata = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/testdata");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(testdata.join(recording));
    tar.args(["keys.json", name]).current_dir(cluster.dir());
    assert!(tar.status().unwrap().success());
}

async fn as_root(cluster: &Cluster, line: &str) -> Value {
    try_ctl(cluster, &format!("{ROOT} {line}")).await.unwrap()
}

/// Checks the keys of `default` with their revisions, the lease, and that only a user may read them.
async fn assert_keys(cluster: &Cluster) {
    let recorded = fs::read(cluster.dir().join("keys.json")).unwrap();
    let recorded: Value = serde_json::from_slice(&recorded).unwrap();
    assert_eq!(recorded["kvs"].as_array().unwrap().len(), 2);
    let found = as_root(cluster, "get --from-key a").await;
    assert_eq!(found["kvs"], recorded["kvs"]);
    let root = cluster.connect(1, |it| it.user("root", "secret").timeout(PATIENCE));
    let root = root.await;
    let lease = root.get("leased").await.unwrap().kvs[0].lease;
    let time = root.lease_time_to_live(lease).await.unwrap();
    assert_eq!(time.granted_ttl, 3600);
    refused(cluster, "get card", 1, "user name is empty").await;
}

async fn assert_users(cluster: &Cluster) {
    try_ctl(cluster, "--user ann:secret get card")
        .await
        .unwrap();
    refused(cluster, "--user ann:secret get leased", 1, "denied").await;
}

/// Checks what only the backups of the whole cluster have: the second keyspace, and the rights of roles.
async fn assert_whole(cluster: &Cluster) {
    assert_keys(cluster).await;
    assert_users(cluster).await;
    let saver = cluster.connect(1, |it| it.user("nightly", "secret").timeout(PATIENCE));
    let order = saver.await.keyspace("orders").unwrap().get("order").await;
    assert_eq!(order.unwrap().kvs[0].value, "first");
    let root = cluster.connect(1, |it| it.user("root", "secret").timeout(PATIENCE));
    let (described, _) = root.await.describe_keyspace("orders").await.unwrap();
    assert_eq!(described.settings.unwrap().owner, "shop");
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_directory_keeps_its_users_its_archive_and_its_undo_with_each_engine() {
        run(async |rng| {
            for (recording, engine) in [
                (OF_LSM_TREE, EngineName::LsmTree),
                (OF_SLED, EngineName::Sled),
            ] {
                let mut cluster = Cluster::new(rng, 1, |it| it.storage.engine = engine);
                unpack(&cluster, recording, "node-1");
                unpack(&cluster, recording, "archive");
                let archive = cluster.dir().join("archive").display().to_string();
                let node = cluster.node_mut(1);
                node.configure(|config| config.backup.to.clone_from(&archive));
                node.start();
                let root = cluster.connect(1, |it| it.user("root", "secret").timeout(PATIENCE));
                let root = root.await;
                assert_whole(&cluster).await;
                root.put("new", "value").await.unwrap();
                as_root(&cluster, &format!("backup verify --all --from {archive}")).await;

                as_root(&cluster, "restore --undo 1").await;
                let undone = pairs(&root).await;
                assert_eq!(undone[0], "card=first");
                assert!(undone.contains(&"only-in-kept-copy=value".to_owned()));
                assert_users(&cluster).await;
            }
        });
    }

    #[test]
    #[ignore = "slow"]
    fn each_kind_of_backup_is_restored_and_stays_protected() {
        run(async |rng| {
            for (name, command, engine) in [
                ("all.backup", "snapshot restore", EngineName::Sled),
                ("archive", "restore --all --from", EngineName::LsmTree),
            ] {
                let cluster = Cluster::start_of(rng, 1, |it| it.storage.engine = engine).await;
                unpack(&cluster, OF_LSM_TREE, name);
                ctl(&cluster, &format!("{command} {name}")).await;
                assert_whole(&cluster).await;
            }
            let cluster = Cluster::start_of(rng, 1, |_| {}).await;
            // That release left the users out of these snapshots.
            let without_users = ["one.backup", "etcdctl.backup"];
            for name in without_users {
                unpack(&cluster, OF_LSM_TREE, name);
                refused(
                    &cluster,
                    &format!("snapshot restore {name}"),
                    1,
                    "auth enable",
                )
                .await;
            }
            unpack(&cluster, OF_LSM_TREE, "etcd.db");
            ctl(&cluster, "snapshot restore etcd.db").await;
            assert_keys(&cluster).await;
            assert_users(&cluster).await;
            for name in without_users {
                let line = format!("snapshot restore {name} --replace --keep-leases");
                as_root(&cluster, &line).await;
                assert_keys(&cluster).await;
            }
        });
    }
}
