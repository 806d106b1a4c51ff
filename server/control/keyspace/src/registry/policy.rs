//! The record of users, roles and permissions. It is one key, so a reader always sees one whole version.
//!
//! ```text
//!   auth/policy   PolicyRecord, after a zero byte if a user has a default keyspace
//! ```
//!
//! No protobuf message starts with a zero byte. So a program without default keyspaces cannot read such a record, and
//! refuses all requests for data. It would otherwise serve these users from `default`, and drop their setting with its
//! next change of the record.

use std::time::Instant;

use holdfast_consensus::group::Group;
use holdfast_proto::{
    etcdserverpb::RangeRequest, mvccpb::KeyValue, registry::PolicyRecord, v1::Keyspace,
};
use prost::Message;

use super::{Registry, revocations::REVOCATION};
use crate::{
    error::{ChangeError, ReadError},
    records,
    roster::features,
};

const POLICY: &str = "auth/policy";
const AFTER_REVOCATION: &str = "auth/revocation\0";
const HAS_DEFAULT_KEYSPACES: u8 = 0;

fn encode(record: &PolicyRecord) -> Vec<u8> {
    let mut value = record.encode_to_vec();
    let mut users = record.users.values();
    if users.any(|user| !user.default_keyspace.is_empty()) {
        value.insert(0, HAS_DEFAULT_KEYSPACES);
    }
    value
}

fn decode(mut kv: KeyValue) -> Result<PolicyRecord, ReadError> {
    if kv.value.first() == Some(&HAS_DEFAULT_KEYSPACES) {
        kv.value = kv.value.slice(1..);
    }
    records::decode(&kv)
}

/// Removes all permissions and rights that name a keyspace. Returns whether there were any.
///
/// A user's default keyspace stays. It grants nothing, and without it the user's requests would silently go to
/// `default`.
fn end_rights(record: &mut PolicyRecord, keyspace: &str) -> bool {
    let mut ended = 0;
    for role in record.roles.values_mut() {
        let permissions = role
            .permissions
            .extract_if(.., |it| it.keyspace == keyspace);
        let rights = role.rights.extract_if(.., |it| it.keyspace == keyspace);
        ended += permissions.count() + rights.count();
    }
    record.revision += u64::from(ended > 0);
    ended > 0
}

/// What the local replica of `system` has about users and roles, at one revision.
pub struct PolicyChanges {
    /// The record of users and roles with its revision, if it is newer than the caller's.
    pub record: Option<(PolicyRecord, i64)>,
    /// The revision of the latest revocation of access rights, or 0.
    pub revoked_at: i64,
}

impl Registry {
    /// Like [`Self::policy_after`], and also returns the latest revocation.
    pub fn policy_changes(system: &Group, known_at: i64) -> Result<PolicyChanges, ReadError> {
        let (mut record, mut revoked_at) = (None, 0);
        for kv in records::stored(system, POLICY, AFTER_REVOCATION, false)? {
            let written_at = kv.mod_revision;
            if kv.key == REVOCATION {
                revoked_at = written_at;
            } else if kv.key == POLICY && written_at > known_at {
                record = Some((decode(kv)?, written_at));
            }
        }
        Ok(PolicyChanges { record, revoked_at })
    }

    /// Returns the local record of users and roles and its revision, if it was written after revision `known_at`.
    pub fn policy_after(
        system: &Group,
        known_at: i64,
    ) -> Result<Option<(PolicyRecord, i64)>, ReadError> {
        let found = records::stored(system, POLICY, "", false)?.pop();
        let Some(kv) = found.filter(|kv| kv.mod_revision > known_at) else {
            return Ok(None);
        };
        let written_at = kv.mod_revision;
        Ok(Some((decode(kv)?, written_at)))
    }

    /// Returns the request that reads the record of users and roles from a state of `system`.
    pub fn policy_request() -> RangeRequest {
        RangeRequest {
            key: POLICY.into(),
            ..RangeRequest::default()
        }
    }

    /// Decodes the answer to [`Self::policy_request`]. A cluster that never had a user gets an empty record.
    pub fn policy_from(mut found: Vec<KeyValue>) -> Result<PolicyRecord, ReadError> {
        Ok(found.pop().map(decode).transpose()?.unwrap_or_default())
    }

    /// Returns whether authentication is on. Without a readable record, returns whether it was ever used.
    pub fn is_protected(&self) -> bool {
        match self.system().map(|system| Self::policy_after(&system, 0)) {
            Some(Ok(Some((record, _)))) => record.is_enabled,
            _ => self.members.now().has_feature(features::AUTH),
        }
    }

    /// Writes the record of users and roles, unless it was written after `read_at`. Returns whether it did.
    pub async fn write_policy(
        &self,
        record: &PolicyRecord,
        read_at: i64,
        is_revocation: bool,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        let mut success = vec![records::put(POLICY, encode(record))];
        success.extend(self.revocation().filter(|_| is_revocation));
        let change = records::conditional(vec![records::unchanged(POLICY, read_at)], success);
        self.changed(change, deadline).await
    }

    /// Like [`Self::drop_keyspace`], but the same transaction ends the permissions and rights that name the keyspace. So
    /// a later keyspace with this name inherits none.
    pub async fn drop_with_rights(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<Keyspace, ChangeError> {
        loop {
            let contents = self.read(deadline).await?;
            let keyspace = contents.keyspaces.get(name);
            let keyspace = keyspace.ok_or_else(|| ChangeError::Unknown(name.to_owned()))?;
            let system = self.system().ok_or(ChangeError::NotRunning)?;
            let (mut policy, read_at) = Self::policy_after(&system, 0)?.unwrap_or_default();
            let mut change = records::drop(&contents, keyspace);
            change.compare.push(records::unchanged(POLICY, read_at));
            if end_rights(&mut policy, name) {
                change.success.push(records::put(POLICY, encode(&policy)));
                let revocation = self.revocation().filter(|_| policy.is_enabled);
                change.success.extend(revocation);
            }
            if self.changed(change, deadline).await? {
                return Ok(keyspace.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::registry::UserRecord;

    use super::*;

    #[test]
    fn an_older_program_reads_the_record_only_while_no_user_has_a_default_keyspace() {
        for keyspace in ["", "orders"] {
            let user = UserRecord {
                default_keyspace: keyspace.to_owned(),
                ..Default::default()
            };
            let record = PolicyRecord {
                users: [("ann".to_owned(), user)].into(),
                ..Default::default()
            };
            let kv = KeyValue {
                value: encode(&record).into(),
                ..Default::default()
            };
            let by_older = records::decode::<PolicyRecord>(&kv);
            assert_eq!(by_older.is_ok(), keyspace.is_empty());
            assert_eq!(decode(kv).unwrap(), record);
        }
    }
}
