use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::BufMut as _;
use proptest::prelude::*;

use super::*;
use crate::engine::Scan;

/// Encodes keys in the older format, which keeps all keys with the same first 32 KiB in one record.
pub(super) fn bucket<T: AsRef<[u8]>>(values: impl IntoIterator<Item = (T, T)>) -> Bytes {
    let mut bucket = Vec::new();
    for part in values.into_iter().flat_map(<[T; 2]>::from) {
        bucket.put_u32(part.as_ref().len() as u32);
        bucket.put_slice(part.as_ref());
    }
    bucket.into()
}

/// An in-memory substitute for the LSM tree. It counts the records that scans read.
#[derive(Default)]
struct Tree {
    records: BTreeMap<Bytes, Bytes>,
    scanned: AtomicUsize,
}

impl Tree {
    /// Applies the changes and returns the number of bytes written.
    fn write(&mut self, changes: impl IntoIterator<Item = Change>) -> usize {
        let (mut encoder, mut written) = (LongKeyEncoder::default(), Vec::new());
        let mut put = |key, value| {
            written.push((key, value));
            Ok(())
        };
        for change in changes {
            let read = |key: &[u8]| Ok(self.records.get(key).cloned());
            encoder
                .push(change, Path::new("db"), read, &mut put)
                .unwrap();
        }
        encoder.end(put).unwrap();
        assert!(written.is_sorted_by(|a, b| a.0 < b.0));
        let mut bytes = 0;
        for (key, value) in written {
            assert!(key.len() <= usize::from(u16::MAX));
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            match value {
                Some(value) => self.records.insert(key, value),
                None => self.records.remove(&key),
            };
        }
        bytes
    }

    fn get(&self, key: &[u8]) -> Option<Bytes> {
        get(key, Path::new("db"), |key| {
            Ok(self.records.get(key).cloned())
        })
        .unwrap()
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        let open = |start: &[u8], end: &[u8]| {
            let range = Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end.max(start));
            Box::new(self.records.range(range).map(|(key, value)| {
                self.scanned.fetch_add(1, Relaxed);
                Ok((key.clone(), value.clone()))
            })) as Scan<'_>
        };
        scan(open, start, end, Path::new("db"))
    }
}

/// Generates keys with lengths near the thresholds at which the encoding of keys of 32 KiB or more changes. They differ
/// at the start, in the middle or at the end.
fn key() -> impl Strategy<Value = Bytes> {
    let borders = vec![HEAD_BYTES, HEAD_BYTES + TAIL_BYTES, 2 * HEAD_BYTES];
    let byte = || prop::sample::select(vec![0, 7, 0xff]);
    let length = (prop::sample::select(borders), 0..4usize).prop_map(|(at, more)| at + more - 1);
    (length, 6..8u8, byte(), byte()).prop_map(|(length, first, middle, last)| {
        let mut key = vec![7; length];
        key[0] = first;
        key[HEAD_BYTES.min(length - 1)] = middle;
        key[length - 1] = last;
        key.into()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn long_keys_behave_like_an_ordered_map(
        old in prop::collection::btree_set(key(), 0..12),
        batches in prop::collection::vec(prop::collection::btree_map(key(), any::<Option<u8>>(), 0..24), 1..4),
        (start, end) in (key(), key()),
    ) {
        let head = Bytes::from(vec![7; HEAD_BYTES]);
        let old = old.into_iter().filter(|key| key.starts_with(&head));
        let mut model: BTreeMap<_, _> = old.map(|key| (key, Bytes::from("old"))).collect();
        let mut tree = Tree::default();
        let old = model.iter().map(|(key, value)| (&key[HEAD_BYTES..], &value[..]));
        tree.records.insert(head, bucket(old));
        for batch in [BTreeMap::new()].into_iter().chain(batches) {
            let batch = batch.into_iter().map(|(key, byte)| (key, byte.map(|byte| vec![byte].into())));
            tree.write(batch.inspect(|(key, value): &Change| {
                model.remove(key);
                model.extend(value.clone().map(|value| (key.clone(), value)));
            }));
            prop_assert!(tree.scan(&[0], &[0xff]).map(Result::unwrap).eq(model.clone()));
            let within = model.clone().into_iter().filter(|(key, _)| start <= key && *key < end);
            prop_assert!(tree.scan(&start, &end).map(Result::unwrap).eq(within));
            for key in model.keys().chain([&start]) {
                prop_assert_eq!(tree.get(key), model.get(key).cloned());
            }
        }
    }
}

#[test]
fn the_cost_of_a_version_does_not_depend_on_the_other_versions() {
    for length in [32_800, 70_000] {
        let key =
            |version: u32| Bytes::from([&vec![7; length][..], &version.to_be_bytes()].concat());
        let put = |version| (key(version), Some(vec![1; 16 * 1024].into()));
        let mut tree = Tree::default();
        tree.write((1..200).map(put));
        assert!(tree.write([put(0)]) < length + 17 * 1024);
        let found = tree.scan(&key(100), &[0xff]).next().unwrap().unwrap();
        assert!(found.0 == key(100));
        assert!(tree.scanned.load(Relaxed) <= 3);
    }
}
