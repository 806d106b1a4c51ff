//! The transactions of backups and restores.

use holdfast_consensus::raft::GroupId;
use holdfast_proto::{
    etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op::Request},
    v1::Keyspace,
};

use super::{
    Contents, alarms_of, conditional, create, delete, deletion_of, drop, ending, key_of,
    none_dropped_after, put, record, unchanged,
};

/// The registry records before and after a restored keyspace takes the place of the old one.
pub struct Switch<'a> {
    /// The keyspace that is replaced.
    pub present: &'a Keyspace,
    /// The loaded replacement keyspace, under its temporary name.
    pub staged: &'a Keyspace,
    /// The replacement keyspace, under its final name.
    pub switched: Keyspace,
    /// The replaced keyspace under its new name. If `None`, that keyspace is dropped.
    pub kept: Option<Keyspace>,
}

pub(crate) const BACKUP_ID: &str = "registry/backup-id";
pub(crate) const PROTECTED: &str = "registry/protected/";
pub(crate) const PROTECTED_END: &str = "registry/protected0";

pub(crate) fn protection_of(group: GroupId) -> String {
    format!("{PROTECTED}{group:020}")
}

/// Returns one transaction that creates a keyspace and drops any of the same name. So the name is never missing.
pub(crate) fn put_in_place(contents: &Contents, keyspace: &Keyspace) -> TxnRequest {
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

/// Returns the transaction that gives the name of a keyspace to the group that a restore has loaded to replace it.
pub(crate) fn switch(contents: &Contents, switch: &Switch<'_>) -> TxnRequest {
    let Switch {
        present, staged, ..
    } = switch;
    let (key, staged_key) = (key_of(&present.name), key_of(&staged.name));
    let mut change = match &switch.kept {
        Some(kept) => keep(contents, present, kept),
        None => drop(contents, present),
    };
    change
        .compare
        .push(unchanged(staged_key.clone(), staged.mod_revision));
    change.success.retain(|op| *op != delete(key.clone()));
    change
        .success
        .extend([delete(staged_key), put(key, record(&switch.switched))]);
    change
}

/// Returns the transaction that moves the Raft group of the replaced keyspace `present` to the record `kept`.
fn keep(contents: &Contents, present: &Keyspace, kept: &Keyspace) -> TxnRequest {
    let compare = vec![
        unchanged(key_of(&present.name), present.mod_revision),
        none_dropped_after(contents.revision),
        unchanged(key_of(&kept.name), 0),
        unchanged(deletion_of(&kept.name), 0),
    ];
    let success = vec![
        put(key_of(&kept.name), record(kept)),
        // Clear the alarms, because an alarm could block the command that seals the group.
        delete(alarms_of(present.group_id)),
        ending(present),
    ];
    conditional(compare, success)
}

/// Returns new records for the kept copies of the keyspace `altered`, if its `zones` have changed. The limit applies to
/// the copies too.
pub(crate) fn confined_copies(contents: &Contents, altered: &Keyspace) -> Vec<Keyspace> {
    let settings_of = |keyspace: &Keyspace| keyspace.settings.clone().unwrap_or_default();
    let limit = settings_of(altered);
    let before = contents.keyspaces.get(&altered.name).map(settings_of);
    if before.is_some_and(|it| it.zones == limit.zones) {
        return Vec::new();
    }
    let mut confined = Vec::new();
    for copy in contents.keyspaces.values() {
        if copy.kept_from == altered.name && !settings_of(copy).is_within(&limit) {
            confined.push(Keyspace {
                settings: Some(settings_of(copy).confined_to(&limit)),
                ..copy.clone()
            });
        }
    }
    confined
}

/// Returns the transaction that writes the backup id if there is none, and reads it otherwise.
pub(crate) fn draw_id(drawn: u64) -> TxnRequest {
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
