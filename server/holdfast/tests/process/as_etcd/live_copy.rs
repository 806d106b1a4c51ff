//! The data directory is copied while its member runs, and later written back over itself, as `kubeadm upgrade` does.

use std::path::PathBuf;

use super::*;

const FLAGS: &str = "--data-dir data --log-segment-bytes 1MiB --max-request-bytes 262144 \
    --table-bytes-max 4MiB --flush-interval-ms 100 --log-entries-max 5";

/// Returns the files of a directory in the order of their names, without temporary ones.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut entries = Vec::from_iter(fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()));
    entries.retain(|path| {
        path.extension()
            .is_none_or(|it| it == "json" || it == "log")
    });
    entries.sort();
    let expand = |path: PathBuf| {
        if path.is_dir() {
            files(&path)
        } else {
            vec![path]
        }
    };
    entries.into_iter().flat_map(expand).collect()
}

async fn write(machine: &Machine, prefix: &str, keys: usize) {
    let client = machine.client().await;
    for n in 0..keys {
        let put = async || {
            client
                .put(format!("{prefix}/{n}"), vec![b'v'; 200_000])
                .await
        };
        until_ok("a write", put).await;
    }
}

#[test]
fn a_slow_copy_finds_its_files_and_the_only_member_starts_after_it_is_written_back() {
    run(async |_| {
        let workdir = Workdir::new();
        let (dir, machine) = (workdir.path(), Machine::new("a"));
        let data = dir.join("data");
        let process = machine.start(dir, FLAGS);
        write(&machine, "before", 8).await;
        let mut copy = Vec::new();
        let mut take = |path: PathBuf| copy.push((fs::read(&path).unwrap(), path));
        take(data.join("copy-mark.json"));
        until("the copy is noticed", PATIENCE, async || {
            let is_recorded =
                data.join("copies").exists() && !files(&data.join("copies")).is_empty();
            holds_in(is_recorded, ())
        })
        .await;
        let (state, others): (Vec<_>, Vec<_>) = files(&data)
            .into_iter()
            .filter(|path| !path.ends_with("copy-mark.json"))
            .partition(|path| path.starts_with(data.join("state")));
        // The log may free a segment just now. Its entries are in the state then.
        let read = |path: PathBuf| Some((fs::read(&path).ok()?, path));
        copy.extend(others.into_iter().filter_map(read));
        // The writer overtakes the copy, which misses the start of one batch but gets the later ones.
        for _ in 0..3 {
            machine.put("overtaking").await;
        }
        let is_segment = |path: &Path| path.extension().is_some_and(|it| it == "log");
        for (bytes, path) in copy.iter_mut().filter(|(_, path)| is_segment(path)) {
            let now = fs::read(path).unwrap_or_default();
            if let Some(first) = bytes.iter().zip(&now).position(|(old, new)| old != new) {
                bytes.truncate(first + 20);
                bytes.extend(&now[first + 20..]);
            }
        }
        let database = data.join("state/db-1");
        copy.extend(read(database.join("current")));
        let listed = files(&data.join("state")).into_iter().chain(state);
        let listed = Vec::from_iter(listed.filter(|path| !path.ends_with("current")));
        write(&machine, "during", 20).await;
        copy.extend(
            listed
                .into_iter()
                .map(|path| read(path.clone()).unwrap_or_else(|| panic!("{path:?} is gone"))),
        );
        drop(process);

        for (bytes, path) in copy {
            fs::write(path, bytes).unwrap();
        }
        for key in ["after the copy", "after a restart"] {
            let _process = machine.start(dir, FLAGS);
            machine.put(key).await;
            let client = machine.client().await;
            for key in ["before/0", "before/7", "after the copy"] {
                assert_eq!(client.get(key).await.unwrap().count, 1, "{key}");
            }
        }
    });
}
