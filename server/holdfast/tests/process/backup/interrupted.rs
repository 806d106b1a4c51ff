//! An interrupted restore is reported to the operator, who then continues, undoes or abandons it.

use std::{
    process::Stdio,
    time::{Duration, Instant},
};

use holdfast_backup::time;
use holdfast_client::Client;
use holdfast_proto::v1::{
    BeginRestoreRequest, PlannedKeyspace, RestoreRecord, RestoreRequest, restore_record::Step,
};
use holdfast_testing::{program, wait::holds_in};
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    time::sleep,
};

use super::{
    store::Folder,
    tool::{ctl, keys, pairs, put, refused, try_ctl},
};
use crate::harness::{Cluster, PATIENCE, run, until};

/// The keyspaces. The test kills a restore after the first keyspace. The others keep the restore busy until then.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

async fn archived(rng: &mut StdRng, folder: &Folder, value: &str) -> (Cluster, Client) {
    let cluster = Cluster::start_of(rng, 1, |it| folder.as_destination(it)).await;
    let client = cluster.client(1).await;
    for name in NAMES {
        try_ctl(&cluster, &format!("keyspace create {name}"))
            .await
            .unwrap();
    }
    put_in(&client, &NAMES, value).await;
    ctl(&cluster, "backup verify --all").await;
    (cluster, client)
}

async fn put_in(client: &Client, names: &[&str], value: &str) {
    for name in names {
        put(&client.keyspace(name).unwrap(), "v", value).await;
    }
}

async fn assert_all(client: &Client, value: &str) {
    for name in NAMES {
        assert_eq!(keys(client, name, 0).await[0].value, value, "{name}");
    }
}

async fn kill_after_first_keyspace(cluster: &Cluster, line: &str) {
    let mut command = Command::new(program("holdfastctl"));
    command.args([
        "--timeout",
        "30s",
        "--endpoints",
        &cluster.node(1).client_url(),
    ]);
    command
        .args(line.split(' '))
        .current_dir(cluster.dir())
        .env_clear();
    let mut child = command
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    while !lines
        .next_line()
        .await
        .unwrap()
        .expect(line)
        .starts_with("restored ")
    {}
    child.kill().await.unwrap();
}

async fn unfinished(cluster: &Cluster) -> Value {
    try_ctl(cluster, "status").await.unwrap()["restores"].take()
}

#[test]
fn a_half_loaded_keyspace_fails_the_check_until_its_restore_is_given_up() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let client = cluster.client(1).await;
        let until_healthy = async || {
            until("the check passes", PATIENCE, async || {
                try_ctl(&cluster, "status --check").await
            })
            .await;
        };
        until_healthy().await;
        refused(&cluster, "restore --give-up 1", 1, "no unfinished restore").await;
        let mut request = RestoreRequest {
            begin: Some(BeginRestoreRequest {
                backup_revision: 2,
                ..Default::default()
            }),
            origin: "a file".into(),
            ..Default::default()
        };
        let orders = client.keyspace("orders").unwrap();
        orders.restore(request.clone()).await.unwrap();
        until(
            "status names a load without a record",
            PATIENCE,
            async || {
                let shown = unfinished(&cluster).await;
                holds_in(
                    shown == json!([{ "id": null, "keyspaces": ["orders"] }]),
                    shown,
                )
            },
        )
        .await;

        let mut log = client.restores().await.unwrap();
        let step = Step {
            target: "orders".into(),
            origin: request.origin.clone(),
            ..Step::default()
        };
        let default = client.describe_keyspace("default").await.unwrap().0;
        let over_empty = Step {
            target: default.name,
            former: Some(PlannedKeyspace {
                group_id: default.group_id,
                settings: default.settings,
            }),
            ..step.clone()
        };
        log.restores.push(RestoreRecord {
            id: 1,
            steps: vec![step, over_empty],
            ..Default::default()
        });
        assert!(client.record_restores(log.clone()).await.unwrap());
        assert!(!client.record_restores(log).await.unwrap());
        refused(&cluster, "status --check", 6, "").await;
        client.restore(request.clone()).await.unwrap();
        let ended = try_ctl(&cluster, "restore --give-up 1").await.unwrap();
        assert_eq!(ended["dropped"], json!(["orders", "default"]));
        assert_eq!(client.keyspaces().await.unwrap().len(), 1);
        assert!(pairs(&client).await.is_empty(), "it is empty as before");
        put(&client, "a", "1").await;
        until_healthy().await;
        request.restore_id = 1;
        let late = orders.restore(request).await.unwrap_err().to_string();
        assert!(late.contains("given it up"), "{late}");
    });
}

#[test]
fn a_restore_that_locks_its_own_program_out_is_done() {
    run(async |rng| {
        let old = Cluster::start_of(rng, 1, |it| it.auth.bcrypt_cost = 4).await;
        for line in [
            "user add root:secret",
            "auth enable",
            "--user root:secret snapshot save all --all",
        ] {
            try_ctl(&old, line).await.unwrap();
        }
        let new = Cluster::start_of(rng, 1, |_| {}).await;
        let line = format!("snapshot restore {}", old.dir().join("all").display());
        assert_eq!(try_ctl(&new, &line).await.unwrap()["restore_id"], 1);
        try_ctl(&new, "--user root:secret auth disable")
            .await
            .unwrap();
        assert_eq!(unfinished(&new).await, json!([]));
    });
}

#[test]
fn the_keys_of_a_protected_backup_are_never_open_unless_an_operator_opens_them() {
    run(async |rng| {
        let old = Cluster::start_of(rng, 1, |it| it.auth.bcrypt_cost = 4).await;
        try_ctl(&old, &format!("keyspace create {}", NAMES.join(" ")))
            .await
            .unwrap();
        put_in(&old.client(1).await, &NAMES, "secret").await;
        for line in [
            "user add root:secret",
            "auth enable",
            "--user root:secret snapshot save all --all",
        ] {
            try_ctl(&old, line).await.unwrap();
        }
        let mut new = Cluster::start_of(rng, 1, |_| {}).await;
        let line = format!("snapshot restore {}", old.dir().join("all").display());
        kill_after_first_keyspace(&new, &line).await;
        let read = "--keyspace a get v";
        for _ in 0..2 {
            let client = new.client(1).await.with_timeout(Duration::from_millis(500));
            client.keyspace("a").unwrap().get("v").await.unwrap_err();
            new.kill_all();
            new.start_all();
            until("the node answers", PATIENCE, async || {
                try_ctl(&new, "keyspace list").await
            })
            .await;
        }
        try_ctl(&new, &line).await.unwrap();
        try_ctl(&new, read).await.unwrap_err();
        for line in [
            &format!("--user root:secret {read}"),
            "--user root:secret auth disable",
            read,
        ] {
            try_ctl(&new, line).await.unwrap();
        }
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn the_undo_of_an_unfinished_restore_ends_it() {
        run(async |rng| {
            let folder = Folder::new();
            let (cluster, client) = archived(rng, &folder, "old").await;
            ctl(&cluster, "snapshot save all --all").await;
            put_in(&client, &NAMES, "new").await;
            kill_after_first_keyspace(&cluster, "snapshot restore all --replace").await;
            assert_eq!(unfinished(&cluster).await[0]["id"], 1);
            ctl(&cluster, "restore --undo 1").await;
            assert_all(&client, "new").await;
            assert_eq!(unfinished(&cluster).await, json!([]));
            assert!(
                !client
                    .keyspaces()
                    .await
                    .unwrap()
                    .iter()
                    .any(|it| it.is_staged)
            );
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_first_restore_keeps_its_moment_when_the_setting_or_the_archive_changes() {
        run(async |rng| {
            let folder = Folder::new();
            let (old, client) = archived(rng, &folder, "first").await;
            let from = folder.archive().display().to_string();
            let mut new = Cluster::new(rng, 1, |it| it.restore.from.clone_from(&from));
            new.start_all();
            let give_up_at = Instant::now() + PATIENCE;
            while !new.node(1).log().contains("keyspace restored") {
                assert!(Instant::now() < give_up_at, "no keyspace was restored");
                sleep(Duration::from_millis(1)).await;
            }
            new.kill_all();
            put_in(&client, &NAMES, "second").await;
            let at = time::show(time::now_ms());
            ctl(&old, "backup verify --all").await;

            new.node_mut(1).configure(|it| {
                it.restore.at.clone_from(&at);
                it.restore.allow_earlier = true;
            });
            new.start_all();
            new.until_logged(1, 0, &["another backup or other settings"])
                .await;
            new.kill_all();
            new.node_mut(1).configure(|it| {
                it.restore.at.clear();
                it.restore.allow_earlier = false;
            });
            new.start_all();
            new.until_logged(1, 0, &["ready to serve client requests"])
                .await;
            assert_all(&new.client(1).await, "first").await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_repeat_with_an_age_keeps_the_time_and_its_undo_covers_both_runs() {
        run(async |rng| {
            let folder = Folder::new();
            let (cluster, client) = archived(rng, &folder, "old").await;
            let line = "restore --all --at 0s --replace";
            kill_after_first_keyspace(&cluster, line).await;
            put_in(&client, &["d"], "new").await;
            put_in(&client, &["a"], "later").await;
            assert_eq!(unfinished(&cluster).await[0]["id"], 1);
            refused(&cluster, "restore --keyspace d --replace", 1, "--give-up 1").await;

            let done = try_ctl(&cluster, line).await.unwrap();
            assert_eq!(done["undo"], "holdfastctl restore --undo 1");
            assert_eq!(keys(&client, "a", 0).await[0].value, "later");
            assert_eq!(keys(&client, "d", 0).await[0].value, "old");
            assert_eq!(unfinished(&cluster).await, json!([]));
            ctl(&cluster, "restore --undo 1").await;
            assert_eq!(keys(&client, "a", 0).await[0].value, "old");
            assert_eq!(keys(&client, "d", 0).await[0].value, "new");
        });
    }
}
