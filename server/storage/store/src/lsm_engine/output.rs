//! Writes sorted records into new tables of bounded size, for batches and merges.
//!
//! Blocks are compressed with LZ4, and their size follows the size of the records. Index and filter are written in
//! small partitions: the block cache has a shard for each core, and refuses a block that is large for its shard.

use std::{fs, io, mem};

use lsm_tree::{CompressionType, InternalValue, Table, table::Writer};

use super::{
    failed,
    list::{self, Entry},
    stem_filters::{Filter, Stems},
    tree::Tree,
};
use crate::{clock, engine::EngineError, limits};

/// The size of the write buffer of lsm-tree. A file lags behind its table by up to this much.
const BUFFER_BYTES: u64 = 64 * 1024;

/// A writer of new tables that are not in the list of tables yet. Dropping it deletes their files.
pub(super) struct Output<'a> {
    tree: &'a Tree,
    /// The id of each file and, once it is finished, its checksum and its filter.
    files: Vec<(u64, u128, Filter)>,
    /// The writer of the table that is being written, which is the last one in `files`.
    writer: Option<Writer>,
    /// An upper estimate of the size of the file that is being written.
    table_bytes: u64,
    stems: Stems,
    /// A moving average of the size of the records.
    record_bytes: u64,
    /// The block size that `writer` currently uses.
    block_bytes: u64,
}

impl<'a> Output<'a> {
    pub(super) fn new(tree: &'a Tree) -> Self {
        Output {
            tree,
            files: Vec::new(),
            writer: None,
            table_bytes: 0,
            stems: Stems::default(),
            record_bytes: 0,
            block_bytes: 0,
        }
    }

    /// Adds a record. Its key must be greater than all keys before it.
    pub(super) fn write(&mut self, record: InternalValue) -> Result<(), EngineError> {
        let dir = &self.tree.dir;
        let bytes = record_bytes(&record);
        self.table_bytes += bytes;
        self.record_bytes = (7 * self.record_bytes + bytes) / 8;
        let block_bytes = (self.record_bytes * limits::LSM_BLOCK_RECORDS)
            .next_power_of_two()
            .clamp(limits::LSM_BLOCK_BYTES_MIN, limits::LSM_BLOCK_BYTES_MAX);
        self.stems.add(&record.key.user_key);
        let writer = match &mut self.writer {
            Some(writer) if block_bytes == self.block_bytes => writer,
            _ => {
                let writer = self.writer.take().map_or_else(|| self.begin_table(), Ok)?;
                self.block_bytes = block_bytes;
                self.writer
                    .insert(writer.use_data_block_size(block_bytes as u32))
            }
        };
        writer.write(record).map_err(failed(dir))?;
        let full = self.tree.space.table_bytes;
        if self.table_bytes >= full {
            // The file is compressed, so it may be much smaller than the estimate.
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

    fn begin_table(&mut self) -> Result<Writer, EngineError> {
        let (dir, id) = (&self.tree.dir, self.tree.new_table_id());
        let writer = Writer::new(list::table_path(dir, id), id, 0).map_err(failed(dir))?;
        self.files.push((id, 0, Filter::default()));
        self.table_bytes = 0;
        Ok(writer
            .use_partitioned_index()
            .use_partitioned_filter()
            .use_data_block_compression(CompressionType::Lz4))
    }

    /// Finishes and syncs the open table. The next record starts a new one.
    pub(super) fn end_table(&mut self) -> Result<(), EngineError> {
        if let Some(writer) = self.writer.take() {
            clock::check(&self.tree.dir)?;
            let finished = writer.finish().map_err(failed(&self.tree.dir))?;
            let (_, checksum) = finished.expect("a table starts with its first record");
            self.last_file().1 = checksum.into_u128();
            self.last_file().2 = mem::take(&mut self.stems).into_filter();
        }
        Ok(())
    }

    /// Opens the tables written so far. `sequence` is added to the sequence numbers of their records.
    pub(super) fn take_tables(&mut self, sequence: u64) -> Result<Vec<Table>, EngineError> {
        self.end_table()?;
        let tables = self.files.iter().map(|&(id, checksum, _)| {
            self.tree.open_table(
                Entry {
                    id,
                    checksum,
                    sequence,
                },
                false,
            )
        });
        let tables = tables.collect::<Result<_, _>>()?;
        for (id, _, filter) in self.files.drain(..) {
            self.tree.stem_filters.insert(id, filter);
        }
        Ok(tables)
    }

    /// Adds the tables of a batch to the tree as the newest run.
    pub(super) fn add_as_run(mut self) -> Result<(), EngineError> {
        let tree = self.tree;
        self.end_table()?;
        let mut sequence = tree.sequence.lock();
        let runs = tree.unmerged_runs();
        if runs >= limits::LSM_RUNS_CEILING {
            let why = format!("no space to merge {runs} runs of tables");
            return Err(EngineError::io(
                &tree.dir,
                io::Error::new(io::ErrorKind::StorageFull, why),
            ));
        }
        let run = self.take_tables(*sequence)?;
        if run.is_empty() {
            return Ok(());
        }
        *sequence += 1;
        tree.commit(|levels| levels.unmerged.insert(0, run.into()))
    }

    fn last_file(&mut self) -> &mut (u64, u128, Filter) {
        self.files.last_mut().expect("a writer has a file")
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        self.writer = None;
        for &(id, ..) in &self.files {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(list::table_path(&self.tree.dir, id));
        }
    }
}

pub(super) fn record_bytes(record: &InternalValue) -> u64 {
    (record.key.user_key.len() + record.value.len()) as u64
}
