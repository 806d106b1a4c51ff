//! Counts the keys of a range with the help of [`KeyCounts`].

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;

use crate::{
    KeyCounts, PastRevisions, Reader, StateError,
    key::{self, Span},
    live,
    reader::key_counts::Counted,
    record,
};

/// The most buckets (sub-ranges with a cached key count) for one range. At the bound, neighbours are merged.
const BUCKETS_MAX: usize = 4096;
/// The longest key, in bytes, that may be a boundary between two buckets.
const BOUNDARY_BYTES_MAX: usize = 512;

/// Returns the number of keys in `span` at `revision`, and updates the cache. The revision must be visible to readers.
pub(super) fn count<R: Reader>(
    cache: &KeyCounts,
    reader: &R,
    span: &Span,
    revision: i64,
) -> Result<i64, StateError<R::Error>> {
    let known = match cache.nearest(span, revision) {
        Some(known) if known.revision == revision => Some(known),
        Some(known) => known.at(cache, reader, revision)?.map(Arc::new),
        None => None,
    };
    if let Some(known) = known {
        cache.insert(known.clone());
        return known.count(reader, span);
    }
    let walked = Counted::walk(reader, span, revision, cache.bucket_keys)?;
    let keys = walked.keys();
    if walked.counts.len() > 1 {
        cache.insert_walked(walked);
    }
    Ok(keys)
}

impl Counted {
    /// Scans the whole span, and counts its keys in buckets of about `bucket_keys`.
    fn walk<R: Reader>(
        reader: &R,
        span: &Span,
        revision: i64,
        mut bucket_keys: i64,
    ) -> Result<Self, StateError<R::Error>> {
        let (mut boundaries, mut counts) = (vec![Bytes::copy_from_slice(&span.start)], Vec::new());
        let mut keys = 0;
        live::walk(reader, span, revision, None, |live| {
            if keys >= bucket_keys && live.prefix().len() <= BOUNDARY_BYTES_MAX {
                counts.push(std::mem::take(&mut keys));
                boundaries.push(Bytes::copy_from_slice(live.prefix()));
                if counts.len() == BUCKETS_MAX {
                    counts = counts.chunks(2).map(|pair| pair.iter().sum()).collect();
                    boundaries = boundaries.drain(..).step_by(2).collect();
                    bucket_keys *= 2;
                }
            }
            keys += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        counts.push(keys);
        boundaries.push(Bytes::copy_from_slice(&span.end));
        let overhead = size_of::<Bytes>() + size_of::<i64>();
        Ok(Counted {
            revision,
            bytes: boundaries.iter().map(|key| key.len() + overhead).sum(),
            boundaries: boundaries.into(),
            counts,
        })
    }

    /// Derives the key counts at another revision from the changes in between. Returns `None` if those are
    /// garbage-collected, or if a new scan is cheaper.
    fn at<R: Reader>(
        &self,
        cache: &KeyCounts,
        reader: &R,
        revision: i64,
    ) -> Result<Option<Self>, StateError<R::Error>> {
        let changes_max = self.keys().unsigned_abs();
        if revision.abs_diff(self.revision) > changes_max {
            return Ok(None);
        }
        let (first, last) = (revision.min(self.revision) + 1, revision.max(self.revision));
        let direction = (revision - self.revision).signum();
        let mut counts = self.counts.clone();
        for (seen, change) in (0..).zip(PastRevisions::new(first, last).changes(reader)) {
            let change = change?;
            if seen == changes_max {
                return Ok(None);
            }
            let prefix = key::prefix(&change.key);
            let after = self.boundaries.partition_point(|key| key[..] <= prefix[..]);
            let Some(count) = after.checked_sub(1).and_then(|at| counts.get_mut(at)) else {
                continue;
            };
            let key = key::version(prefix, change.revision);
            let found = reader.first(&key, &[&key[..], &[0]].concat());
            let Some((_, head)) = found.map_err(StateError::Read)? else {
                return Ok(None);
            };
            *count += match record::counters(&key, &head)? {
                Some(counters) if counters.version == 1 => direction,
                Some(_) => 0,
                None => -direction,
            };
        }
        // The check follows the scan, because garbage collection may have begun during it.
        Ok(cache.has_revisions_from(first - 1).then(|| Counted {
            revision,
            boundaries: self.boundaries.clone(),
            counts,
            bytes: self.bytes,
        }))
    }

    /// Counts the keys of a span within this cached range. It scans only the buckets that the span covers partly.
    fn count<R: Reader>(&self, reader: &R, span: &Span) -> Result<i64, StateError<R::Error>> {
        let walk = |start: &Bytes, end: &Bytes| {
            let (start, end, single) = (start.clone(), end.clone(), false);
            let mut keys = 0;
            live::walk(
                reader,
                &Span { start, end, single },
                self.revision,
                None,
                |_| {
                    keys += 1;
                    Ok(ControlFlow::Continue(()))
                },
            )
            .map(|()| keys)
        };
        let first = self.boundaries.partition_point(|key| *key < span.start);
        let last = self.boundaries.partition_point(|key| *key <= span.end) - 1;
        if first >= last {
            return walk(&span.start, &span.end);
        }
        let whole: i64 = self.counts[first..last].iter().sum();
        let before = walk(&span.start, &self.boundaries[first])?;
        Ok(before + whole + walk(&self.boundaries[last], &span.end)?)
    }
}
