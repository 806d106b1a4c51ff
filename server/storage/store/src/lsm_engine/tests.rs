use std::{collections::BTreeMap, sync::mpsc, time::Duration};

use holdfast_host::Cause;
use holdfast_testing::wait;
use proptest::prelude::*;

use super::*;
use crate::test_support::{delete, noise, put};

pub(super) fn open(dir: &Path) -> Result<LsmEngine, EngineError> {
    LsmEngine::open(dir, &Lsm::new(8 << 20, 32))
}

fn new_engine() -> (tempfile::TempDir, LsmEngine) {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path()).unwrap();
    (dir, engine)
}

/// Generates short keys and keys near the length threshold for long keys. Several long keys share their first 32 KiB.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let long = long_keys::HEAD_BYTES;
    prop_oneof![
        proptest::collection::vec(0u8..3, 1..3),
        (0u8..2, long - 1..long + 2, 0u8..3).prop_map(|(first, len, last)| {
            let mut key = vec![7; len];
            key[0] = first;
            key[len - 1] = last;
            key
        }),
    ]
}

fn batches() -> impl Strategy<Value = Vec<BTreeMap<Vec<u8>, Option<Vec<u8>>>>> {
    let value = proptest::option::weighted(0.7, proptest::collection::vec(any::<u8>(), 0..20));
    proptest::collection::vec(proptest::collection::btree_map(key(), value, 0..8), 1..8)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Gets and scans agree with a `BTreeMap`, before and after the tree is reopened.
    #[test]
    fn an_engine_is_an_ordered_map(
        batches in batches(),
        bounds in (key(), key()),
        (reopen, loads) in any::<(bool, bool)>(),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let mut engine = open(dir.path()).unwrap();
        let mut model = BTreeMap::new();
        for batch in batches {
            for (key, value) in &batch {
                match value {
                    Some(value) => model.insert(key.clone(), value.clone()),
                    None => model.remove(key),
                };
            }
            let batch = batch.into_iter().map(|(k, v)| (k.into(), v.map(Bytes::from)));
            if loads {
                let mut load = engine.begin_load().unwrap().unwrap();
                batch.for_each(|(key, value)| load.write(key, value).unwrap());
                load.finish().unwrap();
            } else {
                engine.apply_batch(batch.collect()).unwrap();
            }
            if reopen {
                drop(engine);
                engine = open(dir.path()).unwrap();
            }
            for key in model.keys().chain([&bounds.0, &bounds.1]) {
                let found = engine.get(key).unwrap();
                prop_assert_eq!(found.as_deref(), model.get(key).map(Vec::as_slice));
            }
            let (start, end) = &bounds;
            let found: Vec<_> = engine.scan(start, end).map(Result::unwrap).collect();
            let expected: Vec<_> = model
                .iter()
                .filter(|(key, _)| *start <= **key && **key < *end)
                .map(|(k, v)| (Bytes::from(k.clone()), Bytes::from(v.clone())))
                .collect();
            prop_assert_eq!(found, expected);
        }
    }
}

/// Merges remove overwritten records and delete the files that held them.
#[test]
fn overwritten_records_free_their_space() {
    let (_dir, engine) = new_engine();
    let value = |n: u32| noise(u64::from(n) + 1, 1_000);
    let rounds = 20;
    for round in 0..rounds {
        let batch = (0u32..2_000).map(|n| put(n.to_be_bytes(), value(n + round)));
        engine.apply_batch(batch.collect()).unwrap();
    }
    let live = 2_000 * 1_004;
    // Several unmerged runs may remain, each as large as the live data.
    wait::until_blocking("the tables shrink", Duration::from_secs(30), || {
        let bytes = engine.disk_bytes().unwrap();
        wait::holds(bytes <= 6 * live).map_err(|_| format!("{bytes} bytes for {live} live ones"))
    });
    for n in 0u32..2_000 {
        let found = engine.get(&n.to_be_bytes()).unwrap().unwrap();
        assert_eq!(found, value(n + rounds - 1), "record {n}");
    }
}

#[test]
fn a_full_disk_error_is_not_damage() {
    let convert = |kind| {
        let error = io::Error::new(kind, "a temporary file");
        failed(Path::new("state"))(lsm_tree::Error::Io(error))
    };
    let full = convert(io::ErrorKind::StorageFull);
    assert_eq!(Cause::from(&full), Cause::NoSpace, "{full}");
    assert!(!full.is_damage() && convert(io::ErrorKind::UnexpectedEof).is_damage());
}

/// No write follows the deletions, so the tombstones alone must trigger the merge.
#[test]
fn deleted_records_free_their_space() {
    let (_dir, engine) = new_engine();
    let all = 0u32..4_000;
    let batch = all
        .clone()
        .map(|n| put(n.to_be_bytes(), noise(n.into(), 1_000)));
    engine.apply_batch(batch.collect()).unwrap();
    engine.compactor.wait_until_idle();
    let before = engine.disk_bytes().unwrap();
    let is_kept = |n: &u32| n.is_multiple_of(5);
    let gone = all.clone().filter(|n| !is_kept(n));
    let batch = gone.map(|n| delete(n.to_be_bytes()));
    engine.apply_batch(batch.collect()).unwrap();
    engine.compactor.wait_until_idle();
    assert_eq!(engine.tree.levels().tombstones(), 0);
    let after = engine.disk_bytes().unwrap();
    assert!(after < before / 2, "{before} bytes before, {after} after");
    for n in all {
        let found = engine.get(&n.to_be_bytes()).unwrap();
        assert_eq!(found.is_some(), is_kept(&n), "record {n}");
    }
}

/// A scan returns the data from the time of its start, although batches and merges run meanwhile.
#[test]
fn a_scan_does_not_see_later_batches() {
    let (_dir, engine) = new_engine();
    let batch = |value: &'static str| (0u32..500).map(move |n| put(n.to_be_bytes(), value));
    engine.apply_batch(batch("old").collect()).unwrap();
    let mut scan = engine.scan(&[], &[0xff; 8]);
    assert_eq!(scan.next().unwrap().unwrap().1, "old");
    for _ in 0..20 {
        engine.apply_batch(batch("new").collect()).unwrap();
    }
    assert!(scan.all(|record| record.unwrap().1 == "old"));
    assert!(
        engine
            .scan(&[], &[0xff; 8])
            .all(|record| record.unwrap().1 == "new")
    );
}

/// A damaged table makes the open or the read fail. A read never returns a wrong value.
#[test]
fn a_damaged_table_gives_an_error() {
    let (dir, engine) = new_engine();
    let value = |n: u32| noise(n.into(), 300);
    let batch = (0u32..500).map(|n| put(n.to_be_bytes(), value(n)));
    engine.apply_batch(batch.collect()).unwrap();
    drop(engine);
    let table = list::table_path(dir.path(), 0);
    let whole = std::fs::read(&table).unwrap();
    let mut noticed = 0;
    let steps = 64;
    for step in 0..steps {
        let mut damaged = whole.clone();
        damaged[step * whole.len() / steps] ^= 0x10;
        std::fs::write(&table, &damaged).unwrap();
        let engine = match open(dir.path()) {
            Ok(engine) => engine,
            Err(error) => {
                assert!(error.is_damage(), "{error}");
                noticed += 1;
                continue;
            }
        };
        let mut detected = false;
        for n in 0u32..500 {
            match engine.get(&n.to_be_bytes()) {
                Ok(found) => assert_eq!(
                    found.as_deref(),
                    Some(&*value(n)),
                    "byte {step}, record {n}"
                ),
                Err(error) => {
                    assert!(error.is_damage(), "{error}");
                    detected = true;
                }
            }
        }
        noticed += u32::from(detected);
    }
    assert!(noticed > 32, "{noticed} of {steps}");
}

#[test]
fn a_list_of_tables_that_is_cut_or_changed_is_damage() {
    for damage in ["cut", "changed", "missing"] {
        let (dir, engine) = new_engine();
        engine
            .apply_batch(vec![put("a", "1"), put("b", "2")])
            .unwrap();
        engine.apply_batch(vec![delete("a")]).unwrap();
        drop(engine);
        let numbers = list::numbered(dir.path(), "v").unwrap();
        let newest = list::path(dir.path(), numbers.into_iter().max().unwrap());
        let mut bytes = std::fs::read(&newest).unwrap();
        match damage {
            "cut" => bytes.truncate(bytes.len() / 2),
            "changed" => {
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
            }
            _ => {}
        }
        match damage {
            "missing" => std::fs::remove_file(&newest).unwrap(),
            _ => std::fs::write(&newest, bytes).unwrap(),
        }
        let error = open(dir.path())
            .err()
            .unwrap_or_else(|| panic!("{damage}: opened"));
        assert!(error.is_damage(), "{damage}: {error}");
    }
}

/// A tree that is closed during a merge can be reopened at once with all its data.
#[test]
fn closing_ends_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0u32..10 {
        let engine = open(dir.path()).unwrap();
        for part in 0u32..6 {
            let batch =
                (0u32..3_000).map(|n| put(n.to_be_bytes(), [round as u8, part as u8].repeat(50)));
            engine.apply_batch(batch.collect()).unwrap();
        }
        drop(engine);
        let engine = open(dir.path()).unwrap();
        let found = engine.scan(&[], &[0xff; 8]).map(Result::unwrap);
        let expected = [round as u8, 5].repeat(50);
        assert_eq!(found.filter(|(_, value)| *value == expected).count(), 3_000);
    }
}

/// Readers are not blocked if the disk stalls while the list of tables is replaced.
#[test]
fn readers_wait_for_no_writer() {
    let (_dir, engine) = new_engine();
    engine
        .apply_batch(vec![put("a", "1"), put("b", "1")])
        .unwrap();
    let engine = &engine;
    std::thread::scope(|scope| {
        // This runs under the lock that a writer holds while it syncs the list.
        let stalled = |_: &mut _| {
            let (read, seen) = mpsc::channel();
            scope.spawn(move || {
                let scanned = engine.scan(b"a", b"z").map(Result::unwrap).count();
                read.send((engine.get(b"a").unwrap(), scanned))
            });
            assert_eq!(
                seen.recv_timeout(Duration::from_secs(10)),
                Ok((Some("1".into()), 2))
            );
        };
        engine.tree.commit(stalled).unwrap();
    });
}

/// The files of a released range are deleted, even if no write follows.
#[test]
fn a_released_range_gives_its_files_back() {
    let (_dir, engine) = new_engine();
    let large = |first: u8| {
        let batch = (0u32..2_000).map(move |n| {
            put(
                [&[first][..], &n.to_be_bytes()].concat(),
                noise(n.into(), 500),
            )
        });
        batch.collect::<Batch>()
    };
    engine.apply_batch(large(1)).unwrap();
    engine.apply_batch(large(2)).unwrap();
    engine.compactor.wait_until_idle();
    let before = engine.disk_bytes().unwrap();
    engine.release(&[1], &[2]).unwrap();
    assert_eq!(engine.scan(&[1], &[2]).count(), 0);
    assert_eq!(engine.scan(&[2], &[3]).count(), 2_000);
    wait::until_blocking("the space is freed", Duration::from_secs(10), || {
        wait::holds(engine.disk_bytes().unwrap() <= before * 3 / 4)
    });
}

fn record(group: u8, n: u32, bytes: usize) -> (Bytes, Option<Bytes>) {
    let key = [&[group][..], &n.to_be_bytes()].concat();
    put(key, noise(u64::from(n) << 8 | u64::from(group), bytes))
}

#[test]
fn a_load_is_visible_when_finished_and_does_not_block_batches() {
    let (dir, engine) = new_engine();
    let tables = || {
        std::fs::read_dir(dir.path().join("tables"))
            .unwrap()
            .count()
    };
    engine.apply_batch(vec![record(1, 0, 10)]).unwrap();
    let mut load = engine.begin_load().unwrap().unwrap();
    let mut given_up = engine.begin_load().unwrap().unwrap();
    for n in 0..30_000 {
        let (key, value) = record(2, n, 300);
        load.write(key, value).unwrap();
        let (key, value) = record(3, n, 300);
        given_up.write(key, value).unwrap();
        if n % 5_000 == 0 {
            engine.apply_batch(vec![record(1, n, 20)]).unwrap();
        }
    }
    let count = |engine: &LsmEngine, group: u8| {
        let records = engine.scan(&[group], &[group + 1]);
        records.map(Result::unwrap).count()
    };
    assert_eq!([1, 2, 3].map(|group| count(&engine, group)), [6, 0, 0]);
    load.finish().unwrap();
    // Leak the unfinished load, so that its files stay on disk as after a crash.
    std::mem::forget(given_up);
    assert_eq!([1, 2, 3].map(|group| count(&engine, group)), [6, 30_000, 0]);
    engine.compactor.wait_until_idle();
    drop(engine);
    let before = tables();
    let engine = open(dir.path()).unwrap();
    assert!(
        tables() < before,
        "the files of the abandoned load are removed"
    );
    assert_eq!([1, 2, 3].map(|group| count(&engine, group)), [6, 30_000, 0]);
    let (key, value) = record(2, 29_999, 300);
    assert_eq!(engine.get(&key).unwrap(), value);
}

#[test]
fn range_bytes_estimates_the_share_of_each_range() {
    let (_dir, engine) = new_engine();
    let of = |group: u8| engine.range_bytes(&[group], &[group + 1]).unwrap();
    assert_eq!(of(1), 0);
    // Every batch has many records of groups 1 and 5 and a few of group 3. The other groups have none.
    for batch in 0..6 {
        let large = |group| (0..4_000).map(move |n| record(group, batch * 4_000 + n, 100));
        let few = (0..10).map(|n| record(3, batch * 10 + n, 100));
        let records = large(1).chain(few).chain(large(5));
        engine.apply_batch(records.collect()).unwrap();
    }
    let of_few = of(3);
    assert!((60 * 100..=60 * 110).contains(&of_few), "{of_few}");
    assert_eq!((of(0), of(4), of(6)), (0, 0, 0));
    // Wait for the merges: during a merge, both its input and its output are on disk.
    engine.compactor.wait_until_idle();
    let [first, few, second] = [1, 3, 5].map(of);
    assert!((60 * 100..=60 * 110).contains(&few), "{few}");
    for large in [first, second] {
        assert!((2_000_000..4_000_000).contains(&large), "{large}");
    }
    let all = engine.range_bytes(&[0], &[9]).unwrap();
    let parts = first + few + second;
    assert!(parts.abs_diff(all) < all / 10, "{parts} {all}");
    let files = engine.disk_bytes().unwrap();
    assert!(all <= files && all * 10 > files * 9, "{all} {files}");
}
