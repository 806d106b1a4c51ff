//! Estimates how many bytes of a tree's files belong to a key range. Operators use this to see the size of one group,
//! although groups share the files.
//!
//! ```text
//!   table within the range            its whole file
//!   table across an end of it         a group with few records in it: their bytes, counted
//!                                     the group with the rest: the rest of the file
//!                                     several groups with many records: equal shares of the file
//! ```
//!
//! In a merged tree, few tables cross the end of a range, so little is estimated. Overwritten and deleted records
//! take space, so they count until a merge removes them.

use std::ops::Bound::{Excluded, Included, Unbounded};

use lsm_tree::{InternalValue, Slice, Table};

use super::levels::{Levels, in_file};
use crate::limits;

pub(super) fn of_range(levels: &Levels, start: &[u8], end: &[u8]) -> lsm_tree::Result<u64> {
    levels
        .tables()
        .map(|table| of_range_in(table, start, end).map_err(|error| in_file(&table.path, error)))
        .sum()
}

fn of_range_in(table: &Table, start: &[u8], end: &[u8]) -> lsm_tree::Result<u64> {
    let (keys, file) = (&table.metadata.key_range, table.metadata.file_size);
    let (first, last): (&[u8], &[u8]) = (keys.min(), keys.max());
    if last < start || first >= end {
        return Ok(0);
    }
    if first >= start && last < end {
        return Ok(file);
    }
    let (start, end) = (Slice::from(start), Slice::from(end));
    let within = table.range((Included(start.clone()), Excluded(end.clone())));
    if let Some(bytes) = bytes_if_few(within)? {
        return Ok(bytes.min(file));
    }
    let before = bytes_if_few(table.range((Unbounded, Excluded(start))))?;
    let after = bytes_if_few(table.range((Included(end), Unbounded)))?;
    // Records are counted before compression, so a few of them can seem larger than the file.
    let others = before.unwrap_or(0) + after.unwrap_or(0);
    let rest = file.checked_sub(others).unwrap_or(file / 2);
    let shares = 1 + u64::from(before.is_none()) + u64::from(after.is_none());
    Ok(rest / shares)
}

/// Returns the total bytes of the records, or `None` if there are more than [`limits::SIZE_COUNTED_RECORDS_MAX`].
fn bytes_if_few(
    records: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
) -> lsm_tree::Result<Option<u64>> {
    let mut bytes = 0;
    for (counted, record) in records.enumerate() {
        if counted >= limits::SIZE_COUNTED_RECORDS_MAX {
            return Ok(None);
        }
        let record = record?;
        bytes += (record.key.user_key.len() + record.value.len()) as u64;
    }
    Ok(Some(bytes))
}
