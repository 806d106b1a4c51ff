//! A snapshot has every acknowledged write and keeps its keys protected, whichever program saves it.

use std::fs;

use holdfast_proto::{etcdserverpb::SnapshotRequest, metadata::TOKEN};
use holdfast_server::config::SnapshotFormat;
use rand::rngs::StdRng;
use tonic::{Request, Status};

use super::tool::{ctl, put, refused, try_ctl, warnings};
use crate::harness::{Cluster, PATIENCE, run};

const ROOT: &str = "--user root:secret";

/// Returns the snapshot that etcd's clients get from node 1.
async fn stock_snapshot(cluster: &Cluster, token: Option<&str>) -> Result<Vec<u8>, Status> {
    let mut request = Request::new(SnapshotRequest {});
    if let Some(token) = token {
        request.metadata_mut().insert(TOKEN, token.parse().unwrap());
    }
    let answer = cluster.node(1).maintenance().snapshot(request).await?;
    let (mut pieces, mut bytes) = (answer.into_inner(), Vec::new());
    while let Some(piece) = pieces.message().await? {
        bytes.extend(piece.blob);
    }
    Ok(bytes)
}

/// Starts a node on which only `root` and `ann` may read the key `card`.
async fn protected(rng: &mut StdRng, format: SnapshotFormat) -> Cluster {
    let cluster = Cluster::start_of(rng, 1, |config| {
        config.auth.bcrypt_cost = 4;
        config.etcd.snapshot_format = format;
    });
    let cluster = cluster.await;
    put(&cluster.client(1).await, "card", "number").await;
    for line in [
        "user add root:secret",
        "user add ann:secret",
        "role add cards",
        "role grant-permission cards read card",
        "user grant-role ann cards",
        "auth enable",
    ] {
        try_ctl(&cluster, line).await.unwrap();
    }
    cluster
}

async fn assert_protected(cluster: &Cluster) {
    refused(cluster, "get card", 1, "user name is empty").await;
    try_ctl(cluster, "--user ann:secret get card")
        .await
        .unwrap();
}

#[test]
fn a_restore_leaves_protected_keys_open_only_with_the_flag() {
    run(async |rng| {
        let old = protected(rng, SnapshotFormat::Holdfast).await;
        let new = Cluster::start_of(rng, 1, |_| {}).await;
        put(&new.client(1).await, "of-another-application", "1").await;
        for (name, flag) in [("with", ""), ("without", " --no-users")] {
            let file = new.dir().join(name).display().to_string();
            ctl(&old, &format!("{ROOT} snapshot save {file}{flag}")).await;
            let text = String::from_utf8_lossy(&fs::read(&file).unwrap()).into_owned();
            assert_eq!(text.contains("$2a$"), flag.is_empty());
            let restore = format!("snapshot restore {name} --as {name}");
            refused(&new, &restore, 1, "--no-users").await;
            ctl(&new, &format!("{restore} --no-users")).await;
        }
    });
}

#[test]
fn a_rollback_of_one_keyspace_brings_no_deleted_user_back() {
    run(async |rng| {
        let cluster = protected(rng, SnapshotFormat::Holdfast).await;
        for line in [
            "snapshot save one",
            "user delete ann",
            "snapshot restore one --replace",
        ] {
            try_ctl(&cluster, &format!("{ROOT} {line}")).await.unwrap();
        }
        refused(&cluster, "--user ann:secret get card", 1, "invalid user").await;
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn each_way_to_save_and_to_restore_keeps_the_users() {
        run(async |rng| {
            for (format, flag) in [
                (SnapshotFormat::Holdfast, "holdfast"),
                (SnapshotFormat::Etcd, "etcd"),
            ] {
                let old = protected(rng, format).await;
                let root = old.connect(1, |it| it.user("root", "secret").timeout(PATIENCE));
                let token = root.await.authenticate("root", "secret").await.unwrap();
                let stock = stock_snapshot(&old, Some(&token)).await.unwrap();
                fs::write(old.dir().join("stock"), stock).unwrap();
                ctl(&old, &format!("{ROOT} snapshot save own --format {flag}")).await;
                for name in ["stock", "own"] {
                    let file = old.dir().join(name).display().to_string();
                    let new = Cluster::start_of(rng, 1, |_| {}).await;
                    ctl(&new, &format!("snapshot restore {file}")).await;
                    assert_protected(&new).await;
                    let new = Cluster::start_of(rng, 1, |it| it.restore.from.clone_from(&file));
                    assert_protected(&new.await).await;
                }
            }
        });
    }

    #[test]
    #[ignore = "slow"]
    fn without_a_quorum_only_the_flag_replaces_a_snapshot() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            put(&cluster.client(1).await, "a", "1").await;
            ctl(&cluster, "snapshot save nightly").await;
            let file = cluster.dir().join("nightly");
            let good = fs::read(&file).unwrap();
            cluster.kill_others(1);
            stock_snapshot(&cluster, None).await.map(drop).unwrap_err();
            for flags in ["", " --all", " --format etcd"] {
                let line = format!("snapshot save nightly --timeout 2s{flags}");
                let error = try_ctl(&cluster, &line).await.unwrap_err();
                assert!(error.contains("--allow-stale"), "{error}");
                assert!(fs::read(&file).unwrap() == good, "{line}");
                let line = format!("snapshot save rescued --timeout 3s --allow-stale{flags}");
                let said = warnings(&cluster, &line).await;
                assert!(said.contains("may lack acknowledged writes"), "{said}");
                assert_eq!(ctl(&cluster, "snapshot status rescued").await["keys"], 1);
            }
        });
    }
}
