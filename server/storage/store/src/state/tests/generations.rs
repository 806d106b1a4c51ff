//! Tests of replacing a state, and of opening a database after a crash or damage.

use super::*;

#[tokio::test]
async fn a_replacement_replaces_the_whole_state() {
    let dir = tempfile::tempdir().unwrap();
    let disk = MemoryDisk::default();
    let options = StateOptions {
        load_bytes_max: 10,
        ..options(disk)
    };
    let store = open(dir.path(), &options);
    store.write(vec![put("a", "old"), put("b", "old")]).unwrap();
    store.mark_applied(1, "one".into()).unwrap();
    store.flush().await.unwrap();
    apply(&store, 2, vec![put("c", "unflushed")]);
    let old = store.view();
    let before = contents(&old);

    store
        .replace::<StateError>(|loader| {
            loader.mark_applied(9, "nine".into());
            loader.write([put("z", "new"), put("b", "first"), put("b", "second")])?;
            loader.write((0..20).map(|n| put(&format!("n{n:02}"), "new")))
        })
        .unwrap();
    let expected: Model = (0..20)
        .map(|n| put(&format!("n{n:02}"), "new"))
        .chain([put("b", "second"), put("z", "new")])
        .map(|write| (write.key, write.value.unwrap()))
        .collect();
    assert_eq!(contents(&store.view()), expected);
    assert_eq!(contents(&old), before, "earlier views are unchanged");
    assert_eq!(position(&store), (9, "nine".into()));
    assert_eq!(*store.durable_applied().borrow(), 9);
    let first = |store: &StateStore| records_of(store, 1, generation::FIRST);
    assert_eq!(
        first(&store),
        3,
        "still being read: two records and the mark"
    );
    drop(old);
    wait_until("the old generation is removed", || first(&store) == 0);
    apply(&store, 10, vec![put("later", "1")]);
    assert_eq!(store.flush().await.unwrap(), 10);
    let now = contents(&store.view());
    drop(store);
    assert_eq!(contents(&open(dir.path(), &options).view()), now);
}

#[tokio::test]
async fn a_replacement_that_fails_changes_nothing() {
    let disk = MemoryDisk::default();
    let (dir, store) = new_store(disk.clone());
    store.write(vec![put("a", "old")]).unwrap();
    store.mark_applied(1, "one".into()).unwrap();

    let result = store.replace::<StateError>(|loader| loader.write([put("a", "new")]));
    assert!(matches!(result.unwrap_err(), StateError::Unmarked));
    let result = store.replace::<anyhow::Error>(|loader| {
        loader.write([put("a", "new")])?;
        loader.mark_applied(2, Bytes::new());
        anyhow::bail!("the sender went away")
    });
    assert_eq!(result.unwrap_err().to_string(), "the sender went away");
    assert_eq!(position(&store), (1, "one".into()));
    assert_eq!(read(&store, "a"), "old");
    store.flush().await.unwrap();
    drop(store);
    let store = open(dir.path(), &options(disk));
    assert_eq!(read(&store, "a"), "old");
}

#[tokio::test]
async fn a_replacement_overtakes_a_flush_of_the_old_state() {
    let gated = Gated::default();
    gated.set_open(true);
    let (_dir, store) = store_with_budget(gated.clone(), 1);
    gated.set_open(false);
    apply(&store, 1, vec![put("a", "old")]);
    let replacing = store.clone();
    let replaced = tokio::task::spawn_blocking(move || {
        replacing.replace::<StateError>(|loader| {
            loader.mark_applied(5, Bytes::new());
            loader.write([put("a", "new")])
        })
    });
    gated.set_open(true);
    replaced.await.unwrap().unwrap();
    store.mark_applied(6, Bytes::new()).unwrap();
    assert_eq!(store.flush().await.unwrap(), 6);
    assert_eq!(read(&store, "a"), "new");
}

#[tokio::test]
async fn unfinished_databases_are_removed_after_a_crash() {
    let disk = MemoryDisk::default();
    let (dir, store) = new_store(disk.clone());
    apply(&store, 1, vec![put("a", "1")]);
    store.flush().await.unwrap();
    drop(store);
    // Simulate leftovers: a half-built database, a marker without a database, and an old database not yet removed.
    for name in ["db-2.building", "db-3.building", "CURRENT.new"] {
        std::fs::write(dir.path().join(name), "").unwrap();
    }
    for name in ["db-2", "db-0"] {
        std::fs::create_dir(dir.path().join(name)).unwrap();
        std::fs::write(dir.path().join(name).join("db"), "x").unwrap();
    }
    let store = open(dir.path(), &options(disk.clone()));
    assert_eq!(read(&store, "a"), "1");
    for name in ["db-2", "db-2.building", "db-3.building"] {
        assert!(!dir.path().join(name).exists(), "{name}");
    }
    drop(store);
    // Simulate a crash during the very first start, before `CURRENT` was written.
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("db-1")).unwrap();
    std::fs::write(dir.path().join("db-1.building"), "").unwrap();
    assert_eq!(open(dir.path(), &options(disk)).applied_record(), None);
}

#[tokio::test]
async fn an_unusable_database_is_moved_aside_and_reported() {
    for kind in ["corrupt", "panic", "current", "no current", "no database"] {
        let dir = tempfile::tempdir().unwrap();
        let disk = FaultDisk::default();
        let options = options(disk.clone());
        let store = open(dir.path(), &options);
        apply(&store, 1, vec![put("a", "1")]);
        store.flush().await.unwrap();
        drop(store);
        std::fs::write(dir.path().join("db-1/evidence"), "keep me").unwrap();
        let current = dir.path().join("CURRENT");
        match kind {
            "corrupt" => disk.refuse_next_open(EngineErrorKind::Corrupt),
            "panic" => disk.refuse_next_open(EngineErrorKind::Panicked),
            "current" => std::fs::write(&current, "db-one sled\n").unwrap(),
            "no current" => std::fs::remove_file(&current).unwrap(),
            _ => std::fs::write(&current, "db-7 fault\n").unwrap(),
        }
        let opened = StateStore::open(dir.path(), options.clone()).unwrap();
        let moved = opened.moved_aside.clone().expect(kind);
        assert_eq!(moved.path, dir.path().join("broken-1"), "{kind}");
        assert!(!moved.reason.is_empty());
        let evidence = std::fs::read(moved.path.join("db-1/evidence")).unwrap();
        assert_eq!(evidence, b"keep me", "{kind}");
        assert_eq!(opened.store.applied_record(), None);
        assert!(contents(&opened.store.view()).is_empty());
        apply(&opened.store, 2, vec![put("b", "2")]);
        opened.store.flush().await.unwrap();
        drop(opened);
        let store = open(dir.path(), &options);
        assert_eq!(read(&store, "b"), "2", "{kind}");
    }
}

#[tokio::test]
async fn a_temporary_failure_to_open_moves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let disk = FaultDisk::default();
    let options = options(disk.clone());
    let store = open(dir.path(), &options);
    apply(&store, 1, vec![put("a", "1")]);
    store.flush().await.unwrap();
    drop(store);
    disk.refuse_next_open(EngineErrorKind::Io);
    assert!(StateStore::open(dir.path(), options.clone()).is_err());
    assert!(!dir.path().join("broken-1").exists());
    assert_eq!(read(&open(dir.path(), &options), "a"), "1");
}

#[tokio::test]
async fn a_damaged_sled_database_without_a_journal_is_moved_aside_or_read_right() {
    let options = options(SLED);
    let good = tempfile::tempdir().unwrap();
    let store = open(good.path(), &options);
    for index in 1..=20 {
        let writes = vec![put(&format!("k{index:02}"), &"v".repeat(2_000))];
        apply(&store, index, writes);
        store.flush().await.unwrap();
    }
    let whole = contents(&store.view());
    drop(store);
    let bytes = std::fs::read(good.path().join("db-1/db")).unwrap();
    let mut moved = 0;
    for seed in 0..12 {
        let mut random = Seeded(seed);
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), &options));
        let mut bad = bytes.clone();
        match seed % 3 {
            0 => bad.truncate(random.below(bad.len() as u64) as usize),
            1 => {
                let at = random.below(40_000) as usize;
                bad[at..at + 64].iter_mut().for_each(|byte| *byte ^= 0x55);
            }
            _ => bad
                .iter_mut()
                .take(60_000)
                .for_each(|byte| *byte = random.next() as u8),
        }
        std::fs::remove_dir_all(dir.path().join("db-1")).unwrap();
        std::fs::create_dir(dir.path().join("db-1")).unwrap();
        for name in ["conf", "redo"] {
            let name = Path::new("db-1").join(name);
            std::fs::copy(good.path().join(&name), dir.path().join(&name)).unwrap();
        }
        std::fs::write(dir.path().join("db-1/db"), &bad).unwrap();
        let opened = StateStore::open(dir.path(), options.clone()).unwrap();
        if let Some(aside) = opened.moved_aside {
            assert!(aside.path.join("db-1/db").exists());
            assert_eq!(opened.store.applied_record(), None, "seed {seed}");
            moved += 1;
            continue;
        }
        // The database opened. Either the damage missed the live data, or a read reports it.
        let found: Result<Model, _> = opened.store.view().scan(&[1], &[0xff]).collect();
        let Ok(found) = found else { continue };
        assert_eq!(found, whole, "seed {seed}");
        assert_eq!(opened.store.applied_index(), 20, "seed {seed}");
    }
    assert!(
        moved >= 4,
        "at least the third that was overwritten: {moved} of 12 moved aside"
    );
}
