//! A memory engine with temporary faults, for tests: writes that hang, and reads that lack a file descriptor.

use std::{io, path::Path, sync::Arc};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::{
    engine::{Batch, Engine, EngineError, OpenEngine, Scan},
    memory_engine::MemoryEngine,
};

/// An in-memory engine with switches for temporary faults. Clones share the data and the switches.
#[derive(Clone, Default)]
pub struct Flaky {
    engine: Arc<MemoryEngine>,
    faults: Arc<Mutex<Faults>>,
    thawed: Arc<Condvar>,
}

#[derive(Default)]
struct Faults {
    frozen: bool,
    disk_bytes: u64,
    /// The number of record reads since `fail_reads` was called. `None` while reads do not fail.
    reads: Option<u64>,
}

impl Flaky {
    /// Blocks or releases all writes.
    pub fn freeze(&self, frozen: bool) {
        self.faults.lock().frozen = frozen;
        self.thawed.notify_all();
    }

    /// Increases the result of `disk_bytes` by one.
    pub fn grow(&self) {
        self.faults.lock().disk_bytes += 1;
    }

    /// Fails the next read of a record with `EMFILE`, and every third one after it.
    pub fn fail_reads(&self) {
        self.faults.lock().reads = Some(0);
    }

    fn read(&self) -> Result<(), EngineError> {
        if let Some(reads) = &mut self.faults.lock().reads {
            *reads += 1;
            if *reads % 3 == 1 {
                let error = io::Error::from_raw_os_error(libc::EMFILE);
                return Err(EngineError::io("table", error));
            }
        }
        Ok(())
    }
}

impl OpenEngine for Flaky {
    fn name(&self) -> &'static str {
        "flaky"
    }

    fn open(&self, _: &Path) -> Result<Box<dyn Engine>, EngineError> {
        Ok(Box::new(self.clone()))
    }
}

impl Engine for Flaky {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.read()?;
        self.engine.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: &[u8]) -> Scan<'a> {
        let records = self.engine.scan(start, end);
        Box::new(records.map(|record| self.read().and(record)))
    }

    fn apply_batch(&self, batch: Batch) -> Result<(), EngineError> {
        self.thawed
            .wait_while(&mut self.faults.lock(), |faults| faults.frozen);
        self.engine.apply_batch(batch)
    }

    fn sync(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn disk_bytes(&self) -> Result<u64, EngineError> {
        Ok(self.faults.lock().disk_bytes)
    }
}
