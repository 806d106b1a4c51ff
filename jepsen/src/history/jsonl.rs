//! Records and reads histories as JSON lines. A run writes this file while it runs, and the command `check` reads it.
//!
//! ```text
//! workers, nemesis ──▶ record ──▶ events in memory ─────────────▶ finish: the History
//!                        └──────▶ lines not yet written ──▶ flusher ──▶ history.jsonl
//! ```
//!
//! Guarantees:
//!
//! - Index and time are assigned under one lock, so indices, times and lines have the same order.
//! - Recording never waits for the disk. A background thread writes the buffered lines every [`FLUSH_INTERVAL`]. A
//!   killed harness loses at most that interval. Only the last line can be cut off, and [`read`] detects that.
//! - After a failed write, recording continues in memory, and [`Recorder::finish`] returns the error.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead, BufReader, Write},
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};

use super::{Event, FaultEvent, History, Kind, Phase, What};

/// How long an event may wait before it is written to the file.
pub const FLUSH_INTERVAL: Duration = Duration::from_millis(100);

/// The number of client events recorded so far, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of operations that were invoked.
    pub invoked: u64,
    /// The number of operations that took effect.
    pub ok: u64,
    /// The number of operations that did not take effect.
    pub fail: u64,
    /// The number of operations whose outcome is unknown.
    pub info: u64,
}

/// Records the history of a run in memory and in a file. All workers and the nemesis share it.
///
/// Dropping the recorder writes the buffered lines to the file.
pub struct Recorder {
    shared: Arc<Shared>,
    flusher: Mutex<Option<JoinHandle<()>>>,
}

struct Shared {
    started: Instant,
    /// This lock is held only to append an event in memory, never during I/O.
    log: Mutex<Log>,
    /// This lock is held while writing the file. It is taken before `log`, so that lines reach the file in order.
    output: Mutex<Output>,
    /// Set once, to stop the thread that writes the file.
    stopped: Mutex<bool>,
    wake: Condvar,
}

#[derive(Default)]
struct Log {
    events: Vec<Event>,
    /// The index of the next event. It differs from the length of `events` after `finish` has taken them.
    next: u64,
    /// Lines that are not in the file yet.
    pending: Vec<u8>,
    counts: Counts,
    /// The last event of each active fault, by fault number.
    faults: BTreeMap<u64, FaultEvent>,
    finished: bool,
}

struct Output {
    file: File,
    /// The first write error. Nothing more is written after an error.
    error: Option<io::Error>,
}

impl Recorder {
    /// Creates the file, which must not exist, and starts the clock of the run.
    ///
    /// # Errors
    ///
    /// Fails if the file exists or cannot be created, or if the writer thread cannot start.
    pub fn create(path: &Path) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            started: Instant::now(),
            log: Mutex::default(),
            output: Mutex::new(Output {
                file: File::create_new(path)?,
                error: None,
            }),
            stopped: Mutex::new(false),
            wake: Condvar::new(),
        });
        let flusher = std::thread::Builder::new()
            .name("history".to_owned())
            .spawn({
                let shared = Arc::clone(&shared);
                move || shared.flush_until_stopped()
            })?;
        Ok(Self {
            shared,
            flusher: Mutex::new(Some(flusher)),
        })
    }

    /// Appends an event and returns its index. After [`Recorder::finish`], the event is dropped and the index is
    /// unused.
    pub fn record(&self, what: What) -> u64 {
        // Serialize the event before taking the lock, because that is the expensive part. Index and time are prepended
        // under the lock. The result equals serde's output for the whole `Event`.
        let json = serde_json::to_vec(&what).expect("events have only strings for keys");
        let mut log = self.shared.log.lock();
        let index = log.next;
        log.next += 1;
        if log.finished {
            return index;
        }
        let time = u64::try_from(self.shared.started.elapsed().as_nanos())
            .expect("a run lasts less than 584 years");
        write!(log.pending, "{{\"index\":{index},\"time\":{time},")
            .expect("writing to a vector cannot fail");
        log.pending.extend_from_slice(&json[1..]);
        log.pending.push(b'\n');
        match &what {
            What::Client(client) => match client.kind {
                Kind::Invoke => log.counts.invoked += 1,
                Kind::Ok => log.counts.ok += 1,
                Kind::Fail => log.counts.fail += 1,
                Kind::Info => log.counts.info += 1,
            },
            What::Fault(fault) => match fault.phase {
                Phase::Begin | Phase::Broken | Phase::Heal => {
                    log.faults.insert(fault.fault, fault.clone());
                }
                Phase::Seen | Phase::Unseen | Phase::Disproved => {}
                Phase::Skipped | Phase::Healed | Phase::Error => {
                    log.faults.remove(&fault.fault);
                }
            },
        }
        log.events.push(Event { index, time, what });
        index
    }

    /// Returns the time since the run began.
    pub fn elapsed(&self) -> Duration {
        self.shared.started.elapsed()
    }

    /// Returns the number of client events so far, by kind.
    pub fn counts(&self) -> Counts {
        self.shared.log.lock().counts
    }

    /// Calls `inspect` with the events so far. Recording blocks until it returns.
    pub fn with_events<T>(&self, inspect: impl FnOnce(&[Event]) -> T) -> T {
        inspect(&self.shared.log.lock().events)
    }

    /// Returns the last event of each active fault, sorted by fault number.
    pub fn present_faults(&self) -> Vec<FaultEvent> {
        self.shared.log.lock().faults.values().cloned().collect()
    }

    /// Writes and syncs the buffered lines, and returns the history. A second call returns an empty history.
    ///
    /// # Errors
    ///
    /// Returns the first error in writing the file. The file is then incomplete.
    pub fn finish(&self) -> io::Result<History> {
        let events = {
            let mut log = self.shared.log.lock();
            log.finished = true;
            std::mem::take(&mut log.events)
        };
        self.stop();
        let mut output = self.shared.output.lock();
        match output.error.take() {
            Some(error) => Err(error),
            None => output.file.sync_data().map(|()| History { events }),
        }
    }

    fn stop(&self) {
        *self.shared.stopped.lock() = true;
        self.shared.wake.notify_all();
        let flusher = self.flusher.lock().take();
        if let Some(flusher) = flusher
            && flusher.join().is_err()
        {
            self.shared.output.lock().error = Some(io::Error::other("the flusher panicked"));
        }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn flush_until_stopped(&self) {
        let mut stopped = self.stopped.lock();
        while !*stopped {
            self.wake.wait_for(&mut stopped, FLUSH_INTERVAL);
            parking_lot::MutexGuard::unlocked(&mut stopped, || self.flush());
        }
        drop(stopped);
        self.flush();
    }

    fn flush(&self) {
        let mut output = self.output.lock();
        let pending = std::mem::take(&mut self.log.lock().pending);
        if output.error.is_none()
            && let Err(error) = output.file.write_all(&pending)
        {
            output.error = Some(error);
        }
    }
}

/// Why a history cannot be read. Lines are counted from 1.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file cannot be opened or read.
    #[error("cannot read {path}: {source}")]
    Io {
        /// The path of the history file.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The file contains no events.
    #[error("{path}: the history is empty")]
    Empty {
        /// The path of the history file.
        path: PathBuf,
    },
    /// A line is not a valid JSON event.
    #[error("{path}, line {line}: not an event of a history: {source}")]
    Json {
        /// The path of the history file.
        path: PathBuf,
        /// The number of the invalid line, starting at 1.
        line: u64,
        /// The parser's error, which includes the column.
        source: serde_json::Error,
    },
    /// An event is missing or duplicated: a line has an unexpected index.
    #[error("{path}, line {line}: found event {found}, expected event {expected}")]
    Index {
        /// The path of the history file.
        path: PathBuf,
        /// The number of the line with the wrong index, starting at 1.
        line: u64,
        /// The event index that this line should have.
        expected: u64,
        /// The event index that this line has.
        found: u64,
    },
    /// The file ends in the middle of a line, because the run that wrote it was aborted.
    #[error(
        "{path}: the history is truncated at line {line}; {complete} complete events precede it"
    )]
    Truncated {
        /// The path of the history file.
        path: PathBuf,
        /// The number of the incomplete line, starting at 1.
        line: u64,
        /// The number of events before the incomplete line. [`read_prefix`] returns these events.
        complete: u64,
    },
}

/// Reads a complete history from a file.
///
/// # Errors
///
/// See [`ReadError`]. This function cannot detect a file that was cut off between two lines. To detect that, compare
/// the number of events with `results.json`.
pub fn read(path: &Path) -> Result<History, ReadError> {
    let (history, cut) = read_prefix(path)?;
    match cut {
        None => Ok(history),
        Some(line) => Err(ReadError::Truncated {
            path: path.to_owned(),
            line,
            complete: history.events.len() as u64,
        }),
    }
}

/// Reads a history whose last line may be cut off. Also returns the number of that line, if it is cut off. Operations
/// without a completion have an unknown outcome.
///
/// # Errors
///
/// See [`ReadError`]. Returns [`ReadError::Truncated`] only if the first line is cut off.
pub fn read_prefix(path: &Path) -> Result<(History, Option<u64>), ReadError> {
    let io = |source| ReadError::Io {
        path: path.to_owned(),
        source,
    };
    let mut file = BufReader::new(File::open(path).map_err(io)?);
    let mut events: Vec<Event> = Vec::new();
    let mut text = Vec::new();
    for line in 1.. {
        text.clear();
        if file.read_until(b'\n', &mut text).map_err(io)? == 0 {
            break;
        }
        let event: Event = match serde_json::from_slice(&text) {
            Ok(event) => event,
            Err(_) if text.last() != Some(&b'\n') => {
                if events.is_empty() {
                    return Err(ReadError::Truncated {
                        path: path.to_owned(),
                        line,
                        complete: 0,
                    });
                }
                return Ok((History { events }, Some(line)));
            }
            Err(source) => {
                return Err(ReadError::Json {
                    path: path.to_owned(),
                    line,
                    source,
                });
            }
        };
        let expected = events.len() as u64;
        if event.index != expected {
            return Err(ReadError::Index {
                path: path.to_owned(),
                line,
                expected,
                found: event.index,
            });
        }
        events.push(event);
    }
    if events.is_empty() {
        return Err(ReadError::Empty {
            path: path.to_owned(),
        });
    }
    Ok((History { events }, None))
}

#[cfg(test)]
mod tests;
