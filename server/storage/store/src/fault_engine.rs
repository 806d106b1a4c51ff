//! An engine for crash tests. It injects planned faults, and loses unsynced batches in a simulated crash.
//!
//! ```text
//!   store ──▶ FaultEngine ──▶ live contents            what the running process sees
//!                    │
//!                    └──────▶ unsynced batches ─sync─▶ durable contents
//!                                     │
//!               crash: a chosen prefix survives, the rest is lost, as on a real disk
//! ```
//!
//! A crash invalidates every open handle, as the death of the process would. Threads of the old store can then no
//! longer write to the simulated disk. After [`FaultDisk::restart`], the directories can be opened again.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::engine::{Batch, Engine, EngineError, OpenEngine, Scan};
use super::memory_engine::{MemoryEngine, is_new, merge};

/// A planned fault. An operation is a batch or a sync. Operations are counted from 0, across all directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The n-th operation from now fails without effect. Later operations succeed.
    FailAt(u64),
    /// The power fails at a given operation, which has no effect. In each directory, the first `keep` unsynced batches
    /// survive.
    CrashAt {
        /// The number of operations before the crash.
        operations: u64,
        /// The number of unsynced batches that survive the crash.
        keep: usize,
    },
}

#[derive(Default)]
struct Database {
    durable: BTreeMap<Bytes, Bytes>,
    unsynced: Vec<Batch>,
}

#[derive(Default)]
struct Medium {
    databases: HashMap<PathBuf, Database>,
    fault: Option<Fault>,
    refuse_open: Option<EngineErrorKind>,
    operations: u64,
    /// The number of crashes so far. A handle that was opened before the last crash is invalid.
    crashes: u64,
    crashed: bool,
}

/// The error that an injected failure of `open` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineErrorKind {
    /// The database is damaged.
    Corrupt,
    /// The engine panicked.
    Panicked,
    /// A temporary I/O error.
    Io,
}

impl Medium {
    fn crash(&mut self, keep: usize) {
        for database in self.databases.values_mut() {
            for batch in std::mem::take(&mut database.unsynced).iter().take(keep) {
                merge(&mut database.durable, batch);
            }
        }
        self.crashed = true;
        self.crashes += 1;
        self.fault = None;
    }

    /// Counts one operation and triggers the planned fault if it is due. Fails if the handle predates a crash.
    fn operation(&mut self, crashes: u64) -> Result<(), EngineError> {
        if self.crashes != crashes {
            return Err(EngineError::Injected("the disk has crashed"));
        }
        self.operations += 1;
        match &mut self.fault {
            Some(Fault::FailAt(0)) => {
                self.fault = None;
                return Err(EngineError::Injected("operation failed"));
            }
            Some(Fault::CrashAt {
                operations: 0,
                keep,
            }) => {
                let keep = *keep;
                self.crash(keep);
                return Err(EngineError::Injected("power lost"));
            }
            Some(Fault::FailAt(n) | Fault::CrashAt { operations: n, .. }) => *n -= 1,
            None => {}
        }
        Ok(())
    }
}

/// A simulated disk. All engines opened through it share it, and its contents outlive them.
#[derive(Clone, Default)]
pub struct FaultDisk {
    medium: Arc<Mutex<Medium>>,
}

impl FaultDisk {
    /// Plans one fault, which replaces any earlier plan.
    pub fn plan(&self, fault: Fault) {
        self.medium.lock().fault = Some(fault);
    }

    /// Simulates a power cut now. In each directory, the first `keep` unsynced batches survive.
    pub fn crash(&self, keep: usize) {
        self.medium.lock().crash(keep);
    }

    /// Ends the simulated power cut, so that directories can be opened again.
    pub fn restart(&self) {
        let mut medium = self.medium.lock();
        medium.crashed = false;
        medium.fault = None;
    }

    /// Makes the next `open` fail with this kind of error.
    pub fn refuse_next_open(&self, kind: EngineErrorKind) {
        self.medium.lock().refuse_open = Some(kind);
    }

    /// Returns true between a crash and [`FaultDisk::restart`].
    pub fn is_crashed(&self) -> bool {
        self.medium.lock().crashed
    }

    /// Returns the number of batches and syncs so far.
    pub fn operations(&self) -> u64 {
        self.medium.lock().operations
    }
}

impl OpenEngine for FaultDisk {
    fn name(&self) -> &'static str {
        "fault"
    }

    fn open(&self, dir: &Path) -> Result<Box<dyn Engine>, EngineError> {
        let mut medium = self.medium.lock();
        if medium.crashed {
            return Err(EngineError::Injected("the disk has crashed"));
        }
        let path = dir.to_path_buf();
        match medium.refuse_open.take() {
            Some(EngineErrorKind::Corrupt) => {
                return Err(EngineError::Corrupt {
                    path,
                    reason: "injected".into(),
                });
            }
            Some(EngineErrorKind::Panicked) => {
                return Err(EngineError::Panicked {
                    path,
                    reason: "injected".into(),
                });
            }
            Some(EngineErrorKind::Io) => return Err(EngineError::Injected("open failed")),
            None => {}
        }
        let live = MemoryEngine::default();
        if is_new(dir)? {
            medium.databases.remove(dir);
        }
        let database = medium.databases.entry(path.clone()).or_default();
        live.reset(&database.durable);
        Ok(Box::new(FaultEngine {
            path,
            live,
            crashes: medium.crashes,
            disk: self.clone(),
        }))
    }
}

/// One open directory of a [`FaultDisk`].
pub struct FaultEngine {
    path: PathBuf,
    live: MemoryEngine,
    crashes: u64,
    disk: FaultDisk,
}

impl Engine for FaultEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.live.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: &[u8]) -> Scan<'a> {
        self.live.scan(start, end)
    }

    fn apply_batch(&self, batch: Batch) -> Result<(), EngineError> {
        let mut medium = self.disk.medium.lock();
        medium.operation(self.crashes)?;
        medium
            .databases
            .entry(self.path.clone())
            .or_default()
            .unsynced
            .push(batch.clone());
        drop(medium);
        self.live.apply_batch(batch)
    }

    fn sync(&self) -> Result<(), EngineError> {
        let mut medium = self.disk.medium.lock();
        medium.operation(self.crashes)?;
        let database = medium.databases.entry(self.path.clone()).or_default();
        for batch in std::mem::take(&mut database.unsynced) {
            merge(&mut database.durable, &batch);
        }
        Ok(())
    }

    fn disk_bytes(&self) -> Result<u64, EngineError> {
        self.live.disk_bytes()
    }
}
