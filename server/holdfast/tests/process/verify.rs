//! `holdfast verify` checks a stopped node, changes nothing, and names a damaged file.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use holdfast_server::config::EngineName;

use crate::{
    harness::{Cluster, run},
    integrity::alter_key,
};

#[derive(Debug)]
pub struct Verified {
    pub code: i32,
    pub output: String,
    pub errors: String,
}

pub fn verify(data_dir: &Path) -> Verified {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    let ended = command
        .args(["verify", "--data-dir"])
        .arg(data_dir)
        .output()
        .unwrap();
    Verified {
        code: ended.status.code().unwrap(),
        output: String::from_utf8(ended.stdout).unwrap(),
        errors: String::from_utf8(ended.stderr).unwrap(),
    }
}

/// Returns the content of every file below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = crate::data_directory::walk(dir).into_iter();
    let files = paths.filter(|path| !path.is_dir());
    files
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

/// Runs `holdfast verify`, asserts that no file changed, and returns the revision and the hash of `default`.
fn summary(data_dir: &Path) -> (String, String) {
    let before = files(data_dir);
    let verified = verify(data_dir);
    assert_eq!(verified.code, 0, "{verified:?}");
    assert!(files(data_dir) == before, "a file has changed");
    let line = verified
        .output
        .lines()
        .find(|line| line.contains(" default "));
    let fields: Vec<&str> = line.unwrap().split_whitespace().collect();
    (fields[2].to_owned(), fields[4].to_owned())
}

#[test]
fn equal_replicas_have_equal_hashes_and_every_damaged_file_is_named() {
    run(async |rng| {
        let mut cluster = Cluster::start_with(rng, |config| {
            config.storage.log_segment_bytes = holdfast_server::limits::LOG_SEGMENT_BYTES_MIN;
            config.limits.request_bytes_max = 64 << 10;
            if config.node.id == 3 {
                config.storage.engine = EngineName::Sled;
            }
        })
        .await;
        let client = cluster.client(1).await;
        for number in 0..20 {
            client.put(format!("key-{number}"), "value").await.unwrap();
        }
        cluster.until_caught_up(&[1, 2, 3]).await;
        let dirs = [1, 2, 3].map(|id| cluster.node(id).data_dir().to_owned());
        let running = verify(&dirs[0]);
        assert!(
            running.code == 1 && running.errors.contains("stop the node first"),
            "{running:?}"
        );
        for node in &mut cluster.nodes {
            node.term().await;
        }
        let (revision, hash) = summary(&dirs[0]);
        assert_eq!(revision, "21");
        for dir in &dirs[1..] {
            assert_eq!(summary(dir), (revision.clone(), hash.clone()));
            alter_key(dir, "default", "key-3");
            assert_ne!(summary(dir).1, hash);
        }

        let mut damaged = 0;
        for (path, bytes) in files(&dirs[0]) {
            // These files hold no data and are never synced, so a power cut may damage them. A node then ignores them.
            if ["last-run", "last-run.next", "crashes"]
                .iter()
                .any(|it| path.ends_with(it))
            {
                continue;
            }
            let is_segment = path.extension().is_some_and(|ending| ending == "log");
            // Only the start of a log segment holds data, and a preallocated segment holds none.
            let at = if is_segment { 200 } else { bytes.len() / 2 };
            if bytes.is_empty() || (is_segment && bytes[100..].iter().all(|byte| *byte == 0)) {
                continue;
            }
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            fs::write(&path, flipped).unwrap();
            let verified = verify(&dirs[0]);
            let is_named = verified.errors.contains(path.to_str().unwrap());
            assert!(verified.code != 0 && is_named, "{path:?}: {verified:?}");
            fs::write(&path, bytes).unwrap();
            damaged += 1;
        }
        assert!(damaged >= 8, "only {damaged} files");

        let nowhere = verify(&cluster.dir().join("nowhere"));
        assert!(
            nowhere.errors.contains("not the data directory of a node"),
            "{nowhere:?}"
        );
        assert!(!cluster.dir().join("nowhere").exists());
    });
}

#[test]
fn a_directory_whose_state_is_gone_does_not_pass() {
    run(async |rng| {
        let mut cluster = Cluster::start_of(rng, 1, |config| {
            config.raft.log_entries_max = 16;
            config.storage.flush_interval_ms = 200;
        })
        .await;
        cluster.write(4, 200).await;
        cluster.node(1).until_purged(1).await;
        cluster.node_mut(1).term().await;
        let dir = cluster.node(1).data_dir();
        summary(dir);

        fs::remove_dir_all(dir.join("state")).unwrap();
        fs::create_dir(dir.join("state")).unwrap();
        let verified = verify(dir);
        assert!(
            verified.code == 4 && verified.errors.contains("is missing or too old"),
            "{verified:?}"
        );
    });
}
