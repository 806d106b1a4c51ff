//! An [`Engine`] that stores its records in sled.
//!
//! sled 0.34 is good at ordered records larger than memory, at large sorted batches, and at opening quickly. This
//! module works around its weaknesses:
//!
//! - **Its atomic batch is not used.** `Tree::apply_batch` takes a process-wide lock. Every read of every database
//!   then waits, for seconds if the batch is a whole table. sled also keeps all garbage of the batch until its end
//!   (measured: 5 GiB for 50,000 records of 300 bytes). Instead, a redo file makes a batch atomic. It is durable
//!   before the first record is inserted. The records are then inserted one by one, concurrently with readers.
//! - **Its flush is not enough.** It ends in `sync_file_range`, which does not survive a power cut. [`Engine::sync`]
//!   adds `fdatasync` on the database file, and `fsync` on the files of large pages and their directory.
//! - **It can panic**, especially when it opens a damaged database. Every call is guarded, and a panic becomes an
//!   error.
//!
//! ```text
//!   apply_batch   redo file: batch n, fdatasync ─▶ sled: begun = n ─▶ records ─▶ done = n
//!   sync          sled flush ─▶ fdatasync(db) ─▶ fsync(new blobs)       the redo file may be reused
//!   open          batch done + 1 from the redo file again, if it is there, whole: puts and deletes of
//!                 single records, so what went in before does no harm
//! ```
//!
//! sled recovers a prefix of its log. So if any record of a batch survived, `begun` is set, and the redo file of that
//! batch was durable earlier. A begun batch that is not complete in the redo file is therefore damage, and is never
//! skipped. A redo file that is more than one batch ahead is damage too: sled truncates its log where it cannot read,
//! and would present an old state as the latest.

mod redo;

use std::{
    collections::HashSet,
    ffi::OsString,
    fs::File,
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use bytes::Bytes;
use holdfast_host::file_id;
use parking_lot::Mutex;

use self::redo::RedoFile;
use super::{
    clock,
    engine::{Batch, Engine, EngineError, OpenEngine, Scan, allocated_bytes},
    panic_guard::guarded,
};
use crate::limits;

/// sled stores a page inline up to a quarter of a segment, and a larger page in a separate file. A page holds up to 16
/// records, so with 2 MiB segments, values of about 30 KiB stay inline. The segment size of an existing database cannot
/// be changed.
const SEGMENT_BYTES: usize = 2 * 1024 * 1024;

/// The name of the sled tree that holds the batch counters, separate from the data.
const BATCHES: &str = "holdfast.batches";
const BEGUN: &[u8] = b"begun";
const DONE: &[u8] = b"done";

/// Opens sled databases with these options.
#[derive(Clone, Debug)]
pub struct Sled {
    /// Size of one database's page cache. sled exceeds it while a batch is applied.
    pub cache_bytes: u64,
}

impl Default for Sled {
    fn default() -> Self {
        Sled {
            cache_bytes: 64 * 1024 * 1024,
        }
    }
}

impl OpenEngine for Sled {
    fn name(&self) -> &'static str {
        "sled"
    }

    fn open(&self, dir: &Path) -> Result<Box<dyn Engine>, EngineError> {
        Ok(Box::new(SledEngine::open(dir, self)?))
    }
}

/// One open sled database.
///
/// - At most one applied batch is not durable in sled. The redo file holds that batch.
/// - The database stores a counter `done`: the number of the last batch whose records were all inserted.
pub(crate) struct SledEngine {
    dir: PathBuf,
    db: sled::Db,
    batches: sled::Tree,
    /// A second handle of sled's data file, for syncing. sled does not expose its own handle.
    file: File,
    /// Locked by `apply_batch`, `load` and `sync`. Readers never lock it.
    writer: Mutex<Writer>,
}

struct Writer {
    redo: RedoFile,
    done: u64,
    /// True if the database may hold records that are not durable yet.
    unsynced: bool,
    /// The names of sled's blob files (large pages) that have been synced.
    synced_blobs: HashSet<OsString>,
}

impl SledEngine {
    /// Opens or creates the database in `dir`, and completes a batch that a crash interrupted.
    pub fn open(dir: &Path, options: &Sled) -> Result<Self, EngineError> {
        let db = open_database(dir, options)?;
        let engine = guarded(dir, || {
            let batches = db.open_tree(BATCHES).map_err(failed(dir))?;
            let path = dir.join("db");
            let file = File::open(&path).map_err(|e| EngineError::io(&path, e))?;
            let begun = read_counter(dir, &batches, BEGUN)?;
            let done = read_counter(dir, &batches, DONE)?;
            let redo = RedoFile::open(dir)?;
            let writer = Writer {
                redo,
                done,
                unsynced: true,
                synced_blobs: HashSet::new(),
            };
            let engine = SledEngine {
                dir: dir.to_path_buf(),
                db,
                batches,
                file,
                writer: Mutex::new(writer),
            };
            engine.complete(begun)?;
            Ok(engine)
        })?;
        // sled creates its files without making their names durable.
        let conf = dir.join("conf");
        fsync(&conf)?;
        fsync(dir)?;
        Ok(engine)
    }

    /// Replays the batch that a crash interrupted, if there is one, from the redo file.
    fn complete(&self, begun: u64) -> Result<(), EngineError> {
        let mut writer = self.writer.lock();
        let due = writer.done + 1;
        let damaged = |reason| EngineError::Corrupt {
            path: self.dir.clone(),
            reason,
        };
        if begun != writer.done && begun != due {
            return Err(damaged(format!(
                "batch {begun} was started, but the last completed batch is {}",
                writer.done
            )));
        }
        let written = writer.redo.number()?;
        if written > due {
            // A batch enters the redo file only after the previous one is durable. So sled has lost durable data.
            let done = writer.done;
            return Err(damaged(format!(
                "ends at batch {done}, but {} was durable",
                written - 1
            )));
        }
        let batch = match writer.redo.read(due) {
            Ok(batch) => batch,
            // The next batch was never written to the redo file, or the crash interrupted that write.
            Err(error) if begun != due && error.is_damage() => return Ok(()),
            Err(error) => return Err(error),
        };
        tracing::info!(path = %self.dir.display(), records = batch.len(), "completing an interrupted batch");
        self.batches
            .insert(BEGUN, &due.to_be_bytes())
            .map_err(failed(&self.dir))?;
        self.insert(batch)?;
        self.batches
            .insert(DONE, &due.to_be_bytes())
            .map_err(failed(&self.dir))?;
        writer.done = due;
        self.sync_locked(&mut writer)
    }

    fn insert(&self, batch: Batch) -> Result<(), EngineError> {
        for (key, value) in batch {
            match value {
                Some(value) => self.db.insert(&key, &*value),
                None => self.db.remove(&key),
            }
            .map_err(failed(&self.dir))?;
        }
        Ok(())
    }

    fn sync_locked(&self, writer: &mut Writer) -> Result<(), EngineError> {
        self.db.flush().map_err(failed(&self.dir))?;
        self.file
            .sync_data()
            .map_err(|e| EngineError::io(self.dir.join("db"), e))?;
        self.sync_blobs(writer)?;
        writer.unsynced = false;
        Ok(())
    }

    /// Syncs new blob files. sled stores large pages in these files, and never syncs them itself.
    fn sync_blobs(&self, writer: &mut Writer) -> Result<(), EngineError> {
        let dir = self.dir.join("blobs");
        let mut present = HashSet::new();
        let mut new = false;
        for entry in std::fs::read_dir(&dir).map_err(|e| EngineError::io(&dir, e))? {
            let name = entry.map_err(|e| EngineError::io(&dir, e))?.file_name();
            if !writer.synced_blobs.contains(&name) {
                match fsync(&dir.join(&name)) {
                    // sled has deleted this obsolete file since the directory was listed.
                    Err(EngineError::Io { source, .. })
                        if source.kind() == io::ErrorKind::NotFound =>
                    {
                        continue;
                    }
                    result => result?,
                }
                new = true;
            }
            present.insert(name);
        }
        if new {
            fsync(&dir)?;
        }
        writer.synced_blobs = present;
        Ok(())
    }
}

impl Engine for SledEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        guarded(&self.dir, || {
            Ok(self.db.get(key).map_err(failed(&self.dir))?.map(to_bytes))
        })
    }

    fn scan<'a>(&'a self, start: &[u8], end: &[u8]) -> Scan<'a> {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        let mut range = self.db.range(start.to_vec()..end.to_vec());
        let mut ended = false;
        Box::new(std::iter::from_fn(move || {
            if ended {
                return None;
            }
            let item = guarded(&self.dir, || {
                range.next().transpose().map_err(failed(&self.dir))
            });
            ended = !matches!(item, Ok(Some(_)));
            Some(
                item.transpose()?
                    .map(|(key, value)| (to_bytes(key), to_bytes(value))),
            )
        }))
    }

    fn apply_batch(&self, batch: Batch) -> Result<(), EngineError> {
        debug_assert!(
            batch.is_sorted_by(|a, b| a.0 < b.0),
            "a batch is sorted, its keys unique"
        );
        let mut writer = self.writer.lock();
        guarded(&self.dir, || {
            if writer.unsynced {
                // The redo file holds only one batch, so the previous batch must be durable before it is overwritten.
                self.sync_locked(&mut writer)?;
            }
            let number = writer.done + 1;
            writer.redo.write(number, &batch)?;
            self.batches
                .insert(BEGUN, &number.to_be_bytes())
                .map_err(failed(&self.dir))?;
            writer.unsynced = true;
            self.insert(batch)?;
            self.batches
                .insert(DONE, &number.to_be_bytes())
                .map_err(failed(&self.dir))?;
            writer.done = number;
            Ok(())
        })
    }

    fn load(&self, batch: Batch) -> Result<(), EngineError> {
        let mut writer = self.writer.lock();
        writer.unsynced = true;
        guarded(&self.dir, || self.insert(batch))
    }

    fn sync(&self) -> Result<(), EngineError> {
        let mut writer = self.writer.lock();
        guarded(&self.dir, || self.sync_locked(&mut writer))
    }

    fn lost_file(&self) -> Option<PathBuf> {
        Some(self.dir.join("db")).filter(|path| file_id::is_lost(&self.file, path))
    }

    fn disk_bytes(&self) -> Result<u64, EngineError> {
        allocated_bytes(&self.dir).map_err(|e| EngineError::io(&self.dir, e))
    }
}

fn open_database(dir: &Path, options: &Sled) -> Result<sled::Db, EngineError> {
    clock::check(dir)?;
    let deadline = Instant::now() + limits::SLED_LOCK_WAIT_MAX;
    loop {
        let opened = guarded(dir, || {
            sled::Config::new()
                .path(dir)
                .cache_capacity(options.cache_bytes)
                .segment_size(SEGMENT_BYTES)
                .mode(sled::Mode::LowSpace)
                .flush_every_ms(None)
                .open()
                .map_err(failed(dir))
        });
        match opened {
            Err(EngineError::Io { source, .. })
                if source.to_string().contains("could not acquire lock")
                    && Instant::now() < deadline =>
            {
                std::thread::sleep(Duration::from_millis(10));
            }
            opened => return opened,
        }
    }
}

fn read_counter(dir: &Path, tree: &sled::Tree, key: &[u8]) -> Result<u64, EngineError> {
    let Some(value) = tree.get(key).map_err(failed(dir))? else {
        return Ok(0);
    };
    let value = value
        .as_ref()
        .try_into()
        .map_err(|_| EngineError::Corrupt {
            path: dir.to_path_buf(),
            reason: format!("a batch counter has {} bytes instead of 8", value.len()),
        })?;
    Ok(u64::from_be_bytes(value))
}

/// Converts an error of sled into an [`EngineError`], separating damaged data from failures of the environment.
fn failed(dir: &Path) -> impl Fn(sled::Error) -> EngineError + '_ {
    move |error| match error {
        sled::Error::Io(source) => match source.kind() {
            // A missing, truncated or invalid database file is damage.
            io::ErrorKind::NotFound
            | io::ErrorKind::UnexpectedEof
            | io::ErrorKind::InvalidData
            | io::ErrorKind::InvalidInput => EngineError::Corrupt {
                path: dir.to_path_buf(),
                reason: source.to_string(),
            },
            _ => EngineError::io(dir, source),
        },
        error => EngineError::Corrupt {
            path: dir.to_path_buf(),
            reason: error.to_string(),
        },
    }
}

fn to_bytes(value: sled::IVec) -> Bytes {
    if value.len() < limits::SLED_SHARED_VALUE_BYTES_MIN {
        Bytes::copy_from_slice(&value)
    } else {
        Bytes::from_owner(value)
    }
}

fn fsync(path: &Path) -> Result<(), EngineError> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(|e| EngineError::io(path, e))
}

#[cfg(test)]
mod tests;
