//! Selects the versions that survive a compaction, whether or not garbage collection has run.
//!
//! Every version at or after the compact revision is retained, including tombstones, because a watch may start there.
//! If a key has no version at the compact revision, its newest earlier version is retained, unless it is a tombstone.
//! Hashes and snapshots use this filter, so they do not depend on the progress of garbage collection.

use bytes::Bytes;

use crate::{Reader, Revisions, StateError, attachment, key, planted, record};

/// A filter for a scan of versions. It drops those that are compacted, or newer than the revision `at`.
///
/// - The scan must be complete and in key order, so that a version comes after the newer ones that hide it.
struct Retained {
    compact: i64,
    at: i64,
    /// The prefix of the last key whose version at the compact revision was seen. Its older versions are dropped,
    /// except those written at the compact revision itself.
    settled: Bytes,
}

impl Retained {
    fn keeps<E>(&mut self, key: &Bytes, value: &[u8]) -> Result<bool, StateError<E>> {
        let (length, revision) = key::split_version(key)?;
        if revision.main > self.at {
            return Ok(false);
        }
        if revision.main > self.compact {
            return Ok(true);
        }
        if revision.main == self.compact {
            self.settled = key.slice(..length);
            return Ok(true);
        }
        if key[..length] == self.settled[..] {
            return Ok(false);
        }
        self.settled = key.slice(..length);
        Ok(!record::is_tombstone(key, value)?)
    }
}

pub(crate) fn versions<R: Reader>(
    reader: &R,
    at: i64,
    compact: i64,
) -> impl Iterator<Item = Result<(Bytes, Bytes), StateError<R::Error>>> + '_ {
    let (start, end) = key::family(key::VERSIONS);
    let mut retained = Retained {
        compact,
        at,
        settled: Bytes::new(),
    };
    reader.scan(start, end).filter_map(move |item| match item {
        Ok((key, value)) => match retained.keeps(&key, &value) {
            Ok(true) => Some(Ok((key, value))),
            Ok(false) => None,
            Err(error) => Some(Err(error)),
        },
        Err(error) => Some(Err(StateError::Read(error))),
    })
}

/// Returns the versioned part of a snapshot at `revisions.current`, in key order: versions, index, attachments.
///
/// `revisions` must be those at which the [`unversioned`] part was copied. May run concurrently with `apply`, if
/// garbage collection meanwhile removes nothing at or after `revisions.compact`.
pub fn snapshot_versions<R: Reader>(
    reader: &R,
    revisions: Revisions,
) -> impl Iterator<Item = Result<(Bytes, Bytes), StateError<R::Error>>> + '_ {
    let Revisions { current, compact } = revisions;
    let (start, end) = key::family(key::INDEX);
    let index = reader.scan(start, end).filter_map(move |item| match item {
        Ok((key, value)) => match key::split_index(&key) {
            Ok(revision) if revision.main >= compact && revision.main <= current => {
                Some(Ok((key, value)))
            }
            Ok(_) => None,
            Err(error) => Some(Err(error.into())),
        },
        Err(error) => Some(Err(StateError::Read(error))),
    });
    let versions = versions(reader, current, compact).filter(|item| {
        let without = planted::omits_tombstones();
        !without
            || !item
                .as_ref()
                .is_ok_and(|(key, value)| record::is_tombstone(key, value).unwrap_or(false))
    });
    versions
        .chain(index)
        .chain(attachment::snapshot(reader, current))
}

/// Returns the part of a snapshot that has no versions: metadata, retry table and leases, in key order.
///
/// No command may be applied during the call. Together with [`snapshot_versions`], the result is the whole state of a
/// keyspace.
pub fn unversioned<R: Reader>(reader: &R) -> Result<Vec<(Bytes, Bytes)>, StateError<R::Error>> {
    let mut records = Vec::new();
    for family in [key::META, key::RETRIES, key::LEASES] {
        if planted::omits_retry_table() && family == key::RETRIES {
            continue;
        }
        let (start, end) = key::family(family);
        for item in reader.scan(start, end) {
            records.push(item.map_err(StateError::Read)?);
        }
    }
    Ok(records)
}
