//! One sled database in a temporary directory. All calls of sled start here.
//!
//! - **sled's atomic batch is not used.** It takes a process-wide lock, so every read would wait, for seconds if the
//!   batch is a whole table. Records are inserted one by one, concurrently with readers.
//! - **sled can panic**, especially when it opens a damaged database. Every call is guarded, and a panic becomes an
//!   error.

use std::{
    fs::File,
    io,
    ops::RangeBounds,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use holdfast_host::file_id;

use super::{
    changes,
    eviction::{self, Eviction},
    files::{self, Temporary, at, damaged},
};
use crate::{
    engine::{Change, EngineError},
    limits,
    panic_guard::guarded,
};

/// The name of sled's data file.
pub(super) const DATA: &str = "db";

/// sled stores a page inline up to a quarter of a segment, and a larger page in a separate file. A page holds up to 16
/// records, so with 2 MiB segments, values of about 30 KiB stay inline. The segment size of an existing database cannot
/// be changed.
const SEGMENT_BYTES: usize = 2 * 1024 * 1024;

/// The name of the sled tree that holds the counters of the redo file, separate from the data.
const BATCHES: &str = "holdfast.batches";
const BEGUN: &[u8] = b"begun";
const DONE: &[u8] = b"done";

/// An open sled database. Its files are removed after its last reader is gone.
pub(super) struct WorkingCopy {
    db: sled::Db,
    /// A second handle of the data file, to notice its loss. sled does not expose its own handle.
    file: File,
    unflushed_bytes: AtomicU64,
    eviction: Eviction,
    /// Dropped last, because sled writes while it closes.
    dir: Temporary,
}

impl WorkingCopy {
    pub(super) fn open(dir: Temporary, cache_bytes: u64) -> Result<Self, EngineError> {
        let db = call(&dir.0, || open_sled(&dir.0))?;
        let data = dir.0.join(DATA);
        Ok(WorkingCopy {
            db,
            file: File::open(&data).map_err(at(&data))?,
            unflushed_bytes: AtomicU64::new(0),
            eviction: Eviction::new(cache_bytes),
            dir,
        })
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        call(&self.dir.0, || {
            let value = self.db.get(key)?;
            let bytes = value.as_ref().map_or(0, |value| value.len());
            self.eviction.count_page(&self.db, bytes as u64)?;
            Ok(value.map(to_bytes))
        })
    }

    pub(super) fn scan<'a>(self: &Arc<Self>, keys: impl RangeBounds<&'a [u8]>) -> Scan {
        Scan {
            range: Some(self.db.range(keys)),
            has_begun: false,
            copy: self.clone(),
        }
    }

    /// Applies a sorted batch. Each state on the way is valid for a reader.
    pub(super) fn apply(&self, batch: &[Change]) -> Result<(), EngineError> {
        let puts = batch.iter().filter(|(_, value)| value.is_some());
        // A tombstone sorts before the versions that it hides, and must be deleted after them.
        let deletes = batch.iter().rev().filter(|(_, value)| value.is_none());
        let mut changes = puts.chain(deletes);
        call(&self.dir.0, || {
            changes.try_for_each(|change| self.change(change))
        })
    }

    fn change(&self, change: &Change) -> sled::Result<()> {
        #[cfg(test)]
        crate::write_pauses::at_record(&self.dir.0);
        match change {
            (key, Some(value)) => self.db.insert(key, &**value)?,
            (key, None) => self.db.remove(key)?,
        };
        let bytes = changes::bytes(change);
        let unflushed = self.unflushed_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if unflushed >= limits::SLED_UNFLUSHED_BYTES_MAX {
            self.unflushed_bytes.store(0, Ordering::Relaxed);
            self.db.flush()?;
        }
        self.eviction.count_page(&self.db, bytes)
    }

    /// Returns the numbers of the last batch of the redo file that was begun, and of the last that was done.
    pub(super) fn counters(&self) -> Result<(u64, u64), EngineError> {
        Ok((self.counter(BEGUN)?, self.counter(DONE)?))
    }

    fn counter(&self, key: &[u8]) -> Result<u64, EngineError> {
        let Some(value) = call(&self.dir.0, || self.db.open_tree(BATCHES)?.get(key))? else {
            return Ok(0);
        };
        let value = value.as_ref().try_into().map_err(|_| {
            let reason = format!("a batch counter has {} bytes instead of 8", value.len());
            damaged(&self.dir.0, reason)
        })?;
        Ok(u64::from_be_bytes(value))
    }

    pub(super) fn set_counters(&self, begun: u64, done: u64) -> Result<(), EngineError> {
        call(&self.dir.0, || {
            let batches = self.db.open_tree(BATCHES)?;
            batches.insert(BEGUN, &begun.to_be_bytes())?;
            batches.insert(DONE, &done.to_be_bytes())?;
            Ok(())
        })
    }

    pub(super) fn lost_file(&self) -> Option<PathBuf> {
        Some(self.dir.0.join(DATA)).filter(|path| file_id::is_lost(&self.file, path))
    }

    /// Writes all records to the files, and returns their directory once sled no longer changes them.
    pub(super) fn close(self: Arc<Self>) -> Result<Temporary, EngineError> {
        let deadline = Instant::now() + limits::SLED_READERS_WAIT_MAX;
        while Arc::strong_count(&self) > 1 && Instant::now() < deadline {
            std::thread::sleep(limits::SLED_LOCK_POLL_INTERVAL);
        }
        let WorkingCopy { db, dir, .. } = Arc::try_unwrap(self).map_err(|copy| {
            EngineError::io(&copy.dir.0, io::Error::other("a read has not ended"))
        })?;
        call(&dir.0, move || db.flush())?;
        files::lock(&dir.0.join(DATA))?;
        Ok(dir)
    }
}

/// A scan that keeps its working copy alive.
pub(super) struct Scan {
    /// `None` after the last record or the first error.
    range: Option<sled::Iter>,
    has_begun: bool,
    copy: Arc<WorkingCopy>,
}

impl Iterator for Scan {
    type Item = Result<(Bytes, Bytes), EngineError>;

    fn next(&mut self) -> Option<Self::Item> {
        let range = self.range.as_mut()?;
        let WorkingCopy {
            db, eviction, dir, ..
        } = &*self.copy;
        let has_begun = std::mem::replace(&mut self.has_begun, true);
        let record = call(&dir.0, || {
            let record = range.next().transpose()?;
            let bytes = record
                .as_ref()
                .map_or(0, |(key, value)| key.len() + value.len());
            if has_begun {
                eviction.count(db, bytes as u64)?;
            } else {
                eviction.count_page(db, bytes as u64)?;
            }
            Ok(record)
        });
        let record = record.transpose();
        if !matches!(record, Some(Ok(_))) {
            self.range = None;
        }
        Some(record?.map(|(key, value)| (to_bytes(key), to_bytes(value))))
    }
}

pub(super) fn open_sled(dir: &Path) -> sled::Result<sled::Db> {
    sled::Config::new()
        .path(dir)
        .cache_capacity(eviction::CAPACITY_BYTES)
        .segment_size(SEGMENT_BYTES)
        .mode(sled::Mode::LowSpace)
        .flush_every_ms(None)
        .open()
}

/// Runs a call of sled. Its errors are separated into damaged data and failures of the environment.
pub(super) fn call<T>(
    dir: &Path,
    call: impl FnOnce() -> sled::Result<T>,
) -> Result<T, EngineError> {
    guarded(dir, || Ok(call()))?.map_err(|error| match error {
        sled::Error::Io(source) => match source.kind() {
            // A missing, truncated or invalid database file is damage.
            io::ErrorKind::NotFound
            | io::ErrorKind::UnexpectedEof
            | io::ErrorKind::InvalidData
            | io::ErrorKind::InvalidInput => damaged(dir, source.to_string()),
            _ => EngineError::io(dir, source),
        },
        error => damaged(dir, error.to_string()),
    })
}

fn to_bytes(value: sled::IVec) -> Bytes {
    if value.len() < limits::SLED_SHARED_VALUE_BYTES_MIN {
        Bytes::copy_from_slice(&value)
    } else {
        Bytes::from_owner(value)
    }
}
