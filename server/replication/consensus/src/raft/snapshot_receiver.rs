//! Receives a snapshot: writes its chunks to a spool file, then installs it.
//!
//! The installation continues if the stream breaks. The sender then opens another stream for the same snapshot and
//! waits for the same installation. While that makes progress, the receiver keeps acknowledging the last chunk. Its
//! final acknowledgement reports that the snapshot is installed.

use std::{path::PathBuf, sync::Arc, time::Instant};

use futures_util::StreamExt;
use holdfast_host::disk_space::DiskSpace;
use holdfast_proto::peer;
use holdfast_store::{
    snapshot_file::{SnapshotFile, SnapshotFileError},
    state::StateStore,
};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{
    RaftGroup,
    codec::{DecodeError, vote_from_wire, vote_to_wire},
    snapshot::{InstallProgress, SnapshotData},
    state_machine::decode_applied,
    transport::BoxStream,
};
use crate::limits;

/// Why a snapshot was not received.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// A message cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// A chunk was corrupted in transit.
    #[error("the checksum of chunk {0} does not match")]
    Damaged(u64),
    /// The sender stopped before the last chunk. The received chunks are kept, so that the transfer can resume.
    #[error("the sender stopped after chunk {0}")]
    Incomplete(u64),
    /// Writing the spool file failed, because of a disk error or a chunk that is out of order.
    #[error("spooling the snapshot: {0}")]
    Spool(#[from] SnapshotFileError),
    /// The snapshot ends before the log begins.
    #[error("the snapshot is at index {index}, the log begins after {index_min}")]
    TooOld {
        /// Applied index of the snapshot.
        index: u64,
        /// Last index that the log has purged.
        index_min: u64,
    },
    /// The snapshot would fill the disk, which would stop the whole node. The received chunks are removed.
    #[error(
        "not enough disk space for a snapshot of at least {0} bytes; it is sent again when there is space"
    )]
    NoSpace(u64),
    /// The snapshot could not be loaded into the state store.
    #[error("loading the snapshot: {0}")]
    Load(std::io::Error),
    /// The group has stopped on this node.
    #[error("the group has stopped on this node: {0}")]
    Stopped(String),
    /// A later leader has begun to send a snapshot.
    #[error("a later leader sends a snapshot")]
    Overtaken,
    /// The group was dropped or the node is stopping, so the snapshot is no longer needed.
    #[error("the group is no longer needed on this node")]
    GivenUp,
}

impl RaftGroup {
    /// Receives a snapshot, or the rest of an interrupted one, and installs it. Sends the number of the next needed
    /// chunk to `acks`: at the start, and whenever a chunk has reached the disk.
    pub async fn receive_snapshot(
        &self,
        header: peer::SnapshotHeader,
        mut chunks: BoxStream<peer::SnapshotChunk>,
        acks: mpsc::Sender<peer::SnapshotAck>,
    ) -> Result<(), ReceiveError> {
        let vote = vote_from_wire(header.vote)?;
        // Refuse an undecodable snapshot header before any chunk is transferred.
        decode_applied(&header.applied_record)?;
        let id = header.snapshot_id;
        let term = vote.leader_id.term;
        self.snapshot_term
            .send_modify(|highest| *highest = term.max(*highest));
        // One transfer at a time: a sender that reconnects waits for its old stream to end.
        let lock = self.receiving.lock();
        let mut received = self
            .with_repeated_acks(&id, header.chunks, &acks, lock)
            .await;
        if let Some(received) = received.as_ref().filter(|received| received.id == id) {
            return send_ack(&acks, received.ack).await;
        }
        let path = self.spool_path();
        let spool_id = id.clone();
        *self.spooled_at.lock() = Some(self.applied_index());
        let mut spool = blocking(move || SnapshotFile::open_or_resume(&path, &spool_id)).await?;
        send_ack(&acks, due(spool.next_seq())).await?;
        if header.chunks == 0 || header.chunks != spool.next_seq() {
            let given_up = self.until_transfer_is_useless(term);
            spool =
                spool_chunks(spool, &mut chunks, Some(&acks), &self.disk_space, given_up).await?;
        }
        let spool = fitting(spool, &self.disk_space)?;
        let chunks = spool.next_seq();
        let progress = Arc::new(InstallProgress::default());
        *self.installing.0.lock() = Some((id.clone(), progress.clone()));
        let install = self.install(vote, spool, header.applied_record, progress);
        let answer = self.with_repeated_acks(&id, chunks, &acks, install).await;
        *self.installing.0.lock() = None;
        let ack = peer::SnapshotAck {
            next_seq: chunks,
            vote: Some(vote_to_wire(&answer?)),
            done: true,
        };
        // Record the result before sending it, because a disconnected sender may come back to ask for it.
        *received = Some(Received { id, ack });
        send_ack(&acks, ack).await
    }

    /// Waits until the transfer from the leader of `term` must end. The connection of a lost leader can stay open for long,
    /// and its successor may need this replica for a quorum.
    async fn until_transfer_is_useless(&self, term: u64) -> ReceiveError {
        let mut highest = self.snapshot_term.subscribe();
        tokio::select! {
            why = self.has_stopped() => ReceiveError::Stopped(why),
            _ = highest.wait_for(|highest| *highest > term) => ReceiveError::Overtaken,
        }
    }

    fn spool_path(&self) -> PathBuf {
        self.incoming_dir.join(format!("group-{}.spool", self.id))
    }

    fn applied_index(&self) -> u64 {
        self.shared.read().0.index.unwrap_or(0)
    }

    /// Removes the spool file of an interrupted snapshot once the group has advanced without it. No sender resumes such
    /// a transfer.
    pub async fn remove_abandoned_spool(&self) {
        let spooled_at = *self.spooled_at.lock();
        if spooled_at.is_none_or(|index| self.applied_index() <= index) {
            return;
        }
        // Keep the spool file while a transfer is using it.
        let Ok(_receiving) = self.receiving.try_lock() else {
            return;
        };
        *self.spooled_at.lock() = None;
        let path = self.spool_path();
        let removed = holdfast_host::task::spawn_blocking(move || std::fs::remove_file(path)).await;
        if let Ok(Ok(())) = removed {
            tracing::info!(group = self.id, "removed an incomplete snapshot");
        }
    }

    /// Waits for `done`. While the installation of snapshot `id` makes progress, acknowledges all its `chunks` again at
    /// intervals, so that the sender does not time out. Sends nothing for a stalled installation or another snapshot.
    async fn with_repeated_acks<T>(
        &self,
        id: &str,
        chunks: u64,
        acks: &mpsc::Sender<peer::SnapshotAck>,
        done: impl Future<Output = T>,
    ) -> T {
        let mut done = std::pin::pin!(done);
        let every = self.snapshot_stall_max / ACKS_PER_TIMEOUT;
        let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + every, every);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut seen = (None, Instant::now());
        loop {
            tokio::select! {
                done = &mut done => return done,
                _ = ticks.tick() => {
                    let steps = self.installing.steps(id);
                    if steps != seen.0 {
                        seen = (steps, Instant::now());
                    }
                    if steps.is_some() && seen.1.elapsed() < self.snapshot_stall_max {
                        // A failed send is harmless: the installation continues, and the sender reconnects.
                        let _ = acks.try_send(due(chunks));
                    }
                }
            }
        }
    }
}

/// How many acknowledgements the receiver sends within the sender's timeout while it installs a snapshot.
const ACKS_PER_TIMEOUT: u32 = 6;

/// The id of the snapshot that was installed last, and the final acknowledgement for its sender.
pub(super) struct Received {
    id: String,
    ack: peer::SnapshotAck,
}

/// The id and the progress of the snapshot that is being installed.
#[derive(Default)]
pub(super) struct Installing(Mutex<Option<(String, Arc<InstallProgress>)>>);

impl Installing {
    /// Returns the progress counter of snapshot `id`, if it is being installed.
    fn steps(&self, id: &str) -> Option<u64> {
        let installing = self.0.lock();
        let (_, progress) = installing.as_ref().filter(|(name, _)| name == id)?;
        Some(progress.steps())
    }
}

/// Returns whether a snapshot is small enough to use the disk's reserve. A node with a full disk must still receive
/// `system`, to learn which keyspaces were dropped to free space.
fn is_small(spool: &SnapshotFile) -> bool {
    spool.bytes() <= limits::LOAD_BYTES_MAX
}

/// Returns the spool file if the disk has space to load it. Otherwise removes the file and fails.
fn fitting(spool: SnapshotFile, disk_space: &DiskSpace) -> Result<SnapshotFile, ReceiveError> {
    let bytes = spool.bytes();
    if is_small(&spool) || disk_space.fits(bytes) {
        return Ok(spool);
    }
    spool.remove()?;
    Err(ReceiveError::NoSpace(bytes))
}

/// Restores the lost state of a group from a peer's snapshot, and returns its applied index. The snapshot must reach
/// `index_min`, where the local log begins. Fails if `given_up` resolves before the last chunk has arrived.
pub async fn restore_state(
    store: Arc<StateStore>,
    spool_path: PathBuf,
    mut chunks: BoxStream<peer::SnapshotChunk>,
    index_min: u64,
    disk_space: &DiskSpace,
    given_up: impl Future<Output = ()>,
) -> Result<u64, ReceiveError> {
    let mut given_up = std::pin::pin!(given_up);
    let first = tokio::select! {
        biased;
        () = &mut given_up => return Err(ReceiveError::GivenUp),
        first = chunks.next() => first,
    };
    let header = first.and_then(|first| first.header);
    let header = header.ok_or(ReceiveError::Incomplete(0))?;
    let applied = decode_applied(&header.applied_record)?;
    let index = applied.applied.map_or(0, |id| id.index);
    if index < index_min {
        return Err(ReceiveError::TooOld { index, index_min });
    }
    let id = header.snapshot_id;
    let spool = blocking(move || SnapshotFile::open_or_resume(&spool_path, &id)).await?;
    let given_up = async {
        given_up.await;
        ReceiveError::GivenUp
    };
    let spool = spool_chunks(spool, &mut chunks, None, disk_space, given_up).await?;
    let spool = fitting(spool, disk_space)?;
    let data = SnapshotData::Spooled {
        spool,
        applied_record: header.applied_record,
        progress: Arc::default(),
    };
    let loaded = holdfast_host::task::spawn_blocking(move || -> std::io::Result<()> {
        let replacement = data.load(&store, index)?;
        replacement.commit().map_err(std::io::Error::other)?.show();
        Ok(())
    });
    match loaded.await {
        Ok(loaded) => loaded.map_err(ReceiveError::Load)?,
        Err(e) => std::panic::resume_unwind(e.into_panic()),
    };
    Ok(index)
}

fn due(next_seq: u64) -> peer::SnapshotAck {
    peer::SnapshotAck {
        next_seq,
        ..Default::default()
    }
}

async fn send_ack(
    acks: &mpsc::Sender<peer::SnapshotAck>,
    ack: peer::SnapshotAck,
) -> Result<(), ReceiveError> {
    let next_seq = ack.next_seq;
    let sent = acks.send(ack).await;
    sent.map_err(|_| ReceiveError::Incomplete(next_seq))
}

/// Writes all chunks to the spool file, and acknowledges each to `acks`. If `given_up` resolves, fails with its error
/// between two chunks.
async fn spool_chunks(
    mut spool: SnapshotFile,
    chunks: &mut BoxStream<peer::SnapshotChunk>,
    acks: Option<&mpsc::Sender<peer::SnapshotAck>>,
    disk_space: &DiskSpace,
    given_up: impl Future<Output = ReceiveError>,
) -> Result<SnapshotFile, ReceiveError> {
    let mut given_up = std::pin::pin!(given_up);
    loop {
        let chunk = tokio::select! {
            biased;
            why = &mut given_up => return Err(why),
            chunk = chunks.next() => chunk,
        };
        let Some(chunk) = chunk else {
            return Err(ReceiveError::Incomplete(spool.next_seq()));
        };
        if crc32c::crc32c(&chunk.data) != chunk.crc32c {
            return Err(ReceiveError::Damaged(chunk.seq));
        }
        if disk_space.is_short() && !is_small(&spool) {
            let bytes = spool.bytes();
            spool.remove()?;
            return Err(ReceiveError::NoSpace(bytes));
        }
        let last = chunk.last;
        spool = blocking(move || {
            spool.append(chunk.seq, &chunk.data)?;
            spool.sync()?;
            Ok(spool)
        })
        .await?;
        if let Some(acks) = acks {
            tokio::select! {
                biased;
                why = &mut given_up => return Err(why),
                sent = send_ack(acks, due(spool.next_seq())) => sent?,
            }
        }
        if last {
            return Ok(spool);
        }
    }
}

/// Runs disk I/O on a blocking thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotFileError> + Send + 'static,
) -> Result<T, SnapshotFileError> {
    match holdfast_host::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(e) => std::panic::resume_unwind(e.into_panic()),
    }
}
