//! Recorded snapshots, archives and a data directory of commit d88dfa2 can still be read completely.
//! `testdata/record-backups` recorded them.
//!
//! Each has two keyspaces with the same keys. The revisions of `restored` have 16 digits.

use std::{fs, path::Path, process::Command};

use holdfast_client::{Client, ErrorKind};

use super::tool::{ctl, keys, put, warnings};
use crate::harness::{Cluster, PATIENCE, run, until};

/// The revision of `default` before its last three writes.
const DEFAULT_AT: i64 = 3;
/// The revision of `restored` before its last three writes, in the plain recording and the data directory.
const PLAIN_AT: i64 = 1_798_370_501_100_424;
/// The revision of `restored` before its last three writes, in the encrypted recording.
const ENCRYPTED_AT: i64 = 1_798_370_496_734_667;

fn unpack(cluster: &Cluster, names: &[&str]) {
    let testdata = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/testdata");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(testdata.join("d88dfa2-backups.tar.gz"));
    tar.args(names).current_dir(cluster.dir());
    assert!(tar.status().unwrap().success());
}

/// Returns the key, value, create revision, mod revision and version of each key.
async fn listed(client: &Client, keyspace: &str, revision: i64) -> Vec<String> {
    let all = keys(client, keyspace, revision)
        .await
        .into_iter()
        .map(|kv| {
            let (key, value) = (kv.key.escape_ascii(), kv.value.escape_ascii());
            let (created, modified) = (kv.create_revision, kv.mod_revision);
            format!("{key} {value} {created} {modified} {}", kv.version)
        });
    all.collect()
}

/// Checks the keys, the lease and the settings of both keyspaces. The next write must be above all recorded ones.
async fn assert_whole(client: &Client, restored_at: i64) {
    for (keyspace, before) in [("default", DEFAULT_AT), ("restored", restored_at)] {
        let (second, leased) = (before + 1, before + 2);
        let expected = [
            format!("kept second 2 {second} 2"),
            format!("leased value {leased} {leased} 1"),
        ];
        assert_eq!(listed(client, keyspace, 0).await, expected);
        let lease = keys(client, keyspace, 0).await[1].lease;
        let inside = client.keyspace(keyspace).unwrap();
        let time = inside.lease_time_to_live(lease).await.unwrap();
        assert_eq!(time.granted_ttl, 3600);
        let (described, _) = client.describe_keyspace(keyspace).await.unwrap();
        assert_eq!(described.settings.unwrap().owner, "shop");
        assert!(put(&inside, "new", "").await > before + 3);
    }
}

/// Restores `name` with `command` into a new cluster, and checks it.
fn restores_whole(command: &str, name: &str, restored_at: i64) {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        unpack(&cluster, &["backup.key", name]);
        let said = warnings(&cluster, &format!("{command} {name} --identity backup.key")).await;
        assert!(said.contains("older version has no users"), "{said}");
        let client = cluster.client(1).await;
        assert_whole(&client, restored_at).await;
        if name.ends_with("-archive") {
            let at = restored_at + 1;
            let line = format!("restore --keyspace restored --at {at} --as earlier --from {name}");
            ctl(&cluster, &format!("{line} --identity backup.key")).await;
            let expected = ["deleted value 3 3 1", &format!("kept second 2 {at} 2")];
            assert_eq!(listed(&client, "earlier", 0).await, expected);
        }
    });
}

#[test]
fn a_snapshot_of_d88dfa2_is_restored_whole() {
    restores_whole("snapshot restore", "plain.backup", PLAIN_AT);
}

#[test]
fn an_encrypted_snapshot_of_d88dfa2_is_restored_whole() {
    restores_whole("snapshot restore", "encrypted.backup", ENCRYPTED_AT);
}

#[test]
fn an_archive_of_d88dfa2_is_restored_whole() {
    restores_whole("restore --all --from", "plain-archive", PLAIN_AT);
}

#[test]
fn an_encrypted_archive_of_d88dfa2_is_restored_whole() {
    restores_whole("restore --all --from", "encrypted-archive", ENCRYPTED_AT);
}

#[test]
fn a_directory_of_d88dfa2_keeps_its_users_its_long_revisions_and_its_archive() {
    run(async |rng| {
        let mut cluster = Cluster::start_of(rng, 1, |_| {}).await;
        cluster.node_mut(1).kill9();
        fs::remove_dir_all(cluster.node(1).data_dir()).unwrap();
        unpack(&cluster, &["node-1", "plain-archive"]);
        let archive = cluster.dir().join("plain-archive").display().to_string();
        let node = cluster.node_mut(1);
        node.configure(|config| config.backup.to = archive.clone());
        node.start();
        let root = cluster.connect(1, |it| it.user("root", "secret").timeout(PATIENCE));
        let root = root.await;
        assert_whole(&root, PLAIN_AT).await;
        let first = ["deleted value 3 3 1", "kept first 2 2 1"];
        assert_eq!(listed(&root, "restored", PLAIN_AT).await, first);
        let ann = cluster.connect(1, |it| it.user("ann", "secret").keyspace("restored"));
        let ann = ann.await;
        assert_eq!(ann.get("kept").await.unwrap().kvs.len(), 1);
        let refusal = ann.get("leased").await.unwrap_err();
        assert!(matches!(refusal.kind(), ErrorKind::Denied(_)), "{refusal}");

        let restore = "--user root:secret restore --keyspace restored --as copy --replace";
        until("the archive has the new write", PATIENCE, async || {
            let found = ctl(&cluster, restore).await;
            (found["keys"] == 3).then_some(()).ok_or(found.to_string())
        })
        .await;
        let expected = keys(&root, "restored", 0).await;
        assert_eq!(keys(&root, "copy", 0).await, expected);
        ctl(&cluster, &format!("{restore} --at {PLAIN_AT}")).await;
        assert_eq!(listed(&root, "copy", 0).await, first);
    });
}
