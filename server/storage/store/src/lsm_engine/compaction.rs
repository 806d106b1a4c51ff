//! The thread that merges tables, and how it is stopped.
//!
//! It wakes after each batch and works until [`plan`] finds nothing more to do. A batch is delayed while too
//! many runs are unmerged, because every read looks at each of them. A merge that runs out of disk space is
//! not a failure: its finished steps stay, and it is tried again later.

use std::{io, sync::Arc, thread::JoinHandle, time::Instant};

use holdfast_host::Cause;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{
    failed, merge,
    pace::{self, Pace},
    plan,
    tree::Tree,
};
use crate::{engine::EngineError, limits, panic_guard::guarded};

/// What is told of a failure again and again.
struct Failure {
    reason: Arc<str>,
    /// The system's code, if it was the system: a full disk and a broken one are told apart by it.
    os_error: Option<i32>,
    /// What tells them apart where the code was lost on the way.
    kind: io::ErrorKind,
    damage: bool,
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Self {
        let (os_error, kind) = match &error {
            EngineError::Io { source, .. } => (source.raw_os_error(), source.kind()),
            _ => (None, io::ErrorKind::Other),
        };
        Failure {
            reason: error.to_string().into(),
            os_error,
            kind,
            damage: error.is_damage(),
        }
    }
}

#[derive(Default)]
struct State {
    /// A batch came in since the strategy was asked last.
    wanted: bool,
    /// The strategy is being asked, or what it chose is done.
    working: bool,
    /// The first failure; nothing is compacted after it.
    failure: Option<Failure>,
    closing: bool,
}

struct Shared {
    tree: Arc<Tree>,
    pace: Pace,
    state: Mutex<State>,
    /// Wakes the thread; goes with `state`.
    work: Condvar,
    /// Wakes who waits for room; goes with `state`.
    progress: Condvar,
}

/// The compaction of one tree. Dropped, the thread has ended.
pub(super) struct Compactor {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Compactor {
    pub(super) fn start(tree: Arc<Tree>) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            tree,
            pace: Pace::new(),
            state: Mutex::default(),
            work: Condvar::new(),
            progress: Condvar::new(),
        });
        let thread = std::thread::Builder::new().name("state-compact".into());
        let work = {
            let shared = shared.clone();
            move || run(&shared)
        };
        Ok(Compactor {
            shared,
            thread: Some(thread.spawn(work)?),
        })
    }

    /// A batch came in.
    pub(super) fn batch(&self) {
        self.shared.pace.batch(self.shared.tree.unmerged_runs());
        self.wake();
    }

    /// There may be something to do.
    pub(super) fn wake(&self) {
        self.shared.state.lock().wanted = true;
        self.shared.work.notify_one();
    }

    /// The failure of the compaction, if it met one.
    pub(super) fn check(&self) -> Result<(), EngineError> {
        self.shared.check(&self.shared.state.lock())
    }

    /// Waits until there is nothing more to merge.
    #[cfg(test)]
    pub(super) fn wait_for_rest(&self) {
        let mut state = self.shared.state.lock();
        while (state.wanted || state.working) && state.failure.is_none() {
            self.shared.progress.wait(&mut state);
        }
    }

    /// Delays a batch while too many runs are unmerged.
    pub(super) fn wait_for_room(&self) -> Result<(), EngineError> {
        let shared = &*self.shared;
        if shared.tree.unmerged_runs() >= limits::LSM_RUNS_MAX {
            self.wake();
        }
        let (mut state, began) = (shared.state.lock(), Instant::now());
        loop {
            shared.check(&state)?;
            let rests = !state.wanted && !state.working;
            // The thread rests if no merge fits on the disk. `Output::add_as_run` then bounds the runs.
            if rests {
                return Ok(());
            }
            match pace::batch_delay(shared.tree.unmerged_runs()) {
                Some(delay) if began.elapsed() >= delay => return Ok(()),
                Some(delay) => _ = shared.progress.wait_until(&mut state, began + delay),
                None => shared.progress.wait(&mut state),
            }
        }
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        self.shared.pace.stop();
        self.shared.state.lock().closing = true;
        self.shared.work.notify_one();
        // All it does of the tree is guarded, so it does not panic.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Shared {
    fn check(&self, state: &State) -> Result<(), EngineError> {
        match &state.failure {
            None => Ok(()),
            Some(Failure {
                os_error: Some(code),
                ..
            }) => Err(EngineError::io(
                &self.tree.dir,
                io::Error::from_raw_os_error(*code),
            )),
            Some(failure) => {
                let reason = format!("compaction failed: {}", failure.reason);
                let path = self.tree.dir.clone();
                Err(match failure.damage {
                    true => EngineError::Corrupt { path, reason },
                    false => EngineError::io(path, io::Error::new(failure.kind, reason)),
                })
            }
        }
    }

    /// Waits until there may be something to do; false when the tree closes.
    ///
    /// With `poll`, time alone may make a merge possible, so the wait has a limit.
    fn next(&self, poll: bool) -> bool {
        let mut state = self.state.lock();
        loop {
            if state.closing {
                return false;
            }
            state.working = std::mem::take(&mut state.wanted);
            if state.working {
                return true;
            }
            self.progress.notify_all();
            if poll {
                let waited = self
                    .work
                    .wait_for(&mut state, limits::LSM_MERGE_POLL_INTERVAL);
                state.wanted |= waited.timed_out();
            } else {
                self.work.wait(&mut state);
            }
        }
    }
}

/// Merging is work of many seconds that nobody waits for, beside threads that have clients waiting.
fn give_way() {
    // With Linux alone it is of the thread that calls it. Without it merging competes with what serves, which
    // costs time and nothing else, so that it fails is no error.
    #[cfg(target_os = "linux")]
    // SAFETY: it takes a number and touches no memory of ours.
    let _ = unsafe { libc::nice(limits::LSM_MERGING_NICENESS) };
}

fn run(shared: &Shared) {
    give_way();
    let Shared { tree, pace, .. } = shared;
    let mut schedule = Schedule {
        out_of_space: None,
        cleanup_bytes: limits::LSM_CLEANUP_BURST_BYTES as f64,
        refilled: Instant::now(),
    };
    let mut poll = false;
    while shared.next(poll) {
        loop {
            let removing = tree.removing.lock();
            let worked = guarded(&tree.dir, || schedule.merge_once(tree, pace));
            MutexGuard::unlock_fair(removing);
            if pace.is_stopped() {
                return;
            }
            let mut state = shared.state.lock();
            shared.progress.notify_all();
            match worked {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    tracing::error!(path = %tree.dir.display(), %error, "compaction failed");
                    state.failure = Some(error.into());
                    return;
                }
            }
        }
        poll = schedule.out_of_space.is_some() || tree.levels().tombstones() > 0;
    }
}

/// Decides which kinds of merge may run now.
struct Schedule {
    /// When a merge last ran out of space, and the room for merges after it.
    out_of_space: Option<(Instant, u64)>,
    /// A token bucket for [`plan::by_tombstone_count`]. It bounds the extra writes of those merges.
    cleanup_bytes: f64,
    refilled: Instant,
}

impl Schedule {
    /// Runs the next merge, or else builds a missing filter. Returns false if nothing more can be done now.
    fn merge_once(&mut self, tree: &Tree, pace: &Pace) -> Result<bool, EngineError> {
        let room = &tree.room;
        self.out_of_space.take_if(|(at, bytes)| {
            at.elapsed() >= limits::LSM_MERGED_AGAIN_AFTER
                || room.bytes() > bytes.saturating_add(room.table_bytes)
        });
        let elapsed = std::mem::replace(&mut self.refilled, Instant::now()).elapsed();
        self.cleanup_bytes += elapsed.as_secs_f64() * limits::LSM_CLEANUP_BYTES_PER_SECOND as f64;
        self.cleanup_bytes = self
            .cleanup_bytes
            .min(limits::LSM_CLEANUP_BURST_BYTES as f64);

        let levels = tree.levels();
        let only_gather = self.out_of_space.is_some() || levels.unmerged.len() > u8::MAX.into();
        let mut job = if only_gather {
            plan::gather(&levels, room)
        } else {
            plan::by_size(&levels, room)
                .map_err(failed(&tree.dir))?
                .or_else(|| plan::by_tombstone_share(&levels, room))
        };
        let is_cleanup = job.is_none() && !only_gather && self.cleanup_bytes > 0.0;
        if is_cleanup {
            job = plan::by_tombstone_count(&levels, room);
        }
        // It would keep the files that the steps of the merge free.
        drop(levels);
        let Some(job) = job else {
            return Ok(tree.stem_filters.build_one(&tree.levels()));
        };
        match merge::run(tree, pace, job) {
            Ok(written) if is_cleanup => self.cleanup_bytes -= written as f64,
            Ok(_) => {}
            Err(error) if Cause::from(&error) != Cause::NoSpace => return Err(error),
            Err(_) if only_gather => return Ok(false),
            Err(_) => {
                tracing::warn!(
                    path = %tree.dir.display(),
                    "no room on the disk to merge the tables of the state; it is tried again later"
                );
                self.out_of_space = Some((Instant::now(), room.bytes()));
            }
        }
        Ok(true)
    }
}
