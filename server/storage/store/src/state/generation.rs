//! Generations. A generation is the range of database keys that holds one state of a group.
//!
//! ```text
//!   key of a record = group u64 be, generation u32 be, the group's own key       0 is no group
//! ```
//!
//! A snapshot is loaded as a new generation beside the current one. Garbage collection removes a replaced generation
//! after its last reader is gone.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::{Buf, Bytes};
use holdfast_mvcc::{Floor, Gaps, KeyCounts};

use super::{
    garbage::Garbage,
    value_cache::{LatestValues, ValueCache},
};
use crate::{
    engine::{self, Engine, EngineError, PREFIX_BYTES, Scan},
    retry,
};

/// Number of a group's first generation (copy of its state). Each installed snapshot gets a higher number.
pub(super) const FIRST: u32 = 1;

/// A key that sorts after every key of the database.
pub(super) const END_OF_ALL: &[u8] = &[0xff; 9];

/// The key prefix of one generation (copy of a group's state): the group id and the generation number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Prefix(pub(super) engine::Prefix);

impl Prefix {
    /// Returns the prefix of a group's generation. Group 0 with generation 0 is the prefix of the catalogue.
    pub(super) fn new(group: u64, generation: u32) -> Self {
        let mut prefix = [0; PREFIX_BYTES];
        prefix[..8].copy_from_slice(&group.to_be_bytes());
        prefix[8..].copy_from_slice(&generation.to_be_bytes());
        Prefix(prefix)
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns `key` with this prefix in front.
    pub(super) fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.0, key].concat()
    }

    /// Returns the inclusive start and the exclusive end of the key range with this prefix.
    pub(super) fn range(&self) -> (Vec<u8>, Vec<u8>) {
        engine::range_of(&self.0)
    }
}

/// One copy of a group's state: a key range in the node's database. Installing a snapshot creates a new generation.
pub(super) struct Generation {
    engine: Arc<dyn Engine>,
    prefix: Prefix,
    group: u64,
    number: u32,
    garbage: Arc<Garbage>,
    retired: AtomicBool,
    /// A cache of the ranges of deleted keys that reads have found.
    pub(super) gaps: Gaps,
    /// A cache of the key counts of ranges that reads have counted.
    pub(super) counts: KeyCounts,
    pub(super) latest: LatestValues,
}

impl Generation {
    pub(super) fn new(
        engine: Arc<dyn Engine>,
        garbage: Arc<Garbage>,
        values: Arc<ValueCache>,
        group: u64,
        number: u32,
    ) -> Self {
        Generation {
            engine,
            prefix: Prefix::new(group, number),
            group,
            number,
            garbage,
            retired: AtomicBool::new(false),
            gaps: Gaps::default(),
            counts: KeyCounts::default(),
            latest: LatestValues::new(values),
        }
    }

    pub(super) fn number(&self) -> u32 {
        self.number
    }

    pub(super) fn group(&self) -> u64 {
        self.group
    }

    pub(super) fn prefix(&self) -> Prefix {
        self.prefix
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let key = self.prefix.key(key);
        retry::read(|| self.engine.get(&key))
    }

    /// Returns the records of `[start, end)` in ascending order.
    pub(super) fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        self.scan_with(start, end, |start, end| self.engine.scan(start, end))
    }

    /// Like [`Self::scan`], without large values. See [`Engine::scan_heads`].
    pub(super) fn scan_heads(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        self.scan_with(start, end, |start, end| self.engine.scan_heads(start, end))
    }

    pub(super) fn whole(&self, key: &[u8], head: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let key = self.prefix.key(key);
        retry::read(|| self.engine.whole(&key, head))
    }

    /// See [`Engine::set_floor`].
    pub(super) fn set_floor(&self, floor: Floor) -> bool {
        self.gaps.forget_revisions_before(floor.compact);
        self.counts.forget_revisions_before(floor.compact);
        self.engine.set_floor(self.prefix.0, floor)
    }

    /// Like [`Self::scan_heads`], for a range that holds only versions of the key with this prefix.
    pub(super) fn scan_versions(&self, prefix: &[u8], start: &[u8], end: &[u8]) -> Scan<'_> {
        let stem = self.prefix.key(prefix);
        self.scan_with(start, end, move |start, end| {
            self.engine.scan_stem(&stem, start, end)
        })
    }

    /// Estimates the bytes on disk of this generation's records in `[start, end)`. See [`Engine::range_bytes`].
    pub(super) fn range_bytes(&self, start: &[u8], end: &[u8]) -> Result<u64, EngineError> {
        let (start, end) = (self.prefix.key(start), self.prefix.key(end));
        self.engine.range_bytes(&start, &end)
    }

    /// Visits the last key and size of this generation's blocks in `[start, end)`. See [`Engine::visit_blocks`].
    pub(super) fn visit_blocks(
        &self,
        start: &[u8],
        end: &[u8],
        mut visit: impl FnMut(&[u8], u64),
    ) -> Result<bool, EngineError> {
        let (start, end) = (self.prefix.key(start), self.prefix.key(end));
        let mut visit = |key: &[u8], bytes| visit(&key[PREFIX_BYTES..], bytes);
        self.engine.visit_blocks(&start, &end, &mut visit)
    }

    fn scan_with<'a>(
        &self,
        start: &[u8],
        end: &[u8],
        open: impl Fn(&[u8], &[u8]) -> Scan<'a> + Send + 'a,
    ) -> Scan<'a> {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        let records = retry::scan(open, self.prefix.key(start), self.prefix.key(end));
        Box::new(records.map(|record| {
            let (mut key, value) = record?;
            key.advance(PREFIX_BYTES);
            Ok((key, value))
        }))
    }

    /// Schedules this copy of a group's state for garbage collection after its last reader is gone. The catalogue on
    /// disk must already mark it as garbage.
    pub(super) fn retire(&self) {
        self.retired.store(true, Ordering::Relaxed);
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        if *self.retired.get_mut() {
            self.garbage.add(self.group, self.number);
        }
    }
}
