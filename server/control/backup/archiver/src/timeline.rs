//! Decides whether a leader may continue the backup history that it finds in the archive.
//!
//! After a rollback of all disks, the cluster reuses revisions, terms and indexes for other writes. So the data itself
//! is compared: the digests in the receipts of the last objects must equal those that the replica computes.
//!
//! | the history | the leader |
//! | --- | --- |
//! | agrees with the replica | continues it |
//! | is ahead of the replica, or differs | leaves it, and starts a successor |
//! | is empty, has a gap, or cannot be compared | writes a base, so that no change builds on what is there |
//!
//! Only the last revisions are compared, so a new leader continues at once. A verification of all keys follows.

use std::time::Instant;

use holdfast_backup::{
    archive::{self, Object, Receipt},
    digest::Digest,
};

use super::{
    BackupError, digests,
    pinned::{Pinned, running},
    target::NO_KEY,
    unless_stalled,
    writer::{Stop, Writer, differs_at},
};
use crate::limits;

pub(super) enum Start {
    /// The writer continues the existing history. The value is the time of its latest object, in milliseconds.
    Continue(u64),
    /// The writer must first write a base backup. The value is the latest existing base.
    WithBase(Option<Object>),
}

/// Loads the end of the backup history into `writer`. `held` is the revision that the previous writer on this node has
/// protected from garbage collection.
pub(super) async fn resume(writer: &mut Writer, held: Option<Pinned>) -> Result<Start, Stop> {
    let (base, listed) = writer.list().await?;
    // The linearizable read follows the listing, so this node has applied everything that an earlier leader archived.
    let group = running(&writer.group)?;
    let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
    group.linearizable(deadline).await?;
    let revisions = group.read().0.revisions;
    drop(group);
    let Some(newest) = listed.last().or(base.as_ref()).cloned() else {
        // This may be a new cluster that was restored from an encrypted backup in this archive.
        let archive = &writer.opened.archive;
        if writer.target.lacks_keys() && unless_stalled(archive.is_encrypted()).await?? {
            return Err(Stop::Failed(NO_KEY));
        }
        return Ok(Start::WithBase(None));
    };
    // Nodes of an older version do not publish their encryption keys in the cluster's settings.
    if writer.target.lacks_keys() && unless_stalled(writer.history.is_encrypted(&newest)).await?? {
        return Err(Stop::Failed(NO_KEY));
    }
    let end = newest.through;
    if end > revisions.current {
        return Err(Stop::Diverged(format!(
            "the archive has revision {end}, but the keyspace is at {}",
            revisions.current
        )));
    }
    let readable_from = (held.as_ref()).map_or(revisions.compact, |held| {
        held.revision().min(revisions.compact)
    });
    let recent = end - limits::BACKUP_COMPARED_REVISIONS_MIN;
    let recent = listed.last().map_or(recent, |last| last.after.min(recent));
    let compared_from = recent.max(readable_from).max(1);
    let listed_from = compared_from.min(base.as_ref().map_or(0, |base| base.through));
    let receipts = {
        let _turn = unless_stalled(writer.backups.turns.acquire()).await?;
        unless_stalled(writer.history.receipts_from(listed_from)).await??
    };
    let age_ms = receipts.all().map(|it| it.age_ms).max().unwrap_or(0);
    if age_ms > writer.age_ms() {
        writer.age = (age_ms, Instant::now());
    }
    let pin = |revision: i64| match &held {
        Some(held) if held.revision() <= revision => held.later(revision).map(Some),
        _ => Ok(Pinned::at(&running(&writer.group)?, Some(revision))),
    };
    let pinned = pin(end)?;

    let compared = receipts.all().copied();
    let compared = compared.filter(|it| (compared_from..=end).contains(&it.revision));
    let compared: Vec<_> = compared.collect();
    if let Some(first) = compared.first() {
        let compacted =
            BackupError::Interrupted("the keyspace was compacted during the comparison");
        compare(writer, pin(first.revision)?.ok_or(compacted)?, &compared).await?;
    }

    let Some(base) = base else {
        return Ok(Start::WithBase(None));
    };
    let changes = archive::chain(base.through, &listed);
    let last = changes.last().unwrap_or(&base);
    let digest = receipts.of(last).first().map(|receipt| receipt.digest);
    let has_receipts = (changes.iter().chain([&base])).all(|it| !receipts.of(it).is_empty());
    let is_continuous = writer.target.is_continuous();
    let is_usable = last.through == end && has_receipts && (pinned.is_some() || !is_continuous);
    let Some(digest) = digest.filter(|_| is_usable) else {
        return Ok(Start::WithBase(Some(base)));
    };
    let mut written = writer.written.lock();
    (listed.iter().chain([&base])).for_each(|it| written.know(it));
    (written.base, written.changes) = (Some(base), changes);
    (written.end, written.digest) = (end, digest);
    written.pinned = pinned.filter(|_| is_continuous);
    holdfast_planted::planted!(BackupSkipsRevision => if let Some(next) = pin(end + 1)? { (written.end, written.pinned) = (end + 1, Some(next)) });
    Ok(Start::Continue(newest.time_ms))
}

/// Compares the digests in `receipts`, ordered by revision, with the replica. `first` pins the first revision.
async fn compare(writer: &Writer, first: Pinned, receipts: &[Receipt]) -> Result<(), Stop> {
    let (secret, pace) = (&writer.secret, &writer.backups.pace);
    let revision = first.revision();
    // If all receipts have one revision, there are no events to compare, so the digest is computed from all keys.
    let digest = if receipts.iter().all(|it| it.revision == revision) {
        digests::of_keys(first.later(revision)?, secret, pace).await?
    } else {
        receipts[0].digest
    };
    let revisions: Vec<_> = receipts.iter().map(|it| it.revision).collect();
    let own = digests::after_events(first, Digest::new(secret, digest), revisions, pace).await?;
    match receipts.iter().find(|it| own[&it.revision] != it.digest) {
        Some(other) => Err(differs_at(other.revision)),
        None => Ok(()),
    }
}
