//! Hashes a range of the state as of a point in its past, so that replicas can be compared range by range.
//!
//! A range is given in keys of the store. The hash covers these records:
//!
//! | family | records |
//! | --- | --- |
//! | versions | those after the compact revision up to the point, and the value that a key had at the compact revision |
//! | revision index | the entries after the compact revision up to the point |
//! | leases | id, time to live and index of the grant, of leases granted up to the point |
//! | attachments | those of the keys that were last written up to the point |
//!
//! The result does not depend on garbage collection, or on whether the replica came from a snapshot. Later commands can
//! only remove records from the hash: leases that have ended, and the attachments of keys that were written again.

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};

use crate::{
    Lease, Reader, Revisions, StateError, Write,
    key::{self, Revision},
    live, record,
};

/// The length of a lease record's key prefix: one byte for the record family, and the lease id.
const LEASE_PREFIX_BYTES: usize = 9;
/// The most bytes of a key that a printed key range shows.
const SHOWN_KEY_BYTES: usize = 200;

/// A past state of a keyspace, identified by its log index and its revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The index of the last applied log entry.
    pub index: u64,
    /// The current and the compact revision at that log index.
    pub revisions: Revisions,
    /// The current revision of the hashed replica. Entries of the lease-to-key index are checked at this revision,
    /// because a snapshot omits those that are no longer in use.
    pub published: i64,
}

/// Keys of the store from `start` to before `end`. An empty `end` means the end of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The first record key of the range, inclusive.
    pub start: Bytes,
    /// The end of the range, exclusive. Empty means the end of the state.
    pub end: Bytes,
}

/// The most records and bytes that one call of [`digest`] may read.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The most records to read. At least one record is always read.
    pub records: usize,
    /// The most bytes of keys and values to read.
    pub bytes: usize,
}

impl Budget {
    /// Limits on records and bytes that allow reading the whole range.
    pub const UNLIMITED: Self = Self {
        records: usize::MAX,
        bytes: usize::MAX,
    };
}

/// The hash of a key range, for comparing replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The CRC32C of the hashed records.
    pub hash: u32,
    /// The number of records read, including those that were not hashed.
    pub records: usize,
    /// The end of the hashed range. It is before the requested end if the limit on records or bytes was reached.
    pub end: Bytes,
}

/// Hashes a range as of `point`. During the call, garbage collection must keep everything that is visible from the
/// point's compact revision on.
pub fn digest<R: Reader>(
    reader: &R,
    point: Point,
    range: &KeyRange,
    budget: Budget,
) -> Result<Digest, StateError<R::Error>> {
    let (mut hash, mut records, mut bytes) = (0, 0, 0);
    let mut end = range.end.clone();
    walk(reader, point, range, |seen| {
        let is_spent = records >= budget.records || bytes >= budget.bytes;
        if is_spent && records > 0 && seen.may_begin_range {
            end = seen.key;
            return ControlFlow::Break(());
        }
        records += 1;
        bytes += seen.key.len();
        if let Some(content) = seen.content {
            bytes += content.len();
            let lengths = (seen.key.len() as u64) << 32 | content.len() as u64;
            hash = crc32c::crc32c_append(hash, &lengths.to_be_bytes());
            hash = crc32c::crc32c_append(hash, &seen.key);
            hash = crc32c::crc32c_append(hash, &content);
        }
        ControlFlow::Continue(())
    })?;
    Ok(Digest { hash, records, end })
}

/// Calls `each` with one line of text for every record that [`digest`] covers, until it breaks.
pub fn dump<R: Reader>(
    reader: &R,
    point: Point,
    range: &KeyRange,
    mut each: impl FnMut(String) -> ControlFlow<()>,
) -> Result<(), StateError<R::Error>> {
    walk(reader, point, range, |seen| {
        let Some(content) = &seen.content else {
            return ControlFlow::Continue(());
        };
        let place = describe_within(&seen.key, usize::MAX);
        let version = key::try_split_version(&seen.key).filter(|_| seen.key[0] == key::VERSIONS);
        let decoded = version.map(|(_, revision)| record::decode(&seen.key, revision, content));
        each(match decoded {
            Some(Ok(None)) => format!("{place}: deleted"),
            Some(Ok(Some(record::Version {
                counters, value, ..
            }))) => format!(
                "{place}: created {}, version {}, lease {:x}, value \"{}\"",
                counters.create_revision,
                counters.version,
                counters.lease,
                value.escape_ascii()
            ),
            _ => format!("{place}: \"{}\"", content.escape_ascii()),
        })
    })
}

/// Skips the part of the revision index after `revision`. The index of a busy keyspace can grow faster than it is
/// hashed, and hashing the whole state must end.
pub fn skip_revisions_after(position: Bytes, revision: i64) -> Bytes {
    let is_later = position.first() == Some(&key::INDEX) && position >= index_entry_after(revision);
    if is_later {
        Bytes::from_static(key::family(key::LEASES).0)
    } else {
        position
    }
}

impl std::fmt::Display for KeyRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.start.is_empty() {
            write!(f, "from the first key")?;
        } else {
            write!(f, "from {}", describe_within(&self.start, SHOWN_KEY_BYTES))?;
        }
        if self.end.is_empty() {
            write!(f, " to the end")
        } else {
            write!(
                f,
                " to before {}",
                describe_within(&self.end, SHOWN_KEY_BYTES)
            )
        }
    }
}

/// Returns a write that changes the current value of a key without a new revision. Tests use it to make a replica
/// diverge. Returns `None` if the key does not exist.
pub fn altered<R: Reader>(
    reader: &R,
    user_key: &[u8],
    value: Bytes,
) -> Result<Option<Write>, StateError<R::Error>> {
    let prefix = key::prefix(user_key);
    let version = live::get(reader, &prefix, i64::MAX)?;
    Ok(version.map(|version| {
        let version_key = key::version(prefix, version.revision);
        let (stored, _) = record::Version { value, ..version }.encode_in(&mut BytesMut::new());
        Write::put(version_key, stored)
    }))
}

fn describe_within(position: &Bytes, key_bytes_max: usize) -> String {
    let quoted = |key: &[u8]| {
        let more = if key.len() > key_bytes_max { "..." } else { "" };
        let shown = &key[..key.len().min(key_bytes_max)];
        format!("\"{}\"{more}", shown.escape_ascii())
    };
    let lease = position.get(1..).and_then(|rest| rest.first_chunk());
    let lease = lease.map(|id| i64::from_be_bytes(*id));
    let described = match position.first().copied() {
        Some(key::VERSIONS) => key::try_split_version(position).map(|(length, revision)| {
            let user_key = quoted(&key::user_key(&position.slice(..length)));
            format!("key {user_key} at revision {}", revision.main)
        }),
        Some(key::INDEX) => key::split_index(position)
            .ok()
            .map(|Revision { main, sub }| format!("change {sub} of revision {main}")),
        Some(key::LEASES) => {
            Some(lease.map_or("the first lease".to_owned(), |id| format!("lease {id:x}")))
        }
        Some(key::ATTACHMENTS) => lease.map(|id| {
            let user_key = quoted(&position[LEASE_PREFIX_BYTES..]);
            format!("key {user_key} of lease {id:x}")
        }),
        _ => None,
    };
    described.unwrap_or_else(|| format!("record {}", quoted(position)))
}

fn index_entry_after(revision: i64) -> Bytes {
    let main = revision.saturating_add(1);
    key::index_in(&mut BytesMut::new(), Revision { main, sub: 0 })
}

/// A record that was read while hashing a range.
struct Seen {
    key: Bytes,
    /// The bytes to hash. `None` if the record is not part of the hash.
    content: Option<Bytes>,
    /// Whether a hashed range may start at this record. False for a version that a compaction has made garbage.
    may_begin_range: bool,
}

fn walk<R: Reader>(
    reader: &R,
    point: Point,
    range: &KeyRange,
    mut each: impl FnMut(Seen) -> ControlFlow<()>,
) -> Result<(), StateError<R::Error>> {
    let Revisions { current, compact } = point.revisions;
    let from = first_needed(&range.start, compact);
    let revisions = (index_entry_after(compact), index_entry_after(current));
    // The last key whose version at the compact revision was seen. Its older versions are garbage.
    let mut settled = Bytes::new();
    for family in [key::VERSIONS, key::INDEX, key::LEASES, key::ATTACHMENTS] {
        let (start, mut end) = match family {
            key::INDEX => (&revisions.0[..], &revisions.1[..]),
            _ => key::family(family),
        };
        let start = start.max(&from);
        if !range.end.is_empty() {
            end = end.min(&range.end);
        }
        if start >= end {
            continue;
        }
        for item in reader.scan(start, end) {
            let (key, value) = item.map_err(StateError::Read)?;
            let mut may_begin_range = true;
            let content = match family {
                key::VERSIONS => {
                    let (length, revision) = key::split_version(&key)?;
                    if revision.main > compact {
                        (revision.main <= current).then_some(value)
                    } else if key[..length] == settled[..] {
                        may_begin_range = false;
                        None
                    } else {
                        settled = key.slice(..length);
                        // A version that cannot be decoded is hashed too, so that the damaged replica's hash differs
                        // from the others.
                        let is_deleted = record::is_tombstone(&key, &value).unwrap_or(false);
                        (!is_deleted).then_some(value)
                    }
                }
                key::LEASES => lease_content(&key, value, point.index),
                key::ATTACHMENTS => is_attached(reader, &key, point)?.then(Bytes::new),
                _ => Some(value),
            };
            let seen = Seen {
                key,
                content,
                may_begin_range,
            };
            if each(seen).is_break() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Returns the record key at which hashing of a range starts. If a compaction has passed the version at `start`, that
/// version may be garbage that only some replicas hold. Hashing then starts at the key's version at the compact
/// revision.
fn first_needed(start: &[u8], compact: i64) -> Vec<u8> {
    match key::split_version_key(start) {
        Some((prefix, revision)) if revision.main <= compact => key::visible_at(prefix, compact),
        _ => start.to_vec(),
    }
}

/// Returns the hashed form of a lease, or `None` if it was granted after `index`. The remaining time is omitted,
/// because checkpoints change it in place.
fn lease_content(key: &[u8], value: Bytes, index: u64) -> Option<Bytes> {
    let Ok(lease) = Lease::decode(key, &value) else {
        return Some(value);
    };
    let (ttl, granted_at) = (lease.ttl_seconds, lease.granted_at);
    (granted_at <= index).then(|| format!("ttl {ttl} s, granted at index {granted_at}").into())
}

fn is_attached<R: Reader>(
    reader: &R,
    attachment: &[u8],
    point: Point,
) -> Result<bool, StateError<R::Error>> {
    let Some((prefix, user_key)) = attachment.split_at_checked(LEASE_PREFIX_BYTES) else {
        // A record that cannot be decoded is hashed too, so that the damaged replica's hash differs from the others.
        return Ok(true);
    };
    let live = live::counters(reader, &key::prefix(user_key), point.published)?;
    let unchanged = live.filter(|(revision, _)| revision.main <= point.revisions.current);
    Ok(unchanged.is_some_and(|(_, counters)| counters.lease.to_be_bytes() == prefix[1..]))
}

#[cfg(test)]
mod tests;
