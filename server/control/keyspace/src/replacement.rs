//! Replaces a keyspace with a restored group. The old keyspace serves while the backup is loaded.
//!
//! ```text
//!   stage ─▶ load ──────▶ switch ───────────▶ seal ─────────────▶ locks ─────────────▶ the revision jumps
//!   a new group under a   one transaction     the old group       the load ends with   and the new group
//!   temporary name; it    gives it the name   takes no more       the locks of the     serves
//!   serves no client                          writes              old group
//! ```
//!
//! - The old keyspace serves until the switch. A restore that is interrupted before the switch has changed no data.
//! - After the switch, the nodes complete the replacement without the client.
//! - The new group stays below its `restored_revision` until the old one has ended. So two groups never serve one name.
//! - A kept group still has a quorum, which a node with an outdated registry could reach under the former name. So a
//!   command in its own log, the seal, ends it. After the seal, it accepts no write, and no linearizable read under the
//!   former name.
//! - The old group is kept until the new one has its locks, even if it is then dropped.

pub mod locks;

use std::{sync::Arc, time::Instant};

use futures_util::future::join_all;
use holdfast_consensus::{
    group::{Group, GroupError},
    raft::NodeId,
};
use holdfast_proto::{
    command::{Restore, command::Op},
    v1::Keyspace,
};

pub use crate::records::backup::Switch;
use crate::{Assignment, ChangeError, Contents, Keyspaces, Registry, limits, propose};

/// The `restored_revision` in the assignment of a staged group. The group never reaches it, so it never serves.
pub(crate) const NEVER: i64 = i64::MAX;

/// Returns the temporary name under which the replacement of a keyspace is loaded.
pub fn staging_name(replaced: &Keyspace) -> String {
    format!("{:.32}-restoring-{}", replaced.name, replaced.group_id)
}

/// Returns the registry record that keeps a replaced keyspace until `until_ms`, with the same replicas and settings.
pub fn kept(replaced: &Keyspace, until_ms: u64) -> Keyspace {
    Keyspace {
        name: replaced.name_when_kept(),
        kept_from: replaced.name.clone(),
        kept_until_ms: until_ms,
        // A kept keyspace can be read at any revision, even if its own restore never finished.
        restored_revision: 0,
        succession: None,
        ..replaced.clone()
    }
}

/// Returns the keyspace that `successor` replaces or has replaced, while it exists.
fn former<'a>(contents: &'a Contents, successor: &Keyspace) -> Option<&'a Keyspace> {
    let id = successor.succession?.former_group_id;
    contents.keyspaces.values().find(|it| it.group_id == id)
}

/// Converts a keyspace's record into the assignment that a node needs to run its group.
pub fn assignment(keyspace: &Keyspace) -> Assignment {
    Assignment {
        id: keyspace.group_id,
        keyspace: keyspace.name.clone(),
        voters: keyspace.founders.clone(),
        restored_revision: if keyspace.is_staged {
            NEVER
        } else {
            keyspace.restored_revision
        },
        is_kept: keyspace.is_kept(),
    }
}

/// Returns new assignments for the groups of node `me` that a restore has renamed. The replaced groups come first,
/// because they free the names for the others. A lagging registry undoes no rename.
pub(crate) fn renamed(contents: &Contents, me: NodeId, assigned: &[Assignment]) -> Vec<Assignment> {
    let mut renamed = Vec::new();
    for record in contents.keyspaces.values() {
        let is_outdated = |group: &Assignment| {
            let is_switched = group.restored_revision == NEVER && group.keyspace != record.name;
            // A node that has no replica of the kept keyspace leaves the group instead of renaming it.
            let is_replaced = record.is_kept() && !group.is_kept && record.has_replica_on(me);
            group.id == record.group_id && (is_switched || is_replaced)
        };
        if (record.is_kept() || record.restored_revision > 0) && assigned.iter().any(is_outdated) {
            renamed.push(assignment(record));
        }
    }
    renamed.sort_by_key(|group| !group.is_kept);
    renamed
}

/// Seals (ends all writes of) the local groups that a restore has replaced. Each node proposes the seal once, and so
/// learns that it is committed.
pub(crate) async fn seal(contents: &Contents, running: &Keyspaces) -> Result<(), GroupError> {
    let kept = contents.keyspaces.values().filter(|it| it.is_kept());
    let groups = kept.filter_map(|it| running.by_id(it.group_id));
    let seals = groups.map(async |group| {
        if !group.read().0.is_sealed && !running.has_dropped(group.id()) {
            let seal = Restore {
                seal: true,
                ..Default::default()
            };
            let deadline = Instant::now() + limits::RESTORE_START_WAIT_MAX;
            propose(&group, Op::Restore(seal), deadline).await?;
        }
        running.note_sealed(group.id());
        Ok(())
    });
    join_all(seals).await.into_iter().collect()
}

/// Raises a keyspace to `revision`, and compacts all revisions before it. Does nothing if it has reached that revision.
pub async fn skip_to(group: &Group, revision: i64, deadline: Instant) -> Result<(), GroupError> {
    let skip = Restore {
        revision,
        only_skip: true,
        ..Default::default()
    };
    propose(group, Op::Restore(skip), deadline).await.map(drop)
}

/// Raises a new keyspace above the revisions of an earlier keyspace with the same name. It must be called before the
/// first answer to a client. The keyspace still counts as empty.
pub async fn skip_former_revisions(
    registry: &Registry,
    group: &Group,
    deadline: Instant,
) -> Result<(), GroupError> {
    let first_revision =
        |it: Arc<Contents>| Some(it.keyspaces.get(group.keyspace())?.first_revision);
    let Some(revision @ 1..) = registry.known().and_then(first_revision) else {
        return Ok(());
    };
    match group
        .members()
        .raised_to(holdfast_mvcc::RESTORE, deadline)
        .await
    {
        Ok(()) => skip_to(group, revision, deadline).await,
        Err(_) if deadline <= Instant::now() => Err(GroupError::TimedOut),
        // An older member may not support the command that raises the revision. The keyspace must still serve.
        Err(why) => {
            tracing::warn!(
                keyspace = group.keyspace(),
                why,
                "the keyspace may repeat revisions of a dropped one"
            );
            Ok(())
        }
    }
}

/// Lets local restored groups serve, once each has its final name and the group that it replaces has lost its quorum.
pub(crate) async fn complete(contents: &Contents, running: &Keyspaces) -> Result<(), GroupError> {
    let deadline = Instant::now() + limits::RESTORE_START_WAIT_MAX;
    for (name, keyspace) in &contents.keyspaces {
        let revision = keyspace.restored_revision;
        if revision == 0 || keyspace.is_staged || contents.ending.contains_key(name) {
            continue;
        }
        // Only a keyspace that was loaded under a temporary name ends its load between revision 1 and the restored
        // revision. Any other restore jumps directly to the restored revision.
        if let Some(group) = running.by_id(keyspace.group_id)
            && group.raft().shared().awaits_restore()
            && (2..revision).contains(&group.read().0.revisions.current)
        {
            skip_to(&group, revision, deadline).await?;
        }
    }
    Ok(())
}

/// Drops each keyspace that was kept only for its locks, once its replacement serves on this node.
pub async fn drop_replaced(registry: &Registry, deadline: Instant) -> Result<(), ChangeError> {
    let serves = |keyspace: &Keyspace| {
        let group = registry.keyspaces.by_id(keyspace.group_id);
        group.is_some_and(|it| it.read().0.revisions.current >= keyspace.restored_revision)
    };
    loop {
        let contents = registry.known().ok_or(ChangeError::NotRunning)?;
        let mut successors = contents.keyspaces.values();
        let unneeded = successors.find_map(|it| {
            let is_due = it.succession?.drops_former && !it.is_staged && serves(it);
            is_due.then(|| former(&contents, it)).flatten()
        });
        let Some(unneeded) = unneeded else {
            return Ok(());
        };
        registry
            .drop_if_unchanged(&contents, unneeded, deadline)
            .await?;
        registry.read(deadline).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staged_group_is_renamed_once_and_never_back() {
        let record = |name: &str, is_staged| Keyspace {
            name: name.to_owned(),
            group_id: 7,
            restored_revision: 50,
            is_staged,
            ..Default::default()
        };
        let registry = |record: &Keyspace| Contents {
            keyspaces: [(record.name.clone(), record.clone())].into(),
            ..Default::default()
        };
        let (staged, switched) = (record("a-restoring-3", true), record("a", false));
        let (before, after) = ([assignment(&staged)], [assignment(&switched)]);
        assert_eq!(renamed(&registry(&staged), 1, &before), []);
        assert_eq!(renamed(&registry(&switched), 1, &before), after);
        assert_eq!(renamed(&registry(&switched), 1, &after), []);
        assert_eq!(renamed(&registry(&staged), 1, &after), []);
    }

    #[test]
    fn a_replaced_group_frees_its_name_first_and_never_takes_it_back() {
        let record = |name: &str, group_id, is_staged| Keyspace {
            name: name.to_owned(),
            group_id,
            voters: vec![1],
            restored_revision: 50,
            is_staged,
            ..Default::default()
        };
        let registry = |records: [&Keyspace; 2]| Contents {
            keyspaces: records.map(|it| (it.name.clone(), it.clone())).into(),
            ..Default::default()
        };
        let (old, staged) = (record("a", 3, false), record("a-restoring-3", 7, true));
        let (old_after, switched) = (kept(&old, 1), record("a", 7, false));
        let before = [&old, &staged].map(assignment);
        let after = [&old_after, &switched].map(assignment);
        let switched = registry([&old_after, &switched]);
        assert_eq!(renamed(&switched, 1, &before), after);
        assert_eq!(renamed(&switched, 1, &after), []);
        assert_eq!(renamed(&registry([&old, &staged]), 1, &after), []);
    }

    #[test]
    fn the_longest_name_has_valid_temporary_names() {
        let replaced = Keyspace {
            name: "a".repeat(63),
            group_id: u64::MAX,
            ..Default::default()
        };
        assert_eq!(crate::name::check(&staging_name(&replaced)), Ok(()));
        assert_eq!(crate::name::check(&replaced.name_when_kept()), Ok(()));
    }
}
