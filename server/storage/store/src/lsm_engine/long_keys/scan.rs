//! Scans that return ordinary keys and long keys (32 KiB or more, stored in an encoded form) together in key order.

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;

use super::{FAMILY_BYTES, HEAD_BYTES, TAIL_BYTES, decode, decode_bucket, head_of};
use crate::engine::{EngineError, Scan};

/// Returns the records of `[start, end)` in ascending order, up to the first error.
///
/// `open` scans a range of tree keys. All its scans must show the same state.
pub(in super::super) fn scan<'a>(
    open: impl Fn(&[u8], &[u8]) -> Scan<'a> + Send + 'a,
    start: &[u8],
    end: &[u8],
    dir: &'a Path,
) -> Scan<'a> {
    let tree_end = head_of(end).map_or_else(|| end.to_vec(), after_head);
    let mut merge = Merge {
        tree: open(head_of(start).unwrap_or(start), &tree_end),
        families: BTreeMap::new(),
        open,
        start: start.to_vec(),
        end: end.to_vec(),
        tree_end,
        dir,
    };
    let mut ended = false;
    Box::new(std::iter::from_fn(move || {
        if ended {
            return None;
        }
        let record = merge.next().transpose();
        ended = !matches!(record, Some(Ok(_)));
        record
    }))
}

/// Returns a tree key that sorts directly after all records whose keys start with `head`.
fn after_head(head: &[u8]) -> Vec<u8> {
    [head, &[0xff; FAMILY_BYTES - HEAD_BYTES + 1]].concat()
}

/// Returns a tree key that sorts directly after all records whose keys start with `family`.
fn after_family(family: &[u8]) -> Vec<u8> {
    [family, &vec![0xff; TAIL_BYTES + 1]].concat()
}

struct Merge<'a, Open> {
    open: Open,
    /// The scan of the rest of the LSM tree. It continues after the keys that the scans in `families` cover.
    tree: Scan<'a>,
    /// One open scan for each family (keys of 32 KiB or more that differ only near their end). Maps the family's next
    /// key to its value and the rest of the scan.
    families: BTreeMap<Bytes, (Bytes, Scan<'a>)>,
    start: Vec<u8>,
    end: Vec<u8>,
    tree_end: Vec<u8>,
    dir: &'a Path,
}

impl<'a, Open: Fn(&[u8], &[u8]) -> Scan<'a>> Merge<'a, Open> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        loop {
            if let Some((key, (value, rest))) = self.families.pop_first() {
                self.enqueue(rest)?;
                return Ok(Some((key, value)));
            }
            let Some((key, value)) = self.tree.next().transpose()? else {
                return Ok(None);
            };
            match key.len() {
                ..HEAD_BYTES => return Ok(Some((key, value))),
                HEAD_BYTES => self.open_bucket(key, value)?,
                _ => self.open_families(key, value)?,
            }
        }
    }

    fn open_bucket(&mut self, head: Bytes, bucket: Bytes) -> Result<(), EngineError> {
        let values = decode_bucket(bucket, self.dir)?.into_iter();
        self.enqueue(Box::new(values.map(move |(suffix, value)| {
            Ok(([&head[..], &suffix].concat().into(), value))
        })))
    }

    /// Opens the scans for all keys that share their first 32 KiB with the given record, which is the first of them.
    /// Each family (keys that differ only near their end) needs its own scan, because families are stored in hash
    /// order.
    fn open_families(&mut self, tree_key: Bytes, value: Bytes) -> Result<(), EngineError> {
        let (head_end, dir) = (after_head(&tree_key[..HEAD_BYTES]), self.dir);
        let mut first_of_family = Some((tree_key, value));
        while let Some((tree_key, value)) = first_of_family {
            let (key, _) = decode(&tree_key, value, dir)?;
            let (family, tail) = tree_key.split_at(FAMILY_BYTES);
            let family_end = after_family(family);
            let shared = &key[..key.len() - tail.len()];
            let first_tail = match self.start.strip_prefix(shared) {
                Some(rest) => Some(&rest[..rest.len().min(TAIL_BYTES)]),
                None => (self.start[..] < *shared).then_some(tail),
            };
            if let Some(first_tail) = first_tail {
                let records = (self.open)(&[family, first_tail].concat(), &family_end);
                self.enqueue(Box::new(records.map(move |record| {
                    record.and_then(|(key, value)| decode(&key, value, dir))
                })))?;
            }
            first_of_family = (self.open)(&family_end, &head_end).next().transpose()?;
        }
        self.tree = (self.open)(&head_end, &self.tree_end);
        Ok(())
    }

    /// Adds a scan to the set of scans being merged, under its next key in `[start, end)`. A scan without such a key is
    /// dropped.
    fn enqueue(&mut self, mut family: Scan<'a>) -> Result<(), EngineError> {
        while let Some((key, value)) = family.next().transpose()? {
            if key >= self.start {
                if key < self.end {
                    self.families.insert(key, (value, family));
                }
                break;
            }
        }
        Ok(())
    }
}
