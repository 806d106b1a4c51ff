//! Encodes and decodes the values of version records and revision index entries.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_proto::mvccpb::{Event, KeyValue, event::EventType};
use prost::encoding::{decode_varint, encode_varint};

use crate::{
    Write,
    error::Corrupt,
    key::{self, Revision},
};

const TOMBSTONE: u8 = 1;
/// The flag of a version record that has only metadata, because the store has left out its value.
const HEAD: u8 = 2;
/// The flag of an index entry that has the time of its revision. Only the first entry of a revision has it.
const DATED: u8 = 2;
/// The bytes that store a time in milliseconds since 1970. They suffice until the year 10889.
const TIME_BYTES: usize = 6;
/// The longest header of a version record: one flag byte and three varints of at most ten bytes.
const HEADER_BYTES_MAX: usize = 31;

/// The metadata of a key's version, besides its revision: create revision, version number and lease.
///
/// - `version >= 1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counters {
    /// The revision at which the key was created. It is never later than the revision of this version.
    pub create_revision: i64,
    /// The number of puts since the key was created, including the first.
    pub version: i64,
    /// The id of the key's lease, or 0 if it has none.
    pub lease: i64,
}

/// The newest version of a key, without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Newest {
    /// The revision of the key's last put or deletion.
    pub revision: Revision,
    /// The create revision, version number and lease. `None` if the key was deleted.
    pub counters: Option<Counters>,
}

impl Newest {
    /// The cache entry for a key that was never written, and so does not exist at any revision.
    pub const NEVER_WRITTEN: Newest = Newest {
        revision: Revision { main: 0, sub: 0 },
        counters: None,
    };
}

/// If `write` stores a version of a key, returns the key's prefix and that version, for updating a cache of newest
/// versions.
pub fn version_written(write: &Write) -> Option<(&[u8], Newest)> {
    let (length, revision) = key::try_split_version(&write.key)?;
    let counters = counters(&write.key, write.value.as_ref()?).ok()?;
    Some((&write.key[..length], Newest { revision, counters }))
}

/// A version of a key that is not a tombstone: its revision, counters and value.
///
/// - `value` shares the memory of the stored record.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub revision: Revision,
    pub counters: Counters,
    pub value: Bytes,
}

impl Version {
    pub fn into_key_value(self, key: Bytes) -> KeyValue {
        let Counters {
            create_revision,
            version,
            lease,
        } = self.counters;
        KeyValue {
            key,
            create_revision,
            mod_revision: self.revision.main,
            version,
            value: self.value,
            lease,
        }
    }

    /// Encodes the version into `buffer`. Returns the record, and the version with its value pointing into
    /// that record.
    pub fn encode_in(self, buffer: &mut BytesMut) -> (Bytes, Version) {
        buffer.put_u8(0);
        encode_varint(self.counters.create_revision as u64, buffer);
        encode_varint(self.counters.version as u64, buffer);
        encode_varint(self.counters.lease as u64, buffer);
        let header = buffer.len();
        buffer.put_slice(&self.value);
        let record = buffer.split().freeze();
        let value = record.slice(header..);
        (record, Version { value, ..self })
    }
}

/// Returns the records that delete a key: its tombstone and its entry in the revision index.
pub(crate) fn deletion(user_key: &[u8], revision: Revision, time_ms: u64) -> [Write; 2] {
    let mut buffer = buffer(user_key, 0);
    let version_key = key::version_in(&mut buffer, user_key, revision);
    [
        Write::put(version_key, Bytes::from_static(&[TOMBSTONE])),
        index_entry_in(&mut buffer, revision, time_ms, true, user_key),
    ]
}

/// Returns whether a version record is a tombstone, without decoding the rest.
pub(crate) fn is_tombstone(key: &[u8], record: &[u8]) -> Result<bool, Corrupt> {
    match record.first() {
        Some(&(0 | HEAD)) => Ok(false),
        Some(&TOMBSTONE) if record.len() == 1 => Ok(true),
        _ => Err(Corrupt::new(key, "bad flags of a version")),
    }
}

/// Decodes the counters of a version record, with or without its value. Also returns the bytes after them.
fn split<'a>(key: &[u8], record: &'a [u8]) -> Result<Option<(Counters, &'a [u8])>, Corrupt> {
    if is_tombstone(key, record)? {
        return Ok(None);
    }
    let mut rest = &record[1..];
    let mut number =
        || decode_varint(&mut rest).map_err(|_| Corrupt::new(key, "bad header of a version"));
    let counters = Counters {
        create_revision: number()? as i64,
        version: number()? as i64,
        lease: number()? as i64,
    };
    Ok(Some((counters, rest)))
}

/// Decodes the counters of a version record, with or without its value. Returns `None` for a deletion.
pub(crate) fn counters(key: &[u8], record: &[u8]) -> Result<Option<Counters>, Corrupt> {
    Ok(split(key, record)?.map(|(counters, _)| counters))
}

/// Decodes a whole record stored under `key`; `None` for a deletion.
pub(crate) fn decode(
    key: &[u8],
    revision: Revision,
    record: &Bytes,
) -> Result<Option<Version>, Corrupt> {
    if is_head(record) {
        return Err(Corrupt::new(key, "a version without its value"));
    }
    Ok(split(key, record)?.map(|(counters, value)| Version {
        revision,
        counters,
        value: record.slice(record.len() - value.len()..),
    }))
}

/// Returns whether a version record is only a head: the version's metadata without its value.
pub fn is_head(record: &[u8]) -> bool {
    record.first() == Some(&HEAD)
}

/// Returns the head of a version: its metadata without the value, as [`crate::Reader::scan_heads`] returns it. Returns
/// `None` for a record that has no value to leave out.
pub fn head(key: &[u8], record: &[u8]) -> Option<Vec<u8>> {
    key::version_prefix(key).filter(|_| !is_head(record))?;
    let (_, value) = split(key, record).ok()??;
    let mut head = record[..record.len() - value.len()].to_vec();
    head[0] = HEAD;
    encode_varint(record.len() as u64, &mut head);
    Some(head)
}

/// Returns the length of a whole version record, even if `record` holds only its metadata (head).
pub fn whole_bytes(key: &[u8], record: &[u8]) -> usize {
    let stated = || {
        key::version_prefix(key).filter(|_| is_head(record))?;
        let (_, mut rest) = split(key, record).ok()??;
        usize::try_from(decode_varint(&mut rest).ok()?).ok()
    };
    stated().unwrap_or(record.len())
}

/// Returns the length of a version's value, even if `record` holds only its metadata (head).
pub(crate) fn value_bytes(key: &[u8], record: &[u8]) -> Result<usize, Corrupt> {
    let rest = split(key, record)?.map_or(0, |(_, rest)| rest.len());
    Ok(whole_bytes(key, record).saturating_sub(record.len() - rest))
}

/// Encodes an entry of the revision index, in the memory of `buffer` to save an allocation. A time of 0 is unknown.
pub(crate) fn index_entry_in(
    buffer: &mut BytesMut,
    revision: Revision,
    time_ms: u64,
    deleted: bool,
    user_key: &[u8],
) -> Write {
    let key = key::index_in(buffer, revision);
    if revision.sub == 0 && time_ms != 0 {
        buffer.put_u8(u8::from(deleted) | DATED);
        buffer.put_uint(time_ms, TIME_BYTES);
    } else {
        buffer.put_u8(deleted.into());
    }
    buffer.put_slice(user_key);
    Write::put(key, buffer.split().freeze())
}

/// Allocates one buffer for the keys and values of a version record and its index entry. They are written and flushed
/// together, so one allocation serves all four.
pub(crate) fn buffer(user_key: &[u8], value_bytes: usize) -> BytesMut {
    let values = HEADER_BYTES_MAX + value_bytes + 1 + TIME_BYTES + user_key.len();
    BytesMut::with_capacity(key::write_bytes(user_key) + values)
}

/// Returns whether the event of a write is a deletion, or `None` if the write is not a version of a key.
pub fn is_deletion_event(write: &Write) -> Option<bool> {
    key::try_split_version(&write.key)?;
    is_tombstone(&write.key, write.value.as_ref()?).ok()
}

/// Decodes the watch event for a write, or returns `None` if the write is not a version of a key.
pub(crate) fn event(write: &Write) -> Option<Event> {
    let (length, revision) = key::try_split_version(&write.key)?;
    let version = decode(&write.key, revision, write.value.as_ref()?).ok()?;
    let user_key = key::user_key(&write.key.slice(..length));
    let (kind, kv) = match version {
        Some(version) => (EventType::Put, version.into_key_value(user_key)),
        None => (
            EventType::Delete,
            KeyValue {
                key: user_key,
                mod_revision: revision.main,
                ..Default::default()
            },
        ),
    };
    Some(Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv: None,
    })
}

/// Returns the user key from the value of a revision index entry.
pub(crate) fn indexed_key<'a>(key: &[u8], entry: &'a [u8]) -> Result<&'a [u8], Corrupt> {
    Ok(split_index_entry(key, entry)?.1)
}

/// Returns whether the value of a revision index entry stands for a deletion.
pub(crate) fn indexes_deletion(entry: &[u8]) -> bool {
    entry.first().is_some_and(|flags| flags & TOMBSTONE != 0)
}

/// Returns the time, if there is one, and the user key from the value of a revision index entry.
pub(crate) fn split_index_entry<'a>(
    key: &[u8],
    entry: &'a [u8],
) -> Result<(Option<u64>, &'a [u8]), Corrupt> {
    match entry {
        [0 | 1, user_key @ ..] => Ok((None, user_key)),
        [flags, rest @ ..] if flags & !TOMBSTONE == DATED && rest.len() >= TIME_BYTES => {
            let (mut time, user_key) = rest.split_at(TIME_BYTES);
            Ok((Some(time.get_uint(TIME_BYTES)), user_key))
        }
        _ => Err(Corrupt::new(key, "bad kind of an index entry")),
    }
}
