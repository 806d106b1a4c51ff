//! Tests of an LSM tree's files: damage, newer formats, and compatibility with lsm-tree's own `Tree`.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, SystemTime},
};

use holdfast_host::Cause;
use lsm_tree::{AbstractTree as _, AnyTree, Config, SeqNo, SequenceNumberCounter};

use super::{tests::open, *};
use crate::test_support::{assert_mentions, noise, put};

/// Creates and closes a tree with one table. Returns its directory and the path of its list of tables.
fn small_tree() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path())
        .unwrap()
        .apply_batch(vec![put("a", "1"), put("b", "2")])
        .unwrap();
    let (number, _) = list::read(dir.path()).unwrap().unwrap();
    let list = list::path(dir.path(), number);
    (dir, list)
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(dir)
        .unwrap()
        .chain(fs::read_dir(dir.join("tables")).unwrap());
    let paths = entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_file());
    paths
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

/// Asserts that the tree does not open, that the error names `path`, and that no file changes.
fn refusal(dir: &Path, path: &Path) -> EngineError {
    let before = files(dir);
    let error = open(dir).err().expect("the tree is refused");
    assert_mentions(&error, path.to_str().unwrap());
    assert!(files(dir) == before, "files changed after: {error}");
    error
}

#[test]
fn every_flipped_bit_of_the_list_and_of_current_is_damage() {
    let (dir, list) = small_tree();
    for path in [list, dir.path().join("current")] {
        let whole = fs::read(&path).unwrap();
        let file = fs::File::options().write(true).open(&path).unwrap();
        let set = |at: usize, byte| {
            std::os::unix::fs::FileExt::write_all_at(&file, &[byte], at as u64).unwrap()
        };
        for (at, &byte) in whole.iter().enumerate() {
            for bit in 0..8 {
                set(at, byte ^ 1 << bit);
                assert!(refusal(dir.path(), &path).is_damage(), "byte {at}");
            }
            set(at, byte);
        }
    }
    assert_eq!(open(dir.path()).unwrap().get(b"b").unwrap().unwrap(), "2");
}

#[test]
fn a_missing_file_is_named_while_the_tree_is_open_and_when_it_opens() {
    let (dir, _) = small_tree();
    for (path, whole) in files(dir.path()) {
        let engine = open(dir.path()).unwrap();
        assert_eq!(engine.lost_file(), None);
        fs::remove_file(&path).unwrap();
        assert_eq!(engine.lost_file().as_ref(), Some(&path));
        drop(engine);
        assert!(refusal(dir.path(), &path).is_damage());
        fs::write(path, whole).unwrap();
    }
}

#[test]
fn a_flipped_bit_in_any_byte_of_a_table_is_damage_that_names_the_file() {
    let (dir, _) = small_tree();
    let path = list::table_path(dir.path(), 0);
    let whole = fs::read(&path).unwrap();
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 0x80;
        fs::write(&path, flipped).unwrap();
        match open(dir.path()).and_then(|engine| engine.get(b"b")) {
            Ok(found) => assert_eq!(found.unwrap(), "2", "byte {at}"),
            Err(error) => assert!(
                error.is_damage() && error.to_string().contains("tables/0"),
                "byte {at}: {error}"
            ),
        }
    }
}

#[test]
fn a_newer_list_is_refused_with_both_formats() {
    let (dir, list) = small_tree();
    let mut bytes = fs::read(&list).unwrap();
    bytes[0] = 5;
    let (number, _) = list::read(dir.path()).unwrap().unwrap();
    fs::write(dir.path().join("current"), list::pointer_to(number, &bytes)).unwrap();
    fs::write(&list, bytes).unwrap();
    fs::write(list::table_path(dir.path(), 99), "unlisted").unwrap();
    let error = refusal(dir.path(), &list);
    assert!(!error.is_damage());
    assert_mentions(&error, "format 5, this version reads format 4");
}

#[test]
fn no_file_vanishes_while_files_are_kept_and_the_obsolete_ones_go_afterwards() {
    let (dir, list) = small_tree();
    let engine = open(dir.path()).unwrap();
    engine.keep_files(true);
    engine.tree.release(b"a", b"z").unwrap();
    let obsolete = [list, list::table_path(dir.path(), 0)];
    assert!(obsolete.iter().all(|path| path.exists()));
    engine.keep_files(false);
    assert!(!obsolete.iter().any(|path| path.exists()));
}

fn open_with_the_crate(dir: &Path) -> AnyTree {
    let counter = SequenceNumberCounter::default;
    Config::new(dir, counter(), counter()).open().unwrap()
}

#[test]
fn a_list_whose_count_of_runs_overflowed_opens_whole_and_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let tree = open_with_the_crate(dir.path());
    for run in 0..301 {
        let mut batch = tree.ingestion().unwrap();
        batch.write("a", run.to_string()).unwrap();
        batch.write(format!("key-{run}"), "").unwrap();
        batch.finish().unwrap();
    }
    assert_eq!(tree.l0_run_count(), 301);
    drop(tree);
    let engine = open(dir.path()).unwrap();
    assert_eq!(engine.scan(b"k", b"l").map(Result::unwrap).count(), 301);
    engine.apply_batch(vec![put("b", "new")]).unwrap();
    drop(engine);
    let tree = open_with_the_crate(dir.path());
    assert_eq!(tree.len(SeqNo::MAX, None).unwrap(), 303);
    assert_eq!(&*tree.get("a", SeqNo::MAX).unwrap().unwrap(), b"300");
}

#[test]
fn the_blocks_of_a_range_are_listed_from_an_index_without_partitions() {
    let dir = tempfile::tempdir().unwrap();
    let tree = open_with_the_crate(dir.path());
    let mut batch = tree.ingestion().unwrap();
    for number in 0..3_000_u16 {
        let value = noise(number.into(), 1000);
        batch.write(number.to_be_bytes(), value).unwrap();
    }
    batch.finish().unwrap();
    drop(tree);
    let engine = open(dir.path()).unwrap();
    let levels = engine.tree.levels();
    assert!(levels.tables().all(|table| table.regions.index.is_none()));
    let ([start, end], mut total) = ([1_000_u16, 2_000].map(u16::to_be_bytes), 0);
    let mut add = |key: &[u8], bytes| {
        assert!((&start[..]..&end[..]).contains(&key));
        total += bytes;
    };
    assert!(engine.visit_blocks(&start, &end, &mut add).unwrap());
    assert!((1_000_000..1_050_000).contains(&total), "{total}");
}

#[test]
fn a_clock_before_1970_is_named_and_the_disk_is_not_blamed() {
    let (dir, _) = small_tree();
    let engine = open(dir.path()).unwrap();
    clock::FAKE.set(Some(SystemTime::UNIX_EPOCH - Duration::from_secs(7)));
    let while_open = engine.apply_batch(vec![put("c", "3")]).unwrap_err();
    drop(engine);
    for error in [while_open, refusal(dir.path(), dir.path())] {
        assert_eq!(Cause::from(&error), Cause::Other);
        assert_mentions(&error, "set the clock");
    }
}
