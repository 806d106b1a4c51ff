//! A file layer for tests that injects short writes, failed writes and syncs, and power cuts with torn writes.
//!
//! For each 512-byte sector with unsynced writes, it keeps the content from the last sync. A crash restores some of
//! that old content. Creates, renames and removes stay in a journal until the directory is synced. A crash undoes a
//! suffix of the journal.
//!
//! ```text
//!   write ─▶ old sectors ─▶ unsynced ── sync ──▶ durable: old content dropped
//!                              │ failed sync
//!                              ▼
//!                           sync_failed: durable only after a new write and sync of the sector
//!   crash ─▶ unsynced and sync_failed sectors: restore all, or a random subset
//! ```
//!
//! Random choices depend only on the seed and on the order of operations. A crash never shortens a file: unsynced
//! growth reads as zeros.

mod file;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use self::file::FaultFile;
use super::{File, Files, MemoryFiles};

/// The unit that the simulated disk writes atomically.
const SECTOR_BYTES: u64 = 512;
/// The name prefix of removed files that are kept because a crash may undo the removal.
const HIDDEN: &str = ".fault-";

/// The kind of a simulated crash. It decides what happens to unsynced changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Only the process dies. Unsynced changes stay visible, but are still not durable.
    KillProcess,
    /// The power fails, and all unsynced changes are lost.
    LoseUnsynced,
    /// The power fails. A random subset of the unsynced sectors and a random prefix of the directory changes survive.
    Tear,
}

/// The numbers of file operations so far, including failed ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// The number of operations that modify a file or directory. [`FaultFiles::power_off_after`] counts these.
    pub changes: u64,
    /// The number of `write_at` calls.
    pub writes: u64,
    /// The number of file syncs.
    pub syncs: u64,
    /// The number of directory syncs.
    pub dir_syncs: u64,
}

/// A file layer that injects faults. A test keeps this value, and gives the log the result of [`FaultFiles::mount`].
pub struct FaultFiles {
    inner: Arc<dyn Files>,
    /// The state of the simulated disk. The lock is held during every file operation.
    core: Arc<Mutex<Core>>,
    /// The number of the simulated process run in which this handle is valid. A crash ends a run. `None` means that the
    /// handle survives crashes.
    generation: Option<u64>,
}

struct Core {
    random: u64,
    generation: u64,
    off: bool,
    changes_left: Option<u64>,
    writes_left: Option<u64>,
    syncs_left: Option<u64>,
    short_writes: bool,
    counts: FaultCounts,
    nodes: HashMap<PathBuf, Arc<Mutex<Node>>>,
    journal: Vec<Change>,
    hidden: u64,
}

/// The state of one file, independent of its name, like an inode.
struct Node {
    file: Arc<dyn File>,
    /// The last durable content of each sector that has unsynced writes, by sector number.
    unsynced: BTreeMap<u64, Vec<u8>>,
    sync_failed: BTreeMap<u64, Vec<u8>>,
}

/// A directory change that has not been synced yet.
enum Change {
    Created(PathBuf),
    Renamed {
        from: PathBuf,
        to: PathBuf,
    },
    /// A file was removed or replaced. It is kept under the name `hidden`, so that a crash can restore it.
    Removed {
        path: PathBuf,
        hidden: PathBuf,
    },
}

impl Change {
    fn is_in(&self, dir: &Path) -> bool {
        let (Change::Created(path)
        | Change::Renamed { to: path, .. }
        | Change::Removed { path, .. }) = self;
        path.parent() == Some(dir)
    }
}

/// The simulated outcome of one file operation.
enum Outcome {
    Succeeds,
    /// Power fails during the operation.
    PowerFails,
    Fails,
}

impl Core {
    /// Returns the next number of a splitmix64 generator.
    fn random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random() % bound.max(1)
    }

    fn check_power(&self, generation: u64) -> io::Result<()> {
        if self.off || generation != self.generation {
            Err(power_failed())
        } else {
            Ok(())
        }
    }

    fn change(&mut self) -> Outcome {
        self.counts.changes += 1;
        if counts_down(&mut self.changes_left) {
            self.off = true;
            return Outcome::PowerFails;
        }
        Outcome::Succeeds
    }
}

/// Decrements a countdown. Returns true if it was already zero, where it then stays.
fn counts_down(left: &mut Option<u64>) -> bool {
    match left {
        Some(0) => true,
        Some(left) => {
            *left -= 1;
            false
        }
        None => false,
    }
}

fn power_failed() -> io::Error {
    io::Error::other("injected: the power failed")
}

fn injected(operation: &str) -> io::Error {
    io::Error::other(format!("injected: {operation} failed"))
}

impl FaultFiles {
    /// Creates a fault-injecting layer over an empty in-memory file system.
    pub fn memory(seed: u64) -> Self {
        FaultFiles::over(Arc::new(MemoryFiles::default()), seed)
    }

    /// Creates a fault-injecting layer over `inner`. Existing files count as durable.
    pub fn over(inner: Arc<dyn Files>, seed: u64) -> Self {
        let core = Core {
            random: seed,
            generation: 0,
            off: false,
            changes_left: None,
            writes_left: None,
            syncs_left: None,
            short_writes: false,
            counts: FaultCounts::default(),
            nodes: HashMap::new(),
            journal: Vec::new(),
            hidden: 0,
        };
        FaultFiles {
            inner,
            core: Arc::new(Mutex::new(core)),
            generation: None,
        }
    }

    /// Returns a handle for a simulated process that starts now. After the next crash, every operation on the handle
    /// fails, even if the process's threads still run.
    pub fn mount(&self) -> FaultFiles {
        FaultFiles {
            inner: self.inner.clone(),
            core: self.core.clone(),
            generation: Some(self.core.lock().generation),
        }
    }

    /// Turns short writes on or off. When on, about half of the writes store only a part of their bytes.
    pub fn short_writes(&self, on: bool) {
        self.core.lock().short_writes = on;
    }

    /// Lets the next `writes` writes succeed. Later writes store a random part of their bytes and fail.
    pub fn fail_writes_after(&self, writes: u64) {
        self.core.lock().writes_left = Some(writes);
    }

    /// Lets the next `syncs` file syncs succeed, and fails later ones. A crash may lose the data of a failed sync, even
    /// if another sync succeeds.
    pub fn fail_syncs_after(&self, syncs: u64) {
        self.core.lock().syncs_left = Some(syncs);
    }

    /// Cancels all planned failures.
    pub fn no_more_failures(&self) {
        let mut core = self.core.lock();
        (core.changes_left, core.writes_left, core.syncs_left) = (None, None, None);
    }

    /// Lets the next `changes` modifying operations succeed, and cuts the power during the following one. All
    /// operations then fail until [`FaultFiles::crash`].
    pub fn power_off_after(&self, changes: u64) {
        self.core.lock().changes_left = Some(changes);
    }

    /// Returns true if the simulated power has failed.
    pub fn is_off(&self) -> bool {
        self.core.lock().off
    }

    /// Returns the numbers of operations so far.
    pub fn counts(&self) -> FaultCounts {
        self.core.lock().counts
    }

    /// Simulates a crash and a restart. Open files and mounts become invalid, and planned failures are cancelled.
    /// `crash` decides what happens to unsynced changes.
    pub fn crash(&self, crash: Crash) -> io::Result<()> {
        let mut core = self.core.lock();
        core.generation += 1;
        core.off = false;
        (core.changes_left, core.writes_left, core.syncs_left) = (None, None, None);
        if crash == Crash::KillProcess {
            return Ok(());
        }
        // Vary the share of lost sectors between crashes, from 1/8 to 7/8.
        let lost_per_8 = 1 + core.below(7);
        let mut nodes: Vec<_> = core
            .nodes
            .iter()
            .map(|(path, node)| (path.clone(), node.clone()))
            .collect();
        nodes.sort_by(|a, b| a.0.cmp(&b.0));
        for (_, node) in nodes {
            let mut node = node.lock();
            let Node {
                file,
                unsynced,
                sync_failed,
            } = &mut *node;
            for (sector, old) in std::mem::take(unsynced)
                .into_iter()
                .chain(std::mem::take(sync_failed))
            {
                if crash == Crash::LoseUnsynced || core.below(8) < lost_per_8 {
                    file.write_all_at(&old, sector * SECTOR_BYTES)?;
                }
            }
        }
        let changes = core.journal.len() as u64;
        let kept = if crash == Crash::LoseUnsynced {
            0
        } else {
            core.below(changes + 1)
        };
        while core.journal.len() as u64 > kept
            && let Some(change) = core.journal.pop()
        {
            self.undo(&mut core, change)?;
        }
        for change in std::mem::take(&mut core.journal) {
            self.settle(change)?;
        }
        Ok(())
    }

    fn undo(&self, core: &mut Core, change: Change) -> io::Result<()> {
        let (from, to) = match change {
            Change::Created(path) => {
                core.nodes.remove(&path);
                return self.inner.remove(&path);
            }
            Change::Renamed { from, to } => (to, from),
            Change::Removed { path, hidden } => (hidden, path),
        };
        self.inner.rename(&from, &to)?;
        if let Some(node) = core.nodes.remove(&from) {
            core.nodes.insert(to, node);
        }
        Ok(())
    }

    fn settle(&self, change: Change) -> io::Result<()> {
        match change {
            Change::Removed { hidden, .. } => self.inner.remove(&hidden),
            Change::Created(_) | Change::Renamed { .. } => Ok(()),
        }
    }

    fn handle(&self, core: &mut Core, path: &Path, file: Arc<dyn File>) -> Arc<dyn File> {
        let fresh = || {
            Arc::new(Mutex::new(Node {
                file,
                unsynced: BTreeMap::new(),
                sync_failed: BTreeMap::new(),
            }))
        };
        let node = core
            .nodes
            .entry(path.to_owned())
            .or_insert_with(fresh)
            .clone();
        Arc::new(FaultFile {
            core: self.core.clone(),
            node,
            generation: self.generation.unwrap_or(core.generation),
        })
    }

    fn check_power(&self, core: &Core) -> io::Result<()> {
        core.check_power(self.generation.unwrap_or(core.generation))
    }

    /// Decides whether a directory operation takes effect. If the power fails during it, the choice is random.
    fn directory_change(&self, core: &mut Core) -> io::Result<bool> {
        self.check_power(core)?;
        Ok(match core.change() {
            Outcome::PowerFails => core.below(2) == 0,
            Outcome::Succeeds | Outcome::Fails => true,
        })
    }

    fn hide(&self, core: &mut Core, path: &Path) -> io::Result<()> {
        core.hidden += 1;
        let hidden = path.with_file_name(format!("{HIDDEN}{}", core.hidden));
        self.inner.rename(path, &hidden)?;
        if let Some(node) = core.nodes.remove(path) {
            core.nodes.insert(hidden.clone(), node);
        }
        core.journal.push(Change::Removed {
            path: path.to_owned(),
            hidden,
        });
        Ok(())
    }
}

/// Returns an error if the power failed during the operation, whether or not the operation took effect.
fn unless_off(core: &Core) -> io::Result<()> {
    if core.off {
        Err(power_failed())
    } else {
        Ok(())
    }
}

impl Files for FaultFiles {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.check_power(&self.core.lock())?;
        self.inner.create_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let core = self.core.lock();
        self.check_power(&core)?;
        let mut names = self.inner.list(dir)?;
        names.retain(|name| !name.starts_with(HIDDEN));
        Ok(names)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut core = self.core.lock();
        if !self.directory_change(&mut core)? {
            return Err(power_failed());
        }
        let file = self.inner.create(path)?;
        core.journal.push(Change::Created(path.to_owned()));
        let handle = self.handle(&mut core, path, file);
        unless_off(&core).map(|()| handle)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut core = self.core.lock();
        self.check_power(&core)?;
        let file = self.inner.open(path)?;
        Ok(self.handle(&mut core, path, file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut core = self.core.lock();
        if !self.directory_change(&mut core)? {
            return Err(power_failed());
        }
        if self.inner.open(to).is_ok() {
            self.hide(&mut core, to)?;
        }
        self.inner.rename(from, to)?;
        if let Some(node) = core.nodes.remove(from) {
            core.nodes.insert(to.to_owned(), node);
        }
        core.journal.push(Change::Renamed {
            from: from.to_owned(),
            to: to.to_owned(),
        });
        unless_off(&core)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut core = self.core.lock();
        if !self.directory_change(&mut core)? {
            return Err(power_failed());
        }
        self.hide(&mut core, path)?;
        unless_off(&core)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut core = self.core.lock();
        core.counts.dir_syncs += 1;
        if self.directory_change(&mut core)? {
            self.inner.sync_dir(dir)?;
            let (durable, rest) = std::mem::take(&mut core.journal)
                .into_iter()
                .partition(|change| change.is_in(dir));
            core.journal = rest;
            for change in Vec::<Change>::from_iter::<Vec<Change>>(durable) {
                self.settle(change)?;
            }
        }
        unless_off(&core)
    }
}
