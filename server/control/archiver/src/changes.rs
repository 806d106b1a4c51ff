//! Encodes the events of a range of revisions for the archive, in chunks. They are read from the state store.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use holdfast_backup::{
    digest::Digest,
    format::{Encoder, Part},
    limits::CHUNK_BYTES,
};
use holdfast_mvcc::{self as mvcc, History, Revision};
use holdfast_proto::v1::{BackupChanges, BackupTimes, backup_times::Mark};
use prost::Message;

use super::{BackupError, blocking, export::lease_record, pinned::Pinned};

pub(super) struct Changes {
    /// Pins the revision just before the exported range.
    pinned: Pinned,
    through: i64,
    /// The timestamps of the revisions; `None` once they are written.
    marks: Option<Vec<Mark>>,
    /// The position of the next event; `None` after the last event.
    next: Option<Revision>,
    /// The revision of the last exported event.
    reached: i64,
    encoder: Encoder,
    digest: Arc<Digest>,
}

impl Changes {
    /// Starts an export of the revisions after `pinned`, up to `through`. Each event is also applied to `digest`.
    pub fn new(pinned: Pinned, through: i64, marks: Vec<Mark>, digest: Arc<Digest>) -> Self {
        let reached = pinned.revision();
        Self {
            pinned,
            through,
            marks: Some(marks),
            next: Some(Revision {
                main: reached + 1,
                sub: 0,
            }),
            reached,
            encoder: Encoder::default(),
            digest,
        }
    }

    /// Returns the next encoded chunk, and the rest of the export unless this chunk is the last.
    pub async fn next(mut self) -> Result<(Bytes, Option<Self>), BackupError> {
        if let Some(marks) = self.marks.take() {
            let bytes = self.encoder.encode(Part::Times(BackupTimes { marks }));
            return Ok((bytes, Some(self)));
        }
        let Some(next) = self.next.take() else {
            return Ok((self.encoder.finish(), None));
        };
        blocking(move || {
            let part = Part::Changes(self.read(next)?);
            Ok((self.encoder.encode(part), Some(self)))
        })
        .await
    }

    fn read(&mut self, first: Revision) -> Result<BackupChanges, BackupError> {
        let gap = || BackupError::Interrupted("a revision is missing in the history");
        let view = self.pinned.view()?;
        let history = History::new(first.main, self.through).starting_at(first);
        let (mut chunk, mut bytes) = (BackupChanges::default(), 0);
        let mut lease_ids = BTreeSet::new();
        for change in history.changes(&view) {
            let change = change?;
            if bytes >= CHUNK_BYTES {
                self.next = Some(change.revision);
                break;
            }
            if change.revision.main > self.reached + 1 {
                return Err(gap());
            }
            self.reached = change.revision.main;
            let mut event = change.event(&view, true)?;
            self.digest.apply(&event);
            holdfast_planted::planted!(BackupLosesDelete => if change.revision.sub > 0 && event.r#type != 0 { continue });
            lease_ids.extend(event.kv.iter().map(|kv| kv.lease).filter(|id| *id != 0));
            bytes += event.encoded_len();
            event.prev_kv = None;
            chunk.events.push(event);
        }
        if self.next.is_none() && self.reached != self.through {
            return Err(gap());
        }
        for id in lease_ids {
            let lease = mvcc::lease(&view, id)?;
            chunk.leases.extend(lease.map(|it| lease_record(id, it)));
        }
        Ok(chunk)
    }
}
