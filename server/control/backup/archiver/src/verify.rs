//! Verifies on the leader that the latest backup in the archive is intact and equals the local replica.
//!
//! ```text
//!   all keys of the replica at the archive's last revision ─▶ digest ── equal? ── digest of what was written
//!   stored bytes of the base and of the changes after it ─▶ checksums ─ equal? ── receipts
//! ```
//!
//! A verification decrypts nothing, so it needs no private key. It does not hold the keyspace in memory. A node runs
//! one verification at a time.

use futures_util::future::join_all;
use holdfast_backup::archive::Verified;

use super::{
    BackupError, digests,
    pinned::{Pinned, running},
    unless_stalled,
    writer::{Stop, Writer, differs_at},
};
use crate::limits;
use holdfast_keyspace::events::Kind;

/// The result of a verification in which the archive has not diverged from the replica.
pub(super) enum Finding {
    Good(Verified),
    /// The archive has the described fault, which a new base backup repairs.
    NeedsBase(String),
}

/// Reads the record of the last verification. All its fields are 0 if there was none.
pub(super) async fn last(writer: &Writer) -> Result<Verified, BackupError> {
    let _turn = unless_stalled(writer.backups.turns.acquire()).await?;
    Ok(unless_stalled(writer.history.verified()).await??)
}

/// Verifies the backup history. `base_is_own` says whether this writer wrote the latest base.
pub(super) async fn run(writer: &Writer, base_is_own: bool) -> Result<Finding, Stop> {
    let _turn = writer.backups.verify_turn.lock().await;
    writer.check().await?;
    let group = running(&writer.group)?;
    let (objects, revision, digest, pinned) = {
        let written = writer.written.lock();
        let pinned = match &written.pinned {
            Some(pinned) => Some(pinned.later(written.end)?),
            None => Pinned::at(&group, Some(written.end)),
        };
        (written.objects(), written.end, written.digest, pinned)
    };
    drop(group);
    let base = objects.first().expect("a writer starts with a base");
    if let Some(pinned) = pinned {
        if digests::of_keys(pinned, &writer.secret, &writer.backups.pace).await? != digest {
            return Err(differs_at(revision));
        }
    } else if !base_is_own && has_quarantine_since(writer, base.time_ms) {
        // In the scheduled mode, the base's revision may be compacted, so its digest cannot be checked.
        let why = format!("{base} may come from a replica that was quarantined later");
        return Ok(Finding::NeedsBase(why));
    }
    let receipts = unless_stalled(writer.history.receipts_from(base.through)).await??;
    for batch in objects.chunks(limits::BACKUP_VERIFY_READS_MAX) {
        let mut reads = Vec::new();
        for object in batch {
            reads.push(writer.history.is_intact(object, &receipts));
        }
        for (object, is_intact) in batch.iter().zip(join_all(reads).await) {
            let why = match is_intact {
                Ok(true) => continue,
                Ok(false) => format!("{object} is damaged"),
                Err(error) => format!("{object} cannot be read: {error}"),
            };
            return Ok(Finding::NeedsBase(why));
        }
    }
    let verified = Verified {
        revision: revision.max(base.through),
        time_ms: holdfast_backup::time::now_ms(),
        age_ms: writer.age_ms(),
    };
    unless_stalled(writer.history.note_verified(verified)).await??;
    Ok(Finding::Good(verified))
}

fn has_quarantine_since(writer: &Writer, time_ms: u64) -> bool {
    let events = writer.backups.registry.known_events().unwrap_or_default();
    events.iter().any(|event| {
        event.kind == Kind::Quarantine.name()
            && event.subject == writer.keyspace
            && event.at_ms >= time_ms
    })
}
