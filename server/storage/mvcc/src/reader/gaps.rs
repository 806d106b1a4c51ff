//! A cache of gaps: long runs of deleted keys that range reads can skip.
//!
//! Deleted keys stay in the store until a compaction. Without this cache, every read of an emptied
//! prefix or of the head of a queue would walk over all of them.
//!
//! A gap records that no key of a span existed between two revisions. That stays true, so writes never update the
//! cache. A read at a later revision finds the keys that have changed since in the revision index, and splits the gap
//! around them. The cache changes no answer.

use std::{
    collections::BTreeSet,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, Ordering},
    },
};

use bytes::{Bytes, BytesMut};
use holdfast_proto::etcdserverpb::DeleteRangeRequest;

use crate::{
    Reader, StateError,
    key::{self, Revision, Span},
    record,
};

/// The fewest consecutive deleted keys that are cached as a gap. Scanning fewer costs about as much as validating a
/// gap.
const KEYS_MIN: usize = 256;
/// The most cached runs of deleted keys for one keyspace. At the bound, the least recently used one is evicted.
const GAPS_MAX: usize = 64;
/// The most changed keys around which a gap is split. At the bound, the gap is scanned again.
const CHANGED_KEYS_MAX: usize = 32;
/// The most bytes of the start and end keys of a cached run of deleted keys. A run with longer keys is not cached.
const ENDS_BYTES_MAX: usize = 2048;

/// A run of deleted keys: no key in `start..end` exists at the revisions `since..=through`.
#[derive(Clone, Debug)]
pub(crate) struct Gap {
    pub start: Bytes,
    pub end: Bytes,
    since: i64,
    through: i64,
    /// About the number of deleted keys in the gap, which is the work that skipping it saves.
    keys: usize,
}

impl Gap {
    fn overlaps(&self, start: &Bytes, end: &Bytes) -> bool {
        self.start < *end && *start < self.end
    }

    /// Returns the parts of the gap that are still empty at the revision `at`: all but the keys that have changed since.
    /// Returns nothing if scanning the gap is cheaper than this check.
    fn parts_at<R: Reader>(&self, reader: &R, at: i64) -> Result<Vec<Gap>, StateError<R::Error>> {
        if at.abs_diff(self.through) > self.keys as u64 {
            return Ok(Vec::new());
        }
        let index_key = |main| key::index_in(&mut BytesMut::new(), Revision { main, sub: 0 });
        let (first, end) = (index_key(self.through + 1), index_key(at + 1));
        let mut changed = BTreeSet::new();
        for (seen, item) in reader.scan(&first, &end).enumerate() {
            let (entry, value) = item.map_err(StateError::Read)?;
            let prefix = key::prefix(record::indexed_key(&entry, &value)?).freeze();
            if (&self.start..&self.end).contains(&&prefix) {
                changed.insert(prefix);
            }
            if seen == self.keys || changed.len() > CHANGED_KEYS_MAX {
                return Ok(Vec::new());
            }
        }
        let after_changed = changed.iter().map(|it| Bytes::from(key::prefix_end(it)));
        let starts = std::iter::once(self.start.clone()).chain(after_changed);
        let ends = changed.iter().chain([&self.end]).cloned();
        let parts = starts.zip(ends).filter(|(start, end)| start < end);
        let parts: Vec<_> = parts.collect();
        let keys = self.keys / parts.len().max(1);
        let part = |(start, end)| Gap {
            start,
            end,
            since: self.since,
            through: at,
            keys,
        };
        Ok(parts.into_iter().map(part).collect())
    }
}

/// A cache of the long runs of deleted keys in one keyspace, which range reads skip.
///
/// - The runs do not overlap. The most recently used one comes last.
#[derive(Debug)]
pub struct Gaps {
    known: Mutex<Vec<Gap>>,
    keys_min: usize,
    /// Garbage collection may have removed versions and changes before this revision.
    floor: AtomicI64,
}

impl Default for Gaps {
    fn default() -> Self {
        Gaps::of_at_least(KEYS_MIN)
    }
}

impl Gaps {
    /// Creates a cache for runs of at least `keys_min` deleted keys.
    pub fn of_at_least(keys_min: usize) -> Self {
        Gaps {
            known: Mutex::default(),
            keys_min: keys_min.max(1),
            floor: AtomicI64::new(-1),
        }
    }

    /// Must be called before garbage collection removes anything that is older than `revision`.
    pub fn forget_revisions_before(&self, revision: i64) {
        self.floor.fetch_max(revision, Ordering::SeqCst);
    }

    /// Records that `request`, the only operation of `revision`, deleted `keys` keys.
    pub fn deleted(&self, request: &DeleteRangeRequest, revision: i64, keys: usize) {
        if let Some(span) = Span::new(&request.key, &request.range_end) {
            self.insert(Gap {
                start: span.start,
                end: span.end,
                since: revision,
                through: revision,
                keys,
            });
        }
    }

    /// Returns the cached gaps that overlap `span` and are empty at the revision `at`, in key order.
    pub(crate) fn within<R: Reader>(
        &self,
        reader: &R,
        span: &Span,
        at: i64,
    ) -> Result<Vec<Gap>, StateError<R::Error>> {
        let applies = |gap: &&Gap| gap.since <= at && gap.overlaps(&span.start, &span.end);
        let candidates: Vec<Gap> = self.lock().iter().filter(applies).cloned().collect();
        let mut valid = Vec::new();
        for gap in candidates {
            let is_same = |known: &Gap| known.start == gap.start && known.since == gap.since;
            if at <= gap.through {
                self.insert(gap.clone());
                valid.push(gap);
                continue;
            }
            let parts = gap.parts_at(reader, at)?;
            self.lock().retain(|known| !is_same(known));
            // The check follows the scan of the index, because garbage collection may have begun during it.
            if self.floor.load(Ordering::SeqCst) <= gap.through {
                parts.iter().for_each(|part| self.insert(part.clone()));
                let within = |part: &Gap| part.overlaps(&span.start, &span.end);
                valid.extend(parts.into_iter().filter(within));
            }
        }
        valid.sort_by(|a, b| a.start.cmp(&b.start));
        Ok(valid)
    }

    fn insert(&self, gap: Gap) {
        if gap.keys < self.keys_min || gap.start.len() + gap.end.len() > ENDS_BYTES_MAX {
            return;
        }
        let mut known = self.lock();
        let overlaps = |other: &Gap| other.overlaps(&gap.start, &gap.end);
        // A read at an old revision must not replace a gap that is valid at a newer revision.
        if known
            .iter()
            .any(|other| overlaps(other) && other.through > gap.through)
        {
            return;
        }
        known.retain(|other| !overlaps(other));
        if known.len() == GAPS_MAX {
            known.remove(0);
        }
        known.push(gap);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Gap>> {
        // Ignore poisoning: each gap is valid on its own, so a panic cannot corrupt the list.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Observes a scan in key order, and caches the long runs of deleted keys that it passes.
#[derive(Default)]
pub(crate) struct GapFinder<'a> {
    gaps: Option<&'a Gaps>,
    at: i64,
    /// The start and the end of the current run of deleted keys.
    start: Vec<u8>,
    end: Vec<u8>,
    /// The numbers of deleted keys in the current run that were scanned, and that were skipped as cached gaps.
    walked: usize,
    skipped: usize,
    /// The number of cached gaps in the current run.
    joined: usize,
}

impl<'a> GapFinder<'a> {
    pub fn new(gaps: Option<&'a Gaps>, at: i64) -> Self {
        GapFinder {
            gaps,
            at,
            ..Default::default()
        }
    }

    /// Extends the current run of deleted keys by one scanned key.
    pub fn deleted_key(&mut self, prefix: &[u8]) {
        self.extend(prefix, prefix);
        key::make_prefix_end(&mut self.end);
        self.walked += 1;
    }

    /// Extends the current run of deleted keys by a cached gap that the scan skipped.
    pub fn known_gap(&mut self, gap: &Gap) {
        self.extend(&gap.start, &gap.end);
        self.skipped += gap.keys.max(1);
        self.joined += 1;
    }

    /// Ends the current run of deleted keys, and caches it if it is long enough or joins cached gaps.
    pub fn end_run(&mut self) {
        let is_news = |gaps: &&Gaps| self.walked >= gaps.keys_min || self.joined > 1;
        if let Some(gaps) = self.gaps.filter(is_news) {
            gaps.insert(Gap {
                start: Bytes::copy_from_slice(&self.start),
                end: Bytes::copy_from_slice(&self.end),
                since: self.at,
                through: self.at,
                keys: self.walked + self.skipped,
            });
        }
        (self.walked, self.skipped, self.joined) = (0, 0, 0);
    }

    fn extend(&mut self, start: &[u8], end: &[u8]) {
        if self.walked + self.skipped == 0 {
            start.clone_into(&mut self.start);
        }
        end.clone_into(&mut self.end);
    }
}
