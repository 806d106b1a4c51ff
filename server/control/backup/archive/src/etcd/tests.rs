use std::io;

use holdfast_proto::{
    authpb::Permission,
    etcdserverpb::KeyspacePermission,
    mvccpb::Event,
    v1::{BackupAccounts, BackupChanges, BackupHeader, BackupRecords, backup_accounts},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::format::Part;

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
fn several_walks_with_little_memory_find_the_same_keys_as_one() {
    let database = Database::open(&SNAPSHOT, SNAPSHOT.len() as u64).unwrap();
    let at_once = find_live(&database, usize::MAX).unwrap();
    for bytes_max in [0, 200, 1000] {
        assert_eq!(find_live(&database, bytes_max).unwrap(), at_once);
    }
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
    for (id, page) in bytes.as_chunks_mut::<4096>().0.iter_mut().enumerate() {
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

/// Returns a keyspace with `count` keys, of which many share a revision and some need several pages.
fn random_keyspace(rng: &mut StdRng, count: i64) -> (BackupHeader, BackupRecords) {
    let revision = 2 + count / 3 + rng.random_range(0..3);
    let leases = [i64::MIN, -1, 7].map(|id| LeaseRecord {
        id,
        ttl_seconds: 60,
        remaining_seconds: 0,
    });
    let keys = (0..count).map(|number| {
        let mod_revision = rng.random_range(2..=revision);
        let length = [0, 30, 2500, 9000][rng.random_range(0..4)];
        KeyValue {
            key: format!("key-{number:06}").into(),
            value: vec![number as u8; rng.random_range(0..=length)].into(),
            create_revision: rng.random_range(2..=mod_revision),
            mod_revision,
            version: 1,
            lease: [0, 7, -1][rng.random_range(0..3)],
        }
    });
    let header = BackupHeader {
        name: "shop".to_owned(),
        revision,
        ..BackupHeader::default()
    };
    let (keys, leases) = (keys.collect(), leases.to_vec());
    (header, BackupRecords { keys, leases })
}

fn written(header: &BackupHeader, records: &BackupRecords, deleted: &[&'static str]) -> Vec<u8> {
    let mut writer = EtcdWriter::with_runs_of(&std::env::temp_dir(), 50_000).unwrap();
    writer.add(Part::Keyspace(header.clone())).unwrap();
    writer.add(Part::Records(records.clone())).unwrap();
    let mut deletes = BackupChanges::default();
    for key in deleted {
        let mut event = Event::default();
        event.kv.get_or_insert_default().key = (*key).into();
        deletes.events.push(event);
    }
    writer.add(Part::Changes(deletes)).unwrap();
    let (mut chunks, mut bytes) = (writer.finish().unwrap(), Vec::new());
    while !chunks.is_done() {
        bytes.extend_from_slice(&chunks.next_chunk().unwrap());
    }
    check_hash(&&bytes[..], bytes.len() as u64).unwrap();
    bytes
}

#[test]
fn a_written_snapshot_has_every_key_and_the_last_deletes_in_the_order_of_revisions() {
    let mut rng = StdRng::seed_from_u64(1);
    // These key counts cross the sizes at which the B+ tree gets its second branch page, and its third level.
    for count in [0, 1, 2, 40_000].into_iter().chain((180..400).step_by(3)) {
        let (header, records) = random_keyspace(&mut rng, count);
        let deleted = &["a", "key-", "z"][..rng.random_range(0..=3)];
        let bytes = written(&header, &records, deleted);
        let (file, length) = (&bytes[..], bytes.len() as u64);
        let snapshot = Snapshot::open(file, length).unwrap();
        assert_eq!(snapshot.revision, header.revision);
        assert_eq!(
            Vec::from_iter(snapshot.leases.iter().map(|it| it.id)),
            [7, i64::MIN, -1]
        );
        let mut keys = Vec::new();
        while keys.len() < records.keys.len() {
            keys.extend(snapshot.keys(keys.len()).unwrap());
        }
        assert!(keys == records.keys, "with {count} keys");

        let (mut last, mut tombstones) = (Bytes::new(), Vec::new());
        let database = Database::open(&file, length).unwrap();
        let walked = database.walk_bucket("key", |entry| {
            assert!(last < entry.key, "{last:?} is before {:?}", entry.key);
            if entry.key[REVISION_BYTES..] == *b"t" {
                assert_eq!(main_revision(&entry.key)?, header.revision);
                tombstones.push(KeyValue::decode(entry.value).unwrap().key);
            }
            last = entry.key;
            Ok(())
        });
        assert!(walked.unwrap());
        assert_eq!(tombstones, deleted);
        assert_eq!(main_revision(&last).unwrap(), header.revision);
    }
}

#[test]
fn a_role_keeps_only_its_permissions_in_the_saved_keyspace() {
    let permission = |keyspace: &str, key: &'static str| KeyspacePermission {
        keyspace: keyspace.to_owned(),
        perm: Some(Permission {
            key: key.into(),
            ..Permission::default()
        }),
    };
    let accounts = BackupAccounts {
        is_enabled: true,
        revision: 17,
        users: vec![backup_accounts::User {
            name: "ann".to_owned(),
            roles: vec!["z".to_owned(), "a".to_owned()],
            ..Default::default()
        }],
        roles: vec![backup_accounts::Role {
            name: "a".to_owned(),
            permissions: vec![
                permission("shop", "y"),
                permission("other", "secret"),
                permission("shop", "x"),
            ],
            rights: Vec::new(),
        }],
    };
    let (mut header, records) = random_keyspace(&mut StdRng::seed_from_u64(1), 1);
    header.accounts = Some(accounts);
    let bytes = written(&header, &records, &[]);
    let read = Snapshot::open(&bytes[..], bytes.len() as u64)
        .unwrap()
        .accounts;
    assert!(read.is_enabled);
    assert_eq!(read.revision, 17);
    assert_eq!(read.users[0].roles, ["a", "z"]);
    assert!(read.users[0].options.unwrap().no_password);
    let keys = read.roles[0].key_permission.iter().map(|it| &it.key);
    assert_eq!(Vec::from_iter(keys), ["x", "y"]);
}
