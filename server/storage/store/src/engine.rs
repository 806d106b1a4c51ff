//! The interface between the state store and an engine, which keeps the state on disk.
//!
//! The Raft log is the only write-ahead log, so an engine is never written for a single request. It takes large
//! sorted batches, each the difference between two applied positions. The store tells it when to make them durable.
//! This keeps the trait small and the engines interchangeable.
//!
//! An engine guarantees:
//!
//! - [`Engine::apply_batch`] is atomic across a crash, for a batch of any size.
//! - After [`Engine::sync`] returns `Ok`, every earlier batch survives a power cut.
//! - Batches that were not synced may be lost, but only as a suffix: a batch never survives without the earlier ones.
//!
//! A scan is not a snapshot. While a batch is applied, a reader may see some of its records. This is safe for two
//! reasons. The records that matter to readers are versioned, and the store keeps the batch's table in front of the
//! engine until the batch is durable. But a view that was taken earlier lacks that table. So each partly applied batch
//! that a reader can see must be a valid state: a tombstone is never removed before the versions that it hides.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use holdfast_host::Cause;
use holdfast_mvcc::Floor;
use tokio::sync::oneshot;

/// The length of a [`Prefix`].
pub const PREFIX_BYTES: usize = 12;

/// The common prefix of all keys of one group's state. The rest of a key is as `holdfast_mvcc` defines it.
pub type Prefix = [u8; PREFIX_BYTES];

/// Returns the inclusive start and the exclusive end of the keys with this prefix.
pub fn range_of(prefix: &Prefix) -> (Vec<u8>, Vec<u8>) {
    let mut number = [0; 16];
    number[16 - PREFIX_BYTES..].copy_from_slice(prefix);
    let after = (u128::from_be_bytes(number) + 1).to_be_bytes();
    (prefix.to_vec(), after[16 - PREFIX_BYTES..].to_vec())
}

/// A key, and its new value or `None` to delete.
pub type Change = (Bytes, Option<Bytes>);

/// A sorted batch. Keys are unique, ascending, not empty.
pub type Batch = Vec<Change>;

/// An iterator over an engine's records in ascending key order. It ends after the first error.
pub type Scan<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes), EngineError>> + Send + 'a>;

/// An ordered key-value database on disk.
pub trait Engine: Send + Sync {
    /// Returns the value of `key`, or `None` if the key does not exist.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Returns the records of `[start, end)` in ascending order. The scan is empty if `start >= end`.
    fn scan<'a>(&'a self, start: &[u8], end: &[u8]) -> Scan<'a>;

    /// Like [`Engine::scan`], but may return only the metadata ([head](holdfast_mvcc::head)) of a large version.
    fn scan_heads<'a>(&'a self, start: &[u8], end: &[u8]) -> Scan<'a> {
        self.scan(start, end)
    }

    /// Like [`Engine::get`], for a key of which a scan has returned only the metadata (`head`).
    fn whole(&self, key: &[u8], _head: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.get(key)
    }

    /// Like [`Engine::scan_heads`], for the versions of one key: every key in the range is `stem` followed by a revision.
    ///
    /// An engine may skip the files that hold no key with this stem.
    fn scan_stem<'a>(&'a self, _stem: &[u8], start: &[u8], end: &[u8]) -> Scan<'a> {
        self.scan_heads(start, end)
    }

    /// Applies the whole batch, atomically across a crash. Called by one thread at a time.
    fn apply_batch(&self, batch: Batch) -> Result<(), EngineError>;

    /// Like [`Engine::apply_batch`], for a stream of changes. An engine may apply them without collecting them.
    fn apply_sorted(&self, changes: &mut dyn Iterator<Item = Change>) -> Result<(), EngineError> {
        self.apply_batch(changes.collect())
    }

    /// Adds records without atomicity. It is for data that is not read before it is complete, and is discarded after
    /// a crash. It may run concurrently with [`Engine::apply_batch`].
    fn load(&self, batch: Batch) -> Result<(), EngineError> {
        self.apply_batch(batch)
    }

    /// Starts a streaming load of ascending records, which become visible when the load is finished. The rules of
    /// [`Engine::load`] apply. Returns `None` if the engine accepts only batches.
    fn begin_load(&self) -> Result<Option<Box<dyn Load + '_>>, EngineError> {
        Ok(None)
    }

    /// Frees the files that hold only records of `[start, end)`. The range must no longer be read or written.
    ///
    /// Records of the range in other files must be deleted by batches. An engine whose files are not divided by range
    /// does nothing.
    fn release(&self, _start: &[u8], _end: &[u8]) -> Result<(), EngineError> {
        Ok(())
    }

    /// Allows the engine to keep large values apart from their keys. Older Holdfast versions cannot read that format.
    fn separate_values(&self) {}

    /// Starts or stops keeping the files that the engine no longer needs. Stopping deletes them.
    fn keep_files(&self, _keeps: bool) {}

    /// Lets the engine remove a group's garbage below the revisions in `floor`, at any later time. The state that
    /// allows this floor must be durable. Returns false if the engine cannot do that, and the caller must delete the
    /// garbage.
    fn set_floor(&self, _group: Prefix, _floor: Floor) -> bool {
        false
    }

    /// Tells the engine that all records with this prefix have been deleted.
    fn removed(&self, _group: Prefix) {}

    /// Begins to free the space of all garbage, regardless of the cost. The returned receiver completes when that is
    /// done. Returns `None` if the engine has no such work.
    fn reclaim(&self) -> Result<Option<oneshot::Receiver<()>>, EngineError> {
        Ok(None)
    }

    /// Makes everything applied so far durable.
    fn sync(&self) -> Result<(), EngineError>;

    /// Prepares the files for the next open, because the process may end without dropping the engine. Later calls may
    /// fail. No guarantee depends on this call.
    fn close(&self) {}

    /// Returns the path of a database file that was deleted or replaced while the engine was open, if there is one.
    fn lost_file(&self) -> Option<PathBuf> {
        None
    }

    /// Returns the size of the database on disk.
    fn disk_bytes(&self) -> Result<u64, EngineError>;

    /// Returns how many copies of each record the engine keeps on disk.
    fn copies_of_each_record(&self) -> u64 {
        1
    }

    /// Estimates the bytes on disk of the records in `[start, end)`. An engine that cannot tell returns its whole
    /// size.
    fn range_bytes(&self, _start: &[u8], _end: &[u8]) -> Result<u64, EngineError> {
        self.disk_bytes()
    }

    /// Visits the last key and the size on disk of each block that ends in `[start, end)`, in any order. Reads only
    /// indexes. Returns false if the engine cannot list its blocks.
    fn visit_blocks(
        &self,
        _start: &[u8],
        _end: &[u8],
        _visit: &mut dyn FnMut(&[u8], u64),
    ) -> Result<bool, EngineError> {
        Ok(false)
    }
}

/// A streaming load of records into an engine. If it is dropped unfinished, none of its records becomes visible. Its
/// files may take space until the database is next opened.
pub trait Load {
    /// Adds a record. Its key must be greater than all earlier keys.
    fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), EngineError>;

    /// Makes all records of the load visible. They are as durable as a batch.
    fn finish(self: Box<Self>) -> Result<(), EngineError>;
}

/// Opens or creates the database of one directory.
pub trait OpenEngine: Send + Sync {
    /// Returns the engine's name, as written in the configuration and in the state directory.
    fn name(&self) -> &'static str;

    /// Opens the database in `dir`, which must exist. Creates the database if the directory holds none.
    ///
    /// [`EngineError::Corrupt`] and [`EngineError::Panicked`] mean that the contents are unusable, and a retry does
    /// not help. [`EngineError::Io`] is a failure of the environment (permission, space, a lock held by another
    /// process). It says nothing about the contents.
    fn open(&self, dir: &Path) -> Result<Box<dyn Engine>, EngineError>;

    /// Verifies all of the database in `dir`, and opens it for reading. No file in `dir` changes.
    ///
    /// By default, this opens a copy in the empty directory `scratch` and reads every record.
    fn open_verified(
        &self,
        dir: &Path,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<Box<dyn Engine>, EngineError> {
        let total = allocated_bytes(dir).map_err(|error| EngineError::io(dir, error))?;
        let mut done = 0;
        copy_dir(dir, scratch, &mut |bytes| {
            done += bytes;
            progress(done.min(total), total);
        })?;
        let read_all = |engine: Box<dyn Engine>| {
            // Every key starts with a group id, whose first byte is far below 0xff, so this range covers all records.
            let read = engine.scan(&[], &[0xff]).try_for_each(|r| r.map(drop));
            read.map(|()| engine)
        };
        let opened = self.open(scratch).and_then(read_all);
        opened.map_err(|error| match error {
            EngineError::Corrupt { reason, .. } | EngineError::Panicked { reason, .. } => {
                damaged(dir, reason)
            }
            error => error,
        })
    }

    /// Opens as much as possible of a database that may be damaged, for reading. No file in `dir` changes.
    ///
    /// A read of a damaged record fails. It never returns an older version or other bytes instead.
    fn open_damaged(&self, dir: &Path, scratch: &Path) -> Result<Box<dyn Engine>, EngineError> {
        self.open_verified(dir, scratch, &mut |_, _| {})
    }
}

/// A progress callback. Its arguments are the amount of work done and the total amount.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64);

pub(crate) fn copy_dir(
    from: &Path,
    to: &Path,
    copied: &mut dyn FnMut(u64),
) -> Result<(), EngineError> {
    std::fs::create_dir_all(to).map_err(|error| EngineError::io(to, error))?;
    for entry in std::fs::read_dir(from).map_err(|error| EngineError::io(from, error))? {
        let entry = entry.map_err(|error| EngineError::io(from, error))?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if source.is_dir() {
            copy_dir(&source, &target, copied)?;
        } else {
            let bytes = std::fs::copy(&source, &target);
            copied(bytes.map_err(|error| EngineError::io(&target, error))?);
        }
    }
    Ok(())
}

/// A failure of an engine. Each is fatal for the store, and a retry does not help.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// A call to the operating system failed.
    #[error("{path}: {source}", path = path.display())]
    Io {
        /// The file or directory of the failed call.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The contents of the database are damaged.
    #[error("{path}: damaged: {reason}", path = path.display())]
    Corrupt {
        /// The damaged file or directory.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// A newer version of the program wrote the database. That is not damage, so nothing is moved aside.
    #[error("{path}: the {what} has format {found}, this version reads format {supported}; use a newer version", path = path.display())]
    NewerFormat {
        /// The file or directory that has the newer format.
        path: PathBuf,
        /// The part of the database that has the newer format, such as "list of tables".
        what: &'static str,
        /// The format version found on disk.
        found: u32,
        /// The newest format that this program reads.
        supported: u32,
    },
    /// The engine panicked.
    #[error("{path}: the storage engine panicked: {reason}", path = path.display())]
    Panicked {
        /// Directory of the database.
        path: PathBuf,
        /// Message of the panic.
        reason: String,
    },
    /// A fault that a test injected.
    #[error("injected fault: {0}")]
    Injected(&'static str),
}

impl EngineError {
    /// Creates an [`EngineError::Io`] for `path`.
    pub fn io(path: impl Into<PathBuf>, source: io::Error) -> Self {
        EngineError::Io {
            path: path.into(),
            source,
        }
    }

    /// Returns true if the database itself is unusable, and false if only this attempt failed.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(
            self,
            EngineError::Corrupt { .. } | EngineError::Panicked { .. }
        )
    }
}

/// Creates an [`EngineError::Corrupt`] for `path`.
pub(crate) fn damaged(path: &Path, reason: impl Into<String>) -> EngineError {
    EngineError::Corrupt {
        path: path.to_path_buf(),
        reason: reason.into(),
    }
}

/// Returns the disk space of the files under `dir`. A file that is deleted during the walk counts as zero.
pub(super) fn allocated_bytes(dir: &Path) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt;

    let mut total = 0;
    let mut pending = vec![dir.to_path_buf()];
    while let Some(dir) = pending.pop() {
        let entries = match std::fs::read_dir(&dir) {
            Ok(entries) => entries,
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            Err(e) => return Err(e),
        };
        for entry in entries {
            let entry = entry?;
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => pending.push(entry.path()),
                // st_blocks counts 512-byte units whatever the block size of the file system.
                Ok(metadata) => total += metadata.blocks() * 512,
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(e),
            }
        }
    }
    Ok(total)
}

impl From<&EngineError> for Cause {
    fn from(error: &EngineError) -> Self {
        match error {
            EngineError::Io { source, .. } => Self::of(source),
            EngineError::Corrupt { .. } | EngineError::Panicked { .. } => Self::Disk,
            EngineError::NewerFormat { .. } | EngineError::Injected(_) => Self::Other,
        }
    }
}
