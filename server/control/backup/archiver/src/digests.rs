//! Computes [digests](holdfast_backup::digest) of the local replica, in chunks that are throttled like snapshots.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_backup::{digest::Digest, limits::CHUNK_BYTES};
use holdfast_mvcc::{PastRevisions, Revision};
use prost::Message;
use tokio::sync::Mutex;

use super::{BackupError, export::all_keys, paced, pinned::Pinned};

/// Returns the digest of the keyspace at the pinned revision, by reading all keys.
pub(super) async fn of_keys(
    pinned: Pinned,
    secret: &[u8],
    pace: &Mutex<()>,
) -> Result<u64, BackupError> {
    let (mut listing, pinned) = (all_keys(pinned.revision())?, Arc::new(pinned));
    let digest = Arc::new(Digest::new(secret, 0));
    while !listing.is_done() {
        let (pinned, digest) = (pinned.clone(), digest.clone());
        let chunk = move || {
            let keys = listing.next_chunk(&pinned.view()?, CHUNK_BYTES)?;
            keys.iter().for_each(|kv| digest.add(kv));
            Ok(listing)
        };
        listing = paced(pace, chunk).await?;
    }
    Ok(digest.value())
}

/// Returns the digests at `revisions`, given the digest at the pinned revision. Reads only the events in between.
pub(super) async fn after_events(
    pinned: Pinned,
    digest: Digest,
    revisions: impl IntoIterator<Item = i64>,
    pace: &Mutex<()>,
) -> Result<BTreeMap<i64, u64>, BackupError> {
    let start = digest.value();
    let mut digests: BTreeMap<_, _> = revisions.into_iter().map(|it| (it, start)).collect();
    let last = digests.keys().copied().next_back().unwrap_or(0);
    let main = pinned.revision() + 1;
    let mut next = (main <= last).then_some(Revision { main, sub: 0 });
    let shared = Arc::new((pinned, digest));
    while let Some(first) = next {
        let shared = shared.clone();
        let chunk = move || {
            let (view, digest, mut bytes) = (shared.0.view()?, &shared.1, 0);
            let past = PastRevisions::new(first.main, last).starting_at(first);
            for change in past.changes(&view) {
                let change = change?;
                if bytes >= CHUNK_BYTES {
                    return Ok((digests, Some(change.revision)));
                }
                let event = change.event(&view, true)?;
                bytes += event.encoded_len();
                digest.apply(&event);
                if let Some(wanted) = digests.get_mut(&change.revision.main) {
                    *wanted = digest.value();
                }
            }
            Ok((digests, None))
        };
        (digests, next) = paced(pace, chunk).await?;
    }
    Ok(digests)
}
