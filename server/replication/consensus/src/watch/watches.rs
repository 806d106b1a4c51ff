//! The watches of one stream, and which events each of them gets.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use holdfast_mvcc::Change;

use super::{
    batch::{Batch, Interest, Selection},
    range_index::{KeyRange, RangeIndex},
};
use crate::limits::watch as limits;

/// One watch of a client: its key range, its options and its next revision.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// The watched keys. The range is never empty.
    pub range: KeyRange,
    /// The lowest revision whose events may still have to be delivered.
    pub next: i64,
    /// Omit put events.
    pub no_put: bool,
    /// Omit delete events.
    pub no_delete: bool,
    /// Add the previous version of the key to each event.
    pub prev_kv: bool,
    /// Send progress notifications at intervals while there are no events.
    pub progress_notify: bool,
}

impl Watch {
    pub(super) fn interest(&self) -> Interest {
        if self.prev_kv {
            Interest::WithPrevious
        } else {
            Interest::Event
        }
    }
}

/// Where a watch gets its events: from the hub's ring of recent events, or from the history in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Ring,
    History,
}

pub(super) struct Slot {
    pub watch: Watch,
    pub source: Source,
    /// The watch has received no event since the last round of progress notifications.
    pub is_quiet: bool,
    /// The last revision in which a read of the history found a change in the watch's range.
    pub last_match: i64,
    selected: Selection,
}

/// The watches of one stream, indexed by key range.
///
/// - `index` has exactly the ranges of `slots`.
/// - `behind` has exactly the ids of the slots whose source is the history.
/// - For the other slots, `next` is only a lower bound. The hub has their position, so idle watches cost nothing.
#[derive(Default)]
pub(super) struct Watches {
    pub slots: BTreeMap<i64, Slot>,
    pub behind: BTreeSet<i64>,
    index: RangeIndex<i64>,
}

impl Watches {
    pub fn insert(&mut self, id: i64, watch: Watch, source: Source) {
        self.index.insert(&watch.range, id);
        if source == Source::History {
            self.behind.insert(id);
        }
        let slot = Slot {
            watch,
            source,
            is_quiet: true,
            last_match: 0,
            selected: Selection::default(),
        };
        let replaced = self.slots.insert(id, slot);
        assert!(replaced.is_none(), "watch {id} exists already");
    }

    pub fn remove(&mut self, id: i64) -> Option<Watch> {
        let slot = self.slots.remove(&id)?;
        self.index.remove(&slot.watch.range, id);
        self.behind.remove(&id);
        Some(slot.watch)
    }

    /// Returns the watches that read past events from the store.
    pub fn behind(&self) -> impl Iterator<Item = (i64, &Slot)> {
        self.behind.iter().map(|id| (*id, &self.slots[id]))
    }

    /// Switches all watches from the ring to the history in the store, because the ring has dropped the revision
    /// `from`.
    pub fn fall_behind(&mut self, from: i64) {
        for (id, slot) in &mut self.slots {
            if slot.source == Source::Ring {
                slot.source = Source::History;
                slot.watch.next = slot.watch.next.max(from);
                self.behind.insert(*id);
            }
        }
    }

    /// Records that the watches that read history have all events up to `through`. They continue with `source`.
    pub fn advance_behind(&mut self, through: i64, source: Source) {
        for id in &self.behind {
            let slot = self.slots.get_mut(id).expect("the watch exists");
            slot.watch.next = slot.watch.next.max(through + 1);
            slot.source = source;
        }
        if source == Source::Ring {
            self.behind.clear();
        }
    }

    /// Returns how much of a change the watches that read history need.
    pub fn interest_in_history(&mut self, change: &Change) -> Interest {
        let mut most = Interest::None;
        self.index.for_each_match(&change.key, |id| {
            let slot = self.slots.get_mut(&id).expect("the watch exists");
            if slot.source == Source::History && slot.watch.next <= change.revision.main {
                slot.last_match = change.revision.main;
                most = most.max(slot.watch.interest());
            }
        });
        most
    }

    /// Selects the events of the revisions `from..=through` for the watches with this source.
    ///
    /// Returns the last revision that was covered, and the events of each watch.
    pub fn select(
        &mut self,
        source: Source,
        batches: &[Arc<Batch>],
        from: i64,
        mut through: i64,
    ) -> (i64, Vec<(i64, Selection)>) {
        let mut matched = Vec::new();
        let (mut count, mut revision) = (0, 0);
        'batches: for batch in batches {
            let first = batch.events.partition_point(|event| event.revision < from);
            for (at, event) in batch.events.iter().enumerate().skip(first) {
                if event.revision != revision && count >= limits::WATCH_SELECTED_EVENTS_MAX {
                    through = event.revision - 1;
                    break 'batches;
                }
                revision = event.revision;
                self.index.for_each_match(&batch.key(event), |id| {
                    let slot = self.slots.get_mut(&id).expect("the watch exists");
                    let watch = &slot.watch;
                    let is_filtered = if event.is_deletion {
                        watch.no_delete
                    } else {
                        watch.no_put
                    };
                    if slot.source == source && watch.next <= revision && !is_filtered {
                        if slot.selected.is_empty() {
                            matched.push(id);
                        }
                        slot.selected.push(batch, at, watch.prev_kv);
                        count += 1;
                    }
                });
            }
        }
        let selected = matched.into_iter().map(|id| {
            let slot = self.slots.get_mut(&id).expect("the watch exists");
            slot.is_quiet = false;
            (id, std::mem::take(&mut slot.selected))
        });
        (through, selected.collect())
    }
}
