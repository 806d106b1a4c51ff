//! Tests that a restore loads keys and leases invisibly, and that the keyspace then continues at the restore's
//! revision.

use holdfast_mvcc::{
    self as mvcc, GcCursor, Lease, Limits, ReadError, Revisions, StateMachine, memory::MemoryState,
};
use holdfast_proto::{
    command::{LeaseRecord, Restore, answer::Result as Outcome, command::Op},
    etcdserverpb::{CompactionRequest, LeaseRevokeRequest, RangeRequest},
    mvccpb::KeyValue,
};

use crate::{all, untracked};

const REVISION: i64 = 1000;

struct Replica {
    state: MemoryState,
    machine: StateMachine,
}

impl Replica {
    fn of(state: MemoryState) -> Self {
        let machine = StateMachine::load(&state, Limits::default()).unwrap();
        Self { state, machine }
    }

    /// Applies a command, and returns whether it was accepted.
    fn apply(&mut self, op: Op) -> bool {
        let applied = self.machine.apply(&self.state, 7, &untracked(op)).unwrap();
        self.state.write(applied.writes);
        assert_eq!(Self::of(self.state.clone()).machine, self.machine);
        !matches!(applied.answer.result, Some(Outcome::Error(_)))
    }

    fn keys_at(&self, revision: i64) -> Result<Vec<KeyValue>, ReadError<std::convert::Infallible>> {
        let all = RangeRequest { revision, ..all() };
        Ok(mvcc::range(&self.state, self.machine.revisions(), &all)?.kvs)
    }
}

fn key(name: &'static str, lease: i64) -> KeyValue {
    KeyValue {
        key: name.into(),
        value: "value".into(),
        create_revision: 5,
        mod_revision: 9,
        version: 3,
        lease,
    }
}

fn load(keys: &[KeyValue]) -> Op {
    Op::Restore(Restore {
        revision: REVISION,
        keys: keys.to_vec(),
        leases: vec![LeaseRecord {
            id: 4,
            ttl_seconds: 60,
            remaining_seconds: 0,
        }],
        ..Default::default()
    })
}

fn finish() -> Op {
    Op::Restore(Restore {
        revision: REVISION,
        finish: true,
        ..Default::default()
    })
}

fn put(name: &'static str) -> Op {
    Op::Put(crate::put(name, ""))
}

#[test]
fn a_sealed_keyspace_keeps_its_keys_and_leases_for_good() {
    let keys = [key("a", 4)];
    let mut replica = Replica::of(MemoryState::new());
    let seal = Op::Restore(Restore {
        seal: true,
        ..Default::default()
    });
    for op in [load(&keys), finish(), seal.clone(), seal] {
        assert!(replica.apply(op));
    }
    for op in [put("b"), Op::LeaseRevoke(LeaseRevokeRequest { id: 4 })] {
        assert!(!replica.apply(op));
    }
    assert_eq!(replica.keys_at(0).unwrap(), keys);
}

#[test]
fn each_revision_keeps_the_time_of_its_entry() {
    let at = |time_ms| holdfast_proto::command::Command {
        time_ms,
        ..untracked(put("a"))
    };
    let (state, _) = crate::keyspace_after(Limits::default(), [at(0), at(70), at(60)]);
    let past = mvcc::PastRevisions::new(2, 4);
    let times: Vec<_> = past.changes(&state).map(|it| it.unwrap().time_ms).collect();
    assert_eq!(times, [None, Some(70), Some(60)]);
}

#[test]
fn keys_appear_together_and_behave_like_written_ones() {
    let keys = [key("a", 0), key("b", 4)];
    let mut replica = Replica::of(MemoryState::new());
    assert!(replica.apply(load(&keys[1..])) && replica.apply(load(&keys)));
    assert_eq!(replica.keys_at(0).unwrap(), []);
    assert!(!replica.apply(put("c")), "a write during the restore");
    assert!(replica.apply(finish()) && replica.apply(finish()));
    assert!(!replica.apply(load(&keys)), "a late copy of a request");
    assert_eq!(replica.keys_at(0).unwrap(), keys);
    let before = replica.keys_at(REVISION - 1);
    assert!(matches!(before, Err(ReadError::Compacted { .. })));
    let lease = mvcc::lease(&replica.state, 4).unwrap().unwrap();
    assert_eq!(lease.granted_at, Lease::NOT_RENEWABLE);

    assert!(replica.apply(put("a")));
    assert!(replica.apply(Op::LeaseRevoke(LeaseRevokeRequest { id: 4 })));
    assert!(replica.apply(put("a")));
    let [a] = &replica.keys_at(0).unwrap()[..] else {
        panic!("the lease takes its key along");
    };
    assert_eq!((a.create_revision, a.version), (5, 5));
    assert_eq!(a.mod_revision, REVISION + 3);

    assert!(replica.apply(Op::Compact(CompactionRequest {
        revision: REVISION + 3,
        physical: false,
    })));
    let gc = mvcc::collect_garbage(&replica.state, GcCursor::default(), REVISION + 3, 100);
    replica.state.write(gc.unwrap().0);
    let families = replica.state.records().map(|(key, _)| key[0]);
    assert_eq!(families.collect::<Vec<_>>(), [0x10, 0x20, 0x30]);
}

#[test]
fn a_snapshot_of_an_unfinished_restore_has_its_keys() {
    let mut leader = Replica::of(MemoryState::new());
    assert!(leader.apply(load(&[key("a", 4)])));
    let mut records = mvcc::unversioned(&leader.state).unwrap();
    let versions = mvcc::snapshot_versions(&leader.state, leader.machine.snapshot_revisions());
    records.extend(versions.map(Result::unwrap));
    assert_eq!(MemoryState::from_iter(records), leader.state);
}

#[test]
fn impossible_keys_and_used_keyspaces_are_refused() {
    let mut replica = Replica::of(MemoryState::new());
    let changes: [fn(&mut KeyValue); 4] = [
        |kv| kv.key.clear(),
        |kv| kv.mod_revision = REVISION,
        |kv| kv.create_revision = 10,
        |kv| kv.version = 0,
    ];
    for change in changes {
        let mut kv = key("a", 0);
        change(&mut kv);
        assert!(!replica.apply(load(&[key("b", 0), kv])));
    }
    assert_eq!(replica.state, MemoryState::new());
    assert!(replica.apply(put("a")));
    assert!(!replica.apply(finish()));
    let written = Revisions {
        current: 2,
        compact: -1,
    };
    assert_eq!(replica.machine.revisions(), written);
}
