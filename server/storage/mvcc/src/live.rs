//! Iterates over the keys that exist at a revision.
//!
//! The version records are sorted by key, and the versions of each key newest first. The first version at or before the
//! requested revision is the visible one. The older versions are skipped: by stepping if they are few, and by a new
//! seek otherwise.
//!
//! ```text
//!   a@9  a@7  a@2 │ b@8(deleted)  b@3 │ c@4          read at 7
//!   skip  ▲   skip   skip         ▲     ▲            → a@7, b@3, c@4
//! ```
//!
//! For a large version, only its metadata (head) is read. A caller that needs a value asks for it.
//!
//! A transaction reads its own writes through [`Pending`], merged by key. Long runs of deleted keys are
//! skipped if the reader caches them ([`Reader::gaps`]).
//!
//! For a single key, a reader may have the newest version in a cache ([`Reader::remembered`]). Then the value is one
//! point look-up, and the counters need no read.

mod skipper;

use std::ops::ControlFlow;

use bytes::Bytes;

use self::skipper::Skipper;
use crate::{
    Reader,
    error::{Corrupt, StateError},
    key::{self, Revision, Span},
    pending::Pending,
    record::{self, Counters, Version},
};

/// The most old versions that a scan steps over before it seeks instead.
const STEPS_MAX: usize = 16;
/// A skipped value of this many bytes counts as one more skipped record when a scan decides whether to seek.
const STEP_BYTES: usize = 4096;

/// A key that exists at the revision being read. It is decoded only on demand, so counting keys is cheap.
pub(crate) enum Live<'a> {
    /// A key whose visible version is a record in the store.
    Stored {
        /// The record key: the prefix of the user key, then the revision.
        key: &'a Bytes,
        /// The length of `key` without its revision suffix.
        length: usize,
        /// The revision that is encoded in `key`.
        revision: Revision,
        /// The encoded version, or only its metadata (head). It is never a tombstone.
        record: &'a Bytes,
    },
    /// A key whose visible version was written by the running transaction.
    Pending {
        prefix: &'a Bytes,
        version: &'a Version,
    },
}

impl Live<'_> {
    /// Returns the prefix that the record keys of all versions of this key share.
    pub fn prefix(&self) -> &[u8] {
        match *self {
            Live::Stored { key, length, .. } => &key[..length],
            Live::Pending { prefix, .. } => prefix,
        }
    }

    /// Returns the key as the client sees it, and its version with an empty value.
    pub fn without_value(&self) -> Result<(Bytes, Version), Corrupt> {
        let (prefix, revision, counters) = match *self {
            Live::Stored {
                key,
                length,
                revision,
                record,
            } => {
                let counters = record::counters(key, record)?
                    .ok_or_else(|| Corrupt::new(key, "a tombstone where a value was expected"))?;
                (key.slice(..length), revision, counters)
            }
            Live::Pending { prefix, version } => {
                (prefix.clone(), version.revision, version.counters)
            }
        };
        let version = Version {
            revision,
            counters,
            value: Bytes::new(),
        };
        Ok((key::user_key(&prefix), version))
    }

    /// Returns the size of the value, without reading it.
    pub fn value_bytes(&self) -> Result<usize, Corrupt> {
        match *self {
            Live::Stored { key, record, .. } => record::value_bytes(key, record),
            Live::Pending { version, .. } => Ok(version.value.len()),
        }
    }

    /// Reads the value. Returns `None` if a compaction has removed the version since the read began.
    pub fn value<R: Reader>(&self, reader: &R) -> Result<Option<Bytes>, StateError<R::Error>> {
        match *self {
            Live::Stored {
                key,
                revision,
                record,
                ..
            } => Ok(load(reader, key, revision, record)?.map(|it| it.value)),
            Live::Pending { version, .. } => Ok(Some(version.value.clone())),
        }
    }
}

/// The result of a callback during a scan of keys: continue, stop, or fail.
pub(crate) type Walk<E> = Result<ControlFlow<()>, StateError<E>>;

/// Decodes a version, and reads its value if `record` is only its head. Returns `None` for a tombstone, and if a
/// compaction has removed the version since the read began.
fn load<R: Reader>(
    reader: &R,
    key: &[u8],
    revision: Revision,
    record: &Bytes,
) -> Result<Option<Version>, StateError<R::Error>> {
    if !record::is_head(record) {
        return Ok(record::decode(key, revision, record)?);
    }
    let Some(whole) = reader.whole(key, record).map_err(StateError::Read)? else {
        return Ok(None);
    };
    Ok(record::decode(key, revision, &whole)?)
}

/// Returns the record of one key's version at the revision `at`, or `None` if the key does not exist then. The record
/// may be only a head.
fn find<R: Reader>(
    reader: &R,
    prefix: &[u8],
    at: i64,
) -> Result<Option<(Bytes, Bytes)>, StateError<R::Error>> {
    if let Some(newest) = reader.remembered(prefix)
        && newest.revision.main <= at
    {
        if newest.counters.is_none() {
            return Ok(None);
        }
        let key = key::version(key::copied(prefix), newest.revision);
        let record = reader.get(&key).map_err(StateError::Read)?;
        let record =
            record.ok_or_else(|| Corrupt::new(&key, "a version that was written is gone"))?;
        return Ok(Some((key, record)));
    }
    match reader.version_at(prefix, at).map_err(StateError::Read)? {
        Some((key, record)) if !record::is_tombstone(&key, &record)? => Ok(Some((key, record))),
        _ => Ok(None),
    }
}

/// Returns the version of one key at the revision `at`, or `None` if the key does not exist then.
pub(crate) fn get<R: Reader>(
    reader: &R,
    prefix: &[u8],
    at: i64,
) -> Result<Option<Version>, StateError<R::Error>> {
    let Some((key, record)) = find(reader, prefix, at)? else {
        return Ok(None);
    };
    let (_, revision) = key::split_version(&key)?;
    load(reader, &key, revision, &record)
}

/// Returns the revision and the counters of a key at the revision `at`. It reads no large value.
pub(crate) fn counters<R: Reader>(
    reader: &R,
    prefix: &[u8],
    at: i64,
) -> Result<Option<(Revision, Counters)>, StateError<R::Error>> {
    match reader.remembered(prefix) {
        Some(newest) if newest.revision.main <= at => {
            Ok(newest.counters.map(|counters| (newest.revision, counters)))
        }
        _ => {
            let (start, end) = key::versions_at(prefix, at);
            let Some((key, head)) = reader.first(&start, &end).map_err(StateError::Read)? else {
                return Ok(None);
            };
            let (_, revision) = key::split_version(&key)?;
            Ok(record::counters(&key, &head)?.map(|counters| (revision, counters)))
        }
    }
}

/// Calls `each` in key order for every key of the span that exists at the revision `at`, until it breaks. The
/// transaction's `pending` writes override the store.
pub(crate) fn walk<R: Reader>(
    reader: &R,
    span: &Span,
    at: i64,
    pending: Option<&Pending>,
    mut each: impl FnMut(Live<'_>) -> Walk<R::Error>,
) -> Result<(), StateError<R::Error>> {
    if span.single {
        let prefix = &span.start;
        if let Some(written) = pending.and_then(|pending| pending.get(prefix)) {
            if let Some(version) = written {
                let _ = each(Live::Pending { prefix, version })?;
            }
        } else if let Some((key, record)) = &find(reader, prefix, at)? {
            let (length, revision) = key::split_version(key)?;
            let _ = each(Live::Stored {
                key,
                length,
                revision,
                record,
            })?;
        }
        return Ok(());
    }
    let overlay = pending
        .into_iter()
        .flat_map(|pending| pending.live_in(span));
    let mut overlay = overlay.peekable();
    let stored = walk_stored(reader, span, at, |key, length, revision, record| {
        let prefix = &key[..length];
        while let Some((prefix, version)) = overlay.next_if(|(pending, _)| pending[..] < *prefix) {
            if each(Live::Pending { prefix, version })?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        if pending.is_some_and(|pending| pending.get(prefix).is_some()) {
            // The transaction has deleted or rewritten the key. If it wrote a new version, the next iteration reports
            // that one.
            return Ok(ControlFlow::Continue(()));
        }
        each(Live::Stored {
            key,
            length,
            revision,
            record,
        })
    })?;
    if stored.is_break() {
        return Ok(());
    }
    for (prefix, version) in overlay {
        if each(Live::Pending { prefix, version })?.is_break() {
            break;
        }
    }
    Ok(())
}

/// Calls `each` for the stored version of every key that exists at `at`, with the record key, its prefix length, the
/// revision and the value.
fn walk_stored<R: Reader>(
    reader: &R,
    span: &Span,
    at: i64,
    mut each: impl FnMut(&Bytes, usize, Revision, &Bytes) -> Walk<R::Error>,
) -> Walk<R::Error> {
    let mut skipper = Skipper::new(reader, &span.start, at);
    let skipped = skipper.skip_from(&span.start)?;
    let mut seek = skipped.or_else(|| Some(span.start.clone()));
    // The prefix of the last key whose visible version was found. Its older versions are skipped.
    let mut decided = Vec::new();
    while let Some(start) = seek.take().filter(|start| *start < span.end) {
        let mut steps = 0;
        for item in reader.scan_heads(&start, &span.end) {
            let (key, record) = item.map_err(StateError::Read)?;
            let (length, revision) = key::split_version(&key)?;
            let same = key[..length] == decided[..];
            if same || revision.main > at {
                steps += 1 + record.len() / STEP_BYTES;
                if steps > STEPS_MAX {
                    seek = Some(if same {
                        key::prefix_end(&decided).into()
                    } else {
                        key::visible_at(&key[..length], at).into()
                    });
                    break;
                }
                continue;
            }
            steps = 0;
            decided.clear();
            decided.extend_from_slice(&key[..length]);
            if record::is_tombstone(&key, &record)? {
                seek = skipper.deleted_key(&decided)?;
                if seek.is_some() {
                    break;
                }
                continue;
            }
            skipper.existing_key(&decided);
            if each(&key, length, revision, &record)?.is_break() {
                skipper.finish(&decided);
                return Ok(ControlFlow::Break(()));
            }
        }
    }
    skipper.finish(&span.end);
    Ok(ControlFlow::Continue(()))
}
