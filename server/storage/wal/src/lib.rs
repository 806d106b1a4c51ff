//! The Raft log of a node. All its groups share the log, and it is the node's only write-ahead log.
//!
//! A node may host many Raft groups. Each must sync its entries and votes before it answers. With a shared log, one
//! `fdatasync` serves all of them.
//!
//! ```text
//!   group 1 ─ append, vote ─┐                         ┌─ segment 7 ─┬─ segment 8 ─┬─ segment 9 ─┐
//!   group 2 ─ append ───────┼─▶ queue ─▶ writer ────▶ │   (full)    │   (full)    │  (active) ▶ │  10 is
//!   group 3 ─ purge ────────┘   bounded  one write,   └─────────────┴─────────────┴─────────────┘  prepared
//!      ▲  │                              one fdatasync            │ nothing live: reused
//!      │  └─ entries readable at once    then callbacks           ▼
//!      └────────────────── Done, in order ───┘                 free files
//! ```
//!
//! # Guarantees
//!
//! - A change whose [`Done`] received `Ok` survives a crash of the process and a power cut.
//! - After a crash, the log is a prefix of the accepted changes, in each group's order. Nothing is invented, and no
//!   data from an earlier use of a file comes back.
//! - Damage to synced data is an error that names the file and offset. It is never skipped. A torn tail, which a
//!   crash leaves and which was never acknowledged, is cut off and reported.
//! - The first failed write or sync stops the log. Every later call gets that error, nothing is retried, and
//!   [`Log::failed`] resolves. After a failed `fdatasync`, the kernel may drop the bytes and report the next sync as
//!   a success. Only a restart makes them safe: it writes again what it can verify.
//! - Space is freed in whole segments. [`Log::relocate`] relocates the few live entries of an otherwise dead segment.
//!   This changes only their location.
//! - Dropping a group is immediate, atomic and permanent. None of its records is read again, and its id is refused
//!   for the life of the log.
//! - Memory is bounded. [`LogOptions`] bounds the queue and the entries cached for readers. Each live entry takes
//!   another 16 bytes. Callers bound the live entries by purging.
//!
//! # Assumptions about the disk
//!
//! - Writes that an `fdatasync` covered stay as written.
//! - Before that, each 512-byte sector of a write is either old or new, in any order, but never a mixture.
//! - Sectors outside a write keep their content.
//! - A file name is durable once its directory is synced.
//!
//! The log does not assume that writes reach the disk in order, or that file sizes and names reach it before a sync.
//!
//! # Torn writes and corruption
//!
//! Records are written in numbered batches, with one write each. Only a batch that no sync has covered can be torn.
//! So every batch names the last batch that was synced when it was written. On opening, let *b* be the first batch
//! that is missing or invalid:
//!
//! - If a later valid batch header says that *b* or a later batch was synced, then *b* was once intact. This is
//!   **corruption**.
//! - Otherwise no acknowledged write has a number above *b*: an acknowledgement needs a sync, and the next write
//!   attests that sync. The log ends before *b*, cleanly or with a **torn tail**. Valid batches after a torn one are
//!   cut off too, because the same sync would have covered them all.
//!
//! One case looks exactly like a torn write: damage to the last synced batch before a later one is written. So the
//! log writes an empty batch that attests the sync. It does so after being idle for [`LogOptions::lazy_delay`], and
//! when it is closed.
//!
//! Each segment is fully synced before the next one begins, and the head of the next one says where it ends. Damage
//! in any segment but the last is therefore always corruption. So is a missing segment: the end of recovery finds its
//! live entries missing. A missing last segment is detected too. The next segment is prepared after the first sync of
//! the last one, and its header names the last one.
//!
//! After a torn tail, the rest of the segment is overwritten with zeros and synced before any append. So data that
//! was cut off cannot become valid after a new batch. A body checksum in the batch header detects a mix of old and
//! new sectors. Opening also rewrites and syncs the used part of the last segment, because the previous process may
//! have died before or during its last sync.
//!
//! `format.rs` describes the byte layout. `salvage.rs` reads a corrupt log for a recovery of the cluster.

mod dropped_groups;
mod entry;
mod error;
pub mod files;
mod format;
mod group_log;
mod group_view;
pub mod limits;
mod options;
mod queue;
mod read;
mod recovery;
mod relocate;
mod replay;
mod salvage;
mod segment;
mod segment_scan;
mod shared;
mod stepped;
mod write_back;
mod writer;
mod written_state;

#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use parking_lot::{Mutex, RwLock};
use tokio::sync::{oneshot, watch};

pub use dropped_groups::DroppedGroups;
pub use entry::GroupState;
pub use entry::{Done, Entry, LogPos};
pub use error::{Failure, GroupDropped, OpenError};
pub use group_log::GroupLog;
pub use options::LogOptions;
pub use options::{GroupStats, LogStats};
pub use recovery::Recovery;
pub use relocate::Held;
pub use relocate::SegmentUse;
pub use salvage::Salvage;
pub use stepped::SteppedWriter;

use group_view::{Group, GroupView};
use queue::Queue;
use shared::{Counters, Groups, Shared};
use writer::Writer;

/// The background threads of a log. Dropping the last handle closes the log and joins them.
struct Threads {
    shared: Arc<Shared>,
    handles: Mutex<Vec<JoinHandle<()>>>,
}

impl Threads {
    /// Finishes the queued commands and joins the threads. The writer stops first, because it may wait for a segment.
    /// The thread that prepares segments stops after it.
    fn close(&self) {
        self.shared.queue.close();
        for handle in self.handles.lock().drain(..) {
            // A callback on the writer thread may drop the last handle, and a thread cannot join itself.
            if handle.thread().id() != thread::current().id() && handle.join().is_err() {
                tracing::error!("a thread of the log panicked");
            }
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.close();
    }
}

/// The log of a node. Clones share it.
#[derive(Clone)]
pub struct Log {
    shared: Arc<Shared>,
    threads: Arc<Threads>,
}

impl Log {
    /// Opens or creates the log in `dir`, and reports what recovery found. Blocks while it reads all segments.
    ///
    /// The caller must ensure that the directory is not opened twice.
    pub fn open(
        dir: &Path,
        options: LogOptions,
        files: Arc<dyn files::Files>,
    ) -> Result<(Log, Recovery), OpenError> {
        let (log, tail, report) = Self::recover(dir, options, files)?;
        log.start_thread(dir, "log-writer", |shared| run_writer(shared, tail))?;
        log.start_preparing_segments(dir)?;
        Ok((log, report))
    }

    /// Opens the log without starting its threads.
    fn recover(
        dir: &Path,
        options: LogOptions,
        files: Arc<dyn files::Files>,
    ) -> Result<(Log, writer::Tail, Recovery), OpenError> {
        options.check()?;
        let recovered = recovery::recover(dir, &options, files)?;
        let shared = Arc::new(Shared {
            queue: Queue::new(options.queue_items, options.queue_bytes),
            segment_pool: recovered.segment_pool,
            segments: RwLock::new(recovered.segments),
            groups: RwLock::new(Groups {
                known: recovered.groups,
                dropped: recovered.tail.dropped.clone(),
            }),
            cached_bytes: AtomicU64::new(0),
            tickets: AtomicU64::new(1),
            failure: watch::Sender::new(None),
            counters: Counters::default(),
            options,
        });
        if recovered.tail.next_batch > 1 {
            shared.segment_pool.want(
                recovered.tail.next_segment,
                recovered.tail.active.sequence(),
            );
        }
        let threads = Arc::new(Threads {
            shared: shared.clone(),
            handles: Mutex::default(),
        });
        Ok((Log { shared, threads }, recovered.tail, recovered.report))
    }

    fn start_preparing_segments(&self, dir: &Path) -> Result<(), OpenError> {
        self.start_thread(dir, "log-segments", |shared| shared.segment_pool.run())
    }

    fn start_thread(
        &self,
        dir: &Path,
        name: &str,
        body: impl FnOnce(&Arc<Shared>) + Send + 'static,
    ) -> Result<(), OpenError> {
        let (thread, shared) = (
            thread::Builder::new().name(name.to_owned()),
            self.shared.clone(),
        );
        let thread = thread.spawn(move || body(&shared));
        let thread = thread.map_err(OpenError::io(dir, "start a thread for"))?;
        self.threads.handles.lock().push(thread);
        Ok(())
    }

    /// Returns the id of the log in `dir`, if there is one. The id is random and set at creation. Changes nothing.
    pub fn stored_id(dir: &Path, files: &dyn files::Files) -> Result<Option<u64>, OpenError> {
        recovery::stored_id(dir, files)
    }

    /// Verifies the log in `dir` as opening does, but changes nothing. If there is no log, the report says `created`.
    pub fn verify(dir: &Path) -> Result<Recovery, OpenError> {
        recovery::verify(dir)
    }

    /// Ends the closed log in `dir` with the valid start of the segment `last`, which was being written when a copy
    /// began. What follows goes into the directory `aside`. Does nothing if that segment is gone.
    pub fn end_with_copy(dir: &Path, last: u64, aside: &Path) -> io::Result<()> {
        write_back::end_with_copy(dir, last, aside)
    }

    /// Returns the number of the segment that is being written.
    pub fn last_segment(&self) -> u64 {
        let segments = self.shared.segments.read();
        segments.last_key_value().map_or(0, |(number, _)| *number)
    }

    /// Returns the log of one group. The first call with an id creates the group. The id must not be 0.
    pub fn group(&self, id: u64) -> Result<GroupLog, GroupDropped> {
        assert_ne!(id, 0, "group 0 stands for the log itself");
        let known = self.shared.groups.read().known.get(&id).cloned();
        let group = match known {
            Some(group) => group,
            None => {
                let mut groups = self.shared.groups.write();
                if groups.dropped.contains(id) {
                    return Err(GroupDropped { group: id });
                }
                let fresh = || {
                    Arc::new(Group {
                        id,
                        view: Mutex::new(GroupView::default()),
                    })
                };
                groups.known.entry(id).or_insert_with(fresh).clone()
            }
        };
        Ok(GroupLog {
            group,
            log: self.clone(),
        })
    }

    /// Returns the ids of the groups in the log in ascending order, without dropped groups.
    pub fn groups(&self) -> Vec<u64> {
        let groups = self.shared.groups.read();
        let mut ids: Vec<u64> = groups.known.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Returns the ids of all groups that were ever dropped.
    pub fn dropped(&self) -> DroppedGroups {
        self.shared.groups.read().dropped.clone()
    }

    /// Drops a group. Its records are dead at once, and the drop is durable when this returns.
    ///
    /// The id is refused from then on, also after a restart. Remaining handles of the group refuse every call. An id
    /// that was never used can be dropped too. Dropping an id twice is an error.
    pub async fn drop_group(&self, id: u64) -> io::Result<()> {
        let group = self.group(id)?;
        let (tx, dropped) = oneshot::channel();
        // Ignore a send error: the group is dropped even if the caller has stopped waiting.
        let done = Box::new(move |result| drop(tx.send(result)));
        group.drop_group(done).await?;
        dropped.await.unwrap_or_else(|_| Err(queue::closed()))
    }

    /// Returns the size of all files of the log, including prepared and free ones. Takes no lock of a group.
    pub fn disk_bytes(&self) -> u64 {
        let segments = self.shared.segments.read();
        let used = segments.values().map(|s| s.bytes.load(Ordering::Relaxed));
        used.sum::<u64>() + self.shared.segment_pool.bytes()
    }

    /// Returns the path of a segment in use that was deleted, replaced or truncated, if there is one. Blocks on I/O.
    pub fn lost_file(&self) -> Option<PathBuf> {
        let in_use = |sequence| self.shared.segments.read().get(&sequence).cloned();
        let sequences: Vec<u64> = self.shared.segments.read().keys().copied().collect();
        let lost = sequences.into_iter().filter_map(in_use).find(|segment| {
            let bytes = segment.bytes.load(Ordering::Relaxed);
            let is_lost = segment.file.is_lost(&segment.path)
                || segment.file.len().is_ok_and(|len| len < bytes);
            // The log itself may have freed the segment during this check for lost files.
            is_lost && in_use(segment.sequence()).is_some()
        });
        lost.map(|segment| segment.path.clone())
    }

    /// Sets how many files of purged segments are kept for reuse. Further files are deleted, which frees their space.
    pub fn keep_free_segments(&self, free_max: usize) {
        self.shared.segment_pool.keep_free(free_max);
    }

    /// Waits until a write or sync fails. The node must then stop. Without a failure it never returns, even after a
    /// close.
    pub async fn failed(&self) -> Failure {
        let mut failure = self.shared.failure.subscribe();
        let failed = match failure.wait_for(Option::is_some).await {
            Ok(failed) => failed.clone(),
            Err(_) => None,
        };
        match failed {
            Some(failure) => failure,
            None => std::future::pending().await,
        }
    }

    /// Returns the failure that stopped the log, if there was one.
    pub fn failure(&self) -> Option<Failure> {
        self.shared.failure.borrow().clone()
    }

    /// Writes the queued commands, records that the last batch was synced so that later damage is detected, and stops
    /// the threads. Blocks.
    ///
    /// Later calls of any handle fail. Dropping the last handle also closes the log.
    pub fn close(&self) {
        self.threads.close();
    }

    /// Returns the sizes and counters of the log and of each group.
    pub fn stats(&self) -> LogStats {
        let shared = &self.shared;
        let mut stats = LogStats {
            cached_bytes: shared.cached_bytes.load(Ordering::Relaxed),
            batches: shared.counters.batches.load(Ordering::Relaxed),
            syncs: shared.counters.syncs.load(Ordering::Relaxed),
            written_bytes: shared.counters.written_bytes.load(Ordering::Relaxed),
            ..LogStats::default()
        };
        for group in self.known_groups() {
            let view = group.view.lock();
            let range = view.range();
            stats.groups.push(GroupStats {
                group: group.id,
                range: (!range.is_empty()).then(|| (range.start, range.end - 1)),
                live_bytes: view.live_bytes(),
            });
        }
        stats.segments = shared.segments.read().len();
        stats.disk_bytes = self.disk_bytes();
        stats
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log")
            .field("groups", &self.groups())
            .finish_non_exhaustive()
    }
}

/// Runs the writer thread. However the writer ends, even by a panic, every pending callback is called.
fn run_writer(shared: &Arc<Shared>, tail: writer::Tail) {
    let mut writer = Writer::new(shared.clone(), tail);
    let outcome = catch_unwind(AssertUnwindSafe(|| writer.run())).unwrap_or_else(|_| {
        Err(Failure::new(
            "the writer panicked",
            &io::Error::other("see the panic message"),
        ))
    });
    let failure = match outcome {
        Ok(()) => Failure::closed(),
        Err(failure) => {
            tracing::error!(%failure, "the raft log failed");
            shared.failure.send_replace(Some(failure.clone()));
            failure
        }
    };
    end_writing(shared, &mut writer, &failure);
}

/// Fails all pending and later commands with `failure`.
fn end_writing(shared: &Shared, writer: &mut Writer, failure: &Failure) {
    // Close the queue before calling the callbacks, so that a caller who sees the failure cannot submit more. The order
    // is: commands in the batch, commands taken from the queue, commands still queued.
    shared.queue.refuse(failure);
    for done in writer.unanswered() {
        done.finish(Err(failure.to_io()));
    }
    for command in shared.queue.drain() {
        command.done.finish(Err(failure.to_io()));
    }
    shared.segment_pool.close();
}
