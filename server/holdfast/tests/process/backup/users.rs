//! Users, roles and the settings of keyspaces in backups.

use std::{fs, path::Path};

use holdfast_backup::{
    archive::{Archive, catalog::Catalog},
    encryption::{Identities, generate_key},
};
use holdfast_client::{Client, ErrorKind};
use holdfast_proto::v1::KeyspaceSettings;
use holdfast_server::config::Config;
use rand::rngs::StdRng;

use super::tool::{ctl, put, refused, try_ctl, until_archived, warnings};
use crate::harness::{Cluster, PATIENCE, Workdir, run, until};

const ROOT: &str = "--user root:secret";
const OPEN: &str = "every client can read and change";

async fn start(rng: &mut StdRng, nodes: u64, settings: impl Fn(&mut Config)) -> Cluster {
    Cluster::start_of(rng, nodes, |config| {
        config.auth.bcrypt_cost = 4;
        settings(config);
    })
    .await
}

async fn sign_in(cluster: &Cluster, user: &str) -> Client {
    let connected = cluster.connect(1, |it| it.user(user, "secret").timeout(PATIENCE));
    connected.await
}

/// Gives `default` a quota, and lets only `ann` read `card/`.
async fn protect(cluster: &Cluster) {
    for line in [
        "keyspace alter default --bytes-max 5GiB",
        "user add root:secret",
        "user add ann:secret",
        "user add robot --no-password",
        "role add cards",
        "role grant-permission cards read card/ --prefix",
        "--keyspace orders role grant-permission cards write a",
        "role grant-right cards monitor",
        "user grant-role ann cards",
        "auth enable",
    ] {
        try_ctl(cluster, line).await.unwrap();
    }
}

async fn settings(root: &Client) -> Vec<(String, Option<KeyspaceSettings>)> {
    let all = root.keyspaces().await.unwrap().into_iter();
    let live = all.filter(|it| !it.is_kept());
    live.map(|it| (it.name, it.settings)).collect()
}

/// Checks that `new` has all users and settings of `old`.
async fn assert_same(old: &Cluster, new: &Cluster) {
    let (before, after) = (sign_in(old, "root").await, sign_in(new, "root").await);
    let accounts = after.accounts().await.unwrap();
    let mut saved = before.accounts().await.unwrap();
    assert!(accounts.revision > saved.revision);
    saved.revision = accounts.revision;
    assert_eq!(accounts, saved);
    assert!(accounts.is_enabled && accounts.users.len() == 3);
    assert_eq!(settings(&after).await, settings(&before).await);
    let ann = sign_in(new, "ann").await;
    assert_eq!(ann.get("card/1").await.unwrap().kvs.len(), 1);
    refused(new, "get card/1", 1, "user name is empty").await;
    put(&after.keyspace("orders").unwrap(), "a", "1").await;
}

async fn latest_catalog(archive: &Path, keys: &Identities) -> Option<Catalog> {
    let location = archive.to_str()?.parse().ok()?;
    let archive = Archive::open(&location, false).await.ok()?;
    let archive = archive.with_identities(keys.clone());
    let catalogs = archive.catalogs(&archive.clusters_with_catalogs().await.ok()?.pop()?);
    let version = catalogs.version_at(u64::MAX).await.ok()??;
    catalogs.read(&version).await.ok()
}

async fn until_protected_in(archive: &Path, keys: &Identities) {
    until("the archive has the users", PATIENCE, async || {
        let catalog = latest_catalog(archive, keys).await;
        let is_enabled = catalog.as_ref().is_some_and(|it| it.accounts.is_enabled);
        is_enabled.then_some(()).ok_or(format!("{catalog:?}"))
    })
    .await;
}

#[test]
fn a_permission_for_a_missing_keyspace_is_granted_with_a_warning() {
    run(async |rng| {
        let cluster = start(rng, 1, |_| {}).await;
        let grant = "role grant-permission shop read a --keyspace";
        warnings(&cluster, "role add shop").await;
        let said = warnings(&cluster, &format!("{grant} typo")).await;
        assert!(said.contains("\"typo\" does not exist"), "{said}");
        let said = warnings(&cluster, &format!("{grant} default")).await;
        assert!(!said.contains("does not exist"), "{said}");
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn restore_all_brings_back_the_users_and_the_settings_after_the_last_base() {
        run(async |rng| {
            let (dir, (private, public)) = (Workdir::new(), generate_key());
            let (archive, key) = (dir.path().join("archive"), dir.path().join("key"));
            fs::write(&key, private).unwrap();
            let old = start(rng, 3, |config| {
                config.backup.to = archive.display().to_string();
                config.backup.encrypt_to = vec![public.clone()];
            });
            let old = old.await;
            until_archived(&old, put(&old.client(1).await, "card/1", "number").await).await;
            // The archive gets only the settings of this keyspace, because it is never written.
            try_ctl(&old, "keyspace create orders --owner shop")
                .await
                .unwrap();
            protect(&old).await;
            until_protected_in(&archive, &Identities::read(&key).unwrap()).await;
            let without_key = latest_catalog(&archive, &Identities::default()).await;
            assert_eq!(without_key, None);

            let new = start(rng, 1, |_| {}).await;
            let restore = format!(
                "restore --from {} --identity {}",
                archive.display(),
                key.display()
            );
            refused(&new, &format!("{restore} --as copy"), 1, "--no-users").await;
            let said = warnings(&new, &format!("{restore} --as copy --no-users")).await;
            assert!(said.contains(OPEN), "{said}");
            let client = new.client(1).await;
            let (copy, _) = client.describe_keyspace("copy").await.unwrap();
            assert_eq!(copy.settings.unwrap().bytes_max, 5 << 30);
            client.drop_keyspace("copy", "copy", true).await.unwrap();
            let said = warnings(&new, &format!("{restore} --all")).await;
            assert!(!said.contains(OPEN), "{said}");
            assert_same(&old, &new).await;

            let only_users = start(rng, 1, |_| {}).await;
            try_ctl(&only_users, &format!("{restore} --users-only"))
                .await
                .unwrap();
            let ann = sign_in(&only_users, "ann").await;
            assert_eq!(ann.get("card/1").await.unwrap().kvs, []);
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_snapshot_of_all_keyspaces_has_the_users_and_only_root_gets_it() {
        run(async |rng| {
            let (old, new) = (start(rng, 1, |_| {}).await, start(rng, 1, |_| {}).await);
            put(&old.client(1).await, "card/1", "number").await;
            ctl(&old, "snapshot save first").await;
            ctl(&old, "snapshot restore first --as orders").await;
            protect(&old).await;
            let refusal = sign_in(&old, "ann").await.accounts().await.unwrap_err();
            assert!(matches!(refusal.kind(), ErrorKind::Denied(_)), "{refusal}");
            let (all, one) = (new.dir().join("all"), new.dir().join("one"));
            let line = format!("{ROOT} snapshot save --all {}", all.display());
            ctl(&old, &line).await;
            let line = format!("{ROOT} snapshot save --no-users {}", one.display());
            ctl(&old, &line).await;
            let has_hash =
                |file| String::from_utf8_lossy(&fs::read(file).unwrap()).contains("$2a$");
            assert!(has_hash(&all) && !has_hash(&one));

            refused(&new, "snapshot restore one --users", 2, "has no users").await;
            for line in ["one", "all --replace", "all --replace --keyspace default"] {
                let said = warnings(&new, &format!("snapshot restore {line} --no-users")).await;
                assert!(said.contains(OPEN), "{line}: {said}");
            }
            ctl(&new, "snapshot restore all --replace").await;
            assert_same(&old, &new).await;

            // A restore brings a deleted user back only if the operator asks for it.
            let root = sign_in(&new, "root").await;
            root.user_delete("ann").await.unwrap();
            let said = warnings(&new, &format!("{ROOT} snapshot restore all --replace")).await;
            assert!(said.contains("has its own users"), "{said}");
            assert_eq!(root.user_list().await.unwrap(), ["robot", "root"]);
            let line = format!("{ROOT} snapshot restore all --users-only");
            assert_eq!(try_ctl(&new, &line).await.unwrap()["users"], 3);
            assert_same(&old, &new).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_second_run_completes_an_import_of_users_and_verify_reads_them() {
        run(async |rng| {
            let archive = Workdir::new();
            let to = |config: &mut Config| config.backup.to = archive.path().display().to_string();
            let old = start(rng, 1, to).await;
            let client = old.client(1).await;
            until_archived(&old, put(&client, "card/1", "number").await).await;
            ctl(&old, "restore --as orders").await;
            protect(&old).await;
            let verify = format!("{ROOT} backup verify --all");
            let history = ctl(&old, &verify).await["history"].take();

            let new = start(rng, 1, to).await;
            // `--history` names one keyspace's sequence of backups. It also selects the source cluster for the other
            // keyspaces.
            let first = format!(
                "restore --all --no-users --history {}",
                history.as_str().unwrap()
            );
            let first = try_ctl(&new, &first).await.unwrap();
            assert_eq!(first["keyspaces"].as_array().unwrap().len(), 2);
            // Simulate an interrupted import of the users: only one user exists so far.
            try_ctl(&new, "user add robot --no-password").await.unwrap();
            ctl(&new, "backup verify --all").await;
            try_ctl(&new, "restore --all").await.unwrap();
            assert_same(&old, &new).await;
            ctl(&new, &verify).await;
            let line = format!("{ROOT} restore --users-only");
            refused(&new, &line, 1, "--history").await;

            let (cluster, _) = history.as_str().unwrap().split_once('-').unwrap();
            let catalogs = archive.path().join("system").join(cluster).join("catalogs");
            let mut refusals = 0;
            // Try twice, because the leader repairs a damaged catalog (the backup of users and settings) every 30 s and may
            // do so before the check reads it.
            for _ in 0..2 {
                for entry in fs::read_dir(&catalogs).unwrap() {
                    fs::write(entry.unwrap().path(), "damaged").unwrap();
                }
                let verified = try_ctl(&old, &verify).await;
                refusals += u32::from(verified.is_err_and(|it| it.starts_with("6: ")));
            }
            assert!(refusals > 0);
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_snapshot_carries_the_default_keyspace_of_a_user() {
        run(async |rng| {
            let (old, new) = (start(rng, 1, |_| {}).await, start(rng, 1, |_| {}).await);
            let add = "user add ann:secret --default-keyspace";
            refused(&old, &format!("{add} No_Name"), 1, "No_Name").await;
            let said = warnings(&old, &format!("{add} orders")).await;
            assert!(
                said.contains("does not exist") && said.contains("auth enable"),
                "{said}"
            );
            let file = old.dir().join("all").display().to_string();
            ctl(&old, &format!("snapshot save --all {file}")).await;
            warnings(&new, &format!("snapshot restore --users-only {file}")).await;
            let ann = try_ctl(&new, "user get ann").await.unwrap();
            assert_eq!(ann["default_keyspace"], "orders");
            warnings(&new, "user set-default-keyspace ann --clear").await;
            let ann = try_ctl(&new, "user get ann").await.unwrap();
            assert!(ann["default_keyspace"].is_null());
        });
    }
}
