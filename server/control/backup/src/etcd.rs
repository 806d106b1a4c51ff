//! Reads the live keys, the leases and the users from a snapshot of etcd. [`EtcdWriter`] writes one.
//!
//! | bucket | key | value |
//! | --- | --- | --- |
//! | `key` | main revision (8), `_`, sub-revision (8), and `t` for a deletion | `KeyValue` |
//! | `lease` | id (8) | id, time to live, remaining time |
//! | `authUsers`, `authRoles` | name | `User`, `Role` |
//! | `auth` | `authEnabled` | 1 or 0 |
//! | `meta` | `finishedCompactRev`, `scheduledCompactRev` | a revision |
//!
//! The bucket `key` is ordered by revision. One walk finds the last version of each key. Only the keys stay in memory;
//! their values are read again in the order of the keys.

pub(crate) mod bbolt;
mod by_revision;
mod writer;

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_proto::{
    authpb::{Role, User},
    command::LeaseRecord,
    mvccpb::KeyValue,
};
use prost::Message;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use self::bbolt::{Database, ReadAt};
pub use self::writer::{EtcdBytes, EtcdWriter};
use crate::{Error, format::BLOCK_BYTES, limits};

const REVISION_BYTES: usize = 17;

/// The users and roles of an etcd cluster.
#[derive(Clone, Debug, Default)]
pub struct Accounts {
    /// Whether authentication was on.
    pub is_enabled: bool,
    /// The users, with their password hashes.
    pub users: Vec<User>,
    /// The roles, with their permissions.
    pub roles: Vec<Role>,
}

impl Accounts {
    fn read<R: ReadAt>(database: &Database<'_, R>) -> Result<Self, Error> {
        let mut accounts = Self::default();
        database.walk_bucket("auth", |entry| {
            accounts.is_enabled |= entry.key == "authEnabled" && entry.value[..] == [1];
            Ok(())
        })?;
        database.walk_bucket("authUsers", |entry| {
            accounts
                .users
                .push(User::decode(entry.value).map_err(Error::damaged)?);
            Ok(())
        })?;
        database.walk_bucket("authRoles", |entry| {
            accounts
                .roles
                .push(Role::decode(entry.value).map_err(Error::damaged)?);
            Ok(())
        })?;
        Ok(accounts)
    }
}

/// An opened etcd snapshot.
pub(crate) struct Snapshot<R> {
    file: R,
    pub revision: i64,
    pub leases: Vec<LeaseRecord>,
    pub accounts: Accounts,
    /// Position, length and CRC32C of the `KeyValue` of each live key, in the order of the keys.
    live: Vec<(u64, usize, u32)>,
}

/// Checks the SHA-256 that `etcdctl snapshot save` leaves at the end of a file of `length` bytes.
pub(crate) fn check_hash(file: &impl ReadAt, length: u64) -> Result<(), Error> {
    if length % BLOCK_BYTES != SHA256_OUTPUT_LEN as u64 {
        return Err(Error::NoChecksum);
    }
    let end = length - SHA256_OUTPUT_LEN as u64;
    let mut hash = Context::new(&SHA256);
    for position in (0..end).step_by(limits::CHUNK_BYTES) {
        let length = (end - position).min(limits::CHUNK_BYTES as u64);
        hash.update(&file.read_at(position, length as usize)?);
    }
    if file.read_at(end, SHA256_OUTPUT_LEN)? != hash.finish().as_ref() {
        return Err(Error::damaged("its SHA-256 is wrong"));
    }
    Ok(())
}

fn main_revision(bytes: &[u8]) -> Result<i64, Error> {
    let main = bytes
        .first_chunk()
        .filter(|_| bytes.len() >= REVISION_BYTES);
    let main = main.ok_or_else(|| Error::damaged("a revision is too short"))?;
    Ok(i64::from_be_bytes(*main))
}

impl<R: ReadAt> Snapshot<R> {
    /// Reads the whole database. It blocks.
    pub fn open(file: R, length: u64) -> Result<Self, Error> {
        let database = Database::open(&file, length)?;
        let (mut revision, mut live) = (1, BTreeMap::new());
        let has_keys = database.walk_bucket("key", |entry| {
            revision = revision.max(main_revision(&entry.key)?);
            // `etcdutl snapshot restore --bump-revision` leaves a record that has only its revision.
            if entry.value.is_empty() {
                return Ok(());
            }
            let place = (
                entry.position,
                entry.value.len(),
                crc32c::crc32c(&entry.value),
            );
            let kv = KeyValue::decode(entry.value).map_err(Error::damaged)?;
            if entry.key[REVISION_BYTES..] == *b"t" {
                live.remove(&kv.key[..]);
            } else {
                live.insert(Box::<[u8]>::from(&kv.key[..]), place);
            }
            Ok(())
        })?;
        if !has_keys {
            return Err(Error::NotABackup);
        }
        // A compaction can remove the newest record if it is a deletion, so the compacted revision may be the highest.
        database.walk_bucket("meta", |entry| {
            if entry.key == "finishedCompactRev" || entry.key == "scheduledCompactRev" {
                revision = revision.max(main_revision(&entry.value)?);
            }
            Ok(())
        })?;
        let mut leases = Vec::new();
        database.walk_bucket("lease", |entry| {
            // etcd's lease message has the same fields as `LeaseRecord`.
            leases.push(LeaseRecord::decode(entry.value).map_err(Error::damaged)?);
            Ok(())
        })?;
        Ok(Self {
            accounts: Accounts::read(&database)?,
            file,
            revision,
            leases,
            live: live.into_values().collect(),
        })
    }

    /// Reads the next chunk of live keys, after the first `skipped` ones. Returns no keys at the end. It blocks.
    pub fn keys(&self, skipped: usize) -> Result<Vec<KeyValue>, Error> {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for &(position, length, checksum) in &self.live[skipped..] {
            let record: Bytes = self.file.read_at(position, length)?;
            if crc32c::crc32c(&record) != checksum {
                return Err(Error::damaged("it was changed while it was read"));
            }
            keys.push(KeyValue::decode(record).map_err(Error::damaged)?);
            bytes += length;
            if bytes >= limits::CHUNK_BYTES {
                break;
            }
        }
        Ok(keys)
    }
}

#[cfg(test)]
mod tests;
