//! Packs changes into transactions.
//!
//! A revision is never split, so that no reader sees a part of it. Small revisions share a transaction, unless they
//! write the same key. This limits a busy key to one change per transaction. A mirror that is far behind therefore
//! skips the intermediate values of a key and writes only the last one.

use std::collections::BTreeMap;

use holdfast_client::Bytes;

/// The maximum size of a transaction that revisions share. Servers accept 1.5 MiB by default. A larger revision gets its
/// own transaction.
pub(super) const TXN_BYTES_MAX: usize = 1 << 20;
/// The bytes that an operation needs in a request, beside its key and its value.
const OPERATION_BYTES: usize = 24;

/// A write to the destination.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Change {
    pub(super) key: Bytes,
    /// The value and the lease. `None` deletes the key.
    pub(super) put: Option<(Bytes, i64)>,
}

/// The changes of one transaction.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Batch {
    pub(super) changes: Vec<Change>,
    /// The last source revision that is fully applied after this batch, if any.
    pub(super) revision: Option<i64>,
}

/// Groups changes into batches, one per transaction, and keeps their order.
pub(super) struct Batcher {
    ops_max: usize,
    /// Whether a change may replace an earlier one of the same key.
    pub(super) coalesces: bool,
    full: Vec<Batch>,
    open: Batch,
    /// The index of each key in the batch that is being filled.
    open_keys: BTreeMap<Bytes, usize>,
    open_bytes: usize,
}

impl Batcher {
    pub(super) fn new(ops_max: usize) -> Self {
        Self {
            ops_max,
            coalesces: false,
            full: Vec::new(),
            open: Batch::default(),
            open_keys: BTreeMap::new(),
            open_bytes: 0,
        }
    }

    /// Adds changes that must be applied atomically.
    pub(super) fn push(&mut self, changes: Vec<Change>, revision: Option<i64>) {
        if !self.fits(&changes) {
            self.close();
        }
        for change in changes {
            self.open_bytes += size(&change);
            let end = self.open.changes.len();
            let index = *self.open_keys.entry(change.key.clone()).or_insert(end);
            match self.open.changes.get_mut(index) {
                Some(earlier) => self.open_bytes -= size(&std::mem::replace(earlier, change)),
                None => self.open.changes.push(change),
            }
        }
        self.open.revision = revision;
    }

    pub(super) fn finish(mut self) -> Vec<Batch> {
        self.close();
        self.full
    }

    fn fits(&self, changes: &[Change]) -> bool {
        let is_new = |change: &&Change| !self.open_keys.contains_key(&change.key);
        let new_keys = changes.iter().filter(is_new).count();
        (self.coalesces || new_keys == changes.len())
            && self.open.changes.len() + new_keys <= self.ops_max
            && self.open_bytes + changes.iter().map(size).sum::<usize>() <= TXN_BYTES_MAX
    }

    fn close(&mut self) {
        let batch = std::mem::take(&mut self.open);
        if !batch.changes.is_empty() {
            self.full.push(batch);
        }
        self.open_keys.clear();
        self.open_bytes = 0;
    }
}

pub(super) fn size(change: &Change) -> usize {
    OPERATION_BYTES + change.key.len() + change.put.as_ref().map_or(0, |(value, _)| value.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Packs revisions 1, 2, … whose keys are letters. Returns the keys and the revision of each batch.
    fn pack(revisions: &[&str], value_bytes: usize) -> Vec<String> {
        let mut batcher = Batcher::new(3);
        for (keys, revision) in revisions.iter().zip(1..) {
            let changes = keys.bytes().map(|key| Change {
                key: vec![key].into(),
                put: Some((vec![0; value_bytes].into(), 0)),
            });
            batcher.push(changes.collect(), Some(revision));
        }
        let describe = |batch: Batch| {
            let keys = batch.changes.iter().map(|change| char::from(change.key[0]));
            format!(
                "{}@{}",
                keys.collect::<String>(),
                batch.revision.unwrap_or(0)
            )
        };
        batcher.finish().into_iter().map(describe).collect()
    }

    #[test]
    fn small_revisions_share_a_transaction() {
        assert_eq!(pack(&["a", "b", "cd", "e"], 1), ["ab@2", "cde@4"]);
    }

    #[test]
    fn a_key_is_written_once_per_transaction() {
        assert_eq!(pack(&["a", "ba", "c"], 1), ["a@1", "bac@3"]);
    }

    #[test]
    fn coalescing_keeps_the_last_change_of_a_key() {
        let change = |put| Change {
            key: "k".into(),
            put,
        };
        let mut batcher = Batcher::new(1);
        batcher.coalesces = true;
        batcher.push(vec![change(Some(("v".into(), 0)))], Some(1));
        batcher.push(vec![change(None)], Some(2));
        let last = Batch {
            changes: vec![change(None)],
            revision: Some(2),
        };
        assert_eq!(batcher.finish(), [last]);
    }

    #[test]
    fn a_large_revision_gets_one_transaction_of_its_own() {
        assert_eq!(pack(&["a", "bcdef", "g"], 1), ["a@1", "bcdef@2", "g@3"]);
        assert_eq!(pack(&["ab", "c"], TXN_BYTES_MAX), ["ab@1", "c@2"]);
    }
}
