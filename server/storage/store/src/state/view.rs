//! Reads a group's state through its three layers, newest first.
//!
//! ```text
//!   active table ─┐
//!   frozen table ─┼─ merged by key; the newest layer that has a key wins; a deletion hides older values
//!   engine ───────┘
//! ```

use std::{
    iter::{Fuse, Peekable},
    sync::Arc,
};

use bytes::Bytes;
use holdfast_mvcc::{
    Floor, Gaps, KeyCounts, Reader, is_head, version_prefix, versions_at, whole_bytes,
};

use super::{
    StateError,
    generation::Generation,
    health::Health,
    table::Table,
    value_cache::{self, Version},
};
use crate::engine::{EngineError, Scan};

/// The memory tables and the engine's key range that hold a group's state at one moment.
///
/// - A record that was present when this value was created stays readable through it. Tables never lose a key, and a
///   new `Layers` omits a table only after the engine has its records.
pub(super) struct Layers {
    pub(super) active: Arc<Table>,
    pub(super) frozen: Option<Arc<Table>>,
    pub(super) base: Arc<Generation>,
    pub(super) health: Arc<Health>,
}

/// A view of the store. It is cheap to take and to clone.
///
/// A view keeps the memory tables and stored records that it started with, but it is not a snapshot. It shows later
/// writes until the active table is frozen, and may miss some. Versioned records that it showed once stay visible. A
/// writer that must read its own writes takes a new view.
///
/// Do not keep a view for long. It holds up to two tables in memory and, after a snapshot is installed, the records of
/// the replaced state.
///
/// Views of a closed store fail, because a store that is opened later does not know them and may remove their
/// records. The check follows the read, so any read that could have missed a record fails.
#[derive(Clone)]
pub struct View(pub(super) Arc<Layers>);

impl View {
    /// Lets the engine remove the garbage below `floor` while it merges. The state that allows this floor must be
    /// durable. Returns false if the engine cannot, and the caller must run `collect_garbage`.
    pub fn set_floor(&self, floor: Floor) -> bool {
        self.0.base.set_floor(floor)
    }

    /// Returns the cache of key counts. Only reads of clients use it.
    pub fn known_counts(&self) -> &KeyCounts {
        &self.0.base.counts
    }

    /// Like [`Reader::version_at`], but uses the cache of latest values.
    ///
    /// The revision `at` must have been published before this view was taken.
    pub fn cached_version_at(&self, prefix: &[u8], at: i64) -> Result<Version, StateError> {
        let latest = &self.0.base.latest;
        let newest = match latest.get(prefix) {
            Some(cached) => self.0.health.check_open().map(|()| cached)?,
            None => {
                let mut newest = self.version_at(prefix, i64::MAX)?;
                // Of a value that is too large for the cache, the head is cached.
                if let Some((key, record)) = &mut newest
                    && is_head(record)
                    && value_cache::fits(key.len() + whole_bytes(key, record))
                    && let Some(whole) = self.whole(key, record)?
                {
                    *record = whole;
                }
                latest.offer(prefix, &newest, at);
                newest
            }
        };
        if value_cache::revision(&newest) <= at {
            return Ok(newest);
        }
        self.version_at(prefix, at)
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Table> {
        std::iter::once(&*self.0.active).chain(self.0.frozen.as_deref())
    }

    fn failed(&self, error: EngineError) -> StateError {
        let error = StateError::Engine(error);
        self.0.health.poison(&error);
        error
    }

    fn merged_with<'a>(&'a self, engine: Scan<'a>, start: &[u8], end: &[u8]) -> Merge<'a> {
        let tables = self.tables().map(|table| {
            let range = table.range(Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
            (Box::new(range) as TableRange<'_>).peekable()
        });
        Merge {
            view: self,
            tables: tables.collect(),
            engine: engine.fuse(),
            waiting: None,
            ended: false,
        }
    }

    fn find(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        for table in self.tables() {
            if let Some(found) = table.get(key) {
                return Ok(found);
            }
        }
        self.0.base.get(key).map_err(|error| self.failed(error))
    }

    fn find_first(&self, start: &[u8], end: &[u8]) -> Result<Option<(Bytes, Bytes)>, StateError> {
        // The newer tables that have entries in the range. Only they can hide a record of an older layer.
        let mut above: Vec<&Table> = Vec::new();
        let hidden = |above: &[&Table], key: &[u8]| above.iter().any(|t| t.get(key).is_some());
        for table in self.tables() {
            let mut holds_range = false;
            for (key, value) in
                table.range(Bytes::copy_from_slice(start), Bytes::copy_from_slice(end))
            {
                holds_range = true;
                if let Some(value) = value
                    && !hidden(&above, &key)
                {
                    return Ok(Some((key, value)));
                }
            }
            if holds_range {
                above.push(table);
            }
        }
        let is_one_key = |prefix: &&[u8]| *end <= *versions_at(prefix, 0).1;
        let records = match version_prefix(start).filter(is_one_key) {
            Some(prefix) => self.0.base.scan_versions(prefix, start, end),
            None => self.0.base.scan_heads(start, end),
        };
        for record in records {
            let (key, value) = record.map_err(|error| self.failed(error))?;
            if !hidden(&above, &key) {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }
}

impl Reader for View {
    type Error = StateError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let found = self.find(key)?;
        self.0.health.check_open()?;
        Ok(found)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), StateError>> + '_ {
        self.merged_with(self.0.base.scan(start, end), start, end)
    }

    fn scan_heads(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), StateError>> + '_ {
        self.merged_with(self.0.base.scan_heads(start, end), start, end)
    }

    fn whole(&self, key: &[u8], head: &[u8]) -> Result<Option<Bytes>, StateError> {
        let found = self.0.base.whole(key, head);
        let found = found.map_err(|error| self.failed(error))?;
        self.0.health.check_open()?;
        Ok(found)
    }

    fn gaps(&self) -> Option<&Gaps> {
        Some(&self.0.base.gaps)
    }

    fn first(&self, start: &[u8], end: &[u8]) -> Result<Option<(Bytes, Bytes)>, StateError> {
        let found = self.find_first(start, end)?;
        self.0.health.check_open()?;
        Ok(found)
    }
}

type TableRange<'a> = Box<dyn Iterator<Item = (Bytes, Option<Bytes>)> + 'a>;

/// A scan that merges the memory tables and the engine. `tables` is ordered newest first.
struct Merge<'a> {
    view: &'a View,
    tables: Vec<Peekable<TableRange<'a>>>,
    engine: Fuse<Scan<'a>>,
    /// The engine's next record, held back until the memory tables have returned their smaller keys.
    waiting: Option<(Bytes, Bytes)>,
    ended: bool,
}

impl Merge<'_> {
    fn next_record(&mut self) -> Result<Option<(Bytes, Bytes)>, StateError> {
        loop {
            let stored = match self.waiting.take() {
                None => {
                    (self.engine.next().transpose()).map_err(|error| self.view.failed(error))?
                }
                waiting => waiting,
            };
            // Most records of a long scan are in the engine alone and need no merging.
            let tables = &mut self.tables;
            let is_first = |(key, _): &(Bytes, Bytes)| {
                tables
                    .iter_mut()
                    .all(|table| table.peek().is_none_or(|(next, _)| key < next))
            };
            if stored.as_ref().is_some_and(is_first) {
                return Ok(stored);
            }
            self.waiting = stored;
            let mut least = self.waiting.as_ref().map(|(key, _)| key.clone());
            for table in &mut self.tables {
                if let Some((key, _)) = table.peek()
                    && least.as_ref().is_none_or(|least| key < least)
                {
                    least = Some(key.clone());
                }
            }
            let Some(key) = least else {
                return Ok(None);
            };
            // Advance every layer past the key. The newest layer that has the key provides the value.
            let mut decided: Option<Option<Bytes>> = None;
            for table in &mut self.tables {
                if let Some((_, value)) = table.next_if(|(k, _)| *k == key) {
                    decided.get_or_insert(value);
                }
            }
            if let Some((_, value)) = self.waiting.take_if(|(k, _)| *k == key) {
                decided.get_or_insert(Some(value));
            }
            if let Some(Some(value)) = decided {
                return Ok(Some((key, value)));
            }
        }
    }
}

impl Iterator for Merge<'_> {
    type Item = Result<(Bytes, Bytes), StateError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let record = self.next_record();
        let open = self.view.0.health.check_open();
        let record = record.and_then(|record| open.map(|()| record)).transpose();
        self.ended = !matches!(record, Some(Ok(_)));
        record
    }
}
