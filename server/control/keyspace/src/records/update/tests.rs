use std::{cell::Cell, convert::Infallible};

use holdfast_mvcc::{StateMachine, memory::MemoryState};
use holdfast_proto::{
    command::{Command, command::Op},
    etcdserverpb::TxnRequest,
    v1::{AutoCompaction, Keyspace, KeyspaceSettings},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::records;

/// A replica of `system` that counts the records that are read.
struct System {
    state: MemoryState,
    machine: StateMachine,
    index: u64,
    reads: Cell<usize>,
}

impl Reader for System {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        self.reads.set(self.reads.get() + 1);
        self.state.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), Infallible>> + '_ {
        let records = self.state.scan(start, end);
        records.inspect(|_| self.reads.set(self.reads.get() + 1))
    }
}

impl System {
    fn new() -> Self {
        let state = MemoryState::new();
        Self {
            machine: StateMachine::load(&state, Default::default()).unwrap(),
            state,
            index: 0,
            reads: Cell::new(0),
        }
    }

    fn apply(&mut self, change: TxnRequest) {
        let command = Command {
            op: Some(Op::Txn(change)),
            ..Default::default()
        };
        self.index += 1;
        let applied = self.machine.apply(&self.state, self.index, &command);
        self.state.write(applied.unwrap().writes);
    }

    fn whole(&self) -> Contents {
        let revisions = self.machine.revisions();
        let all = mvcc::range(self, revisions, &Contents::all_records()).unwrap();
        Contents::from_records(&all.kvs, revisions.current, &[1]).unwrap()
    }
}

fn next_keyspace(contents: &Contents, name: &str) -> Keyspace {
    Keyspace {
        name: name.to_owned(),
        group_id: contents.next_group(),
        found_home: "zone-a".to_owned(),
        ..Default::default()
    }
}

#[test]
fn the_thousandth_keyspace_takes_as_many_reads_as_the_hundredth() {
    let mut system = System::new();
    let mut contents = system.whole();
    let mut reads = Vec::new();
    for number in 0..1_000 {
        let new = next_keyspace(&contents, &format!("k{number}"));
        system.apply(records::create(&contents, &new));
        let changed = contents.update(&system, system.machine.revisions());
        assert_eq!(changed, Some(Changed::one(&new.name, new.group_id)));
        reads.push(system.reads.take());
    }
    assert!((1..20).contains(&reads[99]), "{}", reads[99]);
    assert_eq!(reads[999], reads[99]);
    assert!(contents == system.whole());
}

fn random_change(contents: &Contents, rng: &mut StdRng) -> TxnRequest {
    let name = ["default", "a", "b", "c"][rng.random_range(0..4)];
    if let Some(ending) = contents.ending.get(name) {
        return records::free(name, ending);
    }
    let Some(mut keyspace) = contents.keyspaces.get(name).cloned() else {
        return records::create(contents, &next_keyspace(contents, name));
    };
    keyspace.found_home = format!("zone-{}", rng.random_range(0..3));
    keyspace.settings = Some(KeyspaceSettings {
        home: ["", "zone-b"][rng.random_range(0..2)].to_owned(),
        auto_compaction: rng.random_bool(0.5).then(AutoCompaction::default),
        ..Default::default()
    });
    let put = |key| records::unconditional(vec![records::put(key, contents.revision.to_string())]);
    match rng.random_range(0..16) {
        0 => records::drop(contents, &keyspace),
        1 => records::backup::put_in_place(contents, &next_keyspace(contents, name)),
        2 => put(records::PAUSE),
        3..6 => put("events/1"),
        6..10 => records::found_home(&keyspace),
        _ => records::alter(&keyspace, contents.revision),
    }
}

#[test]
fn an_update_equals_a_whole_read_and_names_each_changed_keyspace() {
    let mut updates = 0;
    for seed in 0..50 {
        let (mut rng, mut system) = (StdRng::seed_from_u64(seed), System::new());
        for _ in 0..20 {
            let before = system.whole();
            for _ in 0..rng.random_range(1..4) {
                system.apply(random_change(&system.whole(), &mut rng));
            }
            let mut after = before.clone();
            let changed = after.update(&system, system.machine.revisions());
            let Some(Changed::Only(changed)) = changed else {
                continue;
            };
            updates += 1;
            assert_eq!(after, system.whole(), "seed {seed}");
            for (name, keyspace) in after.keyspaces {
                let is_same = before.keyspaces.get(&name) == Some(&keyspace);
                assert!(
                    is_same || changed.contains(&(name, keyspace.group_id)),
                    "seed {seed}"
                );
            }
        }
    }
    assert!(updates > 300, "{updates}");
}

#[test]
fn a_compaction_of_unseen_changes_needs_a_whole_read() {
    let mut system = System::new();
    let mut contents = system.whole();
    system.apply(records::create(&contents, &next_keyspace(&contents, "a")));
    let mut revisions = system.machine.revisions();
    revisions.compact = revisions.current;
    assert_eq!(contents.update(&system, revisions), None);
}
