//! The work of reads and of garbage collection, counted in records.

#![allow(
    clippy::unwrap_used,
    reason = "clippy knows test functions, not the functions that they share"
)]

use std::{cell::Cell, collections::BTreeMap, convert::Infallible};

use bytes::Bytes;
use holdfast_mvcc::{Gaps, Limits, Reader, ScrubCursor, StateMachine, Write, range, scrub};
use holdfast_proto::{
    command::{Command, command::Op},
    etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest},
};

/// Like a log-structured store, it keeps removed records as markers that scans must pass.
#[derive(Default)]
struct Store {
    records: BTreeMap<Bytes, Option<Bytes>>,
    scanned: Cell<usize>,
    gaps: Gaps,
}

impl Reader for Store {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        Ok(self.records.get(key).cloned().flatten())
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), Infallible>> + '_ {
        let range = Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end.max(start));
        self.records.range(range).filter_map(|(key, value)| {
            self.scanned.set(self.scanned.get() + 1);
            Some(Ok((key.clone(), value.clone()?)))
        })
    }

    fn gaps(&self) -> Option<&Gaps> {
        Some(&self.gaps)
    }
}

impl Store {
    fn machine(&self) -> StateMachine {
        StateMachine::load(self, Limits::default()).unwrap()
    }

    fn write(&mut self, writes: Vec<Write>) {
        self.records
            .extend(writes.into_iter().map(|write| (write.key, write.value)));
    }

    fn apply(&mut self, op: Op) {
        let command = Command {
            op: Some(op),
            ..Default::default()
        };
        let applied = self.machine().apply(self, 1, &command).unwrap();
        self.write(applied.writes);
    }

    fn put(&mut self, key: impl Into<Bytes>) {
        self.apply(Op::Put(PutRequest {
            key: key.into(),
            ..Default::default()
        }));
    }

    /// Compacts to the present revision. Returns the records that garbage collection scanned.
    fn compact(&mut self) -> usize {
        let revision = self.machine().revisions().current;
        self.apply(Op::Compact(CompactionRequest {
            revision,
            physical: true,
        }));
        self.scanned.set(0);
        let mut next = Some(ScrubCursor::default());
        while let Some(cursor) = next {
            let writes;
            (writes, next) = scrub(self, cursor, revision, 16).unwrap();
            self.write(writes);
        }
        self.scanned.get()
    }

    /// Reads the prefix `q/` with limit 1. Returns its number of keys, and the records scanned.
    fn read_queue(&self) -> (i64, usize) {
        let request = RangeRequest {
            key: "q/".into(),
            range_end: "q0".into(),
            limit: 1,
            ..Default::default()
        };
        let revisions = self.machine().revisions();
        self.scanned.set(0);
        (
            range(self, revisions, &request).unwrap().count,
            self.scanned.get(),
        )
    }

    /// A store in which 1,000 keys under `q/` were put, deleted and read once.
    fn with_emptied_queue() -> Store {
        let mut store = Store::default();
        (0..1000).for_each(|n| store.put(format!("q/{n:04}")));
        store.apply(Op::DeleteRange(DeleteRangeRequest {
            key: "q/".into(),
            range_end: "q0".into(),
            prev_kv: false,
        }));
        assert_eq!(store.read_queue(), (0, 2000));
        store
    }
}

#[test]
fn garbage_collection_is_linear_in_the_versions_of_a_key() {
    let [few, many] = [300, 3000].map(|versions| {
        let mut store = Store::default();
        (0..versions).for_each(|_| store.put("key"));
        store.compact()
    });
    assert!(many <= 11 * few, "{few} records, then {many}");
}

#[test]
fn deleted_keys_are_walked_once() {
    let mut store = Store::with_emptied_queue();
    assert_eq!(store.read_queue(), (0, 0));
    store.put("q/1000");
    assert_eq!(store.read_queue(), (1, 2), "an index entry and the key");
    store.compact();
    assert_eq!(store.read_queue(), (1, 1));
}

#[test]
fn a_key_put_among_deleted_keys_is_found() {
    for is_index_collected in [false, true] {
        let mut store = Store::with_emptied_queue();
        store.put("q/0500");
        store.put("other");
        if is_index_collected {
            store.compact();
        }
        assert_eq!(store.read_queue().0, 1);
    }
}
