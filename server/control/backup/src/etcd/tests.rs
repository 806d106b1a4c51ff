use std::io;

use super::*;

/// Written by etcd 3.5 with `testdata/record-etcd-snapshot`.
const SNAPSHOT: &[u8] = include_bytes!("../../testdata/etcd-3.5.db");

impl ReadAt for &[u8] {
    fn read_at(&self, position: u64, length: usize) -> io::Result<Bytes> {
        let bytes = self
            .get(position as usize..)
            .and_then(|it| it.get(..length));
        Ok(Bytes::copy_from_slice(
            bytes.ok_or(io::ErrorKind::UnexpectedEof)?,
        ))
    }
}

#[test]
fn a_snapshot_has_the_last_version_of_each_live_key() {
    let length = SNAPSHOT.len() as u64;
    check_hash(&SNAPSHOT, length).unwrap();
    let snapshot = Snapshot::open(SNAPSHOT, length).unwrap();
    assert_eq!(snapshot.revision, 49, "a compacted deletion counts");
    let [lease] = snapshot.leases[..] else {
        panic!("{:?}", snapshot.leases);
    };
    assert_eq!(lease.ttl_seconds, 600);
    let keys = snapshot.keys(0).unwrap();
    assert!(keys.is_sorted_by_key(|kv| &kv.key));
    assert_eq!(keys.len(), 43);
    let find = |key: &str| keys.iter().find(|kv| kv.key == key).unwrap();
    let twice = find("twice");
    assert_eq!(twice.value, "second");
    let counters = (twice.create_revision, twice.mod_revision, twice.version);
    assert_eq!(counters, (2, 3, 2));
    assert_eq!(find("leased").lease, lease.id);
    assert_eq!(find("large").value.len(), 5000);
    assert_eq!(snapshot.keys(43).unwrap(), []);
}

#[test]
fn the_record_of_a_revision_bump_is_no_key() {
    // Written by `testdata/record-etcd-snapshot-after-bump`.
    let bytes: &[u8] = include_bytes!("../../testdata/etcd-3.5-after-bump.db");
    let snapshot = Snapshot::open(bytes, bytes.len() as u64).unwrap();
    assert_eq!(snapshot.revision, 1_000_000_004);
    let keys = snapshot.keys(0).unwrap().into_iter().map(|kv| kv.key);
    assert_eq!(keys.collect::<Vec<_>>(), ["a", "b"]);
}

#[test]
fn a_cut_or_changed_snapshot_is_refused() {
    let check = |bytes: &[u8]| check_hash(&bytes, bytes.len() as u64);
    let cut = &SNAPSHOT[..SNAPSHOT.len() - 32];
    assert!(matches!(check(cut), Err(Error::NoChecksum)));
    let cut = &SNAPSHOT[..8192 + 32];
    assert!(matches!(check(cut), Err(Error::Damaged(_))));
    assert!(matches!(Snapshot::open(cut, 8224), Err(Error::CutShort)));
    let mut changed = SNAPSHOT.to_vec();
    changed[9000] ^= 1;
    assert!(matches!(check(&changed), Err(Error::Damaged(_))));
}

#[test]
fn pages_that_form_a_cycle_are_refused() {
    let mut bytes = SNAPSHOT.to_vec();
    for (id, page) in bytes.chunks_exact_mut(4096).enumerate() {
        let id = (id as u64).to_le_bytes();
        if page[..8] == id && page[8..10] == [1, 0] {
            page[24..32].copy_from_slice(&id);
        }
    }
    let refused = Snapshot::open(&bytes[..], bytes.len() as u64)
        .err()
        .unwrap();
    assert!(refused.to_string().contains("tree"), "{refused}");
}

#[test]
fn fuzz_never_panics() {
    holdfast_testing::fuzz::check("etcd-snapshot", [SNAPSHOT.to_vec()], |bytes| {
        if let Ok(snapshot) = Snapshot::open(bytes, bytes.len() as u64) {
            snapshot.keys(0).expect("these were read before");
        }
    });
}

/// Flips each byte at the start of every page, because the fuzzer seldom hits these few structural bytes.
#[test]
fn no_changed_header_of_a_page_panics() {
    let mut refused = 0;
    for at in (0..SNAPSHOT.len()).filter(|at| at % 4096 < 48) {
        let mut bytes = SNAPSHOT.to_vec();
        bytes[at] ^= 0xff;
        refused += usize::from(Snapshot::open(&bytes[..], bytes.len() as u64).is_err());
    }
    assert!(refused > 100, "{refused}");
}
