//! The index from a lease to its keys.
//!
//! A put with a lease writes an attachment: lease id and key, with the revision of the put as its value. When the key
//! leaves the lease, a *detachment* replaces it, with the revision of that change.
//!
//! ```text
//!   records       7·a   7·b: left at 5   7·c: left at 9
//!   live version  lease 7   deleted        lease 7        → the keys of lease 7 at revision 8: a, c
//! ```
//!
//! An attachment is only a hint. A key belongs to a lease if its version says so. No command removes a record here:
//! garbage collection removes a detachment once nothing reads an earlier revision. So:
//!
//! - The keys of a lease can be read at a fixed revision during `apply`, and snapshots stream them.
//! - A revocation that is written in steps destroys nothing that it needs after a crash.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};

use crate::{
    Corrupt, Reader, Revisions, StateError, Write,
    key::{self, Revision},
    live,
};

/// The length of an attachment key's prefix: one byte for the record family, and the lease id.
const PREFIX_BYTES: usize = 9;

fn record_key(lease: i64, user_key: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + user_key.len());
    out.put_u8(key::ATTACHMENTS);
    out.put_i64(lease);
    out.put_slice(user_key);
    out.freeze()
}

/// Returns the first record key after the attachments of a lease.
fn end_of(lease: i64) -> Bytes {
    match lease {
        // Lease ids sort as unsigned numbers, so -1 is the last.
        -1 => Bytes::from_static(key::family(key::ATTACHMENTS).1),
        _ => record_key(lease.wrapping_add(1), &[]),
    }
}

fn record_value(revision: Revision) -> Bytes {
    let mut out = BytesMut::with_capacity(16);
    out.put_i64(revision.main);
    out.put_u64(revision.sub);
    out.freeze()
}

/// Returns the write that adds a key to the index of a lease's keys.
pub(crate) fn attach(lease: i64, user_key: &[u8], revision: Revision) -> Write {
    Write::put(record_key(lease, user_key), record_value(revision))
}

/// Returns the write that ends the attachment of a key at the revision `main`, unless the key had no lease.
pub(crate) fn detach(lease: i64, user_key: &[u8], main: i64) -> Option<Write> {
    let value = || Bytes::copy_from_slice(&main.to_be_bytes());
    (lease != 0).then(|| Write::put(record_key(lease, user_key), value()))
}

/// Returns whether a write detaches a key from its lease. Such a write leaves a record for garbage collection.
pub fn is_detachment(write: &Write) -> bool {
    let has_ended = |record: &Bytes| has_ended(record, i64::MAX);
    write.key.first() == Some(&key::ATTACHMENTS) && write.value.as_ref().is_some_and(has_ended)
}

/// Returns whether a lease index record shows that its key was detached from the lease by the revision `at`.
pub(crate) fn has_ended(record: &[u8], at: i64) -> bool {
    <[u8; 8]>::try_from(record).is_ok_and(|main| i64::from_be_bytes(main) <= at)
}

/// Checks an entry of the lease index. Returns the revision of the key's version at `at`, if that version is attached
/// to the entry's lease.
fn confirm<R: Reader>(
    reader: &R,
    attachment: &[u8],
    record: &[u8],
    at: i64,
) -> Result<Option<Revision>, StateError<R::Error>> {
    if has_ended(record, at) {
        return Ok(None);
    }
    let Some((prefix, user_key)) = attachment.split_at_checked(PREFIX_BYTES) else {
        return Err(Corrupt::new(attachment, "not the key of an attachment").into());
    };
    let live = live::counters(reader, &key::prefix(user_key), at)?;
    let attached = live.filter(|(_, counters)| counters.lease.to_be_bytes() == prefix[1..]);
    Ok(attached.map(|(revision, _)| revision))
}

/// Calls `each` for the keys of a lease at the revision `at`, in order from the key `from`, until it breaks.
pub(crate) fn walk<R: Reader>(
    reader: &R,
    lease: i64,
    from: &[u8],
    at: i64,
    mut each: impl FnMut(Bytes) -> live::Walk<R::Error>,
) -> Result<(), StateError<R::Error>> {
    for item in reader.scan(&record_key(lease, from), &end_of(lease)) {
        let (attachment, record) = item.map_err(StateError::Read)?;
        if confirm(reader, &attachment, &record, at)?.is_some()
            && each(attachment.slice(PREFIX_BYTES..))?.is_break()
        {
            break;
        }
    }
    Ok(())
}

/// Returns the keys of a lease at `revisions.current`, in order.
///
/// May run concurrently with `apply`, if garbage collection meanwhile removes nothing at or after `revisions.compact`.
pub fn lease_keys<R: Reader>(
    reader: &R,
    revisions: Revisions,
    lease: i64,
) -> Result<Vec<Bytes>, StateError<R::Error>> {
    let mut keys = Vec::new();
    walk(reader, lease, &[], revisions.current, |key| {
        let bytes = size_of::<Bytes>() + key.len();
        reader.keep(bytes).map_err(StateError::Read)?;
        keys.push(key);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(keys)
}

/// A threshold for the check that all keys of a lease lie within given key ranges ([`lease_is_within`]). Up to this
/// many ranges, the check scans each gap between them. With more, it skips the gaps that it has found empty. But each
/// scan may then read the deletion markers of keys within a range.
const RANGES_FEW: usize = 8;

/// Returns whether all keys of a lease at `revisions.current` are within `ranges`. The ranges are sorted, and neither
/// overlap nor touch. An end is exclusive, and `None` is no end.
///
/// It reads only the gaps between the ranges, so the number of keys within them does not matter. It may run
/// concurrently with `apply`, like [`lease_keys`].
pub fn lease_is_within<R: Reader>(
    reader: &R,
    revisions: Revisions,
    lease: i64,
    ranges: &[(Bytes, Option<Bytes>)],
) -> Result<bool, StateError<R::Error>> {
    // Check the gaps between the ranges in order. `from` starts the next gap, and `ahead` holds the ranges after it.
    let (mut from, mut ahead) = (Some(&[][..]), ranges);
    while let Some(gap_start) = from {
        let gap_end = ahead.first().map(|(start, _)| &start[..]);
        let stop = gap_end.filter(|_| ranges.len() <= RANGES_FEW);
        let end = stop.map_or_else(|| end_of(lease), |key| record_key(lease, key));
        let mut passed = usize::from(stop.is_some());
        for item in reader.scan(&record_key(lease, gap_start), &end) {
            let (attachment, record) = item.map_err(StateError::Read)?;
            let key = attachment.get(PREFIX_BYTES..).unwrap_or_default();
            if gap_end.is_some_and(|gap_end| key >= gap_end) {
                passed = ahead.partition_point(|(start, _)| start <= key);
                break;
            }
            if confirm(reader, &attachment, &record, revisions.current)?.is_some() {
                return Ok(false);
            }
        }
        from = ahead[..passed].last().and_then(|(_, end)| end.as_deref());
        ahead = &ahead[passed..];
    }
    Ok(true)
}

/// Returns whether the index entries of a lease's keys, including outdated ones, take at most `bytes_max`.
pub fn is_small_lease<R: Reader>(
    reader: &R,
    lease: i64,
    bytes_max: usize,
) -> Result<bool, StateError<R::Error>> {
    let mut bytes = 0;
    for item in reader.scan(&record_key(lease, &[]), &end_of(lease)) {
        let (key, value) = item.map_err(StateError::Read)?;
        bytes += key.len() + value.len();
        if bytes > bytes_max {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the lease index entries of the keys that exist at revision `at`, as they were at that revision.
pub(crate) fn snapshot<R: Reader>(
    reader: &R,
    at: i64,
) -> impl Iterator<Item = Result<(Bytes, Bytes), StateError<R::Error>>> + '_ {
    let (start, end) = key::family(key::ATTACHMENTS);
    let confirmed = reader.scan(start, end).map(move |item| {
        let (attachment, record) = item.map_err(StateError::Read)?;
        let revision = confirm(reader, &attachment, &record, at)?;
        Ok(revision.map(|revision| (attachment, record_value(revision))))
    });
    confirmed.filter_map(Result::transpose)
}
