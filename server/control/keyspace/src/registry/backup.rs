//! The changes of the registry that backups and restores need.
//!
//! ```text
//!   backup/settings       BackupSettingsRecord   the backup location and the encryption keys
//!   backup/secret         32 random bytes        the key of the digests in the archive
//!   backup/history/NAME   id of a history        a keyspace's current backup history, if it is not the first
//!   backup/first-restore  FirstRestoreRecord     the restore with which the cluster began
//!   backup/restores       RestoreLog             the request and the plan of each recent restore
//! ```

use std::time::Instant;

use bytes::Bytes;
use holdfast_consensus::group::Group;
use holdfast_proto::{
    command::{answer::Result as Outcome, command::Op},
    etcdserverpb::response_op::Response,
    mvccpb::KeyValue,
    registry::{BackupSettingsRecord, FirstRestoreRecord},
    v1::{Keyspace, RestoreLog},
};
use prost::Message;

use super::Registry;
use crate::{
    error::ChangeError,
    propose,
    records::{
        self, Contents,
        backup::{PROTECTED, PROTECTED_END, Switch},
    },
};

const SETTINGS: &str = "backup/settings";
const SECRET: &str = "backup/secret";
const FIRST_RESTORE: &str = "backup/first-restore";
const RESTORES: &str = "backup/restores";
const HISTORIES: &str = "backup/history/";

impl Registry {
    /// Returns the revision of a group's last write, or 1 if it has none. A keyspace that reuses a name shows its
    /// clients a higher revision even then.
    pub fn written_revision(&self, group: &Group) -> i64 {
        let revisions = group.read().0.revisions;
        // The jump to the first revision also compacts, so most groups need no look at the registry.
        if revisions.current != revisions.compact {
            return revisions.current;
        }
        let contents = self.known().unwrap_or_default();
        match contents.keyspaces.get(group.keyspace()) {
            Some(keyspace) if crate::revisions::is_empty(keyspace, revisions.current) => 1,
            _ => revisions.current,
        }
    }

    /// Creates a keyspace, and drops any keyspace of the same name. Returns false if `contents` is outdated.
    ///
    /// If it `is_protected`, it serves no client while authentication is off.
    pub async fn put_in_place(
        &self,
        contents: &Contents,
        keyspace: &Keyspace,
        is_protected: bool,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        let mut change = records::backup::put_in_place(contents, keyspace);
        if is_protected {
            let key = records::backup::protection_of(keyspace.group_id);
            change.success.push(records::put(key, Bytes::new()));
        }
        self.changed(change, deadline).await
    }

    /// Lets the protected keyspaces serve without authentication, because an operator switches it off.
    pub async fn lift_protections(&self, deadline: Instant) -> Result<(), ChangeError> {
        let all = records::delete_range(PROTECTED, PROTECTED_END.into());
        self.write(vec![all], deadline).await
    }

    /// Tells whether this node checks its clients. Only then do the protected keyspaces serve here.
    pub fn set_authenticating(&self, is_on: bool) {
        self.keyspaces.set_authenticating(is_on);
    }

    /// Gives the name of a keyspace to the group that was staged for it. Returns false if the registry has changed since
    /// `contents` was read.
    pub async fn switch(
        &self,
        contents: &Contents,
        switch: &Switch<'_>,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        self.changed(records::backup::switch(contents, switch), deadline)
            .await
    }

    /// Returns the record of the cluster's first restore in the local replica, and the revision at which it was written.
    /// That is 0 if there is no record.
    pub fn first_restore(&self) -> Result<(FirstRestoreRecord, i64), ChangeError> {
        self.decoded_record(FIRST_RESTORE)
    }

    /// Writes the record of the first restore unless it was written after `read_at`. Returns whether it did.
    pub async fn write_first_restore(
        &self,
        record: &FirstRestoreRecord,
        read_at: i64,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        self.write_record(FIRST_RESTORE, record.encode_to_vec(), read_at, deadline)
            .await
    }

    /// Returns the records of restores in the local replica.
    pub fn restores(&self) -> Result<RestoreLog, ChangeError> {
        let (log, version) = self.decoded_record(RESTORES)?;
        Ok(RestoreLog { version, ..log })
    }

    /// Reads the records of restores linearizably.
    pub async fn read_restores(&self, deadline: Instant) -> Result<RestoreLog, ChangeError> {
        self.read(deadline).await?;
        self.restores()
    }

    /// Writes the records of restores unless they have changed since `log` was read. Returns whether it did.
    pub async fn write_restores(
        &self,
        log: &RestoreLog,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        self.write_record(RESTORES, log.encode_to_vec(), log.version, deadline)
            .await
    }

    /// Returns the cluster's random backup id, created on first use. It separates clusters that share an archive.
    ///
    /// The id never changes, so only its creation needs a quorum.
    pub async fn backup_id(&self, deadline: Instant) -> Result<u64, ChangeError> {
        let parse = |value: &[u8]| u64::from_str_radix(std::str::from_utf8(value).ok()?, 16).ok();
        if let Some(id) = parse(&self.backup_record(records::backup::BACKUP_ID)?.value) {
            return Ok(id);
        }
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        let drawn = rand::random();
        let draw = Op::Txn(records::backup::draw_id(drawn));
        let answer = propose(&system, draw, deadline).await?;
        let id = match &answer {
            Some(Outcome::Txn(txn)) if txn.succeeded => Some(drawn),
            Some(Outcome::Txn(txn)) => txn.responses.iter().find_map(|op| {
                let Some(Response::ResponseRange(range)) = &op.response else {
                    return None;
                };
                parse(&range.kvs.first()?.value)
            }),
            _ => None,
        };
        id.ok_or_else(|| ChangeError::Answer(format!("{answer:?}")))
    }

    /// Reads a value and its `mod_revision` from the local replica. Returns an empty value and 0 if the key is missing.
    fn backup_record(&self, key: &str) -> Result<KeyValue, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        let found = records::stored(&system, key, "", false)?.pop();
        Ok(found.unwrap_or_default())
    }

    /// Returns the backup settings in the local replica, and the revision at which they were written.
    pub fn backup_settings(&self) -> Result<(BackupSettingsRecord, i64), ChangeError> {
        self.decoded_record(SETTINGS)
    }

    fn decoded_record<T: Message + Default>(&self, key: &str) -> Result<(T, i64), ChangeError> {
        let kv = self.backup_record(key)?;
        Ok((records::decode(&kv)?, kv.mod_revision))
    }

    /// Writes the backup settings unless they were written after `read_at`. Returns whether it did.
    pub async fn write_backup_settings(
        &self,
        record: &BackupSettingsRecord,
        read_at: i64,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        self.write_record(SETTINGS, record.encode_to_vec(), read_at, deadline)
            .await
    }

    /// Returns the cluster's random secret for backup digests, and creates it on first use.
    pub async fn backup_secret(&self, deadline: Instant) -> Result<Bytes, ChangeError> {
        if self.backup_record(SECRET)?.value.is_empty() {
            let drawn = rand::random::<[u8; 32]>().to_vec();
            self.write_record(SECRET, drawn, 0, deadline).await?;
            self.read(deadline).await?;
        }
        Ok(self.backup_record(SECRET)?.value)
    }

    /// Returns the id of a keyspace's current history (sequence of backups), or `first` if none is recorded. Also
    /// returns the revision of the record in the local replica.
    pub fn backup_history(
        &self,
        keyspace: &str,
        first: &str,
    ) -> Result<(String, i64), ChangeError> {
        let kv = self.backup_record(&format!("{HISTORIES}{keyspace}"))?;
        let id = String::from_utf8_lossy(&kv.value);
        // The record may be of an earlier keyspace with this name, or of the cluster before a recovery.
        let is_successor = id.starts_with(&format!("{first}-"));
        let id = if is_successor { &id } else { first };
        Ok((id.to_owned(), kv.mod_revision))
    }

    /// Starts a new history (sequence of backups) for a keyspace, and returns its id. Returns `None` if the history
    /// `present` was already replaced.
    pub async fn succeed_backup_history(
        &self,
        keyspace: &str,
        first: &str,
        present: &str,
        deadline: Instant,
    ) -> Result<Option<String>, ChangeError> {
        let (id, read_at) = self.backup_history(keyspace, first)?;
        // The suffix is random. A counter would repeat after a rollback of the disks, and in a copy of the cluster.
        let next = format!("{first}-{:08x}", rand::random::<u32>());
        let key = format!("{HISTORIES}{keyspace}");
        let write = self.write_record(&key, next.clone().into(), read_at, deadline);
        let is_written = id == present && write.await?;
        self.read(deadline).await?;
        Ok(is_written.then_some(next))
    }
}
