//! Encodes a snapshot of a keyspace in chunks, without blocking writes.
//!
//! The keys are read at one pinned revision. Leases have no revisions, so they are read just after it. If a lease ends
//! in between, its keys get a lease with the shortest time to live.

use std::{collections::HashSet, sync::Arc};

use bytes::Bytes;
use holdfast_backup::{
    digest::Digest,
    format::{Encoder, Part},
    limits::{CHUNK_BYTES, CHUNK_LEASES_MAX},
    time,
};
use holdfast_consensus::group::Group;
use holdfast_mvcc::{self as mvcc, Lease, Listing, PastRevisions, Revision, Revisions};
use holdfast_proto::{
    command::LeaseRecord,
    etcdserverpb::RangeRequest,
    mvccpb::event::EventType,
    v1::{BackupAccounts, BackupChanges, BackupHeader, BackupRecords},
};
use holdfast_store::state::StateError;
use prost::Message;
use tokio::sync::Mutex;

use super::{BackupError, blocking, paced, pinned::Pinned};
use holdfast_keyspace::Registry;

pub(super) struct Export {
    pinned: Pinned,
    header: BackupHeader,
    is_begun: bool,
    unwritten_leases: Vec<LeaseRecord>,
    lease_ids: HashSet<i64>,
    listing: Listing,
    /// The next change of the last revision to look at, while its deletes are wanted.
    unread_change: Option<Revision>,
    encoder: Encoder,
    pace: Arc<Mutex<()>>,
    digest: Option<Arc<Digest>>,
}

/// Returns a listing of all keys at `revision`, which the caller must have pinned.
pub(super) fn all_keys(revision: i64) -> Result<Listing, BackupError> {
    let revisions = Revisions {
        current: revision,
        compact: revision,
    };
    let all = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..Default::default()
    };
    Ok(Listing::new::<StateError>(revisions, &all)?)
}

pub(super) fn lease_record(id: i64, lease: Lease) -> LeaseRecord {
    LeaseRecord {
        id,
        ttl_seconds: lease.ttl_seconds,
        remaining_seconds: lease.remaining_seconds,
    }
}

impl Export {
    /// Starts a snapshot at the revision that the local replica has applied.
    pub async fn begin(
        group: &Arc<Group>,
        registry: &Registry,
        pace: Arc<Mutex<()>>,
    ) -> Result<Self, BackupError> {
        let settings = registry.known().and_then(|contents| {
            let keyspace = contents.keyspaces.get(group.keyspace())?;
            keyspace.settings.clone()
        });
        let was_protected = Some(registry.is_protected());
        let group = group.clone();
        blocking(move || {
            let pinned = Pinned::now(&group);
            let header = BackupHeader {
                name: group.keyspace().to_owned(),
                settings,
                revision: pinned.revision(),
                time_ms: time::now_ms(),
                was_protected,
                ..Default::default()
            };
            let mut leases = Vec::new();
            for lease in mvcc::leases(&pinned.view()?) {
                let (id, lease) = lease?;
                leases.push(lease_record(id, lease));
            }
            let listing = all_keys(header.revision)?;
            Ok(Self {
                pinned,
                header,
                is_begun: false,
                lease_ids: leases.iter().map(|lease| lease.id).collect(),
                unwritten_leases: leases,
                listing,
                unread_change: None,
                encoder: Encoder::default(),
                pace,
                digest: None,
            })
        })
        .await
    }

    /// Turns the export into a base backup. Each key is added to `digest`, and the header records when the users last
    /// changed.
    pub fn for_archive(mut self, digest: Arc<Digest>, users_written_at: i64) -> Self {
        self.header.users_written_at = users_written_at;
        let digest = Some(digest);
        Self { digest, ..self }
    }

    /// Turns the export into a client's snapshot with these users. With `has_last_deletes`, the deletes of the last
    /// revision follow the keys.
    pub fn for_client(mut self, accounts: Option<BackupAccounts>, has_last_deletes: bool) -> Self {
        self.header.accounts = accounts;
        let main = self.header.revision;
        self.unread_change = has_last_deletes.then_some(Revision { main, sub: 0 });
        self
    }

    pub fn header(&self) -> &BackupHeader {
        &self.header
    }

    pub fn pinned(&self) -> &Pinned {
        &self.pinned
    }

    /// Returns the next encoded chunk, and the rest of the export unless this chunk is the last.
    pub async fn next(mut self) -> Result<(Bytes, Option<Self>), BackupError> {
        if self.is_done() {
            return Ok((self.encoder.finish(), None));
        }
        let pace = self.pace.clone();
        let read = move || {
            let part = self.next_part()?;
            Ok((self.encoder.encode(part), Some(self)))
        };
        paced(&pace, read).await
    }

    pub fn is_done(&self) -> bool {
        self.listing.is_done() && self.unread_change.is_none()
    }

    /// Reads the deletes in one chunk of the last revision's changes, from `first` on.
    fn read_deletes(&mut self, first: Revision) -> Result<BackupChanges, BackupError> {
        let view = self.pinned.view()?;
        let past = PastRevisions::new(first.main, first.main).starting_at(first);
        let (mut deletes, mut bytes) = (BackupChanges::default(), 0);
        for change in past.changes(&view) {
            let change = change?;
            if bytes >= CHUNK_BYTES {
                self.unread_change = Some(change.revision);
                break;
            }
            let event = change.event(&view, false)?;
            bytes += event.encoded_len();
            if event.r#type() == EventType::Delete {
                deletes.events.push(event);
            }
        }
        Ok(deletes)
    }

    /// Reads the next part of the snapshot without encoding it. It blocks.
    pub fn next_part(&mut self) -> Result<Part, BackupError> {
        if !std::mem::replace(&mut self.is_begun, true) {
            return Ok(Part::Keyspace(self.header.clone()));
        }
        if self.listing.is_done()
            && let Some(first) = self.unread_change.take()
        {
            return Ok(Part::Changes(self.read_deletes(first)?));
        }
        let mut records = BackupRecords::default();
        if self.unwritten_leases.is_empty() {
            records.keys = self.listing.next_chunk(&self.pinned.view()?, CHUNK_BYTES)?;
        } else {
            let first = self.unwritten_leases.len().saturating_sub(CHUNK_LEASES_MAX);
            records.leases = self.unwritten_leases.split_off(first);
        }
        for kv in &records.keys {
            if let Some(digest) = &self.digest {
                digest.add(kv);
            }
            if kv.lease != 0 && self.lease_ids.insert(kv.lease) {
                records.leases.push(LeaseRecord {
                    id: kv.lease,
                    ttl_seconds: mvcc::LEASE_TTL_SECONDS_MIN,
                    remaining_seconds: 0,
                });
            }
        }
        Ok(Part::Records(records))
    }
}
