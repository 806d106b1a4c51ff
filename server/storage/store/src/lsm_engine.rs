//! The default engine: an LSM tree made of the tables of `lsm-tree`, without a journal.
//!
//! The Raft log is the journal, and a batch is already sorted. So a batch is written as tables of its own,
//! and takes effect when the list of tables is replaced.
//!
//! ```text
//!   apply_batch   sorted tables, fsync ─▶ new list of tables, fsync ─▶ current, renamed, fsync
//!   sync          nothing: all of it was durable before
//!   merging       one thread: `plan` chooses tables, `merge` rewrites them in bounded steps,
//!                 without compacted versions (`sifter`); `cleanup` frees what no write would merge
//!   values        large ones lie in tables of their own, which merges of keys do not touch
//! ```
//!
//! The crate provides tables, filters, caches and the file formats. Its own `Tree` is not used, because it
//! - does not verify its list of tables, and deletes the tables that a damaged list omits;
//! - writes a list that it cannot read when a level has more than 255 runs;
//! - cannot bound the size of a merge, and other crates cannot implement its strategy trait;
//! - blocks readers while it syncs the list.
//!
//! The table API is public but undocumented, so the version is pinned. Every call is guarded against panics.
//! A table cannot hold keys over 64 KiB: see `long_keys`.
//!
//! Every block has a checksum. A read of a damaged block returns an error.

mod blocks;
mod cleanup;
mod compaction;
mod levels;
mod list;
mod load;
mod long_keys;
mod merge;
mod merge_space;
mod newest;
mod output;
mod pace;
mod plan;
mod schedule;
mod sifter;
mod size;
mod small_tables;
mod stem_filters;
mod survey;
mod table;
mod table_writer;
mod tree;
mod value_merge;
mod values;
mod verify;

#[cfg(test)]
mod cleanup_tests;
#[cfg(test)]
mod file_tests;
#[cfg(test)]
mod merge_tests;
#[cfg(test)]
mod read_tests;
#[cfg(test)]
mod tests;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use holdfast_mvcc::Floor;
use lsm_tree::{Cache, DescriptorTable, Slice, Table};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::{
    compaction::Compactor,
    levels::{Depth, Levels},
    load::TreeLoad,
    tree::Tree,
};
use super::{
    clock,
    engine::{
        Batch, Change, Engine, EngineError, Load, OpenEngine, Prefix, Progress, Scan,
        allocated_bytes, damaged, range_of,
    },
    panic_guard::guarded,
};
use crate::limits;

/// Returns whether `dir` holds a tree.
pub(crate) fn holds_database(dir: &Path) -> Result<bool, EngineError> {
    list::has_pointer(dir)
}

/// Opens LSM trees. All trees opened through one value or its clones share its caches.
#[derive(Clone)]
pub struct Lsm {
    cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    /// The number of trees opened so far. It gives each tree its own id in the shared caches.
    trees: Arc<AtomicU64>,
    /// The size of a full table. A small disk reduces it.
    table_bytes: u64,
}

impl Lsm {
    /// Creates an opener whose trees share a block cache of `cache_bytes` and keep at most `files_max` files open.
    pub fn new(cache_bytes: u64, files_max: usize) -> Self {
        Lsm {
            cache: Arc::new(Cache::with_capacity_bytes(cache_bytes)),
            descriptors: Arc::new(DescriptorTable::new(files_max)),
            trees: Arc::default(),
            table_bytes: limits::LSM_TABLE_BYTES,
        }
    }

    /// Sets the size of a full table, so that little data fills several levels.
    #[cfg(test)]
    pub(crate) fn with_table_bytes(self, table_bytes: u64) -> Self {
        Lsm {
            table_bytes,
            ..self
        }
    }
}

impl Default for Lsm {
    fn default() -> Self {
        Lsm::new(64 * 1024 * 1024, 128)
    }
}

impl OpenEngine for Lsm {
    fn name(&self) -> &'static str {
        "lsm-tree"
    }

    fn open(&self, dir: &Path) -> Result<Box<dyn Engine>, EngineError> {
        Ok(Box::new(LsmEngine::open(dir, self)?))
    }

    fn open_verified(
        &self,
        dir: &Path,
        _scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<Box<dyn Engine>, EngineError> {
        verify::tables(dir, progress)?;
        Ok(Box::new(LsmEngine::open_with(dir, || {
            Tree::read(dir, self)
        })?))
    }

    fn open_damaged(&self, dir: &Path, scratch: &Path) -> Result<Box<dyn Engine>, EngineError> {
        if list::has_pointer(dir)? {
            // The tables need no full check, because each read verifies the checksum of its block.
            let read = || Tree::read_without(dir, self, EngineError::is_damage);
            return Ok(Box::new(LsmEngine::open_with(dir, read)?));
        }
        // The checksum of the list of tables was in the lost file `current`. So verify the list by checking the tables
        // against the checksums in it.
        list::point_to_newest(dir, scratch)?;
        self.open_verified(scratch, scratch, &mut |_, _| {})
    }
}

/// One open tree.
///
/// - Merging starts with the first batch or sync, so a caller can check the contents first.
/// - Dropping it stops the merge thread, so nothing writes to the directory afterwards.
pub(crate) struct LsmEngine {
    // This field is dropped first, because the merge thread uses the tree.
    compactor: Compactor,
    dir: PathBuf,
    tree: Arc<Tree>,
    /// Held while a batch is written, so that batches do not overlap.
    writer: Mutex<()>,
}

impl LsmEngine {
    /// Opens or creates the tree in `dir`.
    pub fn open(dir: &Path, options: &Lsm) -> Result<Self, EngineError> {
        Self::open_with(dir, || Tree::open(dir, options))
    }

    fn open_with(
        dir: &Path,
        open: impl FnOnce() -> Result<Tree, EngineError>,
    ) -> Result<Self, EngineError> {
        clock::check(dir)?;
        guarded(dir, || {
            let tree = Arc::new(open()?);
            let compactor = Compactor::start(tree.clone()).map_err(|e| EngineError::io(dir, e))?;
            Ok(LsmEngine {
                compactor,
                dir: dir.to_path_buf(),
                tree,
                writer: Mutex::new(()),
            })
        })
    }

    fn ingest(&self, changes: &mut dyn Iterator<Item = Change>) -> Result<(), EngineError> {
        let mut changes = changes.peekable();
        if changes.peek().is_none() {
            return Ok(());
        }
        let _one_at_a_time = self.writer.lock();
        let mut load = TreeLoad::begin(self)?;
        for (key, value) in changes {
            load.write(key, value)?;
        }
        Box::new(load).finish()
    }

    fn get_short(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let found = self.tree.get(key).map_err(failed(&self.dir))?;
        Ok(found.map(to_bytes))
    }

    fn scan_to(&self, depth: Depth, start: &[u8], end: &[u8]) -> Scan<'_> {
        let levels = self.tree.levels();
        let open =
            move |start: &[u8], end: &[u8]| self.scan_short(&levels, start, end, depth, |_| true);
        long_keys::scan(open, start, end, &self.dir)
    }

    /// Scans the records of `[start, end)` as stored: keys of 32 KiB or more stay in their encoded form. A sorted run
    /// is skipped if the caller's filter `may_hold` rejects all its tables in the range.
    fn scan_short(
        &self,
        levels: &Levels,
        start: &[u8],
        end: &[u8],
        depth: Depth,
        may_hold: impl Fn(&Table) -> bool,
    ) -> Scan<'_> {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        let mut records =
            match guarded(&self.dir, || Ok(levels.range(start, end, depth, &may_hold))) {
                Ok(records) => records,
                Err(error) => return Box::new(std::iter::once(Err(error))),
            };
        Box::new(std::iter::from_fn(move || {
            guarded(&self.dir, || {
                let record = records.next().transpose().map_err(failed(&self.dir))?;
                Ok(record.map(|(key, value)| (to_bytes(key), to_bytes(value))))
            })
            .transpose()
        }))
    }
}

impl Engine for LsmEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        guarded(&self.dir, || {
            long_keys::get(key, &self.dir, |key| self.get_short(key))
        })
    }

    fn scan<'a>(&'a self, start: &[u8], end: &[u8]) -> Scan<'a> {
        self.scan_to(Depth::Whole, start, end)
    }

    fn scan_heads<'a>(&'a self, start: &[u8], end: &[u8]) -> Scan<'a> {
        self.scan_to(Depth::Head, start, end)
    }

    fn whole(&self, key: &[u8], head: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let read = |origin| {
            let found = values::read(&self.tree.levels().values, key, origin);
            found.map_err(failed(&self.dir))
        };
        match guarded(&self.dir, || values::origin(head).map_or(Ok(None), read))? {
            Some(value) => Ok(Some(to_bytes(value))),
            // Read the key again. Only its current pointer shows whether the value was garbage-collected or is lost.
            None => self.get(key),
        }
    }

    fn scan_stem<'a>(&'a self, stem: &[u8], start: &[u8], end: &[u8]) -> Scan<'a> {
        // A key of 32 KiB or more is stored encoded, so the Bloom filters of key prefixes (stems) do not cover it.
        if stem.len() + holdfast_mvcc::REVISION_BYTES >= long_keys::HEAD_BYTES {
            return self.scan_heads(start, end);
        }
        let hash = stem_filters::hash(stem);
        let may_hold = |table: &Table| self.tree.stem_filters.may_hold(table, hash);
        self.scan_short(&self.tree.levels(), start, end, Depth::Head, may_hold)
    }

    fn apply_batch(&self, batch: Batch) -> Result<(), EngineError> {
        self.ingest(&mut batch.into_iter())
    }

    fn apply_sorted(&self, changes: &mut dyn Iterator<Item = Change>) -> Result<(), EngineError> {
        self.ingest(changes)
    }

    /// The load does not take the writer lock, so batches can be applied while it runs.
    fn begin_load(&self) -> Result<Option<Box<dyn Load + '_>>, EngineError> {
        Ok(Some(Box::new(TreeLoad::begin(self)?)))
    }

    fn release(&self, start: &[u8], end: &[u8]) -> Result<(), EngineError> {
        guarded(&self.dir, || self.tree.release(start, end))?;
        // Wake the merge thread, because a merge may be waiting for the disk space that was just freed.
        self.compactor.wake();
        Ok(())
    }

    fn separate_values(&self) {
        let was_allowed = self.tree.separates_values.swap(true, Ordering::Relaxed);
        // Request a scan for garbage, which also finds the large values that are still stored with their keys.
        self.tree.garbage.lock().is_survey_wanted |= !was_allowed;
        self.compactor.wake();
    }

    fn keep_files(&self, keeps: bool) {
        self.tree.keep_files(keeps);
    }

    fn set_floor(&self, group: Prefix, floor: Floor) -> bool {
        self.tree.floors.lock().insert(group, floor);
        self.tree.garbage.lock().suspects.insert(group);
        self.compactor.wake();
        true
    }

    fn removed(&self, group: Prefix) {
        self.tree.floors.lock().remove(&group);
        let (start, end) = range_of(&group);
        let overlaps =
            |it: &Table| table::first_key(it) < &end[..] && &start[..] <= table::last_key(it);
        let has_values = self
            .tree
            .levels()
            .values
            .iter()
            .any(|it| overlaps(&it.table));
        self.tree.garbage.lock().is_survey_wanted |= has_values;
        self.compactor.wake();
    }

    fn reclaim(&self) -> Result<Option<oneshot::Receiver<()>>, EngineError> {
        let (done, is_done) = oneshot::channel();
        let mut requests = self.tree.garbage.lock();
        requests.waiting.retain(|earlier| !earlier.is_closed());
        requests.waiting.push(done);
        drop(requests);
        self.compactor.wake();
        self.compactor.check().map(|()| Some(is_done))
    }

    fn lost_file(&self) -> Option<PathBuf> {
        self.tree.lost_file()
    }

    /// Writes nothing, because a batch is already durable when it is applied. Returns the merge thread's error, if any.
    fn sync(&self) -> Result<(), EngineError> {
        self.compactor.wake();
        self.compactor.check()
    }

    fn disk_bytes(&self) -> Result<u64, EngineError> {
        allocated_bytes(&self.dir).map_err(|e| EngineError::io(&self.dir, e))
    }

    fn range_bytes(&self, start: &[u8], end: &[u8]) -> Result<u64, EngineError> {
        guarded(&self.dir, || {
            let bytes = self.tree.sizes.of_range(&self.tree.levels(), start, end);
            bytes.map_err(failed(&self.dir))
        })
    }

    fn visit_blocks(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], u64),
    ) -> Result<bool, EngineError> {
        guarded(&self.dir, || {
            blocks::visit(&self.tree.levels(), start, end, visit).map_err(failed(&self.dir))?;
            Ok(true)
        })
    }
}

/// Converts an error of lsm-tree into an [`EngineError`], separating damaged data from failures of the environment.
fn failed(dir: &Path) -> impl Fn(lsm_tree::Error) -> EngineError + '_ {
    move |error| match error {
        lsm_tree::Error::Io(source) if reports_damage(&source) => damaged(dir, source.to_string()),
        lsm_tree::Error::Io(source) => EngineError::io(dir, source),
        error => damaged(dir, format!("{error:?}")),
    }
}

/// Returns whether an error means damaged data: a missing, short or invalid file. Other I/O errors do not.
fn reports_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), NotFound | UnexpectedEof | InvalidData)
}

fn to_bytes(slice: Slice) -> Bytes {
    if slice.len() < limits::LSM_SHARED_VALUE_BYTES_MIN {
        Bytes::copy_from_slice(&slice)
    } else {
        slice.into()
    }
}
