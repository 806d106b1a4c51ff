//! Caches the newest version of recently written keys, to speed up the next write of each.
//!
//! A write needs the previous version of its key. Versions are sorted by key and revision, so finding the newest one
//! takes a seek through the layers of the store. That seek can cost more than the rest of applying. Written keys are
//! often written again, and the state machine sees every write.
//!
//! ```text
//!   apply ─ newest version of a key ─▶ cached? ── yes ─▶ its counters; its value is a get in the store
//!                                         └─ no ─▶ a seek in the store
//!   what apply writes ─▶ cache
//! ```
//!
//! Values are not cached here. Few writes need the previous value. With the version known, the value is a point read
//! that filters speed up, and a recent value is still in the memory table.
//!
//! A seek for a key that was never written costs as much and finds nothing. So a filter records all written keys,
//! including those that the state held at the start.
//!
//! The cache changes no answer: it holds only what the store would return.

mod filter;
mod key_scan;
mod read_ahead;
mod versions;

use std::{cell::OnceCell, sync::Arc};

use bytes::Bytes;
use holdfast_mvcc::{Newest, Reader, Write, version_written};
use holdfast_store::state::{StateError, StateStore, View};

pub use self::versions::VersionCache;
use self::{key_scan::KeyScan, versions::Known};

/// What one group remembers, in the memory that all groups of the node share.
///
/// - What is held for a key is its newest version, or a deletion that is its newest and may have been
///   collected since: to a reader both are a key that does not exist.
/// - Under `owner` nobody but this group, in this state, has remembered anything.
pub(super) struct GroupVersionCache {
    versions: Arc<VersionCache>,
    owner: u64,
    /// Of the keys that the state had before. Begins when something is applied.
    key_scan: Option<KeyScan>,
}

impl GroupVersionCache {
    pub(super) fn within(versions: Arc<VersionCache>) -> Self {
        let owner = versions.new_owner();
        GroupVersionCache {
            versions,
            owner,
            key_scan: None,
        }
    }

    /// Begins to learn which keys the state has, if that has not begun. To be called before anything is
    /// written, on a runtime.
    pub(super) fn learn(&mut self, store: &Arc<StateStore>) {
        self.key_scan.get_or_insert_with(|| {
            KeyScan::start(self.versions.clone(), self.owner, store.clone())
        });
    }

    /// Remembers what was written. To be told of every write, in order.
    pub(super) fn remember(&mut self, writes: &[Write]) {
        for (prefix, newest) in writes.iter().filter_map(version_written) {
            self.versions.remember(self.owner, prefix, newest);
        }
    }

    /// Forgets everything: another state takes the place of this one.
    pub(super) fn clear(&mut self) {
        // What was remembered under the number before gives way to what others remember.
        self.owner = self.versions.new_owner();
        self.key_scan = None;
    }

    fn get(&self, prefix: &[u8]) -> Option<Newest> {
        // Before the look: what the walk notes between the two, and then is complete, would be taken for
        // never written.
        let is_complete = self.is_complete();
        match self.versions.get(self.owner, prefix) {
            Known::Newest(newest) => Some(newest),
            Known::NeverWritten if is_complete => Some(Newest::NEVER_WRITTEN),
            Known::NeverWritten | Known::Nothing => None,
        }
    }

    /// Whether every key is noted of which there is a version.
    pub(super) fn is_complete(&self) -> bool {
        self.key_scan.as_ref().is_some_and(KeyScan::is_complete)
    }
}

/// The store as whoever applies reads it.
pub(super) struct CachedReader<'a> {
    cache: &'a GroupVersionCache,
    store: &'a StateStore,
    /// Taken by the first read that needs one.
    view: OnceCell<View>,
}

impl<'a> CachedReader<'a> {
    /// For one command: the table that takes its writes may be cut off at any time before the first of them,
    /// and a view from before the cut does not have what is written after it.
    pub(super) fn of(cache: &'a GroupVersionCache, store: &'a StateStore) -> Self {
        CachedReader {
            cache,
            store,
            view: OnceCell::new(),
        }
    }

    fn view(&self) -> &View {
        self.view.get_or_init(|| self.store.view())
    }
}

impl Reader for CachedReader<'_> {
    type Error = StateError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.view().get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), StateError>> + '_ {
        self.view().scan(start, end)
    }

    fn first(&self, start: &[u8], end: &[u8]) -> Result<Option<(Bytes, Bytes)>, StateError> {
        self.view().first(start, end)
    }

    fn remembered(&self, prefix: &[u8]) -> Option<Newest> {
        self.cache.get(prefix)
    }
}

#[cfg(test)]
mod tests;
