//! Writes sorted records into new tables of bounded size, for batches and merges.

use std::fs;

use lsm_tree::{InternalValue, Table, table::Writer};

use super::{
    failed,
    list::{self, Entry},
    tree::Tree,
};
use crate::{clock, engine::EngineError};

/// The size of the write buffer of lsm-tree. A file lags behind its table by up to this much.
const BUFFER_BYTES: u64 = 64 * 1024;

/// How the index of a new table is held in memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Index {
    /// As one block of the cache.
    Cached,
    /// Always, outside the cache. For the small level that most reads reach.
    Pinned,
    /// In small blocks of the cache, and so is the filter. For levels far larger than the cache.
    Partitioned,
}

/// Tables that are in no list yet. Dropping this deletes their files.
pub(super) struct Output<'a> {
    tree: &'a Tree,
    index: Index,
    /// The id of each file and, once it is finished, its checksum.
    files: Vec<(u64, u128)>,
    /// Writes the last of `files`.
    writer: Option<Writer>,
    /// An upper estimate of the size of that file.
    table_bytes: u64,
}

impl<'a> Output<'a> {
    pub(super) fn new(tree: &'a Tree, index: Index) -> Self {
        Output {
            tree,
            index,
            files: Vec::new(),
            writer: None,
            table_bytes: 0,
        }
    }

    /// Adds a record. Its key must be greater than all keys before it.
    pub(super) fn write(&mut self, record: InternalValue) -> Result<(), EngineError> {
        let dir = &self.tree.dir;
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => {
                let id = self.tree.new_table_id();
                let mut writer =
                    Writer::new(list::table_path(dir, id), id, 0).map_err(failed(dir))?;
                if self.index == Index::Partitioned {
                    writer = writer.use_partitioned_index().use_partitioned_filter();
                }
                self.files.push((id, 0));
                self.table_bytes = 0;
                self.writer.insert(writer)
            }
        };
        self.table_bytes += record_bytes(&record);
        writer.write(record).map_err(failed(dir))?;
        let full = self.tree.room.table_bytes;
        if self.table_bytes >= full {
            // Keys share prefixes in the file, so it may be much smaller than the estimate.
            let path = list::table_path(dir, self.last_file().0);
            self.table_bytes = fs::metadata(&path)
                .map_err(|error| EngineError::io(&path, error))?
                .len();
            if self.table_bytes + BUFFER_BYTES >= full {
                self.end_table()?;
            }
        }
        Ok(())
    }

    /// Finishes and syncs the open table. The next record starts a new one.
    pub(super) fn end_table(&mut self) -> Result<(), EngineError> {
        if let Some(writer) = self.writer.take() {
            clock::check(&self.tree.dir)?;
            let finished = writer.finish().map_err(failed(&self.tree.dir))?;
            let (_, checksum) = finished.expect("a table starts with its first record");
            self.last_file().1 = checksum.into_u128();
        }
        Ok(())
    }

    /// Opens the tables written so far. `sequence` is added to the sequence numbers of their records.
    pub(super) fn take_tables(&mut self, sequence: u64) -> Result<Vec<Table>, EngineError> {
        self.end_table()?;
        let tables = self.files.iter().map(|&(id, checksum)| {
            self.tree.open_table(
                Entry {
                    id,
                    checksum,
                    sequence,
                },
                self.index == Index::Pinned,
            )
        });
        let tables = tables.collect::<Result<_, _>>()?;
        self.files.clear();
        Ok(tables)
    }

    fn last_file(&mut self) -> &mut (u64, u128) {
        self.files.last_mut().expect("a writer has a file")
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        self.writer = None;
        for &(id, _) in &self.files {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(list::table_path(&self.tree.dir, id));
        }
    }
}

pub(super) fn record_bytes(record: &InternalValue) -> u64 {
    (record.key.user_key.len() + record.value.len()) as u64
}
