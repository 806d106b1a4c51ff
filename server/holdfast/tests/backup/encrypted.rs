//! Encrypted snapshots and archives.

use std::{fs, path::Path};

use holdfast_backup::encryption::generate_key;

use crate::{
    harness::{Cluster, Workdir, run},
    tool::{ctl, keys, put, refused, until_archived},
};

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
        let saved = ctl(
            &cluster,
            &format!("snapshot save --encrypt-to {public} saved"),
        )
        .await;
        assert_eq!(saved["keys"], 2);
        ctl(&cluster, "snapshot save plain").await;
        assert!(shows_secret(&cluster.dir().join("plain")));
        assert!(!shows_secret(&cluster.dir().join("saved")) && !shows_secret(archive.path()));

        for (name, restore) in [("file", "snapshot restore saved"), ("archive", "restore")] {
            let restore = format!("{restore} --as {name}");
            let with = |key: &str| format!("{restore} --identity {key}.key");
            refused(
                &cluster,
                &restore,
                1,
                "it is encrypted; give its private key",
            )
            .await;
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
