//! The state of a node: a memory table for each group, in front of one engine for all groups.
//!
//! The Raft log already holds every committed write durably, so applying never waits for a database. Writes go into a
//! memory table and are readable at once. From time to time the table is cut (frozen), always at a mark: an applied
//! index. A thread then flushes the table and its mark to the engine in one sorted, atomic batch. After a crash, the
//! writes that were only in memory are applied again from the log.
//!
//! ```text
//!   write ──▶ active table ──cut at a mark──▶ frozen table ──one batch + mark, sync──▶ engine
//!                  ▲                               ▲          of all groups that are ready    ▲
//!   view ──────────┴───────────────────────────────┴──────────────────────────────────────────┘
//!                                              then: durable_applied = mark, frozen table dropped
//! ```
//!
//! Guarantees for each group:
//!
//! - After a crash, the contents are exactly the state at one mark. That mark is not older than the last published
//!   [`StateStore::durable_applied`].
//! - [`StateStore::write`] and [`StateStore::mark_applied`] do no I/O.
//! - All groups together use at most twice the table budget, plus one entry per caller. For this, callers must await
//!   [`StateStore::wait_for_room`] between entries.
//! - The first failed write of the engine stops the stores of all groups. A failed read stops the store of its group.
//!   Every later call reports the failure, nothing more reaches the disk, and `durable_applied` no longer advances.
//! - A store can be opened again after [`StateStore::close`]. The new store durably holds everything that was marked
//!   in the old one. The old store has no pending flush, and no longer reads or writes.

mod catalogue;
mod database;
mod directory;
mod file_ops;
mod flusher;
mod garbage;
mod gc;
mod generation;
mod health;
mod import;
mod inspect;
mod loader;
mod sample;
mod shared;
mod stall;
mod table;
mod value_cache;
mod view;

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod database_tests;
#[cfg(test)]
mod format_tests;
#[cfg(test)]
mod kill_tests;
#[cfg(test)]
mod load_tests;
#[cfg(test)]
mod reopen_tests;
#[cfg(test)]
mod tests;

use std::io;
#[cfg(any(test, feature = "testing"))]
use std::path::Path;
use std::{path::PathBuf, sync::Arc, time::Duration};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use holdfast_host::{Cause, Durations, StallMonitor};
use holdfast_mvcc::Write;
use tokio::sync::watch;

use self::{generation::Generation, shared::group};
use super::{
    engine::{EngineError, OpenEngine},
    lsm_engine::Lsm,
};
use crate::limits;

pub use self::database::Database;
#[cfg(any(test, feature = "testing"))]
use self::directory::MovedAside;
use self::health::Health;
pub use self::health::StoreFailure;
pub use self::inspect::{StoredState, engine_of, inspect};
pub use self::loader::{Replacement, Staged};
pub use self::view::View;

/// Key of the applied mark: index as u64 be, then the caller's record. Nobody else may write it.
const MARK_KEY: &[u8] = &[0x00];

/// The options of a database.
#[derive(Clone)]
pub struct StateOptions {
    /// The total size of all groups' tables at which they are cut. A database holds up to twice this in memory.
    pub table_bytes_max: u64,
    /// The age at which even a small table is cut. It bounds how much of the log a restart applies again.
    pub flush_interval: Duration,
    /// Bytes that [`StateStore::load`] collects before it passes them to the engine.
    pub load_bytes_max: u64,
    /// Bytes of the cache of latest values, for all groups together.
    pub value_cache_bytes: u64,
    /// Opens the engine.
    pub engine: Arc<dyn OpenEngine>,
    /// Where the database reports that applying waits for a stalled disk.
    pub stall_monitor: Arc<StallMonitor>,
}

impl Default for StateOptions {
    fn default() -> Self {
        StateOptions {
            table_bytes_max: 16 * 1024 * 1024,
            flush_interval: Duration::from_secs(5),
            load_bytes_max: limits::LOAD_BYTES_MAX,
            value_cache_bytes: 16 * 1024 * 1024,
            engine: Arc::new(Lsm::default()),
            stall_monitor: Arc::default(),
        }
    }
}

/// A failure of the state store. Each is fatal for the group on this node. Only errors of [`Database::open`] may go
/// away when the environment changes.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The engine failed just now.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The engine failed earlier, and the store has stopped.
    #[error("state store stopped by an earlier failure: {reason}")]
    Poisoned {
        /// The first failure.
        reason: Arc<str>,
        /// What kind of trouble it was.
        cause: Cause,
    },
    /// A file of the store itself could not be read or written.
    #[error("{path}: {source}", path = path.display())]
    Io {
        /// File or directory concerned.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The database was made by an engine that this program does not have.
    #[error(
        "{path}: made by the engine {engine:?}, which this program does not have; use the program that made it"
    )]
    UnknownEngine {
        /// The file that names the engine.
        path: PathBuf,
        /// Name of the engine.
        engine: String,
    },
    /// This store was closed. The state may have been opened again as another store.
    #[error("the state store is closed")]
    Closed,
    /// There are writes after the last mark that will never be marked. Their entry was not applied completely.
    #[error("the last entry was not applied to its end")]
    Unfinished,
    /// A replacement was loaded without an applied index.
    #[error("the loaded state carries no applied index")]
    Unmarked,
}

#[cfg(any(test, feature = "testing"))]
/// An opened store, and what opening it found.
pub struct Opened {
    /// The store.
    pub store: StateStore,
    /// Set if the database was unusable and was moved aside. The store is then empty.
    pub moved_aside: Option<MovedAside>,
}

/// An applied position.
#[derive(Clone)]
struct Mark {
    index: u64,
    record: Bytes,
    /// Counts marks, so that two marks of one index are told apart.
    sequence: u64,
}

impl Mark {
    fn encode(&self) -> Bytes {
        let mut value = BytesMut::with_capacity(8 + self.record.len());
        value.put_u64(self.index);
        value.put_slice(&self.record);
        value.freeze()
    }

    fn decode(mut value: Bytes) -> Option<Self> {
        let index = value.try_get_u64().ok()?;
        Some(Mark {
            index,
            record: value,
            sequence: 0,
        })
    }
}

/// The state of one group. Clones share it.
///
/// There is one writer: one task calls `write`, `mark_applied`, `replace` and commits, in the order of the log. Any
/// task may call the other methods. The store is open until it is closed or its last clone is dropped. If it is
/// dropped without being closed, a flush may still be pending.
#[derive(Clone)]
pub struct StateStore {
    group: Arc<group::Shared>,
    /// Keeps the flusher at work.
    database: Arc<database::Inner>,
}

impl StateStore {
    #[cfg(any(test, feature = "testing"))]
    /// Opens a separate database with one group, for tests and benchmarks.
    pub fn open(dir: &Path, options: StateOptions) -> Result<Opened, StateError> {
        let (database, moved_aside) = Database::open(dir, options)?;
        let store = database.group(1)?;
        Ok(Opened { store, moved_aside })
    }

    fn new(
        database: Arc<database::Inner>,
        group: u64,
        generation: Generation,
        mark: Option<Mark>,
    ) -> Self {
        let shared = group::Shared::new(database.shared.clone(), group, generation, mark);
        StateStore {
            group: Arc::new(shared),
            database,
        }
    }

    fn shared(&self) -> &Arc<group::Shared> {
        &self.group
    }

    /// A view of the current state.
    pub fn view(&self) -> View {
        View(self.group.layers.read().clone())
    }

    /// Writes records in order. Views taken afterwards see them. No I/O.
    pub fn write(&self, writes: Vec<Write>) -> Result<(), StateError> {
        self.group.write(writes)
    }

    /// Marks everything written so far as the state at `index`. No I/O. A table that is due is cut here.
    ///
    /// `record` is the caller's description of that position. [`StateStore::applied_record`] returns it.
    pub fn mark_applied(&self, index: u64, record: Bytes) -> Result<(), StateError> {
        self.group.mark_applied(index, record)
    }

    /// The last mark's record; `None` if nothing was ever applied.
    pub fn applied_record(&self) -> Option<Bytes> {
        let writer = self.group.writer.lock();
        writer.mark.as_ref().map(|mark| mark.record.clone())
    }

    /// The last mark's index; 0 if nothing was ever applied.
    pub fn applied_index(&self) -> u64 {
        let writer = self.group.writer.lock();
        writer.mark.as_ref().map_or(0, |mark| mark.index)
    }

    /// Waits while the active tables are full and frozen tables are still being flushed.
    pub async fn wait_for_room(&self) -> Result<(), StateError> {
        let database = &*self.group.database;
        tokio::select! {
            biased;
            room = self.wait_until(|| !database.is_full()) => room,
            never = stall::watch(database) => match never {},
        }
    }

    /// The index up to which (inclusive) the log is no longer needed.
    pub fn durable_applied(&self) -> watch::Receiver<u64> {
        self.group.durable.subscribe()
    }

    /// Makes everything marked so far durable. Returns the durable index, which is that of the last mark or a later
    /// one. If there are writes after the last mark, this waits for their mark.
    pub async fn flush(&self) -> Result<u64, StateError> {
        let wanted = self.group.want_flushed();
        self.wait_until(|| self.group.writer.lock().flushed >= wanted)
            .await?;
        Ok(*self.group.durable.borrow())
    }

    /// [`StateStore::flush`] for a store that is no longer written. It never waits for a mark: if there are writes
    /// after the last one, it fails at once with [`StateError::Unfinished`].
    pub async fn flush_at_rest(&self) -> Result<u64, StateError> {
        if !self.group.writer.lock().clean {
            return Err(StateError::Unfinished);
        }
        self.flush().await
    }

    /// Closes the store cleanly, so that the state can be opened again. Waits for the disk.
    ///
    /// Marked writes are flushed. Writes after the last mark are discarded, and so is a replacement that is being
    /// loaded. If the future is dropped, the store accepts no more writes, and closing can be tried again.
    ///
    /// After this returns, even with an error, every call and view fails with [`StateError::Closed`]. Only the last
    /// mark can still be read.
    pub async fn close(&self) -> Result<(), StateError> {
        self.group.begin_close();
        // One that has failed by itself may have a table on its way down still.
        let rested = self.wait_unless(&self.group.database.health, || self.group.is_at_rest());
        let rested = rested.await.and(self.group.health.check_failure());
        self.group.close();
        self.group.database.tick();
        rested
    }

    /// Whether the store was closed.
    pub fn is_closed(&self) -> bool {
        self.group.health.is_closed()
    }

    /// Stops the store, because the disk failed during another write for its group.
    pub fn give_up(&self, error: &StateError) {
        self.group.health.poison(error);
        self.group.database.tick();
    }

    /// Resolves when the engine has failed, which ends the store.
    pub async fn failed(&self) -> StoreFailure {
        self.group.health.failed().await
    }

    #[cfg(any(test, feature = "testing"))]
    /// Bytes of memory in the tables of this group.
    pub fn table_bytes(&self) -> u64 {
        let layers = self.view().0;
        layers.active.bytes() + layers.frozen.as_ref().map_or(0, |table| table.bytes())
    }

    /// Estimates the bytes of the group's state: its share of the database files, and its records in memory. If the
    /// engine cannot tell the share, all files count. Blocks on I/O.
    ///
    /// Overwritten and deleted records count until a merge removes them. A replaced state does not count.
    pub fn size_bytes(&self) -> Result<u64, StateError> {
        let layers = self.view().0;
        let (start, end) = layers.base.prefix().range();
        let on_disk = self.database.shared.engine.range_bytes(&start, &end)?;
        let frozen = layers.frozen.as_ref();
        Ok(on_disk + layers.active.record_bytes() + frozen.map_or(0, |table| table.record_bytes()))
    }

    /// How long the flushes of the whole database took.
    pub fn flush_durations(&self) -> &Durations {
        &self.database.shared.flush_durations
    }

    /// Bytes on disk of the whole database. Blocks on I/O.
    pub fn disk_bytes(&self) -> Result<u64, StateError> {
        Ok(self.database.shared.engine.disk_bytes()?)
    }

    /// Waits for the flusher to bring `condition` about; fails if the store has failed.
    async fn wait_until(&self, condition: impl Fn() -> bool) -> Result<(), StateError> {
        self.wait_unless(&self.group.health, condition).await
    }

    /// The same, as long as what `health` is of has not failed.
    async fn wait_unless(
        &self,
        health: &Health,
        condition: impl Fn() -> bool,
    ) -> Result<(), StateError> {
        // Subscribed before the first look, so no progress is missed.
        let mut progress = self.group.database.progress.subscribe();
        loop {
            health.check_failure()?;
            if condition() {
                return Ok(());
            }
            // Nothing brings it about any more.
            health.check_open()?;
            if progress.changed().await.is_err() {
                // The sender lives in `self`.
                unreachable!("the store is borrowed");
            }
        }
    }
}

impl From<&StateError> for Cause {
    fn from(error: &StateError) -> Self {
        match error {
            StateError::Engine(error) => error.into(),
            StateError::Poisoned { cause, .. } => *cause,
            StateError::Io { source, .. } => Self::of(source),
            StateError::UnknownEngine { .. }
            | StateError::Closed
            | StateError::Unmarked
            | StateError::Unfinished => Self::Other,
        }
    }
}
