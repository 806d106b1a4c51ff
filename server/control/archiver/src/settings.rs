//! Decides the backup settings of the cluster from those of its nodes. It is pure.
//!
//! Each node publishes its own settings in one record of the system keyspace. The cluster uses the most frequent value.
//! Nodes that lack a setting are not counted.
//!
//! - One node with a wrong setting changes nothing.
//! - A setting stays when no node has it any more. Only the word `none` ends backups or their encryption.
//! - Encryption does not end while any node has a key.

use holdfast_config::{BackupConfig, BackupMode};
use holdfast_consensus::raft::NodeId;
use holdfast_proto::registry::{BackupPlace, BackupSettingsRecord, NodeBackupSettings};

/// Returns the backup settings that a node publishes for its configuration.
pub(super) fn of_node(node_id: NodeId, config: &BackupConfig) -> NodeBackupSettings {
    let place = match config.to.trim() {
        "" => None,
        BackupConfig::NONE => Some(BackupPlace::default()),
        to => Some(BackupPlace {
            to: to.to_owned(),
            is_scheduled: config.mode == BackupMode::Scheduled,
            interval_ms: config.interval_ms,
            keep: config.keep.trim().to_owned(),
        }),
    };
    let mut encrypt_to: Vec<_> = config.keys().iter().map(|it| it.trim().into()).collect();
    encrypt_to.sort();
    encrypt_to.dedup();
    NodeBackupSettings {
        node_id,
        place,
        allows_plain_text: encrypt_to.is_empty() && !config.encrypt_to.is_empty(),
        encrypt_to,
    }
}

/// Returns the most frequent value. `present` wins a tie.
fn most_frequent<'a, T: PartialEq>(values: &[&'a T], present: Option<&T>) -> Option<&'a T> {
    let count = |value: &T| values.iter().filter(|other| **other == value).count();
    let values = values.iter().copied();
    values.max_by_key(|value| (count(value), Some(*value) == present))
}

/// Returns `record` with the node's settings `own` added, and with the cluster's settings computed again.
///
/// The first decision waits for all `members`, because the last may have the encryption key. `has_waited` ends the
/// wait.
pub(super) fn with(
    mut record: BackupSettingsRecord,
    own: &NodeBackupSettings,
    members: &[NodeId],
    has_waited: bool,
) -> BackupSettingsRecord {
    let has_nothing = own.place.is_none() && own.encrypt_to.is_empty();
    if has_nothing && record == BackupSettingsRecord::default() {
        return record;
    }
    record.nodes.retain(|it| it.node_id != own.node_id);
    record.nodes.push(own.clone());
    record.nodes.retain(|it| members.contains(&it.node_id));
    record.nodes.sort_by_key(|it| it.node_id);
    record.is_decided |= has_waited || record.nodes.len() == members.len();

    let places: Vec<_> = record.nodes.iter().flat_map(|it| &it.place).collect();
    if let Some(place) = most_frequent(&places, record.place.as_ref()) {
        record.place = Some(place.clone());
    }
    let keys = record.nodes.iter().map(|it| &it.encrypt_to);
    let keys: Vec<_> = keys.filter(|keys| !keys.is_empty()).collect();
    record.allows_plain_text =
        keys.is_empty() && record.nodes.iter().any(|it| it.allows_plain_text);
    if let Some(keys) = most_frequent(&keys, Some(&record.encrypt_to)) {
        record.encrypt_to = keys.clone();
    } else if record.allows_plain_text {
        record.encrypt_to.clear();
    }
    record
}

/// Returns warnings for the operator of a node whose backup settings are `own`.
pub(super) fn warnings(record: &BackupSettingsRecord, own: &NodeBackupSettings) -> Vec<String> {
    let Some(place) = &record.place else {
        return Vec::new();
    };
    let (to, mut warnings) = (&place.to, Vec::new());
    if own.place.as_ref().is_some_and(|own| own != place) {
        let to = if to.is_empty() { "none" } else { to };
        warnings.push(format!(
            "its backup settings are not used, because other nodes have different ones, with backup.to = {to}"
        ));
    }
    if to.is_empty() {
        return warnings;
    }
    if record.nodes.iter().all(|it| it.place.is_none()) {
        warnings.push(format!(
            "no node has backup.to, so backups still go to {to}; set it again, or set it to none to end them"
        ));
    }
    let has_key_setting = own.allows_plain_text || !own.encrypt_to.is_empty();
    if has_key_setting && own.encrypt_to != record.encrypt_to {
        warnings.push(
            "its backup.encrypt_to is not used, because other nodes have different keys".into(),
        );
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: [NodeId; 3] = [1, 2, 3];

    fn node(id: NodeId, to: &str, key: &str) -> NodeBackupSettings {
        let config = BackupConfig {
            to: to.into(),
            encrypt_to: key.split_terminator(',').map(Into::into).collect(),
            ..Default::default()
        };
        of_node(id, &config)
    }

    /// Publishes the settings of a node. Returns the cluster's resulting location and keys.
    fn enter(record: &mut BackupSettingsRecord, id: NodeId, to: &str, key: &str) -> String {
        let own = node(id, to, key);
        *record = with(record.clone(), &own, &MEMBERS, false);
        assert_eq!(with(record.clone(), &own, &MEMBERS, false), *record);
        let place = record.place.clone().unwrap_or_default();
        format!("{} {}", place.to, record.encrypt_to.join(","))
    }

    #[test]
    fn most_nodes_decide_and_a_tie_changes_nothing() {
        let record = &mut BackupSettingsRecord::default();
        assert_eq!(enter(record, 1, "/a", "k"), "/a k");
        assert_eq!(enter(record, 2, "/b", "l"), "/a k");
        assert_eq!(warnings(record, &node(2, "/b", "l")).len(), 2);
        assert_eq!(enter(record, 3, "/b", "l"), "/b l");
        assert!(warnings(record, &node(2, "/b", "l")).is_empty());
    }

    #[test]
    fn only_the_word_none_ends_backups_or_their_encryption() {
        let record = &mut BackupSettingsRecord::default();
        enter(record, 1, "/a", "k");
        assert_eq!(enter(record, 2, "", "none"), "/a k");
        assert_eq!(enter(record, 3, "", "none"), "/a k");
        enter(record, 2, "", "");
        enter(record, 3, "", "");
        assert_eq!(enter(record, 1, "", ""), "/a k");
        assert!(warnings(record, &node(1, "", ""))[0].contains("still go to /a"));
        assert_eq!(enter(record, 1, "", "none"), "/a ");
        assert_eq!(enter(record, 1, "none", ""), " ");
    }

    #[test]
    fn the_first_decision_waits_for_all_members_and_former_ones_do_not_count() {
        let record = &mut BackupSettingsRecord::default();
        enter(record, 3, "", "");
        assert_eq!(*record, BackupSettingsRecord::default());
        enter(record, 1, "/a", "");
        enter(record, 2, "/a", "");
        assert!(!record.is_decided);
        assert!(with(record.clone(), &node(1, "/a", ""), &MEMBERS, true).is_decided);
        assert_eq!(enter(record, 3, "", "k"), "/a k");
        assert!(record.is_decided);
        let replaced = with(record.clone(), &node(4, "/b", ""), &[3, 4], false);
        assert_eq!(replaced.place.unwrap().to, "/b");
    }
}
