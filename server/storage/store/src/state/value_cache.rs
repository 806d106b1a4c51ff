//! A bounded cache of the latest versions of the keys that clients read.
//!
//! Without it, a get seeks the newest version through the memory tables and every level of the engine. With it, a get
//! is one look-up. Reads fill the cache. Writes replace the entries that exist, before they are published.
//!
//! An entry is always the newest version that was written. A read must therefore not insert a version that a write
//! has replaced meanwhile. Keys are spread over stripes, and each stripe records the last revision that wrote one of
//! its keys. A read inserts only if that revision is not after its own. Both hold the stripe's lock.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use holdfast_mvcc::{Write, split_version_key};
use holdfast_planted::planted;
use parking_lot::Mutex;
use quick_cache::{Equivalent, Weighter, sync::Cache};
use xxhash_rust::xxh3::xxh3_64;

use crate::limits;

/// The number of locks per group. More locks let more reads fill the cache during concurrent writes. Each lock takes 16
/// bytes.
const STRIPES: usize = 32;
/// Memory used by a cache entry in addition to its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 192;
/// The expected size of a cache entry, from which the cache estimates its number of entries.
const TYPICAL_ENTRY_BYTES: u64 = 512;

/// The key and the record of a version, or only its head. `None` if the key has no version.
pub(super) type Version = Option<(Bytes, Bytes)>;

/// Returns the revision that wrote a version, or 0 if there is no version.
pub(super) fn revision(version: &Version) -> i64 {
    let key = version.as_ref().and_then(|(key, _)| split_version_key(key));
    key.map_or(0, |(_, revision)| revision.main)
}

/// Returns whether a version whose key and record take `bytes` may be cached.
pub(super) fn fits(bytes: usize) -> bool {
    bytes <= limits::CACHED_VALUE_BYTES_MAX
}

fn bytes(version: &Version) -> usize {
    version
        .as_ref()
        .map_or(0, |(key, record)| key.len() + record.len())
}

/// A cache key: an id for the copy of a group's state that owns the entry, and the stored key without its revision.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Key(u64, Box<[u8]>);

/// A [`Key`] that borrows its prefix.
#[derive(Hash)]
struct Probe<'a>(u64, &'a [u8]);

impl Equivalent<Key> for Probe<'_> {
    fn equivalent(&self, key: &Key) -> bool {
        self.0 == key.0 && *self.1 == *key.1
    }
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<Key, Version> for ByBytes {
    fn weight(&self, key: &Key, version: &Version) -> u64 {
        // Count the key twice: a version from a write shares its buffer with the index entry, which also holds the key.
        (2 * key.1.len() + bytes(version) + ENTRY_OVERHEAD_BYTES) as u64
    }
}

/// The cache of latest values of a node. All its groups share the memory.
pub(super) struct ValueCache {
    entries: Cache<Key, Version, ByBytes>,
    owners: AtomicU64,
}

impl ValueCache {
    pub(super) fn new(bytes_max: u64) -> Self {
        let entries = (bytes_max / TYPICAL_ENTRY_BYTES) as usize;
        ValueCache {
            entries: Cache::with_weighter(entries, bytes_max, ByBytes),
            owners: AtomicU64::new(0),
        }
    }
}

/// The handle through which one copy of a group's state uses the node's value cache. After it is dropped, its entries
/// are evicted over time.
pub(super) struct LatestValues {
    cache: Arc<ValueCache>,
    owner: u64,
    last_written: [Mutex<i64>; STRIPES],
}

impl LatestValues {
    pub(super) fn new(cache: Arc<ValueCache>) -> Self {
        LatestValues {
            owner: cache.owners.fetch_add(1, Ordering::Relaxed),
            cache,
            last_written: Default::default(),
        }
    }

    /// Returns the newest version of a key if it is cached. Its revision may not be published yet.
    pub(super) fn get(&self, prefix: &[u8]) -> Option<Version> {
        self.cache.entries.get(&Probe(self.owner, prefix))
    }

    /// Caches the newest version that a read found. The reader's view must hold all writes up to the revision `seen`.
    /// Nothing is cached if the version is too large, or if a later write may have replaced it.
    pub(super) fn offer(&self, prefix: &[u8], newest: &Version, seen: i64) {
        if !fits(prefix.len() + bytes(newest)) {
            return;
        }
        // Copy the bytes, because a slice would keep the engine's whole block in memory.
        let copy = newest.as_ref().map(|(key, record)| {
            let mut record = Bytes::from([&key[..], record].concat());
            (record.split_to(key.len()), record)
        });
        let last_written = self.stripe(prefix).lock();
        if *last_written <= seen {
            self.cache
                .entries
                .insert(Key(self.owner, prefix.into()), copy);
        }
    }

    /// Replaces the cached versions of the written keys. It must be called for every write before its revision is
    /// published.
    pub(super) fn update(&self, writes: &[Write]) {
        for Write { key, value } in writes {
            // Skip deletions of records: they come from garbage collection, which removes only versions that no read
            // can see.
            let (Some((prefix, revision)), Some(record)) = (split_version_key(key), value) else {
                continue;
            };
            // An MVCC tombstone is a record of one byte.
            planted!(StaleCachedValue => if record.len() == 1 { continue });
            let mut last_written = self.stripe(prefix).lock();
            *last_written = revision.main.max(*last_written);
            if let Some((cached, _)) = self.cache.entries.remove(&Probe(self.owner, prefix))
                && fits(key.len() + record.len())
            {
                let version = Some((key.clone(), record.clone()));
                self.cache.entries.insert(cached, version);
            }
        }
    }

    fn stripe(&self, prefix: &[u8]) -> &Mutex<i64> {
        &self.last_written[xxh3_64(prefix) as usize % STRIPES]
    }
}

#[cfg(test)]
mod tests;
