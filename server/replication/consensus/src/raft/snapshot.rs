//! Sends a snapshot: a scan at one revision, in checksummed chunks. An interrupted transfer resumes.
//!
//! ```text
//!  sender                                         receiver
//!  LiveSnapshot ── reader thread ─▶ chunks ─▶ ┐
//!     unversioned records (copied)            │ gRPC stream, own channel
//!     versions at the pinned revision         │
//!                    window of unacknowledged ◀─ acks ── SpoolFile (fsynced) ── replaces the state
//! ```
//!
//! The sender keeps each chunk until the receiver reports it on disk. After a broken connection, the next stream
//! opens with only the header. The receiver answers with the next chunk that it needs, and the sender continues
//! there. The transfer restarts only if the receiver has forgotten it.
//!
//! Installing can take longer than the timeout for a silent receiver. So the receiver repeats its last
//! acknowledgement while it makes progress. A stream for the same snapshot that opens during or after the
//! installation gets the same answers.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::StreamExt;
use holdfast_mvcc as mvcc;
use holdfast_planted::planted;
use holdfast_proto::{peer, snapshot as wire};
use holdfast_store::{
    snapshot_file::{SnapshotFile, SnapshotFileError},
    state::{Replacement, Staged, StateError, StateStore, View},
};
use openraft::type_config::alias::SnapshotOf;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{
    codec::{DecodeError, log_id_to_wire, vote_from_wire, vote_to_wire},
    snapshot_rate::SnapshotRate,
    state_machine::Pin,
    transport::{PeerTransport, TransportError},
    type_config::{GroupId, NodeId, TypeConfig, Vote},
};
use crate::limits;

/// The source of a snapshot's data.
pub enum SnapshotData {
    /// The data is in this node's own store, and is read on demand.
    Live(Box<LiveSnapshot>),
    /// The snapshot has no data. It only marks the applied state as durable, which is enough to purge the log.
    Checkpoint,
    /// The snapshot was received completely from a peer, and is in a spool file.
    Spooled {
        /// The file that holds the received chunks.
        spool: SnapshotFile,
        /// The encoded applied position and membership of the snapshot.
        applied_record: Bytes,
        /// The progress of the installation.
        progress: Arc<InstallProgress>,
    },
    /// The snapshot was received from a peer and is loaded into the store, but has not replaced the current state yet.
    Staged(Staged),
}

/// The progress of a snapshot's installation: a counter that grows with each loaded chunk, and a flag to cancel it.
#[derive(Debug, Default)]
pub struct InstallProgress {
    steps: AtomicU64,
    cancelled: AtomicBool,
}

impl InstallProgress {
    fn step(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    /// Makes the load fail before its next chunk.
    pub(super) fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }
}

impl SnapshotData {
    /// Loads this snapshot into a new generation of the store, and removes its spool file. Blocks on the disk.
    pub(super) fn load(self, store: &StateStore, index: u64) -> io::Result<Replacement<'_>> {
        let loaded: Result<_, LoadError> = match self {
            Self::Checkpoint => return Err(io::Error::other("a checkpoint has no data")),
            Self::Staged(staged) => return staged.resume(store).map_err(io::Error::other),
            Self::Live(live) => store.load(|loader| {
                live.for_each_record(|key, value| {
                    let value = Some(value);
                    loader.write([mvcc::Write { key, value }])?;
                    Ok(())
                })?;
                loader.mark_applied(index, live.applied_record.clone());
                Ok(())
            }),
            Self::Spooled {
                spool,
                applied_record,
                progress,
            } => {
                let loaded = store.load(|loader| {
                for chunk in spool.chunks()? {
                    planted!(VoterBeforeCaughtUp => if store.applied_record().is_none() { break });
                    if progress.cancelled.load(Ordering::Relaxed) { return Err(LoadError::Cancelled); }
                    let chunk = wire::Chunk::decode(chunk?)
                        .map_err(|e| DecodeError::new("snapshot chunk", e))?;
                    loader.write(chunk.records.into_iter().map(|record| mvcc::Write {
                        key: record.key,
                        value: Some(record.value),
                    }))?;
                    progress.step();
                }
                loader.mark_applied(index, applied_record);
                Ok(())
              });
                progress.step();
                remove_spool(spool);
                loaded
            }
        };
        Ok(loaded?)
    }

    /// Returns whether the snapshot came from another node.
    pub(super) fn is_received(&self) -> bool {
        matches!(self, Self::Spooled { .. } | Self::Staged(_))
    }
}

/// Removes a spool that is no longer needed. Blocks on the disk.
pub(super) fn remove_spool(spool: SnapshotFile) {
    if let Err(error) = spool.remove() {
        tracing::warn!(%error, "cannot remove the spool file of a snapshot");
    }
}

/// Why a snapshot could not be loaded.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("its sender no longer leads, or the group has stopped")]
    Cancelled,
    #[error(transparent)]
    Store(#[from] StateError),
    #[error(transparent)]
    Spool(#[from] SnapshotFileError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Read(#[from] io::Error),
}

impl From<LoadError> for io::Error {
    fn from(e: LoadError) -> Self {
        Self::other(e)
    }
}

/// A consistent view of a group's state at one applied entry. Its pin keeps garbage collection from removing the
/// versions.
pub struct LiveSnapshot {
    pub(super) _pin: Pin,
    pub(super) revisions: mvcc::Revisions,
    pub(super) unversioned: Vec<(Bytes, Bytes)>,
    pub(super) applied_record: Bytes,
    pub(super) view: View,
}

impl LiveSnapshot {
    pub(super) fn applied_record(&self) -> &Bytes {
        &self.applied_record
    }

    /// Calls `each` for all records in key order, so that the receiver can write them as one sorted run.
    fn for_each_record(
        &self,
        mut each: impl FnMut(Bytes, Bytes) -> Result<(), LoadError>,
    ) -> Result<(), LoadError> {
        let mut unversioned = self.unversioned.iter().peekable();
        for record in mvcc::snapshot_versions(&self.view, self.revisions) {
            let (key, value) = record.map_err(io::Error::other)?;
            while let Some((key, value)) = unversioned.next_if(|(before, _)| *before < key) {
                each(key.clone(), value.clone())?;
            }
            each(key, value)?;
        }
        for (key, value) in unversioned {
            each(key.clone(), value.clone())?;
        }
        Ok(())
    }
}

/// Why a snapshot could not be sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error("reading the snapshot: {0}")]
    Read(#[from] io::Error),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(
        "node {to} has forgotten the transfer: it wants chunk {wanted}, but the sender is at chunk {kept}"
    )]
    Forgotten { to: NodeId, wanted: u64, kept: u64 },
}

/// The retry delays, the timeout and the rate limit of snapshot transfers.
#[derive(Clone)]
pub(super) struct Pace {
    /// The first delay before an interrupted transfer is resumed.
    pub pause: Duration,
    /// The longest delay before an interrupted transfer is resumed.
    pub pause_max: Duration,
    /// The timeout for the receiver's next acknowledgement.
    pub stall_max: Duration,
    /// The bandwidth limit that all transfers of the node share.
    pub rate: Arc<SnapshotRate>,
}

/// Sends a snapshot of this node's state to a peer, and waits until the peer has installed it. Returns the peer's vote.
/// An interrupted transfer resumes after a pause, which doubles with each attempt that made no progress. Calls
/// `on_progress` when the peer has stored more of it.
pub(super) async fn send(
    transport: &dyn PeerTransport,
    group_id: GroupId,
    to: NodeId,
    vote: Vote,
    snapshot: SnapshotOf<TypeConfig, SnapshotData>,
    pace: &Pace,
    on_progress: impl Fn() + Sync,
) -> Result<Vote, SendError> {
    let SnapshotData::Live(live) = snapshot.snapshot else {
        return Err(io::Error::other("only a snapshot of the local state can be sent").into());
    };
    let header = peer::SnapshotHeader {
        group_id,
        vote: Some(vote_to_wire(&vote)),
        last_log_id: snapshot.meta.last_log_id.as_ref().map(log_id_to_wire),
        applied_record: live.applied_record.clone(),
        snapshot_id: new_id(group_id),
        chunks: 0,
    };
    let mut transfer = Transfer {
        to,
        header,
        source: read_chunks(live, pace.rate.clone()),
        stall_max: pace.stall_max,
        made_progress: false,
        source_done: false,
        window: VecDeque::new(),
        next_seq: 0,
    };
    let mut failures = 0;
    let mut pause = pace.pause;
    loop {
        let attempted = transfer.attempt(transport, &on_progress).await;
        if std::mem::take(&mut transfer.made_progress) {
            (failures, pause) = (0, pace.pause);
        }
        match attempted {
            Err(SendError::Transport(e)) if failures < limits::SNAPSHOT_RESUMES_MAX => {
                failures += 1;
                if failures == 1 {
                    tracing::warn!(group = group_id, to, error = %e, "snapshot transfer broke off; resuming");
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(pace.pause_max);
            }
            done => return done,
        }
    }
}

/// The transfer of one snapshot to one peer.
///
/// - `window` holds the chunks that the peer has not acknowledged, in order, without gaps.
/// - `next_seq` is the number of the chunk that `source` gives next.
struct Transfer {
    to: NodeId,
    header: peer::SnapshotHeader,
    source: mpsc::Receiver<io::Result<peer::SnapshotChunk>>,
    stall_max: Duration,
    /// In the current attempt, the receiver has acknowledged new chunks or has reported that it is installing the
    /// snapshot.
    made_progress: bool,
    source_done: bool,
    window: VecDeque<peer::SnapshotChunk>,
    next_seq: u64,
}

impl Transfer {
    fn lost(&self, why: &str) -> SendError {
        SendError::Transport(TransportError::Lost {
            to: self.to,
            why: why.to_string(),
        })
    }

    /// Returns whether the peer has acknowledged all chunks.
    fn is_sent(&self) -> bool {
        self.source_done && self.window.is_empty()
    }

    fn acknowledged(&mut self, wanted: u64) -> Result<usize, SendError> {
        let before = self.window.len();
        while self.window.front().is_some_and(|chunk| chunk.seq < wanted) {
            self.window.pop_front();
        }
        let kept = self.window.front().map_or(self.next_seq, |chunk| chunk.seq);
        if kept != wanted {
            return Err(SendError::Forgotten {
                to: self.to,
                wanted,
                kept,
            });
        }
        Ok(before - self.window.len())
    }

    async fn attempt(
        &mut self,
        transport: &dyn PeerTransport,
        on_progress: &(dyn Fn() + Sync),
    ) -> Result<Vote, SendError> {
        let (tx, rx) = mpsc::channel(1);
        let opening = peer::SnapshotChunk {
            header: Some(self.header.clone()),
            ..Default::default()
        };
        // This cannot fail, because the channel is new and has capacity for one message.
        let _ = tx.try_send(opening);
        let mut acks = transport
            .snapshot(self.to, Box::pin(ReceiverStream::new(rx)))
            .await?;
        let mut sent = 0;
        let mut opened = false;
        loop {
            let unsent = opened.then(|| self.window.get(sent)).flatten().cloned();
            let wants_more = opened
                && unsent.is_none()
                && !self.source_done
                && self.window.len() < limits::SNAPSHOT_WINDOW_CHUNKS_MAX;
            tokio::select! {
                ack = tokio::time::timeout(self.stall_max, acks.next()) => {
                    let ack = match ack {
                        Err(_) => return Err(self.lost("no acknowledgement in time")),
                        Ok(None) => return Err(self.lost("the stream ended before the snapshot was installed")),
                        Ok(Some(ack)) => ack?,
                    };
                    if ack.done || ack.next_seq > 0 {
                        on_progress();
                    }
                    if ack.done {
                        return Ok(vote_from_wire(ack.vote)?);
                    }
                    let popped = self.acknowledged(ack.next_seq)?;
                    // The first acknowledgement of a stream says where to resume, but not that an installation moves.
                    self.made_progress |= popped > 0 || (opened && self.is_sent());
                    sent = if opened { sent.saturating_sub(popped) } else { 0 };
                    opened = true;
                }
                permit = tx.reserve(), if unsent.is_some() => {
                    let permit = permit.map_err(|_| self.lost("the stream was closed"))?;
                    if let Some(chunk) = unsent {
                        permit.send(chunk);
                        sent += 1;
                    }
                }
                chunk = self.source.recv(), if wants_more => match chunk {
                    Some(chunk) => {
                        let chunk = chunk?;
                        self.next_seq = chunk.seq + 1;
                        self.source_done = chunk.last;
                        if chunk.last {
                            self.header.chunks = self.next_seq;
                        }
                        self.window.push_back(chunk);
                    }
                    None => return Err(io::Error::other("the reader of the snapshot stopped early").into()),
                },
            }
        }
    }
}

/// Returns a unique id for a snapshot transfer.
pub(super) fn new_id(group_id: GroupId) -> String {
    format!("{group_id}-{:016x}", rand::random::<u64>())
}

/// Reads a snapshot into checksummed chunks, on a blocking thread and within the rate limit.
pub(super) fn read_chunks(
    live: Box<LiveSnapshot>,
    rate: Arc<SnapshotRate>,
) -> mpsc::Receiver<io::Result<peer::SnapshotChunk>> {
    let (tx, rx) = mpsc::channel(2);
    holdfast_host::task::spawn_blocking(move || {
        let mut writer = ChunkWriter {
            tx: &tx,
            seq: 0,
            chunk: wire::Chunk::default(),
            bytes: 0,
            rate: &rate,
        };
        let read = live.for_each_record(|key, value| Ok(writer.push(key, value)?));
        let end = read
            .map_err(io::Error::from)
            .and_then(|()| writer.send(true));
        if let Err(e) = end {
            // The send fails harmlessly if the transfer was abandoned.
            let _ = tx.blocking_send(Err(e));
        }
    });
    rx
}

struct ChunkWriter<'a> {
    tx: &'a mpsc::Sender<io::Result<peer::SnapshotChunk>>,
    seq: u64,
    chunk: wire::Chunk,
    bytes: usize,
    rate: &'a SnapshotRate,
}

impl ChunkWriter<'_> {
    fn push(&mut self, key: Bytes, value: Bytes) -> io::Result<()> {
        self.bytes += key.len() + value.len();
        self.chunk.records.push(wire::Record { key, value });
        if self.bytes >= limits::SNAPSHOT_CHUNK_BYTES as usize {
            self.send(false)?;
        }
        Ok(())
    }

    fn send(&mut self, last: bool) -> io::Result<()> {
        let data = Bytes::from(std::mem::take(&mut self.chunk).encode_to_vec());
        self.bytes = 0;
        self.rate.wait_for(data.len());
        let chunk = peer::SnapshotChunk {
            header: None,
            seq: self.seq,
            crc32c: crc32c::crc32c(&data),
            data,
            last,
            is_lz4: false,
        };
        self.seq += 1;
        self.tx
            .blocking_send(Ok(chunk))
            .map_err(|_| io::Error::other("the transfer was abandoned"))
    }
}

#[cfg(test)]
mod tests;
