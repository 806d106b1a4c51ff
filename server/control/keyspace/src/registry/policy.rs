//! The record of users, roles and permissions. It is one key, so a reader always sees one whole version.
//!
//! ```text
//!   auth/policy   PolicyRecord
//! ```

use std::time::Instant;

use holdfast_consensus::group::Group;
use holdfast_proto::{
    etcdserverpb::{RangeRequest, TxnRequest},
    registry::PolicyRecord,
};
use prost::Message;

use super::{
    ChangeError, ReadError, Registry,
    records::{put, unchanged},
};
use crate::roster::features;

const POLICY: &str = "auth/policy";

impl Registry {
    /// Returns the local record of users and roles and its revision, if it was written after revision `known_at`.
    pub fn policy_after(
        system: &Group,
        known_at: i64,
    ) -> Result<Option<(PolicyRecord, i64)>, ReadError> {
        let (published, view, _pin) = system.read_pinned();
        let get = RangeRequest {
            key: POLICY.into(),
            ..Default::default()
        };
        let found = holdfast_mvcc::range(&view, published.revisions, &get)?
            .kvs
            .pop();
        let Some(kv) = found.filter(|kv| kv.mod_revision > known_at) else {
            return Ok(None);
        };
        let record = PolicyRecord::decode(kv.value).map_err(|error| ReadError::Damaged {
            key: POLICY.to_owned(),
            why: error.to_string(),
        })?;
        Ok(Some((record, kv.mod_revision)))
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
        let change = TxnRequest {
            compare: vec![unchanged(POLICY, read_at)],
            success: vec![put(POLICY, record.encode_to_vec())],
            failure: Vec::new(),
        };
        self.changed(change, deadline).await
    }
}
