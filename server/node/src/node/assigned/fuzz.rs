//! Fuzzes `groups.json`.

use holdfast_testing::fuzz;

use super::*;

#[test]
fn fuzz_assigned_groups() {
    let dir = tempfile::tempdir().unwrap();
    let mut assigned = Assigned::read(dir.path()).unwrap();
    let group = Assignment {
        id: 3,
        keyspace: "orders".to_owned(),
        voters: Default::default(),
        restored_revision: 0,
        is_kept: false,
    };
    assigned.add(&[group]).unwrap();
    let path = dir.path().join(FILE);
    let written = std::fs::read(&path).unwrap();
    fuzz::check("assigned-groups", [written], |bytes| {
        std::fs::write(&path, bytes).unwrap();
        let _ = Assigned::read(dir.path());
    });
}
