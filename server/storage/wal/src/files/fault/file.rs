//! One open file of [`FaultFiles`](super::FaultFiles). It tracks the sectors that a crash may revert.

use std::{io, sync::Arc};

use parking_lot::Mutex;

use super::{Core, Node, Outcome, SECTOR_BYTES, counts_down, injected, power_failed};
use crate::files::File;

pub(super) struct FaultFile {
    pub(super) core: Arc<Mutex<Core>>,
    pub(super) node: Arc<Mutex<Node>>,
    /// The number of the simulated process run in which the file was opened. A crash ends the run.
    pub(super) generation: u64,
}

impl Node {
    /// Saves the durable content of the sectors that a write is about to change.
    fn remember(&mut self, offset: u64, len: u64) -> io::Result<()> {
        if len == 0 {
            return Ok(());
        }
        for sector in offset / SECTOR_BYTES..=(offset + len - 1) / SECTOR_BYTES {
            if self.unsynced.contains_key(&sector) {
                continue;
            }
            // A sector that is written again after a failed sync can become durable with the next sync.
            let old = match self.sync_failed.remove(&sector) {
                Some(old) => old,
                None => {
                    let mut old = vec![0; SECTOR_BYTES as usize];
                    let mut filled = 0;
                    loop {
                        let at = sector * SECTOR_BYTES + filled as u64;
                        match self.file.read_at(&mut old[filled..], at)? {
                            0 => break old,
                            read => filled += read,
                        }
                    }
                }
            };
            self.unsynced.insert(sector, old);
        }
        Ok(())
    }
}

impl File for FaultFile {
    fn len(&self) -> io::Result<u64> {
        self.core.lock().check_power(self.generation)?;
        self.node.lock().file.len()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.core.lock().check_power(self.generation)?;
        let file = self.node.lock().file.clone();
        file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut core = self.core.lock();
        core.check_power(self.generation)?;
        core.counts.writes += 1;
        let outcome = match core.change() {
            Outcome::Succeeds if counts_down(&mut core.writes_left) => Outcome::Fails,
            outcome => outcome,
        };
        let short = core.short_writes && bytes.len() > 1 && core.below(2) == 0;
        let len = match outcome {
            Outcome::Succeeds if short => 1 + core.below(bytes.len() as u64 - 1),
            Outcome::Succeeds => bytes.len() as u64,
            Outcome::PowerFails | Outcome::Fails => core.below(bytes.len() as u64 + 1),
        };
        let mut node = self.node.lock();
        node.remember(offset, len)?;
        node.file.write_all_at(&bytes[..len as usize], offset)?;
        match outcome {
            Outcome::Succeeds => Ok(len as usize),
            Outcome::Fails => Err(injected("write")),
            Outcome::PowerFails => Err(power_failed()),
        }
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let mut core = self.core.lock();
        core.check_power(self.generation)?;
        match core.change() {
            Outcome::PowerFails | Outcome::Fails => Err(power_failed()),
            Outcome::Succeeds => self.node.lock().file.allocate(len),
        }
    }

    fn sync(&self) -> io::Result<()> {
        let mut core = self.core.lock();
        core.check_power(self.generation)?;
        core.counts.syncs += 1;
        let outcome = match core.change() {
            Outcome::Succeeds if counts_down(&mut core.syncs_left) => Outcome::Fails,
            outcome => outcome,
        };
        let mut node = self.node.lock();
        match outcome {
            Outcome::Succeeds => {
                node.file.sync()?;
                node.unsynced.clear();
                Ok(())
            }
            Outcome::Fails => {
                let unsynced = std::mem::take(&mut node.unsynced);
                node.sync_failed.extend(unsynced);
                Err(injected("sync"))
            }
            Outcome::PowerFails => {
                // The data may have reached the disk although the caller gets an error.
                if core.below(2) == 0 {
                    node.unsynced.clear();
                }
                Err(power_failed())
            }
        }
    }
}
