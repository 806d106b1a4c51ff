//! The format of the registry: ordinary keys and values in the system keyspace.
//!
//! ```text
//!   registry/keyspace/NAME   KeyspaceRecord             a keyspace
//!   registry/homes/ID        name of a zone             the automatically chosen home zone of a group
//!   registry/compaction/ID   AutoCompaction             which old versions a group's keyspace keeps
//!   registry/alarms/ID       AlarmsRecord               the alarms of a group that were raised by hand
//!   registry/backup-id       hexadecimal number         identifies this cluster in a backup archive
//!   registry/next-group      decimal number             the id for the next new group
//!   registry/dropped/ID      "from ID"                  groups that every node must drop
//!   registry/ending/NAME     KeyspaceRecord             a dropped or replaced keyspace that a quorum may still serve
//!   names/NAME               decimal number             a dropped keyspace had this name, and began at this revision
//!   registry/members         Roster                     the members of the cluster
//!   registry/pause           decimal number             end of the pause of automatic actions, in ms since 1970
//!   registry/protected/ID    nothing                    a restored group that serves only with authentication
//!   registry/switches/M/ZONE "off" or "on"              the kill switch of mechanism M; without ZONE, of the cluster
//! ```
//!
//! Ids in keys have 20 digits. Dropped groups with consecutive ids share one record. Its key has the last id, and its
//! value has the first. A record with any other value covers only the group in its key.

pub(crate) mod backup;
mod compaction;
mod recovery;
mod update;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_consensus::{
    group::Group,
    raft::{GroupId, NodeId},
};
use holdfast_mvcc as mvcc;
use holdfast_proto::{
    etcdserverpb::{
        AlarmMember, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
    mvccpb::KeyValue,
    registry::{AlarmsRecord, KeyspaceRecord},
    v1::{AutoCompaction, Keyspace, KeyspaceSettings, Roster},
};
use holdfast_store::state::View;
use holdfast_wal::DroppedGroups;
use prost::Message;

use self::backup::PROTECTED;
use super::error::ReadError;
use crate::{DEFAULT, DEFAULT_GROUP, Deletion, switches};

const KEYSPACES: &str = "registry/keyspace/";
const DROPPED: &str = "registry/dropped/";
const DROPPED_END: &str = "registry/dropped0";
/// Precedes the first id in a record of dropped groups. Older records hold a keyspace name, which has no space.
const FROM: &str = "from ";
const DELETIONS: &str = "registry/ending/";
/// The key prefix of automatic home zones. It sorts before the keyspace records, so it is decoded before them.
const HOMES: &str = "registry/homes/";
const ALARMS: &str = "registry/alarms/";
const NEXT_GROUP: &str = "registry/next-group";
pub(crate) const ROSTER: &str = "registry/members";
pub(crate) const PAUSE: &str = "registry/pause";
pub(crate) const SWITCHES: &str = "registry/switches/";
const ALL: (&[u8], &[u8]) = (b"registry/", b"registry0");

/// The first group id after those of `system` and `default`.
const FIRST_GROUP: GroupId = DEFAULT_GROUP + 1;

/// The decoded registry at one revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Contents {
    /// Keyspaces by name, `default` among them.
    pub keyspaces: BTreeMap<String, Keyspace>,
    /// Groups that every node must drop if it still has them.
    pub dropped: DroppedGroups,
    /// Keyspaces that were dropped and may still be served, by name.
    pub ending: BTreeMap<String, Deletion>,
    /// Revision of the system keyspace.
    pub revision: i64,
    /// The members, and the revision at which they were written. `None` until the feature `members` is enabled.
    pub roster: Option<(Roster, i64)>,
    /// The alarms that were raised by hand, and the revision at which they were written, by group.
    pub alarms: BTreeMap<GroupId, (Vec<AlarmMember>, i64)>,
    /// The groups whose automatic home zone was recorded more than once. The first record is a guess. Later ones are
    /// based on the origin of client writes.
    pub settled_homes: BTreeSet<GroupId>,
    /// The restored groups that serve only while authentication is on.
    pub(crate) protected: BTreeSet<GroupId>,
    /// When automatic actions resume, in milliseconds since 1970.
    pub(crate) paused_until_ms: u64,
    pub(crate) switches: switches::Recorded,
    /// Automatic home zones by group. They are held here during decoding, until the keyspace's record is read.
    pub(crate) homes: BTreeMap<GroupId, String>,
    /// Auto-compaction settings by group. They are held here during decoding, until the keyspace's record is read.
    pub(crate) compactions: BTreeMap<GroupId, AutoCompaction>,
    /// The next free group id, and the revision of its record (0 if there is none).
    pub(crate) next_group: (GroupId, i64),
}

impl Contents {
    /// Returns the group id for the next new keyspace.
    pub fn next_group(&self) -> GroupId {
        self.next_group.0
    }

    /// Returns whether a keyspace's recorded automatic home zone is out of date: it is not `home`, or it is still
    /// marked as a guess although client writes have confirmed it (`is_settled`).
    pub fn lacks_home(&self, name: &str, home: &str, is_settled: bool) -> bool {
        self.keyspaces.get(name).is_some_and(|it| {
            it.found_home != home || (is_settled && !self.settled_homes.contains(&it.group_id))
        })
    }

    /// Reads the registry from a view of `system`. `members` are the voters of `default` if it has no record.
    pub(crate) fn read(
        view: &View,
        revisions: mvcc::Revisions,
        members: &[NodeId],
    ) -> Result<Self, ReadError> {
        let kvs = mvcc::range(view, revisions, &Self::all_records())?.kvs;
        Self::from_records(&kvs, revisions.current, members)
    }

    /// Returns the range request that reads all registry records.
    pub fn all_records() -> RangeRequest {
        RangeRequest {
            key: Bytes::from_static(ALL.0),
            range_end: Bytes::from_static(ALL.1),
            ..Default::default()
        }
    }

    /// Decodes the registry from its records. `members` are the voters of `default` if it has no record.
    pub fn from_records(
        kvs: &[KeyValue],
        revision: i64,
        members: &[NodeId],
    ) -> Result<Self, ReadError> {
        let mut contents = Self {
            revision,
            next_group: (FIRST_GROUP, 0),
            ..Self::default()
        };
        for kv in kvs {
            contents.take(kv)?;
        }
        let is_default = |it: &Keyspace| it.name == DEFAULT || it.group_id == DEFAULT_GROUP;
        if !contents.dropped.contains(DEFAULT_GROUP) && !contents.keyspaces.values().any(is_default)
        {
            let default = Keyspace {
                name: DEFAULT.to_owned(),
                group_id: DEFAULT_GROUP,
                settings: Some(KeyspaceSettings::default()),
                voters: members.to_vec(),
                founders: members.to_vec(),
                ..Default::default()
            };
            contents.keyspaces.insert(DEFAULT.to_owned(), default);
        }
        Ok(contents)
    }

    fn take(&mut self, kv: &KeyValue) -> Result<(), ReadError> {
        let damaged = |why: String| ReadError::Damaged {
            key: String::from_utf8_lossy(&kv.key).into_owned(),
            why,
        };
        let key = std::str::from_utf8(&kv.key).map_err(|e| damaged(e.to_string()))?;
        let no_number = |_| damaged("no number".to_owned());
        if let Some(name) = key.strip_prefix(KEYSPACES) {
            let record: KeyspaceRecord = decode(kv)?;
            let voters = if record.voters.is_empty() {
                record.founders.clone()
            } else {
                record.voters
            };
            let mut settings = record.settings.unwrap_or_default();
            settings.auto_compaction = self.compactions.remove(&record.group_id);
            let found_home = self.homes.remove(&record.group_id);
            let found_home = found_home.filter(|_| settings.home.is_empty());
            let keyspace = Keyspace {
                name: name.to_owned(),
                group_id: record.group_id,
                found_home: found_home.unwrap_or_default(),
                settings: Some(settings),
                voters,
                learners: record.learners,
                readers: record.readers,
                founders: record.founders,
                create_revision: kv.create_revision,
                mod_revision: kv.mod_revision,
                restored_revision: record.restored_revision,
                restored_from: record.restored_from,
                first_revision: record.first_revision,
                is_staged: record.is_staged,
                kept_from: record.kept_from,
                kept_until_ms: record.kept_until_ms,
                succession: record.succession,
            };
            self.keyspaces.insert(name.to_owned(), keyspace);
        } else if let Some(id) = key.strip_prefix(DROPPED) {
            let last: GroupId = id.parse().map_err(no_number)?;
            let first = std::str::from_utf8(&kv.value).ok();
            let first = match first.and_then(|value| value.strip_prefix(FROM)) {
                Some(first) => first.parse().map_err(no_number)?,
                None => last,
            };
            if first > last {
                return Err(damaged(format!("it begins with {first}")));
            }
            self.dropped.insert_range(first, last);
        } else if let Some(name) = key.strip_prefix(DELETIONS) {
            let record: KeyspaceRecord = decode(kv)?;
            let deletion = Deletion {
                group: record.group_id,
                voters: record.voters,
                learners: record.learners,
                mod_revision: kv.mod_revision,
            };
            self.ending.insert(name.to_owned(), deletion);
        } else if let Some(id) = key.strip_prefix(HOMES) {
            let id = id.parse().map_err(no_number)?;
            let home = String::from_utf8(kv.value.to_vec());
            let home = home.map_err(|e| damaged(e.to_string()))?;
            self.homes.insert(id, home);
            self.settled_homes.extend((kv.version > 1).then_some(id));
        } else if let Some(id) = key.strip_prefix(compaction::PREFIX) {
            let id = id.parse().map_err(no_number)?;
            self.compactions.insert(id, decode(kv)?);
        } else if let Some(id) = key.strip_prefix(ALARMS) {
            let id = id.parse().map_err(no_number)?;
            let record: AlarmsRecord = decode(kv)?;
            self.alarms.insert(id, (record.alarms, kv.mod_revision));
        } else if let Some(id) = key.strip_prefix(PROTECTED) {
            self.protected.insert(id.parse().map_err(no_number)?);
        } else if let Some(name) = key.strip_prefix(SWITCHES) {
            let is_off = kv.value == switches::state_name(true);
            self.switches.insert(name.to_owned(), is_off);
        } else if key == NEXT_GROUP {
            let number = String::from_utf8_lossy(&kv.value).parse();
            self.next_group = (number.map_err(no_number)?, kv.mod_revision);
        } else if key == ROSTER {
            self.roster = Some((decode(kv)?, kv.mod_revision));
        } else if key == PAUSE {
            let until_ms = String::from_utf8_lossy(&kv.value).parse();
            self.paused_until_ms = until_ms.map_err(no_number)?;
        }
        // Other keys are ignored, because later versions may write them.
        Ok(())
    }
}

/// Decodes the value of a record in the system keyspace.
pub(crate) fn decode<T: Message + Default>(kv: &KeyValue) -> Result<T, ReadError> {
    T::decode(kv.value.clone()).map_err(|error| ReadError::Damaged {
        key: String::from_utf8_lossy(&kv.key).into_owned(),
        why: error.to_string(),
    })
}

/// Reads the records from `key` up to `end` from the local replica. An empty `end` reads only `key`.
pub(crate) fn stored(
    system: &Group,
    key: &str,
    end: &'static str,
    keys_only: bool,
) -> Result<Vec<KeyValue>, ReadError> {
    let (published, view, _pin) = system.read_pinned();
    let request = RangeRequest {
        key: key.to_owned().into(),
        range_end: end.into(),
        keys_only,
        ..Default::default()
    };
    Ok(mvcc::range(&view, published.revisions, &request)?.kvs)
}

pub(crate) fn used_name(name: &str) -> String {
    format!("names/{name}")
}

fn key_of(name: &str) -> Bytes {
    Bytes::from(format!("{KEYSPACES}{name}"))
}

fn home_of(group: GroupId) -> Bytes {
    Bytes::from(format!("{HOMES}{group:020}"))
}

pub(crate) fn alarms_of(group: GroupId) -> String {
    format!("{ALARMS}{group:020}")
}

fn dropped_up_to(group: GroupId) -> Bytes {
    Bytes::from(format!("{DROPPED}{group:020}"))
}

fn deletion_of(name: &str) -> Bytes {
    Bytes::from(format!("{DELETIONS}{name}"))
}

/// Returns the operation that deletes one key.
pub fn delete(key: impl Into<Bytes>) -> RequestOp {
    delete_range(key, Bytes::new())
}

pub(crate) fn delete_range(key: impl Into<Bytes>, range_end: Bytes) -> RequestOp {
    let delete = DeleteRangeRequest {
        key: key.into(),
        range_end,
        ..Default::default()
    };
    RequestOp {
        request: Some(Request::RequestDeleteRange(delete)),
    }
}

pub(crate) fn unconditional(success: Vec<RequestOp>) -> TxnRequest {
    conditional(Vec::new(), success)
}

/// Returns the operation that writes one key.
pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> RequestOp {
    let put = PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    };
    RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

/// Returns a transaction that runs `success` if all comparisons hold, and does nothing otherwise.
pub(crate) fn conditional(compare: Vec<Compare>, success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        compare,
        success,
        failure: Vec::new(),
    }
}

/// Returns a comparison that holds if `key` has this `mod_revision`. 0 means that the key does not exist.
pub(crate) fn unchanged(key: impl Into<Bytes>, mod_revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.into(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Default::default()
    }
}

fn record(keyspace: &Keyspace) -> Vec<u8> {
    let record = KeyspaceRecord {
        group_id: keyspace.group_id,
        settings: keyspace.settings.clone().map(|settings| KeyspaceSettings {
            auto_compaction: None,
            ..settings
        }),
        founders: keyspace.founders.clone(),
        voters: if keyspace.voters == keyspace.founders {
            Vec::new()
        } else {
            keyspace.voters.clone()
        },
        learners: keyspace.learners.clone(),
        readers: keyspace.readers.clone(),
        restored_revision: keyspace.restored_revision,
        restored_from: keyspace.restored_from.clone(),
        first_revision: keyspace.first_revision,
        is_staged: keyspace.is_staged,
        kept_from: keyspace.kept_from.clone(),
        kept_until_ms: keyspace.kept_until_ms,
        succession: keyspace.succession,
    };
    record.encode_to_vec()
}

/// Returns the transaction that creates a keyspace with the next group id, unless the id or name is taken.
pub(crate) fn create(contents: &Contents, keyspace: &Keyspace) -> TxnRequest {
    let (id, written) = contents.next_group;
    debug_assert_eq!(keyspace.group_id, id, "a new keyspace has the next group");
    let mut success = vec![
        put(key_of(&keyspace.name), record(keyspace)),
        put(NEXT_GROUP, (id + 1).to_string()),
        compaction::write(keyspace),
    ];
    if !keyspace.found_home.is_empty() {
        success.push(put(home_of(id), keyspace.found_home.clone()));
    }
    let compare = vec![
        unchanged(key_of(&keyspace.name), 0),
        unchanged(deletion_of(&keyspace.name), 0),
        unchanged(NEXT_GROUP, written),
    ];
    conditional(compare, success)
}

/// Returns the transaction that stores a keyspace's automatic home zone, unless the keyspace has changed.
pub(crate) fn found_home(keyspace: &Keyspace) -> TxnRequest {
    let home = keyspace.found_home.clone();
    let compare = vec![unchanged(key_of(&keyspace.name), keyspace.mod_revision)];
    let success = vec![put(home_of(keyspace.group_id), home)];
    conditional(compare, success)
}

/// Returns a comparison that holds if no keyspace was dropped after `revision`.
fn none_dropped_after(revision: i64) -> Compare {
    Compare {
        result: CompareResult::Less.into(),
        range_end: Bytes::from_static(DROPPED_END.as_bytes()),
        ..unchanged(DROPPED, revision + 1)
    }
}

/// Returns the transaction that rewrites a keyspace's record, as read at `revision`. It fails if the record has
/// changed. An explicit home zone removes the automatic one.
pub(crate) fn alter(keyspace: &Keyspace, revision: i64) -> TxnRequest {
    let mut success = vec![put(key_of(&keyspace.name), record(keyspace))];
    success.push(compaction::write(keyspace));
    let settings = keyspace.settings.as_ref();
    if settings.is_some_and(|settings| !settings.home.is_empty()) {
        success.push(delete(home_of(keyspace.group_id)));
    }
    let mut compare = vec![unchanged(key_of(&keyspace.name), keyspace.mod_revision)];
    if keyspace.mod_revision == 0 {
        // A keyspace without a record (`default`) also has `mod_revision` 0 after it is dropped.
        compare.push(none_dropped_after(revision));
    }
    conditional(compare, success)
}

/// Returns the write that blocks reuse of a keyspace's name until its group can no longer serve under that name.
fn ending(keyspace: &Keyspace) -> RequestOp {
    let deletion = KeyspaceRecord {
        group_id: keyspace.group_id,
        voters: keyspace.voters.clone(),
        learners: keyspace.learners.clone(),
        ..Default::default()
    };
    put(deletion_of(&keyspace.name), deletion.encode_to_vec())
}

/// Returns the transaction that removes a keyspace and marks its group as dropped. It fails if the keyspace was
/// changed, or another was dropped, since `contents` was read.
pub(crate) fn drop(contents: &Contents, keyspace: &Keyspace) -> TxnRequest {
    let id = keyspace.group_id;
    let mut success = vec![
        delete(key_of(&keyspace.name)),
        delete(home_of(id)),
        delete(compaction::key_of(id)),
        delete(alarms_of(id)),
        delete(backup::protection_of(id)),
        ending(keyspace),
    ];
    // Record the name as used, except for a restore's temporary name, which is never used again.
    if keyspace.is_backed_up() {
        let began_at = keyspace.restored_revision.max(keyspace.first_revision);
        success.push(put(used_name(&keyspace.name), began_at.to_string()));
    }
    let (mut first, mut last) = (id, id);
    for (start, end) in contents.dropped.ranges() {
        if end + 1 == id {
            first = start;
            success.push(delete(dropped_up_to(end)));
        } else if start == id + 1 {
            last = end;
        }
    }
    success.push(put(dropped_up_to(last), format!("{FROM}{first}")));
    let compare = vec![
        unchanged(key_of(&keyspace.name), keyspace.mod_revision),
        none_dropped_after(contents.revision),
    ];
    conditional(compare, success)
}

/// Returns the transaction that frees the name of a dropped keyspace. It fails if the deletion record has changed.
pub(crate) fn free(name: &str, over: &Deletion) -> TxnRequest {
    let compare = vec![unchanged(deletion_of(name), over.mod_revision)];
    let success = vec![delete(deletion_of(name))];
    conditional(compare, success)
}

#[cfg(test)]
mod tests;
