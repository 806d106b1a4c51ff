//! The transactions of backups and restores.

use holdfast_proto::{
    etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op::Request},
    v1::Keyspace,
};

use super::{Contents, create, delete, drop, key_of, put, record, unchanged};

const BACKUP_ID: &str = "registry/backup-id";

/// Returns one transaction that creates a keyspace and drops any of the same name. So the name is never missing.
pub(in crate::registry) fn put_in_place(contents: &Contents, keyspace: &Keyspace) -> TxnRequest {
    let mut change = create(contents, keyspace);
    if let Some(present) = contents.keyspaces.get(&keyspace.name) {
        let (key, mut dropping) = (key_of(&keyspace.name), drop(contents, present));
        change.compare.retain(|compare| compare.key != key);
        dropping.success.retain(|op| *op != delete(key.clone()));
        change.compare.append(&mut dropping.compare);
        change.success.append(&mut dropping.success);
    }
    change
}

/// Returns the transaction that drops the keyspace `present`, and gives its name to the restored group that was loaded
/// as `staged`. `switched` is the new record.
pub(in crate::registry) fn switch(
    contents: &Contents,
    present: &Keyspace,
    staged: &Keyspace,
    switched: &Keyspace,
) -> TxnRequest {
    let (key, staged_key) = (key_of(&present.name), key_of(&staged.name));
    let mut change = drop(contents, present);
    change
        .compare
        .push(unchanged(staged_key.clone(), staged.mod_revision));
    change.success.retain(|op| *op != delete(key.clone()));
    change
        .success
        .extend([delete(staged_key), put(key, record(switched))]);
    change
}

/// Returns the transaction that writes the backup id if there is none, and reads it otherwise.
pub(in crate::registry) fn draw_id(drawn: u64) -> TxnRequest {
    let read = Request::RequestRange(RangeRequest {
        key: BACKUP_ID.into(),
        ..Default::default()
    });
    TxnRequest {
        compare: vec![unchanged(BACKUP_ID, 0)],
        success: vec![put(BACKUP_ID, format!("{drawn:016x}"))],
        failure: vec![RequestOp {
            request: Some(read),
        }],
    }
}
