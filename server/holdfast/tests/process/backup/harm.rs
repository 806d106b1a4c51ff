//! A restore or a drop breaks no guarantee: no write is lost, and no revision or term falls.

use holdfast_client::Client;

use super::{
    store::Folder,
    tool::{ctl, pairs, put, try_ctl},
};
use crate::{
    crashes::steps::until_ok,
    harness::{Cluster, run},
};

/// Saves `default`, runs `meanwhile`, and restores the saved state in place. Returns the id of the restore.
async fn go_back(cluster: &Cluster, meanwhile: impl AsyncFnOnce(&Client)) -> String {
    let client = cluster.client(1).await;
    put(&client, "a", "1").await;
    ctl(cluster, "snapshot save old").await;
    meanwhile(&client).await;
    let restored = try_ctl(cluster, "snapshot restore old --replace").await;
    restored.unwrap()["restore_id"].to_string().replace('"', "")
}

#[test]
fn a_repeated_undo_keeps_the_writes_after_the_first() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let id = go_back(&cluster, async |client| _ = put(client, "b", "1").await).await;
        let undo = format!("restore --undo {id}");
        try_ctl(&cluster, &undo).await.unwrap();
        let client = cluster.client(1).await;
        put(&client, "c", "1").await;
        try_ctl(&cluster, &undo).await.unwrap_err();
        assert_eq!(pairs(&client).await, ["a=1", "b=1", "c=1"]);
    });
}

#[test]
fn the_undo_of_the_rest_keeps_the_writes_after_the_undo_of_one_keyspace() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let client = cluster.client(1).await;
        try_ctl(&cluster, "keyspace create orders").await.unwrap();
        let orders = client.keyspace("orders").unwrap();
        put(&orders, "a", "1").await;
        put(&client, "a", "1").await;
        ctl(&cluster, "snapshot save old --all").await;
        put(&client, "b", "1").await;
        ctl(&cluster, "snapshot restore old --replace").await;
        ctl(&cluster, "restore --undo default-replaced-2").await;
        put(&client, "c", "1").await;
        let rest = try_ctl(&cluster, "restore --undo 1").await.unwrap();
        assert_eq!(rest["left_out"][0], "default");
        assert_eq!(rest["keyspaces"][0]["keyspace"], "orders");
        assert_eq!(pairs(&client).await, ["a=1", "b=1", "c=1"]);
    });
}

#[test]
fn a_keyspace_with_the_name_of_a_dropped_one_repeats_no_revision() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let client = cluster.client(1).await;
        let orders = client.keyspace("orders").unwrap();
        let mut seen = 0;
        for _ in 0..3 {
            let create = async || client.create_keyspace("orders", Default::default()).await;
            until_ok("the name is free", create).await;
            let revision = orders.get("a").await.unwrap().header.unwrap().revision;
            assert!(revision > seen, "{revision} after {seen}");
            seen = put(&orders, "a", "2").await;
            client
                .drop_keyspace("orders", "orders", true)
                .await
                .unwrap();
        }
    });
}

#[test]
fn a_keyspace_with_the_name_of_a_dropped_one_is_empty_until_its_first_write() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let client = cluster.client(1).await;
        let seen = put(&client, "a", "1").await;
        ctl(&cluster, "snapshot save old").await;
        for line in [
            "keyspace drop default --confirm default --force",
            "keyspace create default",
            "keyspace drop default --confirm default",
            "keyspace create default",
        ] {
            try_ctl(&cluster, line).await.unwrap();
        }
        let empty_at = client.get("a").await.unwrap().header.unwrap().revision;
        ctl(&cluster, "snapshot restore old").await;
        assert!(seen < empty_at && empty_at < put(&client, "b", "1").await);
        assert_eq!(pairs(&client).await, ["a=1", "b=1"]);
    });
}

#[test]
fn an_empty_keyspace_with_a_used_name_does_not_hide_the_backup_of_a_lost_cluster() {
    run(async |rng| {
        let folder = Folder::new();
        let mut lost = Cluster::start_of(rng, 1, |it| folder.as_destination(it)).await;
        put(&lost.client(1).await, "a", "1").await;
        ctl(&lost, "backup verify --all").await;
        lost.kill_all();
        let new = Cluster::start_of(rng, 1, |it| folder.as_destination(it)).await;
        for line in [
            "keyspace drop default --confirm default",
            "keyspace create default",
            "backup verify",
            "restore --all",
        ] {
            try_ctl(&new, line).await.unwrap();
        }
        assert_eq!(pairs(&new.client(1).await).await, ["a=1"]);
    });
}

#[test]
fn the_term_of_a_name_rises_with_each_group_that_takes_it_over() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let client = cluster.client(1).await;
        let orders = client.keyspace("orders").unwrap();
        let mut seen = 0;
        for line in [
            "keyspace create orders",
            "--keyspace orders snapshot restore old --replace",
            "restore --undo 1",
            "keyspace drop orders --confirm orders --force",
            "keyspace create orders",
            "keyspace drop orders --confirm orders --force",
            "--keyspace orders snapshot restore old",
        ] {
            try_ctl(&cluster, line).await.unwrap();
            if line.starts_with("keyspace drop") {
                continue;
            }
            let term = orders
                .put("a", "1")
                .await
                .unwrap()
                .header
                .unwrap()
                .raft_term;
            assert!(term > seen, "{line}: {term} after {seen}");
            if std::mem::replace(&mut seen, term) == 0 {
                ctl(&cluster, "--keyspace orders snapshot save old").await;
            }
        }
    });
}
