//! Decides the backup settings of the cluster from those of its nodes. It does no I/O.
//!
//! Each node publishes its own settings in one record of the system keyspace.
//!
//! - The location and the keys change only when a majority of all members states the same new value. So one node with a
//!   wrong setting changes nothing, and a setting stays when no node has it any more.
//! - Backups begin encrypted if any node has a key, and stay encrypted while any node has a key.
//! - A node whose own location is `none` writes nothing, whatever the cluster has decided.

use holdfast_backup::Location;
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

/// Returns the most frequent value. The current value, `present`, wins a tie.
fn most_frequent<'a, T: PartialEq>(values: &[&'a T], present: Option<&T>) -> Option<&'a T> {
    let count = |value: &T| values.iter().filter(|other| **other == value).count();
    let values = values.iter().copied();
    values.max_by_key(|value| (count(value), Some(*value) == present))
}

/// Returns the value that more than half of all members have published.
fn of_majority<'a, T: PartialEq>(values: &[&'a T], members: usize) -> Option<&'a T> {
    let count = |value: &T| values.iter().filter(|other| **other == value).count();
    values.iter().copied().find(|it| 2 * count(it) > members)
}

/// Returns where a node writes backups, or `None` if it writes none.
pub(super) fn place_of_node<'a>(
    record: &'a BackupSettingsRecord,
    own: &NodeBackupSettings,
) -> Option<&'a BackupPlace> {
    let is_off = |place: &BackupPlace| place.to.is_empty();
    let place = record.place.as_ref().filter(|place| !is_off(place));
    place.filter(|_| !own.place.as_ref().is_some_and(is_off))
}

/// Returns where a restore or a check finds the backups. Until the members have decided, that is the node's own setting,
/// because a new cluster is often restored just after its start.
pub(super) fn location<'a>(
    record: &'a BackupSettingsRecord,
    own: &'a NodeBackupSettings,
) -> Option<&'a str> {
    let undecided = own.place.as_ref().filter(|_| !record.is_decided);
    let place = place_of_node(record, own).or(undecided)?;
    Some(place.to.as_str()).filter(|to| is_valid(to))
}

/// Returns whether a location may be used and shown. An older version may have recorded one that holds a password.
fn is_valid(to: &str) -> bool {
    to.parse::<Location>().is_ok()
}

fn next_place(record: &BackupSettingsRecord, members: usize) -> Option<&BackupPlace> {
    let places: Vec<_> = record.nodes.iter().flat_map(|it| &it.place).collect();
    let present = record.place.as_ref();
    if let Some(agreed) = of_majority(&places, members) {
        return Some(agreed);
    }
    // Nodes may agree on a new location but not on the schedule. The backups must still move to the new location.
    let locations: Vec<_> = places.iter().map(|it| &it.to).collect();
    let moved_to = of_majority(&locations, members);
    let moved_to = moved_to.filter(|to| present.is_none_or(|it| it.to != **to));
    let there = places.iter().filter(|it| Some(&it.to) == moved_to);
    most_frequent(&Vec::from_iter(there.copied()), None).or(present)
}

/// Returns the cluster's encryption keys, and whether an encrypted archive may continue with unencrypted backups.
fn next_keys(
    record: &BackupSettingsRecord,
    members: usize,
    has_begun: bool,
) -> (Vec<String>, bool) {
    let keys = record.nodes.iter().map(|it| &it.encrypt_to);
    let keys: Vec<_> = keys.filter(|keys| !keys.is_empty()).collect();
    let for_plain_text = record.nodes.iter().filter(|it| it.allows_plain_text);
    // Once unencrypted backups are allowed, one node's setting keeps them allowed. Older versions need only one node
    // too, so a stricter rule would make old and new nodes overwrite each other's decision.
    let needed = if record.allows_plain_text {
        1
    } else {
        members / 2 + 1
    };
    if keys.is_empty() && for_plain_text.count() >= needed {
        return (Vec::new(), true);
    }
    let chosen = if has_begun {
        of_majority(&keys, members).or(Some(&record.encrypt_to))
    } else {
        most_frequent(&keys, Some(&record.encrypt_to))
    };
    (chosen.cloned().unwrap_or_default(), false)
}

/// Returns `record` with the node's settings `own` added, and with the cluster's settings computed again.
///
/// The first decision waits for all `members`, because the last may have the encryption key. With `has_waited`, it is
/// made without the missing members.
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
    let has_begun = record.is_decided && record.place.is_some();
    record.is_decided |= has_waited || record.nodes.len() == members.len();
    (record.encrypt_to, record.allows_plain_text) = next_keys(&record, members.len(), has_begun);
    record.place = next_place(&record, members.len()).cloned();
    record
}

/// Returns warnings for the operator of a node whose backup settings are `own`.
pub(super) fn warnings(record: &BackupSettingsRecord, own: &NodeBackupSettings) -> Vec<String> {
    let place = record.place.clone().unwrap_or_default();
    let is_shown = place.to.is_empty() || is_valid(&place.to);
    let to = if is_shown {
        &place.to
    } else {
        "an invalid location"
    };
    let mut warnings = Vec::new();
    match own.place.as_ref().filter(|own| **own != place) {
        Some(own) if own.to.is_empty() => warnings.push(format!(
            "its backup.to is none, so the keyspaces that it leads are not backed up to {to}"
        )),
        Some(_) => warnings.push(format!(
            "its backup settings are not used until a majority of the members has them; the cluster has backup.to = {}",
            if to.is_empty() { "none" } else { to }
        )),
        None => {}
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
        warnings
            .push("its backup.encrypt_to is not used, because the cluster has other keys".into());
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

    /// Returns the record of a cluster whose nodes all have these settings.
    fn agreed(to: &str, key: &str) -> BackupSettingsRecord {
        let mut record = BackupSettingsRecord::default();
        for id in MEMBERS {
            enter(&mut record, id, to, key);
        }
        record
    }

    #[test]
    fn only_a_majority_changes_the_location_or_the_keys() {
        let record = &mut agreed("/a", "k");
        assert_eq!(enter(record, 2, "/b", "l"), "/a k");
        assert_eq!(warnings(record, &node(2, "/b", "l")).len(), 2);
        assert_eq!(enter(record, 3, "/b", "l"), "/b l");
        assert!(warnings(record, &node(2, "/b", "l")).is_empty());
    }

    #[test]
    fn a_restore_finds_the_backups_while_the_members_decide() {
        let (mut record, own) = (BackupSettingsRecord::default(), node(1, "/a", ""));
        for id in MEMBERS {
            enter(&mut record, id, "/a", "");
            assert_eq!(location(&record, &own), Some("/a"), "after node {id}");
        }
        assert_eq!(location(&agreed("/b", ""), &own), Some("/b"));
        assert_eq!(location(&agreed("none", ""), &own), None);
    }

    #[test]
    fn a_recorded_location_with_a_password_is_never_shown() {
        let record = agreed("s3://b?endpoint=http://ann:hidden@127.0.0.1:1", "");
        let own = node(1, "s3://b", "");
        assert_eq!(location(&record, &own), None);
        assert!(warnings(&record, &own)[0].ends_with("an invalid location"));
    }

    #[test]
    fn a_setting_that_only_one_node_has_changes_nothing() {
        assert_eq!(enter(&mut agreed("/a", ""), 3, "", "k"), "/a ");
        let record = &mut agreed("", "");
        assert_eq!(enter(record, 3, "/b", ""), " ");
        assert!(warnings(record, &node(3, "/b", ""))[0].contains("majority"));
    }

    #[test]
    fn only_the_word_none_ends_backups_or_their_encryption() {
        let record = &mut agreed("/a", "k");
        assert_eq!(enter(record, 2, "", "none"), "/a k");
        assert_eq!(enter(record, 3, "", "none"), "/a k");
        enter(record, 2, "", "");
        enter(record, 3, "", "");
        assert_eq!(enter(record, 1, "", ""), "/a k");
        assert!(warnings(record, &node(1, "", ""))[0].contains("still go to /a"));
        assert_eq!(enter(record, 1, "none", "none"), "/a k");
        assert_eq!(enter(record, 2, "none", "none"), " ");
    }

    #[test]
    fn a_node_with_none_writes_nothing_while_the_cluster_still_does() {
        let record = &mut agreed("/a", "");
        assert_eq!(enter(record, 1, "none", ""), "/a ");
        assert_eq!(place_of_node(record, &node(1, "none", "")), None);
        assert!(place_of_node(record, &node(2, "", "")).is_some());
    }

    #[test]
    fn the_first_decision_waits_for_the_key_of_the_last_member() {
        let record = &mut BackupSettingsRecord::default();
        enter(record, 3, "", "");
        assert_eq!(*record, BackupSettingsRecord::default());
        enter(record, 1, "/a", "");
        enter(record, 2, "/a", "");
        assert!(!record.is_decided);
        assert!(with(record.clone(), &node(1, "/a", ""), &MEMBERS, true).is_decided);
        assert_eq!(enter(record, 3, "", "k"), "/a k");
        assert!(record.is_decided);
    }

    #[test]
    fn a_majority_for_a_location_need_not_agree_on_the_schedule() {
        let mut record = BackupSettingsRecord::default();
        for id in MEMBERS {
            let mut own = node(id, "/a", "");
            own.place.as_mut().unwrap().interval_ms = id;
            record = with(record, &own, &MEMBERS, false);
        }
        assert_eq!(record.place.unwrap().to, "/a");
    }
}
