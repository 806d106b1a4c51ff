//! Reads entries: recent ones from memory, and older ones from their segments with few disk reads.

use std::{io, mem, ops::Range, sync::Arc};

use bytes::Bytes;

use super::{
    entry::Entry,
    error::Corruption,
    format::{Record, decode_record},
    group_view::{Group, Slot, Source},
    segment::Segment,
    shared::Shared,
};
use crate::limits;

/// Entries that are close together in one segment and are fetched with a single disk read.
struct Span {
    segment: Arc<Segment>,
    slots: Vec<(u64, Slot)>,
}

impl Span {
    fn bytes(&self) -> Range<usize> {
        let start = self
            .slots
            .first()
            .map_or(0, |(_, slot)| slot.offset as usize);
        let end = self
            .slots
            .last()
            .map_or(0, |(_, slot)| (slot.offset + slot.len) as usize);
        start..end
    }

    fn takes(&self, slot: Slot) -> bool {
        let (bytes, start) = (self.bytes(), slot.offset as usize);
        self.segment.sequence() == slot.segment
            && (bytes.end..=bytes.end + limits::LOG_READ_GAP_BYTES_MAX).contains(&start)
            && start + slot.len as usize - bytes.start <= limits::LOG_READ_SPAN_BYTES_MAX
    }

    fn read(self, group: u64, entries: &mut Vec<Entry>) -> io::Result<()> {
        let span = self.bytes();
        let mut bytes = vec![0; span.len()];
        self.segment
            .file
            .read_exact_at(&mut bytes, span.start as u64)?;
        let bytes = Bytes::from(bytes);
        for (index, slot) in self.slots {
            let start = slot.offset as usize - span.start;
            let record = bytes.slice(start..start + slot.len as usize);
            let found = match decode_record(&record, self.segment.place, u64::from(slot.offset)) {
                Ok((of, Record::Entry(entry) | Record::Moved(entry), _))
                    if (of, entry.index) == (group, index) =>
                {
                    entries.push(entry);
                    continue;
                }
                Ok((of, ..)) => format!("another record, of group {of}"),
                Err(invalid) => invalid.found,
            };
            return Err(Corruption {
                file: self.segment.path.clone(),
                offset: u64::from(slot.offset),
                expected: format!("entry {index} of group {group}"),
                found,
            }
            .into());
        }
        Ok(())
    }
}

/// Reads the entries at the given locations, in order. First removes from `slots` the entries that were purged,
/// truncated or relocated meanwhile.
pub(super) fn read_slots(
    shared: &Shared,
    group: &Group,
    slots: &mut Vec<(u64, Slot)>,
) -> io::Result<Vec<Entry>> {
    let mut spans: Vec<Span> = Vec::new();
    {
        let view = group.view.lock();
        slots.retain(|&(index, slot)| view.is_stored_at(index, slot));
        for &(index, slot) in slots.iter() {
            add(&mut spans, shared, index, slot);
        }
    }
    let mut entries = Vec::with_capacity(slots.len());
    for span in spans {
        span.read(group.id, &mut entries)?;
    }
    Ok(entries)
}

/// Adds an entry's location to the planned disk reads. The caller holds the group's lock.
fn add(spans: &mut Vec<Span>, shared: &Shared, index: u64, slot: Slot) {
    match spans.last_mut() {
        Some(span) if span.takes(slot) => span.slots.push((index, slot)),
        _ => {
            let segment = shared.segments.read().get(&slot.segment).cloned();
            let segment = segment.expect("a live entry pins its segment");
            spans.push(Span {
                segment,
                slots: vec![(index, slot)],
            });
        }
    }
}

pub(super) fn read(
    shared: &Shared,
    group: &Group,
    range: Range<u64>,
    max_bytes: usize,
) -> io::Result<Vec<Entry>> {
    // Take the segment handles under the group's lock, while the entries still keep their segments from being freed. A
    // handle stays readable even if the entry is purged afterwards.
    let mut entries = Vec::new();
    let mut spans: Vec<Span> = Vec::new();
    let mut recent = Vec::new();
    {
        let view = group.view.lock();
        for source in view.sources(range, max_bytes) {
            match source {
                Source::Memory(entry) => recent.push(entry),
                Source::Disk { index, slot } => add(&mut spans, shared, index, slot),
            }
        }
    }
    for span in mem::take(&mut spans) {
        span.read(group.id, &mut entries)?;
    }
    entries.append(&mut recent);
    Ok(entries)
}
