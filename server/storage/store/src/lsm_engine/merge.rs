//! Runs one merge, in steps that each free the tables that they replace.
//!
//! ```text
//!   upper   ├─────────────────────────────────────────┤   stays in the tree until the last step
//!   lower   ├── a ──┤├── b ──┤├── c ──┤├── d ──┤├── e ──┤
//!           └─ step 1: commit ┘ skipped └─ step 2: commit ┘   c: no upper record is in its range
//! ```
//!
//! Between two steps some upper records exist twice. Reads find the upper copy first, so a merge may stop
//! after any step. A merge needs space for a copy of the upper tables and for one step, whatever the size of
//! the tree.

use std::{io, iter::Peekable, mem, ops::Bound::Unbounded, time::Instant};

use lsm_tree::{InternalValue, Slice, Table};

use super::{
    failed,
    levels::{self, Record, Run, covering, first_key, last_key, read_table},
    output::{Output, record_bytes},
    pace::Pace,
    plan::Job,
    tree::Tree,
};
use crate::{engine::EngineError, limits};

/// Runs a planned merge and returns the bytes of the records that it wrote. The caller holds the lock for removing
/// tables (`tree.removing`).
pub(super) fn run(tree: &Tree, pace: &Pace, job: Job) -> Result<u64, EngineError> {
    match job {
        Job::Merge { upper, level } => Merge::new(tree, pace, level).merge(&upper),
        Job::Move { run, level } => Merge::new(tree, pace, level).move_in(&run),
        Job::Gather { runs } => gather(tree, &runs),
    }
}

fn gather(tree: &Tree, runs: &[Run]) -> Result<u64, EngineError> {
    let mut output = Output::new(tree);
    // A merge may have many input runs. Reading them through the cache bounds the number of open files.
    let sources = runs
        .iter()
        .map(|run| levels::read_range(run, &(Unbounded, Unbounded)));
    for record in levels::newest(sources.collect()) {
        output.write(record.map_err(failed(&tree.dir))?)?;
    }
    let gathered = output.take_tables(0)?;
    let written = levels::bytes(&gathered);
    tree.commit(|levels| {
        let at = levels
            .unmerged
            .iter()
            .position(|run| run[0].id() == runs[0][0].id());
        let at = at.expect("nothing else removes tables during a merge");
        levels
            .unmerged
            .splice(at..at + runs.len(), [gathered.into()]);
    })?;
    Ok(written)
}

/// The state of one merge into one level of the LSM tree.
struct Merge<'a> {
    tree: &'a Tree,
    pace: &'a Pace,
    level: usize,
    output: Output<'a>,
    /// The tables of the level that the current step replaces.
    replaced: Vec<Table>,
    /// The levels below the target level. A tombstone is needed only if one of their tables may hold its key.
    deeper: Vec<Run>,
    /// Keys at which a new output table starts, in descending order.
    cuts: Vec<Slice>,
    written_bytes: u64,
    /// The work since the last pause: the number of records, their bytes, and the start time.
    unpaused: (usize, u64, Instant),
}

impl<'a> Merge<'a> {
    fn new(tree: &'a Tree, pace: &'a Pace, level: usize) -> Self {
        let levels = tree.levels();
        let deeper = levels.merged[level + 1..].to_vec();
        // Each new table overlaps few tables of the next level. This bounds the size of its later merge into that
        // level.
        let next = deeper.first().map_or(&[][..], |run| run);
        let cuts = next
            .iter()
            .step_by(limits::LSM_OVERLAPPED_TABLES_MAX)
            .skip(1)
            .rev();
        Merge {
            tree,
            pace,
            level,
            output: Output::new(tree),
            replaced: Vec::new(),
            cuts: cuts.map(|table| first_key(table).into()).collect(),
            deeper,
            written_bytes: 0,
            unpaused: (0, 0, Instant::now()),
        }
    }

    fn merge(mut self, upper: &[Run]) -> Result<u64, EngineError> {
        let upper_tables = upper.concat();
        let mut lower = self.tree.levels().merged[self.level].to_vec();
        lower.retain(|table| upper_tables.iter().all(|upper| upper.id() != table.id()));
        let sources = upper.iter().map(|run| run.iter().flat_map(read_table));
        let mut upper = levels::newest(sources.collect()).peekable();
        let space = &self.tree.space;
        let step_bytes = (space.bytes() / 8).min(limits::LSM_MERGE_STEP_TABLES * space.table_bytes);
        let mut follows_change = false;
        for table in lower {
            follows_change |= self.copy_while(&mut upper, |key| key < first_key(&table))?;
            let is_changed = upper
                .peek()
                .is_some_and(|next| has_key(next, |key| key <= last_key(&table)));
            // A small table is merged with its changed neighbour, so that the level does not fragment.
            let joins = follows_change && table.metadata.file_size < space.table_bytes / 4;
            follows_change = is_changed;
            if !is_changed && !joins {
                self.output.end_table()?;
                continue;
            }
            let full = step_bytes + if joins { space.table_bytes } else { 0 };
            if is_changed && levels::bytes(&self.replaced) > full {
                self.commit(&[], &[])?;
            }
            self.rewrite(table, &mut upper)?;
        }
        self.copy_while(&mut upper, |_| true)?;
        self.commit(&upper_tables, &[])?;
        Ok(self.written_bytes)
    }

    /// Moves a run into the level without rewriting it. A table that spans the run's key range is split around it.
    fn move_in(mut self, run: &[Table]) -> Result<u64, EngineError> {
        let start = first_key(&run[0]);
        let spanning = covering(&self.tree.levels().merged[self.level], start).cloned();
        if let Some(table) = spanning {
            self.cuts = vec![start.into()];
            self.rewrite(table, &mut std::iter::empty().peekable())?;
        }
        self.commit(run, run)?;
        Ok(self.written_bytes)
    }

    /// Writes the records of a table of the target level, merged with the incoming records in its key range.
    fn rewrite(
        &mut self,
        table: Table,
        upper: &mut Peekable<impl Iterator<Item = Record>>,
    ) -> Result<(), EngineError> {
        for record in read_table(&table) {
            let record = record.map_err(failed(&self.tree.dir))?;
            let own = &record.key.user_key[..];
            self.copy_while(upper, |key| key < own)?;
            if !self.copy_while(upper, |key| key == own)? {
                self.write(record)?;
            }
        }
        self.replaced.push(table);
        Ok(())
    }

    /// Writes records of the upper level while `wanted` accepts their keys. Returns true if it took at least one.
    fn copy_while(
        &mut self,
        upper: &mut Peekable<impl Iterator<Item = Record>>,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<bool, EngineError> {
        let mut copied = false;
        while upper.peek().is_some_and(|next| has_key(next, &wanted))
            && let Some(record) = upper.next()
        {
            self.write(record.map_err(failed(&self.tree.dir))?)?;
            copied = true;
        }
        Ok(copied)
    }

    fn write(&mut self, record: InternalValue) -> Result<(), EngineError> {
        let key = &record.key.user_key;
        let is_needed =
            !record.is_tombstone() || self.deeper.iter().any(|run| covering(run, key).is_some());
        self.unpaused.0 += 1;
        if is_needed {
            while self.cuts.pop_if(|cut| *cut <= *key).is_some() {
                self.output.end_table()?;
            }
            let bytes = record_bytes(&record);
            self.written_bytes += bytes;
            self.unpaused.1 += bytes;
            self.output.write(record)?;
        }
        self.pause_if_due()
    }

    /// Pauses the merge at intervals, to leave CPU time for requests. Fails if the tree is closing or the disk is full.
    fn pause_if_due(&mut self) -> Result<(), EngineError> {
        let (records, bytes, since) = self.unpaused;
        let space = &self.tree.space;
        if records < limits::LSM_MERGE_RECORDS_BETWEEN_PAUSES && bytes < space.table_bytes / 4 {
            return Ok(());
        }
        let stop = |kind: io::ErrorKind| Err(EngineError::io(&self.tree.dir, kind.into()));
        if self.pace.is_stopped() {
            return stop(io::ErrorKind::Interrupted);
        }
        if bytes > 0 && space.bytes() == 0 {
            return stop(io::ErrorKind::StorageFull);
        }
        std::thread::sleep(self.pace.pause_after(since.elapsed()));
        self.unpaused = (0, 0, Instant::now());
        Ok(())
    }

    /// Commits one step of the merge. The same atomic change removes the tables `removed` and adds `added` to this
    /// level.
    fn commit(&mut self, removed: &[Table], added: &[Table]) -> Result<(), EngineError> {
        let mut tables = self.output.take_tables(0)?;
        tables.extend_from_slice(added);
        let replaced = mem::take(&mut self.replaced);
        self.tree.commit(|levels| {
            levels.remove(replaced.iter().chain(removed));
            levels.insert(self.level, &tables);
        })?;
        // The time spent waiting for the disk does not count as work when the next pause is computed.
        self.unpaused.2 = Instant::now();
        Ok(())
    }
}

/// Returns true if `wanted` accepts the record's key. Also returns true for an error, so that the caller reports it.
fn has_key(record: &Record, wanted: impl Fn(&[u8]) -> bool) -> bool {
    record
        .as_ref()
        .map_or(true, |record| wanted(&record.key.user_key))
}
