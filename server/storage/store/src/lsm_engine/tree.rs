//! The files of one tree: opening them, and replacing the set of tables.
//!
//! ```text
//!   open     verify the list ─▶ open every listed table ─▶ only then delete unlisted files
//!   commit   new list, synced ─▶ readers see it ─▶ a replaced table is deleted after its last reader
//! ```

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use lsm_tree::{Checksum, InternalValue, Slice, Table};
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;

use super::{
    Lsm, failed,
    levels::{Levels, Run},
    list::{self, CURRENT, Entry, TABLES, ValueEntry},
    long_keys,
    merge_space::MergeSpace,
    sifter::{Floors, Sifter},
    size::Sizes,
    stem_filters::StemFilters,
    table::{first_key, last_key},
    values::ValueTable,
};
use crate::{
    engine::{EngineError, PREFIX_BYTES, Prefix},
    limits,
};

/// The store's requests to free garbage, since the last cleanup round began.
#[derive(Default)]
pub(super) struct GarbageRequests {
    /// The keyspaces that may have new garbage.
    pub(super) suspects: BTreeSet<Prefix>,
    /// Whether a scan for garbage is needed even if the `suspects` are small. Large values may be unused or must move.
    pub(super) is_survey_wanted: bool,
    /// The callers that wait until all garbage is gone.
    pub(super) waiting: Vec<oneshot::Sender<()>>,
}

/// A file that the tree no longer needs. Dropping the value deletes the file.
enum Obsolete {
    /// lsm-tree deletes the file after its last reader.
    Table {
        _handle: Table,
    },
    List(PathBuf),
}

impl Drop for Obsolete {
    fn drop(&mut self) {
        if let Self::List(path) = self {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(path);
        }
    }
}

/// An open tree. Locks are taken in the order of the fields.
pub(super) struct Tree {
    pub(super) dir: PathBuf,
    pub(super) space: MergeSpace,
    /// Held by a merge from planning to completion, and by any other operation that removes tables.
    pub(super) removing: Mutex<()>,
    /// The next sequence number. Locked while a sorted run is added, so that runs are in the order of their numbers.
    pub(super) sequence: Mutex<u64>,
    /// The numbers of the files on disk that list the tree's tables, ascending. Locked while the list is replaced.
    lists: Mutex<Vec<u64>>,
    /// The obsolete files that stay for a copy of the directory. `None` while they are deleted at once.
    kept: Mutex<Option<Vec<Obsolete>>>,
    /// The current tables. The lock is never held during I/O, so a stalled write does not stall readers.
    levels: RwLock<Arc<Levels>>,
    pub(super) stem_filters: StemFilters,
    pub(super) sizes: Sizes,
    pub(super) floors: Mutex<Floors>,
    pub(super) garbage: Mutex<GarbageRequests>,
    /// Whether new tables may store large values apart from their keys. Older Holdfast versions cannot read that.
    pub(super) separates_values: AtomicBool,
    next_table: AtomicU64,
    /// The id that distinguishes this tree from other trees in the shared caches.
    cache_id: u64,
    options: Lsm,
}

impl Tree {
    /// Opens or creates the tree. If a file is damaged or too new, nothing is changed.
    pub(super) fn open(dir: &Path, options: &Lsm) -> Result<Self, EngineError> {
        let tree = Self::read(dir, options)?;
        remove_unlisted(dir, tree.lists.lock()[0], &tree.levels())?;
        Ok(tree)
    }

    /// Like [`Self::open`], but does not delete the unlisted files that a crash has left.
    pub(super) fn read(dir: &Path, options: &Lsm) -> Result<Self, EngineError> {
        Self::read_without(dir, options, |_| false)
    }

    /// Like [`Self::read`], but leaves out a table of values that fails with an error that `is_tolerated`. A read of
    /// one of its values then fails. A table of keys cannot be left out, because older versions would take its place.
    pub(super) fn read_without(
        dir: &Path,
        options: &Lsm,
        is_tolerated: fn(&EngineError) -> bool,
    ) -> Result<Self, EngineError> {
        let (number, list) = match list::read(dir)? {
            Some(found) => found,
            None => {
                let empty = Levels::default().to_list();
                list::write(dir, 0, &empty)?;
                (0, empty)
            }
        };
        let tree = Tree {
            dir: dir.to_path_buf(),
            space: MergeSpace::on(dir, options.table_bytes),
            removing: Mutex::new(()),
            sequence: Mutex::new(0),
            lists: Mutex::new(vec![number]),
            kept: Mutex::default(),
            levels: RwLock::default(),
            stem_filters: StemFilters::default(),
            sizes: Sizes::default(),
            floors: Mutex::default(),
            garbage: Mutex::default(),
            separates_values: AtomicBool::new(!list.values.is_empty()),
            next_table: AtomicU64::new(0),
            cache_id: options.trees.fetch_add(1, Ordering::Relaxed),
            options: options.clone(),
        };
        let mut levels = Levels::default();
        // The format allows several runs in any level. Such a level and all levels above it are treated as level 0.
        let last_unmerged = list
            .levels
            .iter()
            .rposition(|runs| runs.len() > 1)
            .unwrap_or(0);
        for (level, runs) in list.levels.iter().enumerate() {
            for run in runs {
                let tables = run.iter().map(|entry| {
                    list::check_archive(&list::table_path(dir, entry.id))?;
                    tree.open_table(*entry, level == 0)
                });
                let run = tables.collect::<Result<Run, _>>()?;
                if level <= last_unmerged {
                    levels.unmerged.push(run);
                } else {
                    levels.insert(level, &run);
                }
            }
        }
        let values = list.values.into_iter().map(|entry| {
            list::check_archive(&list::table_path(dir, entry.table.id))?;
            tree.open_values(entry)
        });
        let values = values.filter(|opened| !opened.as_ref().is_err_and(is_tolerated));
        levels.replace_values(&[], values.collect::<Result<Vec<_>, _>>()?);
        // Look for unused large values. The last process may have removed a group and ended before it freed them.
        tree.garbage.lock().is_survey_wanted = !levels.values.is_empty();
        let after = |last: Option<u64>| last.map_or(0, |last| last + 1);
        *tree.sequence.lock() = after(levels.tables().map(Table::get_highest_seqno).max());
        let next_table = after(levels.files().map(Table::id).max());
        tree.next_table.store(next_table, Ordering::Relaxed);
        *tree.levels.write() = Arc::new(levels);
        Ok(tree)
    }

    /// Returns the current tables. Their files stay on disk until the result is dropped.
    pub(super) fn levels(&self) -> Arc<Levels> {
        self.levels.read().clone()
    }

    pub(super) fn unmerged_runs(&self) -> usize {
        self.levels.read().unmerged.len()
    }

    pub(super) fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Slice>> {
        self.levels().get(key)
    }

    pub(super) fn new_table_id(&self) -> u64 {
        self.next_table.fetch_add(1, Ordering::Relaxed)
    }

    /// Opens a table. With `pin_index`, an unpartitioned index (written by an older Holdfast) stays in memory.
    pub(super) fn open_table(&self, entry: Entry, pin_index: bool) -> Result<Table, EngineError> {
        let path = list::table_path(&self.dir, entry.id);
        let pin_filter = false;
        let table = Table::recover(
            path.clone(),
            Checksum::from_raw(entry.checksum),
            entry.sequence,
            self.cache_id,
            self.options.cache.clone(),
            Some(self.options.descriptors.clone()),
            pin_filter,
            pin_index,
        )
        .map_err(failed(&path))?;
        if table.id() != entry.id {
            let reason = format!("the file holds table {}", table.id());
            return Err(EngineError::Corrupt { path, reason });
        }
        Ok(table)
    }

    pub(super) fn open_values(&self, entry: ValueEntry) -> Result<ValueTable, EngineError> {
        let table = self.open_table(entry.table, false)?;
        Ok(ValueTable { table, entry })
    }

    /// If a record's value must be stored apart from its key, returns the metadata (head) that stays with the key.
    pub(super) fn head_to_keep(&self, record: &InternalValue) -> Option<Vec<u8>> {
        let key = &record.key.user_key;
        let is_large = record.value.len() >= limits::LSM_SEPARATE_VALUE_BYTES_MIN;
        // The value of a long key stays with the key, because the value holds a part of that key.
        let may_move = is_large && key.len() < long_keys::HEAD_BYTES;
        if !may_move || !self.separates_values.load(Ordering::Relaxed) {
            return None;
        }
        holdfast_mvcc::head(key.get(PREFIX_BYTES..)?, &record.value)
    }

    /// Returns a garbage filter that uses each keyspace's current garbage collection floor.
    pub(super) fn sifter(&self) -> Sifter {
        Sifter::new(self.floors.lock().clone())
    }

    /// Removes the tables of keys that lie wholly in `start..end`. A later cleanup frees their large values.
    pub(super) fn release(&self, start: &[u8], end: &[u8]) -> Result<(), EngineError> {
        let _removing = self.removing.lock();
        let before = self.levels();
        let is_within = |table: &&Table| start <= first_key(table) && last_key(table) < end;
        let within: Vec<_> = before.tables().filter(is_within).collect();
        if within.is_empty() {
            return Ok(());
        }
        self.commit(|levels| levels.remove(within))
    }

    /// Changes the set of tables atomically and durably.
    ///
    /// After an error either list may be current on disk, so the files of both are kept.
    pub(super) fn commit(&self, change: impl FnOnce(&mut Levels)) -> Result<(), EngineError> {
        let mut lists = self.lists.lock();
        let before = self.levels();
        let mut after = Levels::clone(&before);
        change(&mut after);
        let number = lists.last().expect("a tree has a list") + 1;
        lists.push(number);
        list::write(&self.dir, number, &after.to_list())?;
        let listed: BTreeSet<u64> = after.files().map(Table::id).collect();
        let removed = before
            .tables()
            .map(Table::id)
            .filter(|id| !listed.contains(id));
        self.stem_filters.forget(removed, &after);
        self.sizes.keep_only(|id| listed.contains(&id));
        *self.levels.write() = Arc::new(after);
        let mut obsolete = Vec::new();
        for table in before.files().filter(|table| !listed.contains(&table.id())) {
            table.is_deleted.store(true, Ordering::Release);
            obsolete.push(Obsolete::Table {
                _handle: table.clone(),
            });
        }
        let old_lists = lists.extract_if(.., |list| *list != number);
        obsolete.extend(old_lists.map(|old| Obsolete::List(list::path(&self.dir, old))));
        if let Some(kept) = &mut *self.kept.lock() {
            kept.append(&mut obsolete);
        }
        // Unlock first: dropping the old set of tables deletes large files, and a batch must not wait for that.
        drop(lists);
        Ok(())
    }

    /// See [`crate::engine::Engine::keep_files`].
    pub(super) fn keep_files(&self, keeps: bool) {
        if keeps {
            self.kept.lock().get_or_insert_default();
        } else {
            // Delete the files without the lock, which each commit needs.
            let released = self.kept.lock().take();
            drop(released);
        }
    }

    /// Returns the path of a missing file that the next start would need, if there is one.
    pub(super) fn lost_file(&self) -> Option<PathBuf> {
        let levels = self.levels();
        let is_lost = |path: &PathBuf| path.try_exists().is_ok_and(|exists| !exists);
        // Skip the list file while a commit holds the lock, because the commit writes a new one.
        let list = self.lists.try_lock().map(|lists| lists[0]);
        let list = list.filter(|&number| {
            is_lost(&list::path(&self.dir, number))
                && self
                    .lists
                    .try_lock()
                    .is_some_and(|lists| lists[0] == number)
        });
        let tables = levels.files().map(|table| table.path.to_path_buf());
        let lost = tables.chain([self.dir.join(CURRENT)]).find(is_lost);
        lost.or(list.map(|number| list::path(&self.dir, number)))
    }
}

/// Removes the lists and tables that a crash left behind.
fn remove_unlisted(dir: &Path, current: u64, levels: &Levels) -> Result<(), EngineError> {
    let tables = dir.join(TABLES);
    fs::create_dir_all(&tables).map_err(|error| EngineError::io(&tables, error))?;
    // A killed process may have renamed `current` without a sync. Sync the rename before the older list is deleted.
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(|error| EngineError::io(dir, error))?;
    let listed: BTreeSet<u64> = levels.files().map(Table::id).collect();
    let tables = list::numbered(&tables, "")?
        .into_iter()
        .filter(|id| !listed.contains(id));
    let lists = list::numbered(dir, "v")?
        .into_iter()
        .filter(|&number| number != current);
    let tables = tables.map(|id| list::table_path(dir, id));
    for path in tables.chain(lists.map(|number| list::path(dir, number))) {
        fs::remove_file(&path).map_err(|error| EngineError::io(&path, error))?;
    }
    Ok(())
}
