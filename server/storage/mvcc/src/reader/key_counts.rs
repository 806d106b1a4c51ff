//! A cache of key counts, so that a page of a large range does not walk the rest of the range.
//!
//! A range response has the number of all keys in the range, whatever its limit. The first count of a large range
//! walks it and records how many keys lie between some boundaries. Later counts walk only to the nearest boundary.
//!
//! ```text
//!   boundaries   a        f        m        t        end
//!   counts          32       32       32       17
//!   count(h, end)            h─walk─┘ + 32   +  17
//! ```
//!
//! A count is a fact about one revision, so writes never have to update the cache. A read at another revision adds
//! the creations and deletions in between, which it finds in the revision index. The cache changes no answer.
//! `range/count.rs` fills and uses it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::key::Span;

/// Keys between two boundaries, unless the range is very large.
const BUCKET_KEYS: i64 = 32;
/// Revisions at which one range is kept. Listings that run at the same time each use their own.
const REVISIONS_MAX: usize = 4;
/// Entries of one keyspace, and their bytes. At either bound, the one that was used longest ago is forgotten.
const ENTRIES_MAX: usize = 128;
const BYTES_MAX: usize = 4 << 20;

/// The keys of one range at one revision.
///
/// - `boundaries` ascend. The first and the last are the ends of the range.
/// - `counts[i]` keys are alive in `boundaries[i]..boundaries[i + 1]`.
#[derive(Debug)]
pub(crate) struct Counted {
    pub revision: i64,
    pub boundaries: Arc<[Bytes]>,
    pub counts: Vec<i64>,
    pub bytes: usize,
}

impl Counted {
    fn start(&self) -> &Bytes {
        &self.boundaries[0]
    }

    fn end(&self) -> &Bytes {
        &self.boundaries[self.counts.len()]
    }

    fn contains(&self, start: &Bytes, end: &Bytes) -> bool {
        self.start() <= start && end <= self.end()
    }

    pub fn keys(&self) -> i64 {
        self.counts.iter().sum()
    }
}

/// The counted ranges of one keyspace. The one that was used last comes last.
#[derive(Debug)]
pub struct KeyCounts {
    known: Mutex<Vec<Arc<Counted>>>,
    pub(crate) bucket_keys: i64,
}

impl Default for KeyCounts {
    fn default() -> Self {
        KeyCounts::in_buckets_of(BUCKET_KEYS)
    }
}

impl KeyCounts {
    /// A cache with a boundary every `bucket_keys` keys. A range with fewer keys is not cached.
    pub fn in_buckets_of(bucket_keys: i64) -> Self {
        KeyCounts {
            known: Mutex::default(),
            bucket_keys: bucket_keys.max(1),
        }
    }

    /// The entry that contains `span` and is nearest to `revision`.
    pub(crate) fn nearest(&self, span: &Span, revision: i64) -> Option<Arc<Counted>> {
        let known = self.lock();
        let containing = known
            .iter()
            .filter(|it| it.contains(&span.start, &span.end));
        containing
            .min_by_key(|it| it.revision.abs_diff(revision))
            .cloned()
    }

    /// Adds a range that was just walked. It replaces narrower ones, such as those of the later pages of a listing.
    pub(crate) fn insert_walked(&self, new: Counted) {
        self.lock()
            .retain(|old| !new.contains(old.start(), old.end()));
        self.insert(Arc::new(new));
    }

    /// Adds an entry, or marks it as the one used last.
    pub(crate) fn insert(&self, new: Arc<Counted>) {
        let mut known = self.lock();
        let is_same_range = |old: &Arc<Counted>| Arc::ptr_eq(&old.boundaries, &new.boundaries);
        known.retain(|old| !is_same_range(old) || old.revision != new.revision);
        if known.iter().filter(|old| is_same_range(old)).count() >= REVISIONS_MAX
            && let Some(oldest) = known.iter().position(is_same_range)
        {
            known.remove(oldest);
        }
        known.push(new);
        let mut bytes: usize = known.iter().map(|counted| counted.bytes).sum();
        while bytes > BYTES_MAX || known.len() > ENTRIES_MAX {
            bytes -= known.remove(0).bytes;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Counted>>> {
        // Each entry is true by itself, so a panic cannot leave the list wrong.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
