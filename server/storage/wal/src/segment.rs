//! Segment files, and the pool whose thread keeps the next one ready.
//!
//! A switch to the next segment must not stall the writer. Also, overwriting blocks is cheaper to sync than extending
//! a file. So the next segment is prepared while the current one fills: its blocks are written, its header is synced,
//! and its name is durable. Files of purged segments are reused.
//!
//! ```text
//!   writer ── purged segment ──▶ N.log ─rename▶ N.free ─ header of M, sync ─rename▶ M.log ──▶ writer
//!                                               or, when there is none:
//!                                               M.new ─ zeros, header, sync ─rename▶ M.log
//! ```
//!
//! The directory is synced after each rename, before the next step relies on it. Opening deletes `.new` files and
//! keeps `.free` files of the right length.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use holdfast_host::Cause;
use parking_lot::{Condvar, Mutex};

use super::{
    files::{File, Files},
    format::{Place, SEGMENT_HEADER_BYTES, TERMINATOR_BYTES, segment_header},
};

/// Zeros are written and synced in steps of this size, so that the sync of a new segment never
/// holds up a sync of the log for long.
const ZEROS_STEP_BYTES: usize = 1 << 20;
/// Size of one write of zeros. Linux caches a file in chunks of the size in which it was written. A small append to a
/// large chunk costs time for all of that chunk's blocks.
const ZEROS_WRITE_BYTES: usize = 32 * 1024;

/// An open segment. Readers hold it while they read, so a file that is being read is never reused.
pub(super) struct Segment {
    pub place: Place,
    pub path: PathBuf,
    pub file: Arc<dyn File>,
    /// The length of the file. It grows if a large record extends the segment.
    pub bytes: AtomicU64,
}

impl Segment {
    pub fn sequence(&self) -> u64 {
        self.place.segment
    }
}

/// The directory of a log. It names, creates and frees segment files.
#[derive(Clone)]
pub(super) struct Directory {
    pub files: Arc<dyn Files>,
    pub dir: PathBuf,
    pub log_id: u64,
    pub segment_bytes: u32,
}

/// The kind of a file in the log's directory, according to its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Segment(u64),
    Free,
    New,
}

pub(super) fn parse_name(name: &str) -> Option<Name> {
    let (stem, extension) = name.split_once('.')?;
    let sequence = stem.parse().ok().filter(|_| stem.len() == 20)?;
    match extension {
        "log" => Some(Name::Segment(sequence)),
        "free" => Some(Name::Free),
        "new" => Some(Name::New),
        _ => None,
    }
}

impl Directory {
    pub fn path(&self, sequence: u64, extension: &str) -> PathBuf {
        self.dir.join(format!("{sequence:020}.{extension}"))
    }

    /// Creates the segment `sequence`, from the free file if one is given and otherwise from a new file.
    ///
    /// `follows` is the newest segment with a synced batch, or 0.
    pub fn prepare(
        &self,
        sequence: u64,
        follows: u64,
        free: Option<PathBuf>,
    ) -> io::Result<Segment> {
        let (files, bytes) = (&self.files, u64::from(self.segment_bytes));
        let place = Place {
            log_id: self.log_id,
            segment: sequence,
        };
        let (temporary, file) = match free {
            Some(path) => {
                let file = files.open(&path)?;
                (path, file)
            }
            None => {
                let path = self.path(sequence, "new");
                let file = files.create(&path)?;
                let filled = file
                    .allocate(bytes)
                    .and_then(|()| self.write_zeros(&*file, 0, bytes));
                if let Err(error) = filled {
                    drop(file);
                    // Remove the partial file, because existing data needs its space. If this fails, the next start
                    // removes it.
                    let _ = files.remove(&path);
                    return Err(error);
                }
                (path, file)
            }
        };
        // A reused file still holds old records. The zeros after the header mark the segment as empty.
        let mut head = [0; SEGMENT_HEADER_BYTES + TERMINATOR_BYTES];
        head[..SEGMENT_HEADER_BYTES].copy_from_slice(&segment_header(place, bytes, follows));
        file.write_all_at(&head, 0)?;
        file.sync()?;
        let path = self.path(sequence, "log");
        files.rename(&temporary, &path)?;
        files.sync_dir(&self.dir)?;
        Ok(Segment {
            place,
            path,
            file,
            bytes: AtomicU64::new(bytes),
        })
    }

    /// Overwrites a part of a file with zeros, durably.
    pub fn write_zeros(&self, file: &dyn File, from: u64, to: u64) -> io::Result<()> {
        let zeros = vec![0; ZEROS_WRITE_BYTES];
        for step in (from..to).step_by(ZEROS_STEP_BYTES) {
            let end = to.min(step + ZEROS_STEP_BYTES as u64);
            for at in (step..end).step_by(ZEROS_WRITE_BYTES) {
                file.write_all_at(&zeros[..ZEROS_WRITE_BYTES.min((end - at) as usize)], at)?;
            }
            file.sync()?;
        }
        Ok(())
    }

    /// Renames an unneeded segment to a free file if `keep` is set, and otherwise removes it.
    fn discard(&self, segment: Segment, keep: bool) -> io::Result<Option<PathBuf>> {
        if !keep {
            self.files.remove(&segment.path)?;
            return Ok(None);
        }
        let free = self.path(segment.sequence(), "free");
        self.files.rename(&segment.path, &free)?;
        self.files.sync_dir(&self.dir)?;
        Ok(Some(free))
    }
}

#[derive(Default)]
struct State {
    discarded: VecDeque<Arc<Segment>>,
    free: Vec<PathBuf>,
    /// The number of the segment that the background thread must prepare next.
    wanted: Option<u64>,
    /// The newest segment with a synced batch, or 0.
    follows: u64,
    ready: Option<io::Result<Segment>>,
    closing: bool,
    /// True while the thread that prepares segments waits for work.
    is_idle: bool,
    /// The maximum number of free files that are kept for reuse.
    free_max: usize,
}

/// The pool of prepared and free segment files, shared by the writer and the thread that prepares segments.
pub(super) struct SegmentPool {
    directory: Directory,
    /// The lock on the pool's state is never held during I/O.
    state: Mutex<State>,
    changed: Condvar,
    /// Bytes of the free files and of the prepared segment.
    bytes: AtomicU64,
}

impl SegmentPool {
    pub fn new(directory: Directory, free: Vec<PathBuf>, free_max: usize) -> Self {
        let bytes = AtomicU64::new(free.len() as u64 * u64::from(directory.segment_bytes));
        let state = State {
            free,
            free_max,
            ..State::default()
        };
        SegmentPool {
            directory,
            state: Mutex::new(state),
            changed: Condvar::new(),
            bytes,
        }
    }

    /// Returns the bytes on disk of the free files and of the prepared segment.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Requests the preparation of segment `sequence`, after segment `follows` got a synced batch. Repeated calls with
    /// the same `follows` are ignored.
    pub fn want(&self, sequence: u64, follows: u64) {
        debug_assert!(
            follows < sequence,
            "segment {sequence} cannot follow segment {follows}"
        );
        let mut state = self.state.lock();
        if state.follows < follows {
            state.follows = follows;
            state.wanted = Some(sequence);
            self.changed.notify_all();
        }
    }

    /// Waits for the prepared segment `sequence` and returns it. If the preparation failed on a full disk, it is
    /// retried once, because space may be free now.
    pub fn take(&self, sequence: u64) -> io::Result<Segment> {
        let mut state = self.state.lock();
        let mut last_try = false;
        loop {
            match state.ready.take() {
                Some(Err(error)) if !last_try && Cause::of(&error) == Cause::NoSpace => {
                    last_try = true;
                    state.wanted = Some(sequence);
                    self.changed.notify_all();
                }
                Some(ready) => {
                    if ready.is_ok() {
                        self.bytes
                            .fetch_sub(u64::from(self.directory.segment_bytes), Ordering::Relaxed);
                    }
                    return ready;
                }
                None => {}
            }
            if state.closing {
                return Err(io::Error::other(
                    "no segment is being prepared: the log is closing",
                ));
            }
            self.changed.wait(&mut state);
        }
    }

    /// Queues a segment with no needed entries to be freed. Readers may still hold it.
    pub fn discard(&self, segment: Arc<Segment>) {
        self.state.lock().discarded.push_back(segment);
        self.changed.notify_all();
    }

    /// Sets the maximum number of free files. Further files are deleted.
    pub fn keep_free(&self, free_max: usize) {
        self.state.lock().free_max = free_max;
        self.changed.notify_all();
    }

    pub fn close(&self) {
        self.state.lock().closing = true;
        self.changed.notify_all();
    }

    /// Runs the thread that prepares and frees segments, until the pool is closed.
    pub fn run(&self) {
        let mut state = self.state.lock();
        loop {
            if state.free.len() > state.free_max
                && let Some(path) = state.free.pop()
            {
                drop(state);
                self.remove(&path);
                state = self.state.lock();
            } else if let Some(segment) = state.discarded.pop_front() {
                let keep = state.free.len() < state.free_max;
                drop(state);
                let free = self.free(segment, keep);
                state = self.state.lock();
                state.free.extend(free);
            } else if state.closing {
                return;
            } else if let Some(sequence) = state.wanted.take() {
                let (free, follows) = (state.free.pop(), state.follows);
                if free.is_none() {
                    self.bytes
                        .fetch_add(u64::from(self.directory.segment_bytes), Ordering::Relaxed);
                }
                drop(state);
                let segment = self.directory.prepare(sequence, follows, free);
                if segment.is_err() {
                    self.bytes
                        .fetch_sub(u64::from(self.directory.segment_bytes), Ordering::Relaxed);
                }
                state = self.state.lock();
                state.ready = Some(segment);
                self.changed.notify_all();
            } else {
                state.is_idle = true;
                self.changed.notify_all();
                self.changed.wait(&mut state);
                state.is_idle = false;
            }
        }
    }

    /// Waits until the thread that prepares segments has done all its work.
    pub fn wait_until_idle(&self) {
        let mut state = self.state.lock();
        while !state.is_idle || state.wanted.is_some() || !state.discarded.is_empty() {
            self.changed.wait(&mut state);
        }
    }

    /// Removes a free file. After a failure, the file stays until the next start.
    fn remove(&self, path: &Path) {
        self.bytes
            .fetch_sub(u64::from(self.directory.segment_bytes), Ordering::Relaxed);
        if let Err(error) = self.directory.files.remove(path) {
            tracing::warn!(file = %path.display(), %error, "cannot remove a free log segment");
        }
    }

    /// Frees the file of a segment, and returns its path if it is kept for reuse. After a failure, the file stays until
    /// the next start.
    fn free(&self, segment: Arc<Segment>, keep: bool) -> Option<PathBuf> {
        let path = segment.path.clone();
        let standard =
            segment.bytes.load(Ordering::Relaxed) == u64::from(self.directory.segment_bytes);
        let freed = match Arc::try_unwrap(segment) {
            Ok(segment) => self.directory.discard(segment, keep && standard),
            // A reader still has the file open, so it cannot be reused. Unlink it: its space is freed when the reader
            // closes it.
            Err(_) => self.directory.files.remove(&path).map(|()| None),
        };
        match freed {
            Ok(free) => {
                if free.is_some() {
                    self.bytes
                        .fetch_add(u64::from(self.directory.segment_bytes), Ordering::Relaxed);
                }
                free
            }
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "cannot free a purged log segment");
                None
            }
        }
    }
}
