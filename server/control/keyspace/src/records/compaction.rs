//! The auto-compaction setting of a keyspace, under a key of its own.
//!
//! A node of an older version drops unknown fields when it rewrites a keyspace's record, but leaves unknown keys
//! alone. A lost setting would mean the node's default, which may delete old versions that the owner wants to keep.

use holdfast_consensus::raft::GroupId;
use holdfast_proto::{etcdserverpb::RequestOp, v1::Keyspace};
use prost::Message;

use super::{delete, put};

/// The key prefix of auto-compaction settings. It sorts before the keyspace records, so it is decoded before them.
pub(super) const PREFIX: &str = "registry/compaction/";

pub(super) fn key_of(group: GroupId) -> String {
    format!("{PREFIX}{group:020}")
}

/// Returns the operation that writes a keyspace's auto-compaction setting, or deletes it if there is none.
pub(super) fn write(keyspace: &Keyspace) -> RequestOp {
    let settings = keyspace.settings.as_ref();
    match settings.and_then(|settings| settings.auto_compaction) {
        Some(policy) => put(key_of(keyspace.group_id), policy.encode_to_vec()),
        None => delete(key_of(keyspace.group_id)),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::{
        etcdserverpb::request_op::Request,
        mvccpb::KeyValue,
        registry::KeyspaceRecord,
        v1::{AutoCompaction, KeyspaceSettings},
    };

    use super::{
        super::{Contents, record},
        *,
    };

    #[test]
    fn the_setting_is_not_in_the_record_that_older_nodes_rewrite() {
        let off = Some(AutoCompaction::default());
        let keyspace = Keyspace {
            name: "orders".into(),
            group_id: 7,
            settings: Some(KeyspaceSettings {
                auto_compaction: off,
                ..Default::default()
            }),
            ..Default::default()
        };
        let rewritten = record(&keyspace);
        let decoded = KeyspaceRecord::decode(&rewritten[..]).unwrap();
        assert_eq!(decoded.settings.unwrap().auto_compaction, None);
        let Some(Request::RequestPut(own)) = write(&keyspace).request else {
            panic!("`off` is a setting");
        };
        let kvs = [
            (own.key, own.value),
            (super::super::key_of("orders"), rewritten.into()),
        ];
        assert!(kvs.is_sorted());
        let mut contents = Contents::default();
        for (key, value) in kvs {
            let kv = KeyValue {
                key,
                value,
                ..Default::default()
            };
            contents.take(&kv).unwrap();
        }
        assert_eq!(contents.keyspaces["orders"].settings, keyspace.settings);
    }
}
