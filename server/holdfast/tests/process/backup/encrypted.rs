//! Encrypted snapshots and archives.

use std::{fs, path::Path};

use holdfast_backup::encryption::generate_key;

use super::{
    archive::metric,
    tool::{ctl, keys, put, refused, try_ctl, until_archived},
};
use crate::harness::{Cluster, PATIENCE, Workdir, run, until};

const SECRET: &str = "a value that must not be seen";

fn shows_secret(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| shows_secret(&entry.unwrap().path())),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(SECRET),
    }
}

#[test]
fn an_encrypted_backup_is_restored_only_with_its_key() {
    run(async |rng| {
        let (archive, (private, public)) = (Workdir::new(), generate_key());
        let cluster = Cluster::start_of(rng, 1, |config| {
            config.backup.to = archive.path().display().to_string();
            config.backup.encrypt_to = vec![public.clone()];
        })
        .await;
        fs::write(cluster.dir().join("own.key"), private).unwrap();
        fs::write(cluster.dir().join("other.key"), generate_key().0).unwrap();
        fs::write(cluster.dir().join("public.key"), &public).unwrap();
        let client = cluster.client(1).await;
        for key in ["in the base", "in the changes"] {
            until_archived(&cluster, put(&client, key, SECRET).await).await;
        }
        let line = format!("snapshot save --encrypt-to {public} saved");
        let saved = ctl(&cluster, &line).await;
        assert_eq!(saved["keys"], 2);
        ctl(&cluster, "snapshot save plain").await;
        assert!(shows_secret(&cluster.dir().join("plain")));
        assert!(!shows_secret(&cluster.dir().join("saved")) && !shows_secret(archive.path()));

        for (name, restore) in [("file", "snapshot restore saved"), ("archive", "restore")] {
            let restore = format!("{restore} --as {name}");
            let with = |key: &str| format!("{restore} --identity {key}.key");
            let why = "it is encrypted; give its private key";
            refused(&cluster, &restore, 1, why).await;
            refused(&cluster, &with("other"), 1, "encrypted for another key").await;
            refused(&cluster, &with("public"), 2, "must hold private keys").await;
            ctl(&cluster, &with("own")).await;
            assert_eq!(
                keys(&client, name, 0).await,
                keys(&client, "default", 0).await
            );
        }
    });
}

#[test]
fn a_new_cluster_without_the_key_writes_no_plain_text_into_the_archive() {
    run(async |rng| {
        let (archive, (private, public)) = (Workdir::new(), generate_key());
        let to = archive.path().display().to_string();
        let old = Cluster::start_of(rng, 1, |config| {
            config.backup.to = to.clone();
            config.backup.encrypt_to = vec![public.clone()];
        })
        .await;
        fs::write(old.dir().join("key"), &private).unwrap();
        put(&old.client(1).await, "a", SECRET).await;
        ctl(&old, "backup verify --all --identity key").await;

        let new = Cluster::start_of(rng, 1, |it| it.backup.to = to.clone()).await;
        fs::write(new.dir().join("key"), &private).unwrap();
        let restore = format!("restore --all --identity key --from {to}");
        ctl(&new, &restore).await;
        let node = new.node(1);
        for refusal in ["has failed", "are not backed up"] {
            let text = format!("{refusal}: the archive is encrypted");
            node.until_event("backup", &text).await;
        }
        assert!(!shows_secret(archive.path()));
        let of_users = metric(node, r#"holdfast_backup_is_healthy{keyspace="system"}"#);
        assert_eq!(of_users.await, Ok(0.0));
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn new_keys_get_a_new_base_although_nothing_is_written() {
        run(async |rng| {
            let archive = Workdir::new();
            let to = archive.path().display().to_string();
            let mut cluster = Cluster::start_of(rng, 1, |it| it.backup.to = to.clone()).await;
            until_archived(&cluster, put(&cluster.client(1).await, "a", SECRET).await).await;
            for _ in 0..2 {
                let (private, public) = generate_key();
                fs::write(cluster.dir().join("key"), private).unwrap();
                let node = cluster.node_mut(1);
                node.term().await;
                node.configure(|it| it.backup.encrypt_to = vec![public.clone()]);
                node.start();
                until("only the new key reads the base", PATIENCE, async || {
                    try_ctl(&cluster, "backup verify --identity key").await?;
                    let without = try_ctl(&cluster, "backup verify").await;
                    without.err().map(drop).ok_or("it is plain text".to_owned())
                })
                .await;
            }
        });
    }
}
