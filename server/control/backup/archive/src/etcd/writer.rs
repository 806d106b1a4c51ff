//! Converts the snapshot of one keyspace into a snapshot that `etcdutl snapshot restore` accepts.
//!
//! ```text
//!   keys, by name ─▶ sort by revision ─┬─▶ first pass: the meta pages, which need the size of the file
//!                                      └─▶ second pass: all other pages ─▶ SHA-256
//! ```
//!
//! The result is a store that was compacted at the snapshot's revision. It can be streamed, and the memory does not grow
//! with the keys.
//!
//! etcd lets a watch start at the compacted revision. So the deletes of that revision are written too, as tombstones.

use std::{collections::BTreeMap, io, path::Path};

use bytes::Bytes;
use holdfast_proto::{
    authpb::{Role, User, UserAddOptions},
    command::LeaseRecord,
    mvccpb::KeyValue,
    v1::{BackupAccounts, BackupHeader},
};
use prost::Message;
use ring::digest::{Context, SHA256};

use super::{bbolt::Builder, by_revision::Sorter};
use crate::{Contents, Error, format::Part, limits};

/// Stands for the revision of a tombstone during the sort, and puts it after all keys.
const TOMBSTONE: i64 = i64::MAX;

/// Collects the parts of one keyspace's snapshot.
pub struct EtcdWriter {
    contents: Contents,
    previous: KeyValue,
    keys: Sorter,
    newest_revision: i64,
    /// etcd orders leases by the bytes of their ids.
    leases: BTreeMap<u64, LeaseRecord>,
}

/// The next operation in building the etcd database.
enum Step {
    Entry(Bytes, Bytes),
    EndOf(&'static str),
}

type Steps = Box<dyn Iterator<Item = io::Result<Step>> + Send>;

impl EtcdWriter {
    /// Creates a writer. It needs as much temporary space in `dir` as the keys and values take.
    pub fn new(dir: &Path) -> Result<Self, Error> {
        Self::with_runs_of(dir, limits::SORTED_RUN_BYTES)
    }

    pub(super) fn with_runs_of(dir: &Path, run_bytes: usize) -> Result<Self, Error> {
        Ok(Self {
            contents: Contents::default(),
            previous: KeyValue::default(),
            keys: Sorter::new(dir, run_bytes)?,
            newest_revision: 1,
            leases: BTreeMap::new(),
        })
    }

    /// Adds the next part of the snapshot. Changes are the deletes of its last revision. It blocks.
    pub fn add(&mut self, part: Part) -> Result<(), Error> {
        let is_first = self.contents.header == BackupHeader::default();
        match part {
            Part::Keyspace(header) if is_first => self.contents.header = header,
            Part::Records(records) if !is_first => {
                for kv in &records.keys {
                    self.keys.add(kv.mod_revision, kv.encode_to_vec())?;
                    self.newest_revision = self.newest_revision.max(kv.mod_revision);
                }
                let leases = records.leases.iter();
                self.leases
                    .extend(leases.map(|it| (it.id.cast_unsigned(), *it)));
                self.contents.add(records, &mut self.previous)?;
            }
            Part::Changes(deletes) if !is_first => {
                for kv in deletes.events.into_iter().filter_map(|it| it.kv) {
                    let tombstone = KeyValue {
                        key: kv.key,
                        ..KeyValue::default()
                    };
                    self.keys.add(TOMBSTONE, tombstone.encode_to_vec())?;
                    self.newest_revision = self.contents.header.revision;
                }
            }
            _ => return Err(Error::damaged("its frames are not those of one keyspace")),
        }
        Ok(())
    }

    /// Returns a summary of the parts so far.
    pub fn contents(&self) -> &Contents {
        &self.contents
    }

    /// Returns the bytes of the snapshot, with the users of its header. Their roles keep only the permissions in this
    /// keyspace.
    pub fn finish(mut self) -> Result<EtcdBytes, Error> {
        let accounts = &self.contents.header.accounts.take().unwrap_or_default();
        let mut pass = || {
            let (steps, builder) = (self.steps(accounts)?, Builder::default());
            Ok::<_, Error>(Pass { steps, builder })
        };
        Ok(EtcdBytes {
            first: Some(pass()?),
            second: Some(pass()?),
            hash: Context::new(&SHA256),
        })
    }

    /// Returns all buckets, in the order of their names.
    fn steps(&mut self, accounts: &BackupAccounts) -> io::Result<Steps> {
        let BackupHeader { name, revision, .. } = &self.contents.header;
        // etcd refuses tokens of a lower auth revision. An older node reports no auth revision, so use the time, which
        // is higher.
        let auth_revision = match accounts.revision {
            0 => self.contents.header.time_ms.max(1),
            known => known,
        };
        let auth = [
            (
                "authEnabled".into(),
                vec![u8::from(accounts.is_enabled)].into(),
            ),
            (
                "authRevision".into(),
                auth_revision.to_be_bytes().to_vec().into(),
            ),
        ];
        let before_keys = bucket("alarm", [])
            .chain(bucket("auth", auth))
            .chain(bucket("authRoles", roles(accounts, name)))
            .chain(bucket("authUsers", users(accounts)))
            .chain(bucket("cluster", []));

        // `etcdutl` takes the revision from the last record. So add an empty record, as its `--bump-revision` does.
        let marker = (self.newest_revision < *revision).then(|| Ok((*revision, Vec::new())));
        let (mut last, revision) = ((0, 0), *revision);
        let keys = self.keys.sorted()?.chain(marker).map(move |record| {
            let (sorted_by, value) = record?;
            let main = sorted_by.min(revision);
            let sub = if main == last.0 { last.1 + 1 } else { 0 };
            last = (main, sub);
            let mut key = revision_key(main, sub);
            if sorted_by == TOMBSTONE {
                key = [&key[..], b"t"].concat().into();
            }
            Ok(Step::Entry(key, value.into()))
        });
        let keys = keys.chain([Ok(Step::EndOf("key"))]);

        // etcd's lease message has the same fields as `LeaseRecord`.
        let leases = Vec::from_iter(self.leases.values().copied()).into_iter();
        let leases = leases.map(|it| {
            (
                it.id.to_be_bytes().to_vec().into(),
                it.encode_to_vec().into(),
            )
        });
        let compacted = ["finishedCompactRev", "scheduledCompactRev"];
        let compacted = compacted.map(|key| (key.into(), revision_key(revision, 0)));
        let after_keys = bucket("lease", leases)
            .chain(bucket("members", []))
            .chain(bucket("members_removed", []))
            .chain(bucket("meta", compacted));
        Ok(Box::new(before_keys.chain(keys).chain(after_keys)))
    }
}

fn bucket<I: IntoIterator<Item = (Bytes, Bytes)>>(
    name: &'static str,
    entries: I,
) -> impl Iterator<Item = io::Result<Step>> + use<I> {
    let entries = entries
        .into_iter()
        .map(|(key, value)| Step::Entry(key, value));
    entries.chain([Step::EndOf(name)]).map(Ok)
}

fn revision_key(main: i64, sub: i64) -> Bytes {
    [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes()]
        .concat()
        .into()
}

/// etcd searches the permissions of a role by their keys, so they are sorted.
fn roles(accounts: &BackupAccounts, keyspace: &str) -> BTreeMap<Bytes, Bytes> {
    let mut all = BTreeMap::new();
    for role in &accounts.roles {
        let here = role.permissions.iter().filter(|it| it.keyspace == keyspace);
        let mut key_permission = Vec::from_iter(here.filter_map(|it| it.perm.clone()));
        key_permission.sort_by(|one, other| one.key.cmp(&other.key));
        let record = Role {
            name: role.name.clone().into(),
            key_permission,
        };
        all.insert(record.name.clone(), record.encode_to_vec().into());
    }
    all
}

/// etcd searches the roles of a user by their names, so they are sorted.
fn users(accounts: &BackupAccounts) -> BTreeMap<Bytes, Bytes> {
    let mut all = BTreeMap::new();
    for user in &accounts.users {
        let no_password = user.password_hash.is_empty();
        let mut record = User {
            name: user.name.clone().into(),
            password: user.password_hash.clone(),
            roles: user.roles.clone(),
            options: Some(UserAddOptions { no_password }),
        };
        record.roles.sort();
        all.insert(record.name.clone(), record.encode_to_vec().into());
    }
    all
}

/// One pass over all entries of the database.
struct Pass {
    steps: Steps,
    builder: Builder,
}

impl Pass {
    /// Builds about one chunk of pages. With the last chunk, it also returns the meta pages.
    fn advance(&mut self) -> io::Result<(Vec<u8>, Option<Vec<u8>>)> {
        let mut meta_pages = None;
        while meta_pages.is_none() && self.builder.output_bytes() < limits::CHUNK_BYTES {
            match self.steps.next().transpose()? {
                Some(Step::Entry(key, value)) => self.builder.add(key, value),
                Some(Step::EndOf(name)) => self.builder.end_bucket(name),
                None => meta_pages = Some(self.builder.finish()),
            }
        }
        Ok((self.builder.take_output(), meta_pages))
    }
}

/// The bytes of an etcd snapshot, in chunks. Each chunk blocks briefly. The first of two passes yields only empty
/// chunks.
pub struct EtcdBytes {
    first: Option<Pass>,
    second: Option<Pass>,
    hash: Context,
}

impl EtcdBytes {
    /// Returns whether the last chunk was taken.
    pub fn is_done(&self) -> bool {
        self.second.is_none()
    }

    /// Returns the next chunk.
    pub fn next_chunk(&mut self) -> Result<Bytes, Error> {
        let mut chunk = Vec::new();
        if let Some(first) = &mut self.first {
            if let (_, Some(meta_pages)) = first.advance()? {
                (chunk, self.first) = (meta_pages, None);
                self.hash.update(&chunk);
            }
        } else if let Some(second) = &mut self.second {
            let meta_pages;
            (chunk, meta_pages) = second.advance()?;
            self.hash.update(&chunk);
            if meta_pages.is_some() {
                chunk.extend_from_slice(self.hash.clone().finish().as_ref());
                self.second = None;
            }
        }
        Ok(chunk.into())
    }
}
