//! The database of a node: one engine for the states of all its groups.
//!
//! ```text
//!   group 1: active table ─┐ freeze                     ┌─ sorted by group, one batch, one sync
//!   group 2: active table ─┼──────▶ frozen tables ──────┤
//!   group 3: active table ─┘        flusher             └─▶ engine: group, generation, key
//! ```
//!
//! Groups share one memory budget, one flusher and one cache. Tables that are flushed together share one sync. An
//! idle group costs nothing: the flusher sleeps until the oldest non-empty table is due.
//!
//! This module opens the database and owns its threads. [`shared`](super::shared) holds their state and the lock
//! order.

use std::{
    collections::HashMap,
    fs::File,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, Weak, atomic::Ordering},
    thread::JoinHandle,
};

use holdfast_host::{Durations, file_id};
use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

use super::{
    MARK_KEY, Mark, StateError, StateOptions, StateStore,
    catalogue::{self, Catalogue},
    directory::{CURRENT, Directory, MovedAside, mark_damaged},
    file_ops::at,
    flusher,
    garbage::Garbage,
    gc,
    generation::{FIRST, Generation, Prefix},
    shared::{Budget, Shared, group},
    value_cache::ValueCache,
};
use crate::{
    engine::{Engine, EngineError, damaged},
    panic_guard::panic_message,
};

/// The states of a node's groups. Clones share it.
///
/// When the last clone and its last [`StateStore`] are dropped, the flusher stops after its current batch. Anything
/// not yet flushed is in the log.
#[derive(Clone)]
pub struct Database {
    inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) shared: Arc<Shared>,
    flusher: Option<JoinHandle<()>>,
    gc: Option<JoinHandle<()>>,
    /// The open `CURRENT` file, which names the database in use. It stays open so that a replaced directory is noticed.
    current: File,
    /// The open groups, by id.
    groups: Mutex<HashMap<u64, Weak<group::Shared>>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        let shared = &self.shared;
        shared.queue.lock().closing = true;
        shared.work.notify_all();
        shared.garbage.close();
        for thread in [self.flusher.take(), self.gc.take()] {
            // The thread itself has already reported any panic.
            let _ = thread.map(JoinHandle::join);
        }
        // Break a reference cycle: an unflushed table in the queue holds its group, which holds the shared state.
        shared.queue.lock().frozen.clear();
    }
}

impl Database {
    /// Opens or creates the database in `dir`. Blocks on I/O.
    ///
    /// An unusable database is moved aside and replaced by an empty one. The caller then fetches the states from
    /// peers. A failure of the environment (a lock held by another process, no permission, no space) is an error
    /// instead, and nothing is moved.
    pub fn open(
        dir: &Path,
        options: StateOptions,
    ) -> Result<(Self, Option<MovedAside>), StateError> {
        let (mut inner, moved_aside) = Self::load(dir, options)?;
        // If the second thread fails to start, dropping `inner` stops the first one.
        let shared = &inner.shared;
        inner.flusher = Some(spawn("state-flush", shared.clone(), flusher::run).map_err(at(dir))?);
        inner.gc = Some(spawn("state-sweep", shared.clone(), gc::run).map_err(at(dir))?);
        let inner = Arc::new(inner);
        Ok((Database { inner }, moved_aside))
    }

    /// Opens the database without starting its threads.
    fn load(dir: &Path, options: StateOptions) -> Result<(Inner, Option<MovedAside>), StateError> {
        let opener = options.engine.clone();
        let (mut directory, mut engine, mut moved_aside) = Directory::open(dir, &*opener)?;
        let catalogue = match read(dir, &*engine) {
            Err(StateError::Engine(error)) if error.is_damage() => {
                drop(engine);
                let moved;
                (engine, moved) = directory.start_over(error.to_string(), &*opener)?;
                moved_aside = Some(moved);
                Catalogue::default()
            }
            catalogue => catalogue?,
        };
        if catalogue::read_format(dir, &*engine)? < catalogue::FORMAT {
            engine.apply_batch(vec![catalogue::format(catalogue::FORMAT)])?;
        }
        // A killed process may have left unsynced data in the page cache. Sync it before it is treated as durable.
        engine.sync()?;

        let garbage = Arc::new(Garbage::default());
        for (&(group, generation), bookmark) in catalogue.garbage_of_all() {
            garbage.add_unfinished(group, generation, bookmark.clone());
        }
        let shared = Arc::new(Shared {
            dir: dir.to_path_buf(),
            value_cache: Arc::new(ValueCache::new(options.value_cache_bytes)),
            options,
            engine: engine.into(),
            writing: Mutex::new(()),
            catalogue: Mutex::new(catalogue),
            garbage,
            queue: Mutex::default(),
            work: Condvar::new(),
            budget: Budget::default(),
            health: Arc::default(),
            progress: watch::Sender::new(0),
            stall_watch: tokio::sync::Mutex::default(),
            flush_durations: Durations::default(),
        });
        let inner = Inner {
            current: File::open(dir.join(CURRENT)).map_err(at(dir))?,
            shared,
            flusher: None,
            gc: None,
            groups: Mutex::default(),
        };
        Ok((inner, moved_aside))
    }

    /// Opens a database without threads, for a simulation. Only [`Self::flush_due`] writes its tables.
    pub fn open_stepped(dir: &Path, options: StateOptions) -> Result<Self, StateError> {
        let inner = Arc::new(Self::load(dir, options)?.0);
        Ok(Database { inner })
    }

    /// Flushes the tables that are due, on the calling thread.
    pub fn flush_due(&self) {
        flusher::flush_tables(&self.inner.shared, false);
    }

    /// Opens the state of a group. It is empty if the database has none. Blocks on I/O.
    ///
    /// # Panics
    ///
    /// If the group is already open, because a state has one writer. A store that was dropped without being closed
    /// counts as open until its table is flushed.
    pub fn group(&self, group: u64) -> Result<StateStore, StateError> {
        assert!(group > 0, "groups are numbered from 1");
        let shared = &self.inner.shared;
        let mut groups = self.inner.groups.lock();
        let earlier = groups.get(&group).and_then(Weak::upgrade);
        let open = earlier.is_some_and(|earlier| !earlier.health.is_closed());
        assert!(!open, "group {group} is open already");
        // Fail if an earlier flush has failed, because it may have left the engine in an unknown state.
        shared.health.check()?;
        let number = shared.catalogue.lock().generation_or_first(group);
        let generation = shared.generation(group, number);
        let mark = read_mark(&shared.dir, &generation)?;
        let store = StateStore::new(self.inner.clone(), group, generation, mark);
        groups.insert(group, Arc::downgrade(store.shared()));
        Ok(store)
    }

    /// Returns the ids of the groups that have a state in the database.
    pub fn groups(&self) -> Vec<u64> {
        let catalogue = self.inner.shared.catalogue.lock();
        catalogue.groups().map(|(group, _)| group).collect()
    }

    /// Deletes the state of a group that is no longer written. Its space is freed in the background. Blocks on I/O.
    pub fn drop_group(&self, store: StateStore) -> Result<(), StateError> {
        let shared = &self.inner.shared;
        store.shared().close();
        // Wait for a snapshot that is being loaded. Its loader sees the closed store and does not commit. If the commit
        // has already begun, the snapshot's state becomes current, and is the one that is deleted below.
        drop(store.shared().replacing.lock());
        let base = store.shared().base();
        let (group, number) = (base.group(), base.number());
        shared.tick();
        // A group that was never flushed, and has no flush in progress, has no records in the engine.
        let is_in_engine =
            store.shared().is_flushing() || !shared.catalogue.lock().is_unwritten(group);
        if is_in_engine {
            let records = vec![
                catalogue::no_current(group),
                catalogue::garbage(group, number),
            ];
            shared.change(records, |catalogue| {
                catalogue.remove_current(group);
                catalogue.add_garbage(group, number);
            })?;
            base.retire();
        } else {
            shared.catalogue.lock().remove_current(group);
        }
        // Discard the group's interrupted loads, so that none can be resumed.
        shared.garbage.claim(group, |_| false);
        self.inner.groups.lock().remove(&group);
        Ok(())
    }

    /// Returns the memory used by the memory tables of all groups.
    pub fn table_bytes(&self) -> u64 {
        let budget = &self.inner.shared.budget;
        budget.active.load(Ordering::Relaxed) + budget.frozen.load(Ordering::Relaxed)
    }

    /// Requests a flush of all memory tables, even if they are neither full nor old. Does not wait.
    pub fn flush_soon(&self) {
        self.inner.shared.queue.lock().flush_all = true;
        self.inner.shared.work.notify_one();
    }

    /// Allows the engine to keep large values apart from their keys. Older Holdfast versions cannot read that format.
    pub fn separate_values(&self) {
        self.inner.shared.engine.separate_values();
    }

    /// Starts or stops keeping the files that the engine no longer needs, so that another program can copy the
    /// directory. Stopping deletes them, and blocks on I/O.
    pub fn keep_files(&self, keeps: bool) {
        self.inner.shared.engine.keep_files(keeps);
    }

    /// Returns the path of a database file that was deleted or replaced since it was opened, if any. Blocks on I/O.
    pub fn lost_file(&self) -> Option<PathBuf> {
        let Inner {
            shared, current, ..
        } = &*self.inner;
        let lost = Some(shared.dir.join(CURRENT)).filter(|path| file_id::is_lost(current, path));
        lost.or_else(|| shared.engine.lost_file())
    }

    /// Ends all writes and closes the engine, even if clones of the database are left. Flushes nothing. Blocks on I/O.
    pub fn close(&self) {
        self.inner.shared.health.close();
        self.inner.shared.engine.close();
    }

    /// Marks the database as damaged, so that the next opening moves it aside. Blocks on I/O.
    pub fn mark_damaged(&self, reason: &str) -> std::io::Result<()> {
        mark_damaged(&self.inner.shared.dir, reason)
    }
}

/// Starts a background thread of the database. A panic in it fails the database, so that callers do not wait forever.
fn spawn(
    name: &'static str,
    shared: Arc<Shared>,
    run: fn(&Shared),
) -> std::io::Result<JoinHandle<()>> {
    let run = move || {
        let panic = catch_unwind(AssertUnwindSafe(|| run(&shared))).err();
        let Some(panic) = panic else { return };
        shared
            .health
            .poison(&StateError::Engine(EngineError::Panicked {
                path: shared.dir.clone(),
                reason: format!("the thread {name}: {}", panic_message(&*panic)),
            }));
        shared.tick();
    };
    std::thread::Builder::new().name(name.into()).spawn(run)
}

/// Reads the list of groups and their stored states, and checks that the applied position of every group can be
/// decoded.
pub(super) fn read(dir: &Path, engine: &dyn Engine) -> Result<Catalogue, StateError> {
    let catalogue = Catalogue::read(dir, engine)?;
    for (group, number) in catalogue.groups() {
        let mark = engine.get(&Prefix::new(group, number).key(MARK_KEY))?;
        if mark.is_some_and(|mark| Mark::decode(mark).is_none()) {
            let reason = format!("the applied mark of group {group} cannot be read");
            return Err(damaged(dir, reason).into());
        }
    }
    Ok(catalogue)
}

fn read_mark(dir: &Path, generation: &Generation) -> Result<Option<Mark>, StateError> {
    let Some(value) = generation.get(MARK_KEY)? else {
        return Ok(None);
    };
    let mark =
        Mark::decode(value).ok_or_else(|| damaged(dir, "the applied mark cannot be read"))?;
    Ok(Some(mark))
}

const _: () = assert!(FIRST > 0, "generation 0 is reserved for the catalogue");
