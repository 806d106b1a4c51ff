//! Rewrites tables of values: joins small ones, and leaves out the values to which nothing points.

use std::io;

use lsm_tree::{InternalValue, merge::Merger};

use super::{
    failed,
    levels::{Levels, read_table},
    list::ValueEntry,
    merge_space::MergeSpace,
    pace::{Pace, Pauses},
    table_writer::{Misses, TableWriter, record_bytes},
    tree::Tree,
    values::ValueTable,
};
use crate::{engine::EngineError, limits};

/// Returns neighbouring small tables that are worth joining. None of them is a large part of the result, so a value is
/// rewritten only a few times before its table stops being small.
pub(super) fn small_neighbours(levels: &Levels, space: &MergeSpace) -> Option<Vec<ValueTable>> {
    let joined = limits::LSM_VALUE_TABLES_JOINED;
    let bytes = |it: &ValueTable| it.table.metadata.file_size;
    let is_large = |it: &ValueTable| bytes(it) * joined as u64 >= space.table_bytes;
    let mut windows = levels
        .values
        .split(is_large)
        .flat_map(|it| it.windows(joined));
    let is_even = |window: &&[ValueTable]| {
        let total: u64 = window.iter().map(bytes).sum();
        window.iter().all(|it| bytes(it) * 3 <= total)
    };
    let even = windows.find(is_even).filter(|_| space.bytes() > 0);
    even.map(<[_]>::to_vec)
}

/// Replaces neighbouring tables by one that holds their values which are still needed. Returns its bytes.
pub(super) fn rewrite(tree: &Tree, pace: &Pace, old: &[ValueTable]) -> Result<u64, EngineError> {
    // The result is no larger than what it replaces, so it may use the reserve of merges for a moment.
    if tree.space.free_bytes() <= old.iter().map(|it| it.table.metadata.file_size).sum() {
        return Err(EngineError::io(
            &tree.dir,
            io::ErrorKind::StorageFull.into(),
        ));
    }
    let levels = tree.levels();
    let (mut writer, mut pauses) = (TableWriter::new(tree, Misses::Rare), Pauses::new(pace));
    let (mut first, mut last, mut bytes) = (u64::MAX, 0, 0);
    for record in Merger::new(old.iter().map(|it| read_table(&it.table)).collect()) {
        let record: InternalValue = record.map_err(failed(&tree.dir))?;
        let origin = record.key.seqno;
        let is_needed = levels.points_to(&record.key.user_key, origin);
        let written = record_bytes(&record);
        if is_needed.map_err(failed(&tree.dir))? {
            (first, last, bytes) = (first.min(origin), last.max(origin), bytes + written);
            writer.write(record)?;
        }
        pauses.after_record(written, &tree.dir)?;
    }
    let new = writer.end_table()?.map(|table| {
        tree.open_values(ValueEntry {
            table,
            origins: first..=last,
            record_bytes: bytes,
        })
    });
    let new = new.transpose()?;
    writer.hand_over();
    tree.commit(|levels| levels.replace_values(old, new))?;
    Ok(bytes)
}
