//! The record of users, roles and permissions. It is one key, so a reader always sees one whole version.
//!
//! ```text
//!   auth/policy   PolicyRecord
//! ```

use std::time::Instant;

use holdfast_consensus::group::Group;
use holdfast_proto::registry::PolicyRecord;
use prost::Message;

use super::{ChangeError, ReadError, Registry, records};
use crate::roster::features;

const POLICY: &str = "auth/policy";

impl Registry {
    /// Returns the local record of users and roles and its revision, if it was written after revision `known_at`.
    pub fn policy_after(
        system: &Group,
        known_at: i64,
    ) -> Result<Option<(PolicyRecord, i64)>, ReadError> {
        let found = records::stored(system, POLICY, "", false)?.pop();
        let Some(kv) = found.filter(|kv| kv.mod_revision > known_at) else {
            return Ok(None);
        };
        Ok(Some((records::decode(&kv)?, kv.mod_revision)))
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
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        let value = record.encode_to_vec();
        self.write_record(POLICY, value, read_at, deadline).await
    }
}
