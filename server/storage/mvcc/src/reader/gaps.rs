//! A cache of gaps: long runs of deleted keys that range reads can skip.
//!
//! Deleted keys stay in the store until a compaction. Without this cache, every read of an emptied
//! prefix or of the head of a queue would walk over all of them.
//!
//! A gap is a fact about history: no key of a span was alive between two revisions. So writes never
//! have to update the cache. A read at a later revision first checks in the revision index that
//! nothing was put into the gap since. The cache changes no answer.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use holdfast_proto::etcdserverpb::DeleteRangeRequest;

use crate::{
    Reader, StateError,
    key::{self, Revision, Span},
    record,
};

/// Walking fewer deleted keys costs about as much as checking a gap.
const KEYS_MIN: usize = 256;
/// Gaps of one keyspace. At the bound, the one that was used longest ago is forgotten.
const GAPS_MAX: usize = 64;
/// Bytes of the two ends of a gap. A gap with longer ones is not cached.
const ENDS_BYTES_MAX: usize = 2048;

/// No key in `start..end` is alive at the revisions `since..=through`.
#[derive(Clone, Debug)]
pub(crate) struct Gap {
    pub start: Bytes,
    pub end: Bytes,
    since: i64,
    through: i64,
    /// Deleted keys in it: the work that skipping it saves.
    keys: usize,
}

impl Gap {
    fn overlaps(&self, start: &Bytes, end: &Bytes) -> bool {
        self.start < *end && *start < self.end
    }

    /// Whether the gap is still empty at `at`. False also if a walk is cheaper than the proof.
    fn holds_at<R: Reader>(&self, reader: &R, at: i64) -> Result<bool, StateError<R::Error>> {
        if at <= self.through {
            return Ok(true);
        }
        if at.abs_diff(self.through) > self.keys as u64 {
            return Ok(false);
        }
        let index_key = |main| key::index_in(&mut BytesMut::new(), Revision { main, sub: 0 });
        let first = index_key(self.through + 1);
        for (seen, item) in reader.scan(&first, &index_key(at + 1)).enumerate() {
            let (entry, value) = item.map_err(StateError::Read)?;
            let prefix = key::prefix(record::indexed_key(&entry, &value)?).freeze();
            if seen == self.keys || (&self.start..&self.end).contains(&&prefix) {
                return Ok(false);
            }
        }
        // Garbage collection removes index entries oldest first. If the first one is still there,
        // the scan missed none.
        Ok(reader.get(&first).map_err(StateError::Read)?.is_some())
    }
}

/// The known gaps of one keyspace.
///
/// - They do not overlap, and the one that was used last comes last.
#[derive(Debug)]
pub struct Gaps {
    known: Mutex<Vec<Gap>>,
    keys_min: usize,
}

impl Default for Gaps {
    fn default() -> Self {
        Gaps::of_at_least(KEYS_MIN)
    }
}

impl Gaps {
    /// A cache of runs of at least `keys_min` deleted keys.
    pub fn of_at_least(keys_min: usize) -> Self {
        Gaps {
            known: Mutex::default(),
            keys_min: keys_min.max(1),
        }
    }

    /// Records that `request`, the only operation of `revision`, deleted so many keys.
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

    /// The gaps that overlap `span` and are empty at the revision `at`, in key order.
    pub(crate) fn within<R: Reader>(
        &self,
        reader: &R,
        span: &Span,
        at: i64,
    ) -> Result<Vec<Gap>, StateError<R::Error>> {
        let applies = |gap: &&Gap| gap.since <= at && gap.overlaps(&span.start, &span.end);
        let candidates: Vec<Gap> = self.lock().iter().filter(applies).cloned().collect();
        let mut valid = Vec::new();
        for mut gap in candidates {
            if gap.holds_at(reader, at)? {
                gap.through = gap.through.max(at);
                self.insert(gap.clone());
                valid.push(gap);
            } else {
                let is_same = |known: &Gap| known.start == gap.start && known.since == gap.since;
                self.lock().retain(|known| !is_same(known));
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
        // A read of the past must not displace what reads of the present use.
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
        // Each gap is true by itself, so a panic cannot leave the list wrong.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Follows a walk in key order and caches the gaps that it passes.
#[derive(Default)]
pub(crate) struct GapFinder<'a> {
    gaps: Option<&'a Gaps>,
    at: i64,
    /// The current run of deleted keys.
    start: Vec<u8>,
    end: Vec<u8>,
    /// Its keys that were walked over, and those in known gaps.
    walked: usize,
    skipped: usize,
}

impl<'a> GapFinder<'a> {
    pub fn new(gaps: Option<&'a Gaps>, at: i64) -> Self {
        GapFinder {
            gaps,
            at,
            ..Default::default()
        }
    }

    /// The walk passed a deleted key.
    pub fn deleted_key(&mut self, prefix: &[u8]) {
        self.extend(prefix, prefix);
        key::make_prefix_end(&mut self.end);
        self.walked += 1;
    }

    /// The walk skipped a known gap.
    pub fn known_gap(&mut self, gap: &Gap) {
        self.extend(&gap.start, &gap.end);
        self.skipped += gap.keys;
    }

    /// The walk reached a live key or its end.
    pub fn end_run(&mut self) {
        if let Some(gaps) = self.gaps.filter(|gaps| self.walked >= gaps.keys_min) {
            gaps.insert(Gap {
                start: Bytes::copy_from_slice(&self.start),
                end: Bytes::copy_from_slice(&self.end),
                since: self.at,
                through: self.at,
                keys: self.walked + self.skipped,
            });
        }
        (self.walked, self.skipped) = (0, 0);
    }

    fn extend(&mut self, start: &[u8], end: &[u8]) {
        if self.walked + self.skipped == 0 {
            start.clone_into(&mut self.start);
        }
        end.clone_into(&mut self.end);
    }
}
