//! Makes sled keep to the size of its cache.
//!
//! sled 0.34 spreads its pages over 256 shards by their ids. A shard evicts only at every 64th access, and never its
//! last page. A page that is large enough for a file of its own counts as a few bytes. So with any real capacity,
//! large values never leave the memory.
//!
//! Therefore sled gets the least capacity, with which an eviction keeps only one page. A *sweep* reads a tiny page of
//! each shard 64 times, and so empties the cache. The tiny pages are in a tree of their own, which older programs ignore.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::limits;

/// The least capacity that sled accepts.
pub(super) const CAPACITY_BYTES: u64 = 256;
const TREE: &str = "holdfast.eviction";
/// Pages that are created together get consecutive ids. A few more than the shards make up for the index pages.
const PAGES: u16 = 288;
/// The records that a page keeps when ascending keys split it.
const PAGE_RECORDS: u16 = 9;
const ACCESSES_PER_EVICTION: usize = 64;

/// Counts the bytes that enter sled's cache, and sweeps at intervals.
pub(super) struct Eviction {
    interval_bytes: u64,
    entered_bytes: AtomicU64,
    /// Held during a sweep.
    sweeping: Mutex<()>,
}

impl Eviction {
    pub(super) fn new(cache_bytes: u64) -> Self {
        Self {
            interval_bytes: cache_bytes.max(limits::SLED_SWEEP_INTERVAL_BYTES_MIN),
            entered_bytes: AtomicU64::new(0),
            sweeping: Mutex::new(()),
        }
    }

    /// Records an access to a record of `bytes`, which loads its whole page. Neighbours mostly have similar sizes.
    pub(super) fn count_page(&self, db: &sled::Db, bytes: u64) -> sled::Result<()> {
        self.count(db, bytes * u64::from(PAGE_RECORDS))
    }

    /// Records that `bytes` may have entered the cache of `db`.
    pub(super) fn count(&self, db: &sled::Db, bytes: u64) -> sled::Result<()> {
        if self.entered_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes < self.interval_bytes {
            return Ok(());
        }
        let Some(_sweeping) = self.sweeping.try_lock() else {
            return Ok(());
        };
        self.entered_bytes.store(0, Ordering::Relaxed);
        sweep(db)
    }
}

fn sweep(db: &sled::Db) -> sled::Result<()> {
    let tree = db.open_tree(TREE)?;
    let last = PAGES * PAGE_RECORDS;
    let keys = (0..=last).map(u16::to_be_bytes);
    if !tree.contains_key(last.to_be_bytes())? {
        for key in keys.clone() {
            tree.insert(key, &[])?;
        }
    }
    for key in keys.step_by(PAGE_RECORDS.into()) {
        for _ in 0..=ACCESSES_PER_EVICTION {
            tree.get(key)?;
        }
    }
    Ok(())
}
