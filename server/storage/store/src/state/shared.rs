//! The state that the groups of a database share with its flusher and its garbage collection thread.
//!
//! There are two lock orders:
//!
//! - a group's writer, then its layers, then the queue;
//! - `writing`, then the catalogue.

pub(super) mod group;

use std::{
    collections::VecDeque,
    path::PathBuf,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use holdfast_host::Durations;
use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

use self::group::Frozen;
use super::{
    StateError, StateOptions, catalogue::Catalogue, garbage::Garbage, generation::Generation,
    health::Health, value_cache::ValueCache,
};
use crate::engine::{Batch, Engine, EngineError};

/// Tables that wait for the flusher, or will.
#[derive(Default)]
pub(super) struct Queue {
    /// Tables that were cut, and the groups they are of.
    pub(super) frozen: Vec<(Arc<group::Shared>, Frozen)>,
    /// Tables that hold something, oldest first, with the time of their first record. One that was cut
    /// meanwhile has another time. At [`crate::limits::FILLING_TABLES_MAX`] all are cut.
    pub(super) filling: VecDeque<(Instant, Weak<group::Shared>)>,
    /// The tables together are over the budget: cut all that can be cut.
    pub(super) pressed: bool,
    pub(super) closing: bool,
}

/// Bytes of memory in tables, of all groups together.
#[derive(Default)]
pub(super) struct Budget {
    pub(super) active: AtomicU64,
    pub(super) frozen: AtomicU64,
}

/// The state shared by the groups, the flusher and the garbage collection thread.
pub(super) struct Shared {
    pub(super) dir: PathBuf,
    pub(super) options: StateOptions,
    pub(super) engine: Arc<dyn Engine>,
    /// Batches go in one at a time.
    pub(super) writing: Mutex<()>,
    /// Changes with the database, while a batch is written.
    pub(super) catalogue: Mutex<Catalogue>,
    pub(super) garbage: Arc<Garbage>,
    pub(super) queue: Mutex<Queue>,
    /// Wakes the flusher; goes with `queue`.
    pub(super) work: Condvar,
    pub(super) budget: Budget,
    pub(super) health: Arc<Health>,
    /// Ticks when the flusher got on, or something failed.
    pub(super) progress: watch::Sender<u64>,
    /// Held by the one waiting caller that watches the disk for all groups.
    pub(super) stall_watch: tokio::sync::Mutex<()>,
    pub(super) flush_durations: Durations,
    pub(super) value_cache: Arc<ValueCache>,
}

impl Shared {
    /// Opens a generation of a group.
    pub(super) fn generation(&self, group: u64, number: u32) -> Generation {
        let (engine, garbage) = (self.engine.clone(), self.garbage.clone());
        Generation::new(engine, garbage, self.value_cache.clone(), group, number)
    }

    /// Has the engine do something for all. A failure ends the database: what the engine holds after it is
    /// not known, so nobody may write to it again.
    pub(super) fn call<'a, T>(
        &'a self,
        call: impl FnOnce(&'a dyn Engine) -> Result<T, EngineError>,
    ) -> Result<T, StateError> {
        self.health.check()?;
        call(&*self.engine).map_err(|error| {
            let error = StateError::Engine(error);
            self.health.poison(&error);
            self.tick();
            error
        })
    }

    /// Puts a few records in, durably, and changes the catalogue with them.
    pub(super) fn change(
        &self,
        mut records: Batch,
        change: impl FnOnce(&mut Catalogue),
    ) -> Result<(), StateError> {
        records.sort_by(|a, b| a.0.cmp(&b.0));
        let _one_at_a_time = self.writing.lock();
        self.call(|engine| {
            engine.apply_batch(records)?;
            engine.sync()
        })?;
        change(&mut self.catalogue.lock());
        Ok(())
    }

    pub(super) fn tick(&self) {
        self.progress.send_modify(|ticks| *ticks += 1);
    }

    /// Whether writers must wait until the flusher has caught up.
    pub(super) fn is_full(&self) -> bool {
        self.budget.frozen.load(Ordering::Relaxed) > 0 && self.is_pressed()
    }

    /// The tables that are written to hold what they may.
    pub(super) fn is_pressed(&self) -> bool {
        self.budget.active.load(Ordering::Relaxed) >= self.options.table_bytes_max
    }
}
