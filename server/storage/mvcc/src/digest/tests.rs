use holdfast_proto::{
    command::{Command, Settings, command::Op},
    etcdserverpb::{CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest},
};
use proptest::prelude::*;

use super::*;
use crate::{
    GcCursor, Limits, StateMachine, VERSION, collect_garbage, memory::MemoryState,
    snapshot_versions, unversioned,
};

#[derive(Clone)]
struct Replica {
    state: MemoryState,
    machine: StateMachine,
    index: u64,
}

impl Replica {
    /// Creates a replica that has the leases 1 and 2.
    fn new() -> Self {
        let state = MemoryState::new();
        let machine = StateMachine::load(&state, Limits::default()).unwrap();
        let mut replica = Self {
            state,
            machine,
            index: 0,
        };
        replica.apply(Op::SetSettings(Settings {
            version: VERSION,
            retry_clients_max: 100,
            retry_bytes_max: 1 << 20,
        }));
        replica.grant(1);
        replica.grant(2);
        replica
    }

    fn apply(&mut self, op: Op) {
        self.index += 1;
        let command = Command {
            op: Some(op),
            ..Default::default()
        };
        let applied = self.machine.apply(&self.state, self.index, &command);
        self.state.write(applied.unwrap().writes);
    }

    fn grant(&mut self, id: i64) {
        self.apply(Op::LeaseGrant(LeaseGrantRequest { id, ttl: 60 }));
    }

    fn change(&mut self, changes: &[(u8, u8)]) {
        for &(kind, key) in changes {
            let (key, revision) = (Bytes::from(vec![key]), self.machine.revisions().current);
            self.apply(match kind {
                0..=2 => Op::Put(PutRequest {
                    key,
                    value: revision.to_string().into(),
                    lease: kind.into(),
                    ..Default::default()
                }),
                3 => Op::DeleteRange(DeleteRangeRequest {
                    key,
                    ..Default::default()
                }),
                _ => Op::Compact(CompactionRequest {
                    revision: revision - i64::from(key[0]),
                    ..Default::default()
                }),
            });
        }
    }

    fn point(&self) -> Point {
        let (index, revisions) = (self.index, self.machine.revisions());
        Point {
            index,
            revisions,
            published: revisions.current,
        }
    }

    fn collected(&self) -> MemoryState {
        let (mut state, mut cursor) = (self.state.clone(), Some(GcCursor::default()));
        while let Some(at) = cursor {
            let writes;
            (writes, cursor) =
                collect_garbage(&state, at, self.point().revisions.compact, 3).unwrap();
            state.write(writes);
        }
        state
    }

    fn snapshot(&self) -> MemoryState {
        let versions = snapshot_versions(&self.state, self.point().revisions).map(Result::unwrap);
        versions.chain(unversioned(&self.state).unwrap()).collect()
    }
}

fn hash(state: &MemoryState, point: Point, range: &KeyRange) -> u32 {
    digest(state, point, range, Budget::UNLIMITED).unwrap().hash
}

fn changes(kinds: u8) -> impl Strategy<Value = Vec<(u8, u8)>> {
    prop::collection::vec((0..kinds, 0..4u8), 0..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, rng_seed: prop::test_runner::RngSeed::Fixed(5), ..Default::default() })]

    /// A hashed range may start at any record, even one that a later compaction has made garbage.
    #[test]
    fn replicas_agree_whatever_they_have_collected_or_applied_since(past in changes(5), future in changes(4)) {
        let mut leader = Replica::new();
        leader.change(&past);
        let mut ahead = leader.clone();
        ahead.change(&future);
        ahead.grant(3);
        let point = leader.point();
        let later = Point { published: ahead.point().published, ..point };
        for (start, _) in leader.state.records() {
            let mut range = KeyRange { start: start.clone(), end: Bytes::new() };
            let budget = Budget { records: 3, ..Budget::UNLIMITED };
            let found = digest(&leader.state, point, &range, budget).unwrap();
            prop_assert!(found.end.is_empty() || found.end > range.start, "the pass makes progress");
            range.end = found.end;
            for other in [leader.collected(), leader.snapshot()] {
                prop_assert_eq!(hash(&other, point, &range), found.hash, "{}", range);
            }
            let found_later = hash(&ahead.state, later, &range);
            for other in [ahead.collected(), ahead.snapshot()] {
                prop_assert_eq!(hash(&other, later, &range), found_later, "{}", range);
            }
            if !range.end.is_empty() && range.end[0] < key::ATTACHMENTS {
                prop_assert_eq!(found_later, found.hash, "{}", range);
            }
        }
    }
}

#[test]
fn every_version_index_entry_lease_and_attachment_counts() {
    let mut replica = Replica::new();
    replica.change(&[(0, 1), (1, 2), (0, 1), (3, 1), (2, 3)]);
    let (point, all) = (replica.point(), KeyRange::default());
    let whole = hash(&replica.state, point, &all);
    let records = replica.state.records();
    let records: Vec<_> = records.filter(|(key, _)| key[0] != key::META).collect();
    assert_eq!(records.len(), 5 + 5 + 2 + 2);
    for (key, value) in records {
        let mut state = replica.state.clone();
        state.write([Write::delete(key.clone())]);
        assert_ne!(hash(&state, point, &all), whole, "without {key:?}");
        // Skip lease index entries (attachments): their value is only a hint for garbage collection.
        if key[0] != key::ATTACHMENTS {
            state.write([Write::put(key.clone(), [value, &b"x"[..]].concat().into())]);
            assert_ne!(hash(&state, point, &all), whole, "with another {key:?}");
        }
    }
}

#[test]
fn a_pass_leaves_the_revision_index_at_the_revision_at_which_it_began() {
    let (early, late) = (index_entry_after(4), index_entry_after(5));
    assert_eq!(skip_revisions_after(early.clone(), 5), early);
    assert_eq!(skip_revisions_after(late, 5), [key::LEASES][..]);
}
