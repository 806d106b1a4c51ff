//! Tests that a database in an unreadable format is never deleted.

use super::{tests::options, *};
use crate::{sled_engine::Sled, test_support::assert_mentions};

#[test]
fn a_newer_catalogue_is_neither_moved_aside_nor_converted() {
    let dir = tempfile::tempdir().unwrap();
    drop(Database::open(dir.path(), options(Lsm::default())).unwrap());
    let (supported, newer) = (catalogue::FORMAT, catalogue::FORMAT + 1);
    let engine = Lsm::default().open(&dir.path().join("db-1")).unwrap();
    engine.apply_batch(vec![catalogue::format(newer)]).unwrap();
    drop(engine);
    for options in [options(Lsm::default()), options(Sled::default())] {
        let error = Database::open(dir.path(), options).err().unwrap();
        let expected = format!("format {newer}, this version reads format {supported}");
        assert_mentions(&error, &expected);
        let entries = std::fs::read_dir(dir.path()).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["CURRENT", "db-1"]);
    }
}

#[test]
fn an_older_layout_whose_pointer_is_wrong_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let group = dir.path().join("group-2");
    std::fs::create_dir_all(group.join("gen-1")).unwrap();
    std::fs::write(group.join("gen-1/db"), "data").unwrap();
    std::fs::write(group.join("CURRENT"), "gen-3\n").unwrap();
    drop(Database::open(dir.path(), options(Lsm::default())).unwrap());
    assert!(dir.path().join("broken-group-2/gen-1/db").exists());
}

#[test]
fn a_flipped_bit_in_the_name_of_the_engine_is_damage() {
    let engines = [|| options(Lsm::default()), || options(Sled::default())];
    for (options, bit) in engines.into_iter().zip([0x01, 0x80]) {
        let dir = tempfile::tempdir().unwrap();
        drop(Database::open(dir.path(), options()).unwrap());
        let current = dir.path().join("CURRENT");
        let mut bytes = std::fs::read(&current).unwrap();
        bytes["db-1 s".len()] ^= bit;
        std::fs::write(&current, bytes).unwrap();
        let (_, moved_aside) = Database::open(dir.path(), options()).unwrap();
        assert!(moved_aside.unwrap().path.join("db-1").exists());
    }
}
