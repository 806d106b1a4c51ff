//! Carries the locks of a keyspace over to its replacement, until the feature `guards` is enabled.
//!
//! Nodes of version 0.3 let a replacement serve without waiting for its locks. So these are copied before the switch,
//! and one that is taken in between is missed. `holdfast_keyspace::replacement::locks` has the exact way.

use std::{sync::Arc, time::Instant};

use holdfast_consensus::group::Group;
use holdfast_keyspace::{propose, replacement::locks::is_of_lock};
use holdfast_mvcc as mvcc;
use holdfast_proto::{
    command::{LeaseRecord, command::Op},
    etcdserverpb::{
        Compare, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        compare::{CompareTarget, TargetUnion},
        request_op::Request,
    },
    mvccpb::KeyValue,
    v1::BackupRecords,
};

use super::{RestoreError, error::refused};
use crate::{BackupError, Backups, blocking};

impl Backups {
    /// Returns each lock of the keyspace that a restore is about to replace, in the order of their queues.
    pub async fn locks(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<Vec<BackupRecords>, RestoreError> {
        let Some(group) = self.keyspaces.by_name(name) else {
            return Ok(Vec::new());
        };
        group.linearizable(deadline).await?;
        let found = blocking(move || read(&group)).await;
        found.map_err(|error| refused(format!("the locks of {name:?} cannot be read: {error}")))
    }
}

fn read(group: &Arc<Group>) -> Result<Vec<BackupRecords>, BackupError> {
    let (published, view, _pin) = group.read_pinned();
    let mut locks = Vec::new();
    for lease in mvcc::leases(&view) {
        let (id, lease) = lease?;
        let keys = mvcc::lease_keys(&view, published.revisions, id)?;
        for key in keys.into_iter().filter(|key| is_of_lock(key, id)) {
            let request = RangeRequest {
                key,
                ..RangeRequest::default()
            };
            locks.push(BackupRecords {
                keys: mvcc::range(&view, published.revisions, &request)?.kvs,
                leases: vec![LeaseRecord {
                    id,
                    ttl_seconds: lease.ttl_seconds,
                    remaining_seconds: 0,
                }],
            });
        }
    }
    locks.sort_by_key(|it| it.keys.first().map(|kv| kv.create_revision));
    Ok(locks)
}

/// Adds locks to a staged keyspace after its load. A lease or a key that came from the backup is not changed.
pub(super) async fn add(
    group: &Group,
    locks: BackupRecords,
    deadline: Instant,
) -> Result<(), RestoreError> {
    let grants = locks.leases.iter().map(|it| {
        Op::LeaseGrant(LeaseGrantRequest {
            id: it.id,
            ttl: i64::try_from(it.ttl_seconds).unwrap_or(i64::MAX),
        })
    });
    let keys = locks
        .keys
        .into_iter()
        .filter(|kv| is_of_lock(&kv.key, kv.lease));
    for op in grants.chain(keys.map(put_if_missing)) {
        propose(group, op, deadline).await?;
    }
    Ok(())
}

fn put_if_missing(
    KeyValue {
        key, value, lease, ..
    }: KeyValue,
) -> Op {
    let is_missing = Compare {
        key: key.clone(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Compare::default()
    };
    let put = PutRequest {
        key,
        value,
        lease,
        ..PutRequest::default()
    };
    Op::Txn(TxnRequest {
        compare: vec![is_missing],
        success: vec![RequestOp {
            request: Some(Request::RequestPut(put)),
        }],
        failure: Vec::new(),
    })
}
