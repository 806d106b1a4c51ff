//! Estimates how many bytes of a tree's files belong to a key range. Operators use this to see the size of one group,
//! although groups share the files.
//!
//! ```text
//!   table within the range            its whole file
//!   table across an end of it         a group with few records in it: their bytes, counted
//!                                     the group with the rest: the rest of the file
//!                                     several groups with many records: equal shares of the file
//!   table of values across an end     the blocks that end in the range, from the index
//! ```
//!
//! In a merged tree, few tables cross the end of a range, so little is estimated. Overwritten and deleted records
//! take space, so they count until a merge removes them.

use std::{
    collections::HashMap,
    ops::Bound::{Excluded, Included, Unbounded},
};

use lsm_tree::{InternalValue, Slice, Table};
use parking_lot::Mutex;

use super::{
    blocks,
    levels::Levels,
    table::{first_key, in_file, last_key},
};
use crate::{
    engine::{Prefix, range_of},
    limits,
};

/// The bytes of groups in the tables that they share, by the id of the table. A table never changes, so each is read
/// only once.
#[derive(Default)]
pub(super) struct Sizes(Mutex<HashMap<u64, HashMap<Prefix, u64>>>);

impl Sizes {
    pub(super) fn of_range(
        &self,
        levels: &Levels,
        start: &[u8],
        end: &[u8],
    ) -> lsm_tree::Result<u64> {
        let group = Prefix::try_from(start).ok();
        let group = group.filter(|prefix| range_of(prefix).1 == end);
        let keys = levels.tables().map(|table| (table, false));
        let values = levels.values.iter().map(|it| (&it.table, true));
        let share = |(table, has_values): (&Table, bool)| {
            if last_key(table) < start || first_key(table) >= end {
                return Ok(0);
            }
            if first_key(table) >= start && last_key(table) < end {
                return Ok(table.metadata.file_size);
            }
            let bytes = match (group, has_values) {
                (Some(group), true) => self.of_values(table, group),
                (Some(group), false) => self.of_keys(table, group, end),
                (None, true) => of_blocks_in(table, start, end),
                (None, false) => of_range_in(table, start, end),
            };
            bytes.map_err(|error| in_file(&table.path, error))
        };
        keys.chain(values).map(share).sum()
    }

    /// Forgets the tables that are no longer in the tree.
    pub(super) fn keep_only(&self, is_listed: impl Fn(u64) -> bool) {
        self.0.lock().retain(|table, _| is_listed(*table));
    }

    fn of_keys(&self, table: &Table, group: Prefix, end: &[u8]) -> lsm_tree::Result<u64> {
        if let Some(bytes) = self.0.lock().get(&table.id()).and_then(|it| it.get(&group)) {
            return Ok(*bytes);
        }
        let bytes = of_range_in(table, &group, end)?;
        self.0
            .lock()
            .entry(table.id())
            .or_default()
            .insert(group, bytes);
        Ok(bytes)
    }

    fn of_values(&self, table: &Table, group: Prefix) -> lsm_tree::Result<u64> {
        let share = |groups: &HashMap<Prefix, u64>| groups.get(&group).copied().unwrap_or(0);
        if let Some(groups) = self.0.lock().get(&table.id()) {
            return Ok(share(groups));
        }
        let mut groups = HashMap::<Prefix, u64>::new();
        blocks::visit_in(table, &[], &[0xff], &mut |key, bytes| {
            if let Some(group) = key.first_chunk() {
                *groups.entry(*group).or_default() += bytes;
            }
        })?;
        Ok(share(self.0.lock().entry(table.id()).or_insert(groups)))
    }
}

fn of_blocks_in(table: &Table, start: &[u8], end: &[u8]) -> lsm_tree::Result<u64> {
    let mut sum = 0;
    blocks::visit_in(table, start, end, &mut |_, bytes| sum += bytes)?;
    Ok(sum)
}

fn of_range_in(table: &Table, start: &[u8], end: &[u8]) -> lsm_tree::Result<u64> {
    let file = table.metadata.file_size;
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
