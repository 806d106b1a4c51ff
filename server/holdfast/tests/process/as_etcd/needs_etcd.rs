//! Migration in both directions: random writes go from Holdfast through a snapshot into a real etcd, and from there
//! into Holdfast.

mod directories;

use std::{collections::BTreeMap, path::Path, process::Command};

use holdfast_client::{Client, ErrorKind, EventType, KeyValue};
use holdfast_testing::program;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

use super::Machine;
use crate::{
    crashes::steps::until_ok,
    harness::{Process, Workdir, run},
};

/// All the state that a snapshot must preserve.
#[derive(Debug, PartialEq)]
struct State {
    revision: i64,
    keys: Vec<KeyValue>,
    /// The time to live of each lease, and the number of its keys.
    leases: BTreeMap<i64, (i64, usize)>,
}

async fn state(client: &Client) -> State {
    let all = until_ok("a store answers", async || client.get("").prefix().await).await;
    let mut leases = BTreeMap::new();
    for lease in client.leases().await.unwrap().leases {
        let found = client.lease_time_to_live(lease.id).keys().await.unwrap();
        leases.insert(lease.id, (found.granted_ttl, found.keys.len()));
    }
    State {
        revision: all.header.unwrap().revision,
        keys: all.kvs,
        leases,
    }
}

/// Makes random writes. They include large values, deletions of many keys, revocations and compactions.
async fn write_randomly(client: &Client, rng: &mut StdRng) {
    let mut leases = Vec::from_iter(state(client).await.leases.into_keys());
    for _ in 0..*[0, 3, 400].choose(rng).unwrap() {
        let key = format!("k\0{:03}", rng.random_range(0..600));
        match rng.random_range(0..40) {
            0 => leases.push(
                client
                    .lease_grant(rng.random_range(900..999))
                    .await
                    .unwrap()
                    .id,
            ),
            1 if leases.len() > 1 => drop(client.lease_revoke(leases.remove(0)).await.unwrap()),
            2 => drop(client.delete(key[..4].to_owned()).prefix().await.unwrap()),
            3 => {
                let revision = client.put(key, "").await.unwrap().header.unwrap().revision;
                client.compact(revision).await.unwrap();
            }
            4..8 => drop(client.delete(key).await.unwrap()),
            _ => {
                let length = *[0, 100, 5000, 20_000].choose(rng).unwrap();
                let value = vec![rng.random::<u8>(); rng.random_range(0..=length)];
                let lease = leases.choose(rng).filter(|_| rng.random_bool(0.2));
                client
                    .put(key, value)
                    .lease(lease.map_or(0, |id| *id))
                    .await
                    .unwrap();
            }
        }
    }
}

/// Runs a command that must succeed.
fn tool(dir: &Path, line: &str) {
    let mut words = line.split_whitespace();
    let mut command = match words.next().unwrap() {
        "holdfastctl" => Command::new(program("holdfastctl")),
        name => Command::new(name),
    };
    let output = command.args(words).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

/// Starts a real etcd from a snapshot. `etcdutl snapshot status` first checks the file's bbolt structure.
fn etcd_from(dir: &Path, file: &str, name: &str) -> (Machine, Process) {
    tool(dir, &format!("etcdutl snapshot status {file}"));
    tool(
        dir,
        &format!("etcdutl snapshot restore {file} --data-dir {name}.etcd"),
    );
    let machine = Machine::new(name);
    let quick = "--unsafe-no-fsync --heartbeat-interval 20 --election-timeout 200";
    let process = machine.run(Command::new("etcd"), dir, quick);
    (machine, process)
}

#[test]
#[ignore = "needs etcd, etcdctl and etcdutl in PATH"]
fn random_histories_are_equal_after_a_trip_through_etcd() {
    run(async |rng| {
        let rounds = std::env::var("HOLDFAST_TEST_ROUNDS").map_or(4, |it| it.parse().unwrap());
        let (workdir, machine) = (Workdir::new(), Machine::new("holdfast"));
        let (dir, url) = (workdir.path(), &machine.client_url);
        let _process = machine.start(dir, "");
        let ours = machine.client().await;
        for round in 0..rounds {
            write_randomly(&ours, rng).await;
            // For etcdctl, the node converts the snapshot to etcd's format. holdfastctl converts the snapshot itself.
            let saves = [
                "holdfastctl snapshot save --format etcd",
                "etcdctl snapshot save",
            ];
            tool(
                dir,
                &format!("{} out.db --endpoints {url}", saves[round % 2]),
            );
            let (etcd, _process) = etcd_from(dir, "out.db", &format!("etcd-{round}"));
            let theirs = etcd.client().await;
            assert!(
                state(&theirs).await == state(&ours).await,
                "into etcd, round {round}"
            );

            write_randomly(&theirs, rng).await;
            theirs.put("last", "").await.unwrap();
            tool(
                dir,
                &format!(
                    "etcdctl snapshot save back.db --endpoints {}",
                    etcd.client_url
                ),
            );
            let back = format!("--as back-{round} --keep-leases --revision-bump 1");
            tool(
                dir,
                &format!("holdfastctl snapshot restore back.db {back} --endpoints {url}"),
            );
            let mut expected = state(&theirs).await;
            expected.revision += 1;
            let restored = ours.keyspace(&format!("back-{round}")).unwrap();
            assert!(
                state(&restored).await == expected,
                "out of etcd, round {round}"
            );
        }
    });
}

#[test]
#[ignore = "needs etcd, etcdctl and etcdutl in PATH"]
fn a_watch_in_etcd_gets_the_deletes_of_the_last_revision() {
    run(async |_| {
        let (workdir, machine) = (Workdir::new(), Machine::new("holdfast"));
        let (dir, url) = (workdir.path(), &machine.client_url);
        let _process = machine.start(dir, "");
        let ours = machine.client().await;
        let saves = [
            "holdfastctl snapshot save --format etcd",
            "etcdctl snapshot save",
        ];
        for (round, save) in saves.into_iter().enumerate() {
            let lease = ours.lease_grant(600).await.unwrap().id;
            // Together these keys fill several chunks of the snapshot.
            let keys = Vec::from_iter((0..30).map(|it| format!("{it:020000}")));
            for key in &keys {
                ours.put(key.clone(), "").lease(lease).await.unwrap();
            }
            ours.lease_revoke(lease).await.unwrap();
            let last = state(&ours).await.revision;
            ours.compact(last).await.unwrap();
            tool(dir, &format!("{save} out.db --endpoints {url}"));

            let (etcd, _process) = etcd_from(dir, "out.db", &format!("etcd-{round}"));
            let theirs = etcd.client().await;
            assert_eq!(state(&theirs).await, state(&ours).await);
            theirs.put("0-later", "").await.unwrap();
            let watch = theirs.watch("0").prefix().start_revision(last);
            let (mut watch, mut events) = (watch.await.unwrap(), Vec::new());
            while events.is_empty() {
                events = watch.message().await.unwrap().unwrap().events;
            }
            events.retain(|it| it.r#type() == EventType::Delete);
            let deleted = Vec::from_iter(events.into_iter().map(|it| it.kv.unwrap().key));
            assert!(deleted == keys, "{save}: {} deletes", deleted.len());
        }
    });
}

#[test]
#[ignore = "needs etcd, etcdctl and etcdutl in PATH"]
fn users_keep_their_passwords_and_permissions_in_etcd() {
    run(async |_| {
        let (workdir, machine) = (Workdir::new(), Machine::new("holdfast"));
        let (dir, url) = (workdir.path(), &machine.client_url);
        let _process = machine.start(dir, "--bcrypt-cost 4");
        machine.put("app").await;
        for line in [
            "user add root:secret",
            "user add ann:hers",
            "role add shop",
            "role grant-permission shop readwrite app --prefix",
            "user grant-role ann shop",
            "auth enable",
            "--user root:secret snapshot save out.db",
        ] {
            tool(dir, &format!("etcdctl --endpoints {url} {line}"));
        }
        let (etcd, _process) = etcd_from(dir, "out.db", "etcd");
        let ann = until_ok("ann signs in", async || {
            let builder = Client::builder().endpoints([&etcd.client_url]);
            builder.user("ann", "hers").connect().await
        });
        let ann = ann.await;
        ann.put("app1", "").await.unwrap();
        let denied = ann.put("other", "").await.unwrap_err();
        assert!(matches!(denied.kind(), ErrorKind::Denied(_)), "{denied}");
        tool(
            dir,
            &format!(
                "etcdctl --endpoints {} --user root:secret user list",
                etcd.client_url
            ),
        );
    });
}
