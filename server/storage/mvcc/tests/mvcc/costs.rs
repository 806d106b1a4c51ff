//! Tests the cost of reads and of garbage collection, measured in scanned records.

mod caches;
mod metered;
mod random;
mod values;

use std::{cell::Cell, collections::BTreeMap, convert::Infallible};

use bytes::Bytes;
use holdfast_mvcc::{
    Asker, Gaps, GcCursor, KeyCounts, Limits, Listing, Reader, StateMachine, Write,
    collect_garbage, lease_is_within, range,
};
use holdfast_proto::{
    command::{answer::Result as Outcome, command::Op},
    etcdserverpb::{
        CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
        RangeRequest,
    },
};

use crate::untracked;

/// A store that counts scanned records. Like a log-structured store, it keeps removed records as markers that scans
/// must pass.
#[derive(Default)]
struct Store {
    records: BTreeMap<Bytes, Option<Bytes>>,
    scanned: Cell<usize>,
    scans: Cell<usize>,
    gaps: Gaps,
    counts: KeyCounts,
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
        self.scans.set(self.scans.get() + 1);
        let range = Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end.max(start));
        self.records.range(range).filter_map(|(key, value)| {
            self.scanned.set(self.scanned.get() + 1);
            Some(Ok((key.clone(), value.clone()?)))
        })
    }

    fn gaps(&self) -> Option<&Gaps> {
        Some(&self.gaps)
    }

    fn key_counts(&self) -> Option<&KeyCounts> {
        Some(&self.counts)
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
        let applied = self.machine().apply(self, 1, &untracked(op)).unwrap();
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
        let mut next = Some(GcCursor::default());
        while let Some(cursor) = next {
            let writes;
            (writes, next) = collect_garbage(self, cursor, revision, 16).unwrap();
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

    /// Reads a page of 100 keys of the prefix `q/`, from the key number `first`. Returns the number of keys from
    /// there on, and the records scanned.
    fn read_page(&self, first: usize, revision: i64) -> (i64, usize) {
        let request = RangeRequest {
            key: format!("q/{first:06}").into(),
            range_end: "q0".into(),
            limit: 100,
            revision,
            ..Default::default()
        };
        let revisions = self.machine().revisions();
        self.scanned.set(0);
        let mut listing = Listing::new::<Infallible>(revisions, &request).unwrap();
        assert_eq!(listing.next_chunk(self, usize::MAX).unwrap().len(), 100);
        let scanned = self.scanned.get();
        assert_eq!(
            range(self, revisions, &request).unwrap().count,
            listing.count()
        );
        (listing.count(), scanned)
    }

    fn delete(&mut self, key: String) {
        self.apply(Op::DeleteRange(DeleteRangeRequest {
            key: key.into(),
            ..Default::default()
        }));
    }

    /// Creates a store in which 1,000 keys under `q/` were put and deleted, and the prefix was read once.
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

#[test]
fn a_page_costs_what_it_returns() {
    let mut store = Store::default();
    (0..5000).for_each(|n| store.put(format!("q/{n:06}")));
    let listed_at = store.machine().revisions().current;
    assert_eq!(store.read_page(0, listed_at).0, 5000);
    for first in (100..4000).step_by(100) {
        store.put(format!("q/{first:06}-new"));
        store.put("q/004000");
        store.put("other");
        store.delete(format!("q/{:06}", 4000 + first / 100));
        let (count, scanned) = store.read_page(first, listed_at);
        assert_eq!(count, 5000 - first as i64);
        assert!(scanned < 150, "{scanned} records for a page of the listing");
        let (count, scanned) = store.read_page(0, 0);
        assert_eq!(count, 5000);
        assert!(scanned < 150, "{scanned} records for a current page");
    }
}

#[test]
fn keys_are_counted_again_if_the_revisions_since_the_last_count_are_gone() {
    let mut store = Store::default();
    (0..500).for_each(|n| store.put(format!("q/{n:06}")));
    assert_eq!(store.read_page(0, 0).0, 500);
    store.delete("q/000400".into());
    store.put("other");
    store.compact();
    assert_eq!(store.read_page(0, 0).0, 499);
}

#[test]
fn counts_stay_exact_when_buckets_are_joined() {
    let mut store = Store {
        counts: KeyCounts::in_buckets_of(1),
        ..Store::default()
    };
    (0..9000).for_each(|n| store.put(format!("q/{n:06}")));
    for first in [0, 1, 2, 4095, 4097, 8191, 8899] {
        assert_eq!(store.read_page(first, 0).0, 9000 - first as i64);
    }
}

#[test]
fn the_check_of_a_lease_reads_no_key_within_the_ranges_and_misses_none_outside() {
    let mut store = Store::default();
    store.apply(Op::SetSettings(holdfast_proto::command::Settings {
        version: holdfast_mvcc::VERSION,
        ..Default::default()
    }));
    let attach = |store: &mut Store, key: &str, lease| {
        store.apply(Op::Put(PutRequest {
            key: key.to_owned().into(),
            lease,
            ..Default::default()
        }));
    };
    for id in [7, 8] {
        store.apply(Op::LeaseGrant(LeaseGrantRequest { ttl: 60, id }));
    }
    attach(&mut store, "a", 8);
    for n in 0..500 {
        attach(&mut store, &format!("k{}/{n}", 2 + n % 2 * 3), 7);
    }
    let prefix = |n: &u8| (format!("k{n}/").into(), Some(format!("k{n}0").into()));
    let few: Vec<(Bytes, Option<Bytes>)> = [2, 5].iter().map(prefix).collect();
    let many: Vec<_> = [0, 1, 2, 3, 4, 5, 6, 7, 8].iter().map(prefix).collect();
    let is_within = |store: &Store, ranges: &[_]| {
        let revisions = store.machine().revisions();
        store.scanned.set(0);
        lease_is_within(store, revisions, 7, ranges).unwrap()
    };
    for ranges in [&few, &many] {
        assert!(is_within(&store, ranges));
        assert!(store.scanned.get() <= 2, "{}", store.scanned.get());
    }
    assert!(is_within(&store, &[("k".into(), None)]));
    assert!(!is_within(&store, &[("k3".into(), None)]) && !is_within(&store, &[]));
    for outside in ["a", "k2", "k20", "k30", "k50", "k80", "z"] {
        for lease in [7, 8] {
            attach(&mut store, outside, lease);
            for ranges in [&few, &many] {
                assert_eq!(is_within(&store, ranges), lease != 7, "{outside}");
            }
        }
    }
}

#[test]
fn a_lock_costs_the_same_after_any_number_of_holders() {
    let mut store = Store::with_emptied_queue();
    for holder in 0..50 {
        let key = format!("q/{:04}-again", holder * 397 % 1000);
        store.put(key.clone());
        let (count, scanned) = store.read_queue();
        assert!(
            count == 1 && scanned < 600,
            "{count} keys, {scanned} records"
        );
        store.delete(key);
        store.read_queue();
        assert_eq!(store.read_queue(), (0, 0));
    }
}

#[test]
fn a_revocation_looks_up_only_the_present_keys_of_its_lease() {
    let mut store = Store::default();
    store.apply(Op::LeaseGrant(LeaseGrantRequest { ttl: 60, id: 7 }));
    for n in 0..500 {
        store.apply(Op::Put(PutRequest {
            key: format!("{n:03}").into(),
            lease: 7,
            ..Default::default()
        }));
    }
    (1..500).for_each(|n| store.delete(format!("{n:03}")));
    store.scans.set(0);
    store.apply(Op::LeaseRevoke(LeaseRevokeRequest { id: 7 }));
    assert!(store.scans.get() < 5, "{} scans", store.scans.get());
}

#[test]
fn a_replica_that_does_not_answer_keeps_no_previous_values() {
    let mut store = Store::default();
    (0..100).for_each(|n| store.put(format!("q/{n}")));
    let delete = untracked(Op::DeleteRange(DeleteRangeRequest {
        key: "q/".into(),
        range_end: "q0".into(),
        prev_kv: true,
    }));
    let previous = |asker| {
        let applied = store.machine().apply_in_steps(&store, 1, &delete, asker);
        match applied.unwrap().1.answer.result {
            Some(Outcome::DeleteRange(answer)) => (answer.deleted, answer.prev_kvs.len()),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(previous(Asker::Waiting), (100, 100));
    assert_eq!(previous(Asker::Absent), (100, 0));
}

#[test]
fn a_listing_costs_little_more_for_each_page_when_the_buckets_have_grown() {
    const PAGES: usize = 300;
    let [few, many] = [4_000, 200_000].map(|keys| {
        let mut store = Store {
            counts: KeyCounts::in_buckets_of(1),
            ..Store::default()
        };
        (0..keys).for_each(|n| store.put(format!("q/{n:06}")));
        let revisions = store.machine().revisions();
        let count_from = |first: usize| {
            let request = RangeRequest {
                key: format!("q/{first:06}").into(),
                range_end: "q0".into(),
                limit: 1,
                ..Default::default()
            };
            range(&store, revisions, &request).unwrap().count
        };
        count_from(0);
        store.scanned.set(0);
        (1..PAGES).for_each(|first| assert_eq!(count_from(first), (keys - first) as i64));
        store.scanned.get()
    });
    assert!(many <= 3 * few, "{few} records, then {many}");
}
